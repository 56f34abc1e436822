//! What passes between the users of NATS' subjects and streams in a closed cluster, also once a permission is revoked.

use harness::Servers;
use harness::nats::{Message, Nats};
use serde_json::{Value, json};

use crate::nats::enter;
use crate::site::{SECRET, Site};
use crate::{assert_has, until};

const NEXT: &str = "$JS.API.CONSUMER.MSG.NEXT.TASKS.crew";

/// A closed cluster with the stream TASKS. Ann may use every subject and read the stream; Bob is the administrator,
/// and the client is his, at node 1.
fn closed(nodes: u16) -> (Site, Nats) {
    let mut site = Site { servers: Servers::new(nodes, &[]).with_nats() };
    site.set("FLOTILLA__CLUSTER__SECRET", SECRET);
    site.restart();
    site.add_user("ann", "none");
    site.add_user("bob", "admin");
    site.as_owner("user grant ann --write .* --read .*");
    site.as_owner("acl allow ann read --topic TASKS --group crew");
    site.as_owner("acl mode closed");

    let mut bob = enter(site.node(), "bob").unwrap();
    bob.ask("STREAM.CREATE.TASKS", &json!({"name": "TASKS", "subjects": ["tasks.>"]}));
    (site, bob)
}

fn add_crew(client: &mut Nats, mut config: Value) {
    config["durable_name"] = "crew".into();
    config["ack_policy"] = "explicit".into();
    client.ask("CONSUMER.CREATE.TASKS.crew", &json!({ "config": config }));
}

#[track_caller]
fn store(client: &mut Nats, body: &str) {
    let ack = client.request(Message::new("tasks.1", body)).unwrap().json();
    assert!(ack["error"].is_null() && ack["seq"].is_u64(), "{ack}");
}

fn stored(client: &mut Nats, stream: &str) -> Value {
    client.ask(&format!("STREAM.INFO.{stream}"), &json!({}))["state"]["messages"].clone()
}

/// Begins a pull without an end, whose messages go to `inbox`.
fn begin_pull(client: &mut Nats, inbox: &str) {
    client.publish(&Message::new(NEXT, "1000").replying_to(inbox));
    until("the pull waits", || client.ask("CONSUMER.INFO.TASKS.crew", &json!({}))["num_waiting"] == 1);
}

/// The code of the error that answers a request of JetStream.
fn rejection(client: &mut Nats, subject: &str, body: &Value) -> Value {
    let request = Message::new(&format!("$JS.API.{subject}"), &body.to_string());
    client.request(request).unwrap().json()["error"]["code"].clone()
}

/// The request for an ephemeral consumer that outlasts the test.
fn ephemeral(mut config: Value) -> Value {
    config["inactive_threshold"] = 600_000_000_000_i64.into();
    json!({ "config": config })
}

