//! The runbook's way out of a lost majority, from its coldest start: a closed cluster, of which one node returns after
//! a power cut.

use std::fs;

use harness::nats::{Message, Nats};
use harness::power::{self, Forgetting};
use harness::redis::send;
use harness::{Server, Servers, feed, http};
use serde_json::{Value, json};

use crate::amqp::Amqp;
use crate::curl::Who;
use crate::site::{OWNER, SECRET, Site, password_of, printed};
use crate::{assert_has, kafka, nats, redis, until};

const ANN: &str = "--ca ca.pem --user ann";
/// The messages of each protocol.
const COUNT: usize = 5;

#[test]
fn the_last_node_of_a_closed_cluster_gives_back_all_that_it_had_synced() {
    let mut old = three_nodes();
    let forgetting = Forgetting::build(old.servers.home.path());
    forgetting.prepare(old.servers.node(1));
    old.restart();
    close(&old);
    create(&old);

    // Without node 3, every confirmed write is synced on node 1.
    old.servers.node(3).kill();
    until("all partitions have leaders", || has_leaders(&old));
    write(&old);
    let rules = old.as_owner("acl ls");
    cut_the_power_and_start_node_1(&mut old);

    assert_has(&old.fails(&format!("backup refused --partial {ANN}")), "--token-file");
    let backup = feed(&mut old.command(&format!("backup last --partial {OWNER}")), "");
    assert_eq!(backup.status.code(), Some(3), "{}", printed(&backup));
    assert_has(&printed(&backup), "may contain unacknowledged writes");

    let mut new = three_nodes();
    old.ok(&format!("restore last {}", new.servers.home.path().display()));
    new.write("ca.pem", &old.read("ca.pem"));
    new.restart();
    until("all partitions have leaders", || has_leaders(&new));

    assert!(!kafka::serves_strangers(new.node().kafka()));
    assert_eq!(new.as_owner("acl ls"), rules);
    read(&new);

    let line = format!("restore {} --topic feed --as plain --ca ca.pem --user bob", old.path("last").display());
    let without_role = printed(&feed(&mut new.command(&line), ""));
    assert_has(&without_role, "is restored as a plain topic");
    assert_has(&without_role, "role");
}

fn three_nodes() -> Site {
    let mut site = Site { servers: Servers::new(3, &[]).with_redis().with_nats() };
    site.set("FLOTILLA__CLUSTER__SECRET", SECRET);
    site
}

fn close(site: &Site) {
    site.init_tls();
    site.add_user("ann", "admin");
    site.add_user("bob", "none");
    for switch in ["tls require", "login require", "acl mode closed"] {
        // The other nodes may not have their certificates yet.
        until(switch, || feed(&mut site.command(&format!("{switch} --force {OWNER}")), "").status.success());
    }
}

fn create(site: &Site) {
    site.ok(&format!("topic create orders --partitions 1 {ANN}"));
    site.ok(&format!("group reset billing --topic orders --to earliest {ANN}"));
    amqp(site).run("queue.declare jobs").unwrap();
    assert_eq!(redis(site, "XGROUP CREATE feed workers 0 MKSTREAM"), "OK\n");
    nats(site).ask("STREAM.CREATE.EVENTS", &json!({"name": "EVENTS", "subjects": ["events.>"]}));
}

/// Each kind of Raft group ends with a write that no later one follows.
fn write(site: &Site) {
    let mut publisher = nats(site);
    for number in 1..=COUNT {
        site.ok_with(&format!("topic produce orders {ANN}"), &format!("order-{number}\n"));
        amqp(site).run(&format!("basic.publish  jobs body=job-{number}")).unwrap();
        assert_has(&redis(site, &format!("XADD feed {number}-0 item entry-{number}")), &format!("\"{number}-0\""));
        let confirmed = publisher.request(Message::new("events.new", &format!("event-{number}"))).unwrap();
        assert_eq!(confirmed.json()["seq"], number, "{confirmed:?}");
    }

    assert_has(&redis(site, "XREADGROUP GROUP workers ann COUNT 1 STREAMS feed >"), "entry-1");
    site.ok(&format!("group reset billing --topic orders --to 2 {ANN}"));
    site.as_owner("acl allow bob read --topic orders");
}

fn cut_the_power_and_start_node_1(site: &mut Site) {
    let old_token = site.token();
    site.servers.nodes.iter_mut().for_each(Server::kill);
    let from = site.node().log_bytes();
    power::lost(site.servers.node(1), true);
    site.servers.start(1);
    power::told(site.node(), from);

    until("node 1 has a new token", || {
        let file = fs::read_to_string(site.path("node-1/admin.token")).unwrap_or_default();
        file.ends_with('\n') && !file.contains(&old_token)
    });
    // A node knows its users and its CA once it has applied its own log.
    let ann = Who::user("ann").trusting(&site.path("ca.pem"));
    until("node 1 knows ann", || site.get(&ann, "/v1/topics").status == 200);
}

fn read(site: &Site) {
    let orders = site.ok("topic consume orders -e --ca ca.pem --user bob");
    let entries = redis(site, "XRANGE feed - +");
    let mut reader = nats(site);
    for number in 1..=COUNT {
        assert_has(&orders, &format!("order-{number}\n"));
        assert_eq!(amqp(site).round_trip("jobs", "later").unwrap(), format!("job-{number}"));
        assert_has(&entries, &format!("entry-{number}"));
        let event = reader.ask("STREAM.MSG.GET.EVENTS", &json!({"seq": number}));
        assert_eq!(event["message"]["subject"], "events.new", "{event}");
    }

    assert_has(&redis(site, "XREADGROUP GROUP workers ann STREAMS feed 0"), "entry-1");
    assert_has(&site.ok(&format!("group describe billing {ANN}")), &format!("lag {}", COUNT - 2));
}

/// Whether each Raft group of node 1 is led by a node that runs.
fn has_leaders(site: &Site) -> bool {
    let groups = site.get(&Who::token(&site.token()), "/v1/rafts").json();
    let is_led = |group: &Value| {
        site.servers.nodes.iter().any(|node| group["leader"] == node.id && http::get(node.admin(), "/livez").is_some())
    };
    groups.as_array().is_some_and(|groups| groups.iter().all(is_led))
}

fn amqp(site: &Site) -> Amqp {
    Amqp::encrypted(site.node().amqp(), &site.path("ca.pem"), None).log_in("ann", &password_of("ann")).unwrap()
}

fn redis(site: &Site, commands: &str) -> String {
    send(redis::cli_of(site, "ann").arg("--tls").arg("--cacert").arg(site.path("ca.pem")), commands)
}

fn nats(site: &Site) -> Nats {
    nats::encrypted(site.node().nats(), &site.path("ca.pem"), None).connect(nats::login_of("ann")).unwrap()
}
