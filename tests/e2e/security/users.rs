//! Where users come from, what their removal ends, and what the audit log says of them.

use std::io::{Read, Write};
use std::net::TcpStream;

use harness::{Server, Servers};
use serde_json::{Value, json};

use crate::amqp::{self, Amqp};
use crate::curl::Who;
use crate::kafka::Kafka;
use crate::site::{Site, password_of};
use crate::{WAIT_TIMEOUT, assert_has, kafka, nats};

/// RabbitMQ's hash of the password `test12`.
pub const HASH: &str = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR";
/// The Basic login of ann with her usual password.
pub const BASIC_OF_ANN: &str = "YW5uOnBhc3N3b3JkLW9mLWFubg==";

fn names(site: &Site) -> Vec<Value> {
    let users = site.get(&Who::token(&site.token()), "/api/users").json();
    users.as_array().expect("a list of users").iter().map(|user| user["name"].clone()).collect()
}

#[test]
fn users_come_from_the_file_from_definitions_and_from_the_management_api() {
    let site = Site::started(&[&format!("amqp.users=filed:{},guest:guest", password_of("filed"))]);
    let ann = site.add_user("ann", "admin");
    let logs_in = |name, password: &str| Amqp::plain(site.node().amqp()).log_in(name, password).is_ok();

    let moved = json!({ "users": [
        { "name": "moved", "password_hash": HASH, "tags": ["monitoring"] },
        { "name": "guest", "password_hash": HASH, "tags": "administrator" },
        { "name": "old", "password_hash": HASH, "hashing_algorithm": "rabbit_password_hashing_md5", "tags": "" },
    ]});
    let import = |who: &Who, document: &Value| site.send(who, "POST", "/api/definitions", &document.to_string()).body;
    assert_has(&import(&Who::user("filed"), &moved), "only an administrator can import users");
    assert_eq!(names(&site), ["ann"]);
    let report = import(&ann, &moved);
    assert_has(&report, "guest is never imported");
    assert_has(&report, "rabbit_password_hashing_md5 is not supported");
    assert_eq!(names(&site), ["ann", "moved"]);

    assert_has(&site.ok("user adopt --user ann"), "adopted filed\n");
    assert_has(&site.ok("user adopt --user ann"), "no new users to import");
    site.as_owner("login require --force");
    assert_eq!(site.get(&Who::user("filed"), "/api/whoami").json()["tags"], json!(["operator"]));
    assert_eq!(site.get(&Who::user("filed"), "/api/definitions").json()["users"], json!([]));

    let exported = site.get(&ann, "/api/definitions").json();
    assert_eq!(exported["users"].as_array().map(Vec::len), Some(3));
    site.send(&ann, "POST", "/api/definitions", &exported.to_string()).expect(204);
    site.ok("topic ls --user filed");
    site.get(&Who::default().login("moved", "test12"), "/metrics").expect(200);
    assert!(logs_in("moved", "test12") && !logs_in("moved", "test1") && !logs_in("guest", "guest"));

    let put = |body: Value| site.send(&ann, "PUT", "/api/users/app", &body.to_string());
    put(json!({ "password": "first", "tags": "management" })).expect(201);
    put(json!({ "tags": "monitoring,own" })).expect(204);
    assert_eq!(site.get(&ann, "/api/users/app").json()["tags"], json!(["monitoring", "own"]));
    assert!(logs_in("app", "first"));
    put(json!({ "password": "second" })).expect(204);
    assert!(logs_in("app", "second") && !logs_in("app", "first"));
    site.send(&ann, "DELETE", "/api/users/app", "").expect(204);
    site.send(&ann, "DELETE", "/api/users/app", "").expect(404);
    site.send(&ann, "PUT", "/api/users/a:b", r#"{"password": "first"}"#).expect(400);
}

#[test]
fn only_an_administrators_import_takes_permissions() {
    let site = Site::started(&[]);
    let [ann, otto] = [("ann", "admin"), ("otto", "operator")].map(|(name, role)| site.add_user(name, role));
    site.as_owner("acl mode closed --force");
    let grant = |user| json!({ "user": user, "vhost": "shop", "configure": "^a", "write": "^b", "read": "^c" });
    let keys = json!({ "user": "otto", "vhost": "shop", "exchange": "amq.topic", "write": "^d", "read": "" });
    let document = json!({
        "vhosts": [{ "name": "shop" }],
        "permissions": [grant("otto"), grant("nobody")],
        "topic_permissions": [keys],
        "queues": [{ "name": "jobs", "vhost": "/", "durable": true }],
    });
    let import = |who| site.send(who, "POST", "/api/definitions", &document.to_string()).body;
    let of_otto = |kind| site.get(&ann, &format!("/api/users/otto/{kind}")).json();

    // The operator has no grant in `/`, and gets that of a creator in the new virtual host.
    let report = import(&otto);
    assert_has(&report, "only an administrator can import permissions");
    assert_has(&report, "configure access to queue 'jobs' in vhost '/' refused for user 'otto'");
    assert_eq!(of_otto("permissions")[0]["read"], ".*");
    assert_eq!(of_otto("topic-permissions"), json!([]));

    assert_has(&import(&ann), "nobody");
    assert_eq!(of_otto("permissions"), json!([grant("otto")]));
    assert_eq!(of_otto("topic-permissions"), json!([keys]));
    assert_eq!(site.get(&ann, "/api/definitions").json()["topic_permissions"], json!([keys]));
    let exported = site.get(&otto, "/api/definitions").json();
    assert_eq!([&exported["permissions"], &exported["topic_permissions"]], [&json!([]); 2]);
}

#[test]
fn removing_a_user_ends_its_connections_and_no_log_level_hides_that() {
    let site = Site::started(&[]);
    let node = site.node();
    site.add_user("ann", "viewer");
    site.add_user("bob", "admin");
    site.ok("queue declare jobs");
    site.ok("topic create orders -p 1");
    let log_in = |name| Amqp::plain(node.amqp()).log_in(name, &password_of(name));
    let [of_ann, mut of_bob] = ["ann", "bob"].map(|name| log_in(name).unwrap());
    let mut tail = tail_of_ann(&site, node);

    kafka::set_log_level(node.kafka(), "FATAL");
    let silenced_at = node.log_bytes();
    site.ok("user rm ann --user bob");
    assert_has(&of_ann.end(), "the user was removed");
    assert_eq!(of_bob.round_trip("jobs", "job").unwrap(), "job");

    site.ok_with("topic produce orders", "after the removal\n");
    let mut events = String::new();
    tail.read_to_string(&mut events).expect("the tail ends");
    assert!(!events.contains("after the removal"), "{events}");

    amqp::rejection(log_in("ann"));
    site.get(&Who::default().login("bob", "wrong"), "/v1/users").expect(401);
    site.ok("queue declare more --user bob");
    let audit = site.audit();
    for parts in [
        ["change principal=the node token address=127.0.0.1:", "put user 'ann', tags [\"monitoring\"]"],
        ["change principal=ANONYMOUS", "door=\"kafka\" action=IncrementalAlterConfigs"],
        ["change principal=User:bob", "remove user 'ann'"],
        ["change principal=User:bob", "POST /v1/queues"],
        ["refused principal=ANONYMOUS", "door=\"amqp\""],
        ["refused principal=User:bob", "door=\"admin\""],
    ] {
        assert!(audit.lines().any(|line| parts.iter().all(|part| line.contains(part))), "no {parts:?} in:\n{audit}");
    }
    assert!(audit.ends_with(&node.said(silenced_at)), "nothing else is logged:\n{}", node.said(silenced_at));
}

#[test]
fn disconnecting_a_user_ends_its_connections_at_every_protocol_and_leaves_its_permissions() {
    let mut site = Site { servers: Servers::new(1, &[]).with_nats().with_redis() };
    site.restart();
    let node = site.node();
    site.add_user("ann", "viewer");
    site.add_user("bob", "admin");
    for setup in ["topic create orders -p 1", "acl allow ann read --topic orders", "user grant ann", "acl mode closed"]
    {
        site.ok(&format!("{setup} --user bob"));
    }

    let at_amqp = Amqp::enter(node.amqp(), "ann", "/").unwrap();
    let mut at_nats = nats::enter(node, "ann").unwrap();
    let [mut at_kafka, mut of_bob] = ["ann", "bob"].map(|name| Kafka::log_in(node.kafka(), name));
    let mut at_redis = TcpStream::connect(node.redis()).unwrap();
    at_redis.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    at_redis.write_all(b"AUTH ann password-of-ann\r\n").unwrap();
    at_redis.read_exact(&mut [0; b"+OK\r\n".len()]).unwrap();
    let mut tail = tail_of_ann(&site, node);

    assert_has(&site.ok("user disconnect ann --user bob"), "disconnected ann");
    assert_has(&at_amqp.end(), "an administrator has disconnected this user");
    assert!(at_nats.receive().is_err_and(|why| why != nats::REVOKED), "nats.py would not come back");
    assert!(at_kafka.receive().is_none());
    at_redis.read_to_end(&mut Vec::new()).expect("the node closes the socket");
    tail.read_to_end(&mut Vec::new()).expect("the tail ends");

    assert!(!of_bob.keys().is_empty());
    Amqp::enter(node.amqp(), "ann", "/").unwrap();
    assert_has(&site.ok("topic consume orders -e --start earliest --user ann"), "before the removal");
    assert_has(&site.fails("user disconnect nobody --user bob"), "there is no user 'nobody'");
    assert_has(&site.audit(), "disconnect user 'ann'");
}

/// The console's stream of the new records of `orders`, once it has shown one of bob's.
pub fn tail_of_ann(site: &Site, node: &Server) -> TcpStream {
    let mut tail = TcpStream::connect(node.admin()).expect("the admin port");
    tail.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
    write!(tail, "GET /console/events?topic=orders HTTP/1.0\r\nAuthorization: Basic {BASIC_OF_ANN}\r\n\r\n").unwrap();

    let mut events = String::new();
    while !events.contains("before the removal") {
        site.ok_with("topic produce orders --user bob", "before the removal\n");
        let mut bytes = [0; 4096];
        let count = tail.read(&mut bytes).expect("an event");
        assert!(count > 0, "the tail has ended: {events}");
        events += &String::from_utf8_lossy(&bytes[..count]);
    }
    tail
}
