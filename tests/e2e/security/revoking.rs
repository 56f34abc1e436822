//! What is revoked ends at once, on every node that hears of it.

use std::io::Read;

use harness::nats::Message;
use harness::{Server, Servers, Weather};

use crate::amqp::Amqp;
use crate::curl::{Call, Who};
use crate::kafka::Kafka;
use crate::site::{SECRET, Site};
use crate::users::tail_of_ann;
use crate::{assert_has, nats, until};

#[test]
fn a_revocation_through_another_node_ends_what_is_under_way_and_names_a_node_that_lags() {
    let mut site = Site { servers: Servers::new(3, &[]).with_nats() };
    site.set("FLOTILLA__CLUSTER__SECRET", SECRET);
    site.restart();
    site.add_user("ann", "viewer");
    site.add_user("bob", "admin");
    site.add_user("eve", "admin");
    for setup in [
        "topic create orders -p 1",
        "topic create quiet -p 1 --replication 1",
        "queue declare jobs",
        "acl allow ann read --topic orders --topic quiet",
        "user grant ann --read ^(jobs|amq.nats)$",
        "acl mode closed",
    ] {
        site.ok(&format!("{setup} --user bob"));
    }

    let topics = site.get(&Who::user("bob"), "/v1/topics").json();
    let quiet = topics.as_array().and_then(|all| all.iter().find(|topic| topic["name"] == "quiet")).expect("quiet");
    let (far, near) = split(&site, &quiet["partitions"][0]["leader"]);
    ends_what_is_under_way(&site, far, near[0]);

    // The controller stays with the majority.
    let (leader, followers) = split(&site, &site.get(&Who::user("bob"), "/v1/quorum").json()["leader"]);
    let cut_off = followers[0];
    let idle = Amqp::enter(cut_off.amqp(), "ann", "/").unwrap();
    let mut idle_at_nats = nats::enter(cut_off, "ann").unwrap();
    let ways = [leader.id, followers[1].id].map(|other| [(other, cut_off.id), (cut_off.id, other)]);
    site.servers.proxy.set(&ways.concat(), Weather { cut: true, ..Weather::default() });
    let said = site.ok(&format!("user revoke ann --admin {} --user bob", leader.admin()));
    assert_has(&said, &format!("until they catch up: {}\n", cut_off.id));
    site.servers.proxy.heal();
    assert_has(&idle.end(), "320 CONNECTION_FORCED - access to vhost '/' refused for user 'ann'");
    assert_eq!(idle_at_nats.receive().unwrap_err(), nats::REVOKED);
}

/// The node with this id, and the others.
fn split<'a>(site: &'a Site, id: &serde_json::Value) -> (&'a Server, Vec<&'a Server>) {
    let (named, others): (Vec<_>, Vec<_>) = site.servers.nodes.iter().partition(|node| *id == node.id);
    (named.first().unwrap_or_else(|| panic!("{id} is no node")), others)
}

/// The clients are at `far`, and the administrator is at `near`.
fn ends_what_is_under_way(site: &Site, far: &Server, near: &Server) {
    let revoke = |command: &str| site.ok(&format!("{command} --admin {} --user bob", near.admin()));
    let fetch = |wait_ms: u32| format!("1 v4 -1 {wait_ms} 1 9999 0b [quiet [0 0l 9999]]");
    let mut fetcher = Kafka::log_in(far.kafka(), "ann");
    until("the topic is served", || fetcher.ask(&fetch(0)).code_after("i[s[i") == 0);
    fetcher.send(&fetch(600_000));
    let mut tail = tail_of_ann(site, far);
    let mut consumer = Amqp::enter(far.amqp(), "ann", "/").unwrap();
    consumer.run("basic.consume jobs").unwrap();
    let mut subscriber = nats::enter(far, "ann").unwrap();
    let mut publisher = nats::enter(far, "bob").unwrap();
    subscriber.subscribe("news");
    let mut hears_news = || {
        subscriber.flush().unwrap();
        publisher.publish(&Message::new("news", "x"));
        publisher.flush().unwrap();
        subscriber.flush().is_ok_and(|heard| !heard.is_empty())
    };
    assert!(hears_news());

    revoke("acl rm ann read --topic orders --topic quiet");
    assert_eq!(fetcher.receive().expect("a response").code_after("i[s[i"), 29);
    site.ok_with("topic produce orders --user bob", "after the revocation\n");
    let mut events = String::new();
    tail.read_to_string(&mut events).expect("the tail ends");
    assert!(!events.contains("after the revocation"), "{events}");

    revoke("user grant ann --read ^other$");
    assert_has(&consumer.end(), "403 ACCESS_REFUSED - read access to queue 'jobs' in vhost '/' refused for user 'ann'");
    assert!(!hears_news());

    // A pause that has run out before it is resumed makes no backup.
    let as_eve = |method, path: &str| Who::user("eve").call(far.admin(), Call::new(method, path, "{}"));
    let mut id = 0;
    until("a backup begins", || {
        as_eve("DELETE", &format!("/v1/backups/{id}"));
        id += 1;
        ["pause", "resume"].iter().all(|step| as_eve("POST", &format!("/v1/backups/{id}/{step}")).status == 200)
    });
    let piece = format!("/v1/backups/{id}/rafts/0/0");
    as_eve("GET", &piece).expect(200);
    revoke("user role eve operator");
    as_eve("GET", &piece).expect(403);
}