#[test]
fn an_ephemeral_consumer_without_acks_needs_only_the_right_to_read_its_stream() {
    let (site, mut bob) = closed(1);
    store(&mut bob, "old");
    store(&mut bob, "new");
    let mut ann = enter(site.node(), "ann").unwrap();
    for mode in ["watch", "closed --force"] {
        site.as_owner(&format!("acl mode {mode}"));
        ann.ask("CONSUMER.CREATE.TASKS.made-up", &ephemeral(json!({"deliver_policy": "last_per_subject"})));
        ann.ask("CONSUMER.INFO.TASKS.made-up", &json!({}));
        let pulled = ann.request(Message::new("$JS.API.CONSUMER.MSG.NEXT.TASKS.made-up", "1")).unwrap();
        assert_eq!(pulled.body, "new");
        ann.request(Message::new(&pulled.reply, "+ACK")).unwrap();
        ann.ask("CONSUMER.DELETE.TASKS.made-up", &json!({}));
        for verb in ["INFO", "DELETE"] {
            assert_eq!(rejection(&mut ann, &format!("CONSUMER.{verb}.TASKS.made-up"), &json!({})), 404);
        }

        let mut watcher = enter(site.node(), "ann").unwrap();
        let push = json!({"deliver_subject": watcher.inbox(), "deliver_policy": "last"});
        ann.ask("CONSUMER.CREATE.TASKS.made-up-push", &ephemeral(push));
        assert_eq!(watcher.receive().unwrap().body, "new");
        ann.ask("CONSUMER.DELETE.TASKS.made-up-push", &json!({}));
        assert!(!site.as_owner("acl missing").contains("made-up"), "{mode}");
    }

    bob.ask("CONSUMER.CREATE.TASKS.billing", &json!({"config": {"durable_name": "billing"}}));
    bob.ask("STREAM.CREATE.NEWS", &json!({"name": "NEWS", "subjects": ["news"], "retention": "interest"}));
    site.as_owner("acl allow ann read --topic NEWS");
    site.as_owner("acl deny ann read --group barred");
    let mut unasked = json!({"subjects": ["tasks.>"], "allow_msg_ttl": true});
    assert!(ann.ask("STREAM.UPDATE.TASKS", &unasked)["config"]["allow_msg_ttl"].is_null());
    unasked["max_msgs"] = 9.into();
    assert_eq!(rejection(&mut ann, "STREAM.UPDATE.TASKS", &unasked), 403);

    ann.ask("CONSUMER.CREATE.TASKS.own", &ephemeral(json!({})));
    assert_eq!(rejection(&mut ann, "CONSUMER.PAUSE.TASKS.own", &json!({"pause_until": "2999-01-01T00:00:00Z"})), 403);
    for (consumer, config) in [
        ("TASKS.own", json!({"durable_name": "own"})),
        ("TASKS.own", json!({"ack_policy": "explicit"})),
        ("TASKS.billing", json!({})),
        ("TASKS.barred", json!({})),
        ("NEWS.own", json!({})),
    ] {
        assert_eq!(rejection(&mut ann, &format!("CONSUMER.CREATE.{consumer}"), &ephemeral(config)), 403, "{consumer}");
    }

    // The connection remembers the consumer that it has pulled from.
    let next = Message::new("$JS.API.CONSUMER.MSG.NEXT.TASKS.own", "1");
    assert_eq!(ann.request(next.clone()).unwrap().body, "old");
    bob.ask("CONSUMER.CREATE.TASKS.own", &json!({"config": {"durable_name": "own"}}));
    assert_has(&ann.request(next).unwrap_err(), "Permissions Violation");
}

#[test]
fn a_user_deletes_its_ephemeral_consumers_and_keeps_no_name_from_a_durable_one() {
    let (site, mut bob) = closed(1);
    site.add_user("eve", "none");
    site.as_owner("user grant eve --write .* --read .*");
    site.as_owner("acl allow eve read --topic TASKS");
    store(&mut bob, "job");
    let [mut ann, mut eve] = ["ann", "eve"].map(|user| enter(site.node(), user).unwrap());

    for ack_policy in ["none", "explicit"] {
        ann.ask("CONSUMER.CREATE.TASKS.crew", &ephemeral(json!({ "ack_policy": ack_policy })));
        assert_eq!(rejection(&mut eve, "CONSUMER.DELETE.TASKS.crew", &json!({})), 403);
        enter(site.node(), "ann").unwrap().ask("CONSUMER.DELETE.TASKS.crew", &json!({}));
    }

    eve.ask("CONSUMER.CREATE.TASKS.crew", &ephemeral(json!({"deliver_policy": "new"})));
    assert_eq!(rejection(&mut ann, "CONSUMER.INFO.TASKS.crew", &json!({})), 404);
    add_crew(&mut ann, json!({}));
    assert_eq!(ann.request(Message::new(NEXT, "1")).unwrap().body, "job");
    for client in [&mut ann, &mut eve] {
        assert_eq!(rejection(client, "CONSUMER.DELETE.TASKS.crew", &json!({})), 403);
    }

    // A maker that has the permission for a name keeps it, so the durable consumer is an update, and an impossible one.
    bob.ask("CONSUMER.CREATE.TASKS.kept", &ephemeral(json!({})));
    let durable = json!({"config": {"durable_name": "kept", "ack_policy": "explicit"}});
    assert_eq!(rejection(&mut bob, "CONSUMER.CREATE.TASKS.kept", &durable), 500);
}

#[test]
fn a_revocation_narrows_subscriptions_and_publishes_at_once() {
    let (site, mut bob) = closed(1);
    let mut ann = enter(site.node(), "ann").unwrap();
    ["*.news", "b.own", "b.shared crew"].into_iter().for_each(|pattern| ann.subscribe(pattern));
    ann.flush().unwrap();
    let mut heard_by = |ann: &mut Nats| -> Vec<String> {
        ["a.news", "b.news", "b.own", "b.shared"].into_iter().for_each(|to| bob.publish(&Message::new(to, "x")));
        bob.flush().unwrap();
        ann.flush().unwrap().into_iter().map(|message| message.subject).collect()
    };
    assert_eq!(heard_by(&mut ann), ["a.news", "b.news", "b.own", "b.shared"]);
    ann.publish(&Message::new("b.1", "x"));
    ann.flush().unwrap();

    site.as_owner(r"user grant ann --exchange amq.nats --write ^a\. --read ^a\.");
    assert_eq!(heard_by(&mut ann), ["a.news"]);
    ann.publish(&Message::new("b.1", "x"));
    assert_eq!(ann.flush().unwrap_err(), "Permissions Violation for Publish to \"b.1\"");

    site.as_owner("user grant ann --read=");
    assert_eq!(heard_by(&mut ann), [""; 0]);
    assert_has(&site.audit(), "write topic 'b.1' in exchange 'amq.nats'");
}

#[test]
fn a_waiting_pull_gets_nothing_once_its_stream_or_its_reply_subject_is_forbidden() {
    let (site, mut bob) = closed(1);
    add_crew(&mut bob, json!({}));
    for (revoke, restore) in [
        ("acl rm ann read --topic TASKS", "acl allow ann read --topic TASKS"),
        ("acl rm ann read --group crew", "acl allow ann read --group crew"),
        ("user grant ann --exchange amq.nats --write= --read .*", "user revoke ann --exchange amq.nats"),
    ] {
        let mut ann = enter(site.node(), "ann").unwrap();
        ann.subscribe("pulled");
        begin_pull(&mut ann, "pulled");
        site.as_owner(revoke);
        store(&mut bob, "classified");

        let end = ann.receive();
        assert!(!end.as_ref().is_ok_and(|end| end.body == "classified"), "{revoke}: {end:?}");
        assert_has(&format!("{end:?}").to_lowercase(), "permissions violation");
        assert_eq!(bob.request(Message::new(NEXT, "1")).unwrap().body, "classified");
        site.as_owner(restore);
    }
}

/// With one delivery allowed, a message that is taken for a subscriber who cannot get it is dead.
#[test]
fn a_push_takes_nothing_for_a_subscriber_who_may_not_have_it() {
    let (site, mut bob) = closed(1);
    add_crew(&mut bob, json!({"deliver_subject": "pushed", "max_deliver": 1}));
    let mut ann = enter(site.node(), "ann").unwrap();
    ann.subscribe("pushed");
    for (revoke, restore) in [
        ("acl rm ann read --group crew", "acl allow ann read --group crew"),
        (r"user grant ann --exchange amq.nats --write .* --read ^_INBOX\.", "user revoke ann --exchange amq.nats"),
    ] {
        store(&mut bob, "before");
        assert_eq!(ann.receive().unwrap().body, "before");
        let delivered = |bob: &mut Nats| bob.ask("CONSUMER.INFO.TASKS.crew", &json!({}))["delivered"].clone();
        let before = delivered(&mut bob);

        let lacks = || site.as_owner("acl missing");
        let known = lacks();
        site.as_owner(revoke);
        store(&mut bob, "classified");
        until("the push has met the revocation", || lacks() != known || delivered(&mut bob) != before);
        assert_eq!(delivered(&mut bob)["stream_seq"], before["stream_seq"], "{revoke}");
        assert_eq!(ann.flush().unwrap(), []);

        site.as_owner(restore);
        assert_eq!(ann.receive().unwrap().body, "classified");
    }
}

#[test]
fn a_pull_takes_nothing_for_a_pattern_that_may_not_read_its_reply_subject() {
    let (site, mut bob) = closed(1);
    add_crew(&mut bob, json!({"max_deliver": 1}));
    store(&mut bob, "classified");
    site.as_owner(r"user grant ann --exchange amq.nats --write .* --read ^_INBOX\.");
    let mut ann = enter(site.node(), "ann").unwrap();
    ann.subscribe("pulled.*");

    // The second pull is for an inbox that Ann may read.
    ann.publish(&Message::new(NEXT, "1").replying_to("pulled.1"));
    ann.ask("CONSUMER.INFO.TASKS.crew", &json!({}));
    let pulled = ann.request(Message::new(NEXT, r#"{"no_wait": true}"#)).unwrap();
    assert_eq!(pulled.body, "classified", "{pulled:?}");
}

#[test]
fn the_answers_and_deliveries_of_the_node_are_neither_stored_nor_taken_for_requests() {
    let (site, mut bob) = closed(1);
    bob.ask("STREAM.CREATE.VAULT", &json!({"name": "VAULT", "subjects": ["vault.>"]}));
    store(&mut bob, "x");
    add_crew(&mut bob, json!({}));

    let mut puller = enter(site.node(), "bob").unwrap();
    puller.subscribe("vault.>");
    for request in [NEXT, "$JS.API.STREAM.INFO.TASKS", "$JS.API.DIRECT.GET.TASKS.tasks.1"] {
        puller.publish(&Message::new(request, "").replying_to("vault.answers"));
        assert_eq!(puller.receive().unwrap().status(), "", "{request}");
    }
    let mut push_to = |subject: &str| {
        let request = json!({"config": {"deliver_subject": subject}}).to_string();
        bob.request(Message::new("$JS.API.CONSUMER.CREATE.TASKS", &request)).unwrap().json()
    };
    assert_eq!(push_to("$JS.API.STREAM.DELETE.VAULT")["error"]["code"], 400);
    puller.subscribe("vault.pushed");
    assert!(push_to("vault.pushed")["error"].is_null());
    assert_eq!(puller.receive().unwrap().body, "x");
    assert_eq!(stored(&mut bob, "VAULT"), 0);

    // A publish without a reply subject gets no PubAck that could name the rejection.
    let mut ann = enter(site.node(), "ann").unwrap();
    ann.publish(&Message::new("vault.1", "x"));
    assert_eq!(ann.receive().unwrap_err(), "Permissions Violation for Publish to \"vault.1\"");
    assert_eq!(stored(&mut bob, "VAULT"), 0);

    for subject in [">", "*.*", "_INBOX.>", "$SYS.>", "$JS.API.STREAM.*.*", "$JS.ACK.>"] {
        let config = json!({"name": "ALL", "subjects": [subject]}).to_string();
        let answer = bob.request(Message::new("$JS.API.STREAM.CREATE.ALL", &config)).unwrap();
        assert_has(&answer.body, "overlaps");
    }
}

#[test]
fn no_client_can_name_the_requester() {
    let (site, mut bob) = closed(1);
    let mut subscriber = enter(site.node(), "ann").unwrap();
    subscriber.subscribe("tasks.>");
    subscriber.flush().unwrap();

    // nats.py takes whatever follows the tenth byte for headers.
    for block in [
        "NATS/1.0\r\nNats-Request-Info: forged\r\nKept: yes\r\n\r\n",
        "NATS/1.0\r\nKept: yes\r\nnats-request-info:forged\r\n NATS-REQUEST-INFO : forged\r\n\r\n",
        "NATS/1.0\nNats-Request-Info: forged\nKept: yes\r\n\r\n",
        "NATS/1.0  Nats-Request-Info: forged\r\nKept: yes\r\n\r\n",
        "NATS/1.0\r\nKept: yes\r\n\x0bNats-Request-Info\u{a0}: forged\r\n\r\n",
        "NATS/1.0\r\nKept: yes\r\na: 1\rNats-Request-Info: forged\r\nb\rNats-Request-Info: forged\r\n\r\n",
    ] {
        let message = Message { headers: block.to_owned(), ..Message::new("tasks.1", "x") };
        assert!(bob.request(message).unwrap().json()["error"].is_null());
        let kept = bob.request(Message::new("$JS.API.DIRECT.GET.TASKS.tasks.1", "")).unwrap();
        for Message { headers, .. } in [subscriber.receive().unwrap(), kept] {
            assert!(headers.contains("Kept: yes") && !headers.contains("forged"), "{block:?} gives {headers:?}");
        }
    }
}

#[test]
fn the_subscriptions_of_one_connection_leave_room_for_those_of_others() {
    let (site, mut bob) = closed(1);
    let longest = ["w".repeat(60).as_str(); 64].join(".");
    let mut ann = enter(site.node(), "ann").unwrap();
    (0..1_000).for_each(|_| ann.subscribe(&longest));
    assert_eq!(ann.flush().unwrap_err(), "Maximum Subscriptions Exceeded");

    bob.subscribe(&longest);
    bob.flush().unwrap();
}

#[test]
fn a_member_at_another_node_who_may_not_read_a_subject_takes_none_of_its_messages_from_the_group() {
    const MESSAGES: usize = 40;
    let (site, mut bob) = closed(2);
    site.as_owner(r"user grant ann --exchange amq.nats --write .* --read ^(?!b\.)");
    let mut ann = enter(&site.servers.nodes[1], "ann").unwrap();
    ann.subscribe("*.1 crew");
    assert_has(&ann.flush().unwrap_err(), "Permissions Violation for Subscription");
    ann.subscribe("a.probe");
    until("node 1 knows the subscriptions at node 2", || {
        bob.publish(&Message::new("a.probe", "x"));
        !ann.flush().unwrap().is_empty()
    });

    bob.subscribe("b.1 crew");
    (0..MESSAGES).for_each(|_| bob.publish(&Message::new("b.1", "classified")));
    assert_eq!(bob.flush().unwrap().len(), MESSAGES);
}

/// The messages that Bob's node has sent to `far`. Returns once that node knows the subscriptions of `far`.
fn sent_to(far: &mut Nats, bob: &mut Nats) -> Vec<Message> {
    let probe = far.inbox();
    let mut heard = Vec::new();
    until("a message crosses to the other node", || {
        bob.publish(&Message::new(&probe, "probe"));
        heard.extend(far.flush().unwrap());
        heard.iter().any(|message| message.subject == probe)
    });
    heard.retain(|message| message.body != "probe");
    heard
}

#[test]
fn a_reply_with_a_message_of_a_stream_reaches_only_who_may_read_the_stream() {
    let (site, mut bob) = closed(2);
    site.add_user("eve", "none");
    site.as_owner("user grant eve --write .* --read .*");
    add_crew(&mut bob, json!({}));
    store(&mut bob, "classified");
    let mut bystanders =
        [(0, "eve", "_INBOX.>"), (1, "eve", "_INBOX.> spies"), (1, "eve", "_INBOX.*"), (1, "ann", "_INBOX.>")].map(
            |(node, user, pattern)| {
                let mut client = enter(&site.servers.nodes[node], user).unwrap();
                client.subscribe(pattern);
                sent_to(&mut client, &mut bob);
                client
            },
        );

    assert_eq!(bob.request(Message::new(NEXT, "1")).unwrap().body, "classified");
    assert_eq!(bob.request(Message::new("$JS.API.DIRECT.GET.TASKS.tasks.1", "")).unwrap().body, "classified");
    bob.ask("STREAM.MSG.GET.TASKS", &json!({"seq": 1}));
    assert_eq!(rejection(&mut bob, "STREAM.MSG.GET.TASKS", &json!({"seq": 2})), 404);
    store(&mut bob, "x");

    // The error and the PubAck reach everybody.
    assert_eq!(bystanders.each_mut().map(|client| sent_to(client, &mut bob).len()), [2, 2, 2, 5]);
    assert!(!site.as_owner("acl missing").contains("TASKS"));
}

#[test]
fn a_member_at_another_node_leaves_its_group_for_the_subjects_and_the_time_that_it_may_not_read() {
    const MESSAGES: usize = 40;
    let (site, mut bob) = closed(2);
    site.as_owner("acl mode watch");
    site.as_owner("user grant ann --exchange amq.nats --write .* --read ^(_INBOX|a.[^x])");
    let mut ann = enter(&site.servers.nodes[1], "ann").unwrap();
    ann.subscribe("a.* crew");
    sent_to(&mut ann, &mut bob);
    bob.subscribe("a.* crew");

    let mut shares = |subject: &str| {
        (0..MESSAGES).for_each(|_| bob.publish(&Message::new(subject, "job")));
        let own = bob.flush().unwrap().len();
        assert_eq!(own + sent_to(&mut ann, &mut bob).len(), MESSAGES, "{subject}");
        own < MESSAGES
    };
    site.as_owner("acl mode closed --force");
    assert!(shares("a.1") && !shares("a.x"));
    site.as_owner("user grant ann --exchange amq.nats --write .* --read ^_INBOX");
    assert!(!shares("a.1"));
    site.as_owner("user revoke ann --exchange amq.nats");
    assert!(shares("a.x"));
}
