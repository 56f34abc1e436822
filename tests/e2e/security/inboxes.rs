//! The rules for NATS' inboxes, patterns and made-up names: those of `acl missing`, and the manual's recipe.

use harness::nats::{Message, Nats};
use harness::repository;
use serde_json::json;

use crate::assert_has;
use crate::closing::run_in_a_shell;
use crate::nats::{enter, site};
use crate::site::{OWNER, Site};

/// As long as the NUIDs of NATS' clients.
fn nuid(number: usize) -> String {
    format!("x7GkP2mQvR9sLw4ZbN{number:04}")
}

fn publish(client: &mut Nats, subjects: &[&str]) -> Result<(), String> {
    subjects.iter().for_each(|subject| client.publish(&Message::new(subject, "x")));
    client.flush().map(drop)
}

/// Which of the subjects reach the client, when the administrator `ann` publishes to them.
fn heard(site: &Site, client: &mut Nats, subjects: &[&str]) -> Vec<String> {
    client.flush().unwrap();
    publish(&mut enter(site.node(), "ann").unwrap(), subjects).unwrap();
    client.flush().unwrap().into_iter().map(|message| message.subject).collect()
}

fn subscriber(site: &Site, user: &str, pattern: &str) -> Nats {
    let mut client = enter(site.node(), user).unwrap();
    client.subscribe(pattern);
    client.flush().unwrap();
    client
}

fn with_users(users: &[&str]) -> Site {
    let site = site(&[]);
    site.add_user("ann", "admin");
    for user in users {
        site.add_user(user, "none");
    }
    site
}

#[test]
fn the_script_allows_new_inboxes_and_ids_and_no_subject_that_was_not_used() {
    let site = with_users(&["bob", "cat", "worker"]);
    site.as_owner(r"user grant worker --write ^amq\.nats$");
    // Only its messages tell of this subscription.
    let mut early = subscriber(&site, "worker", "jobs.*");
    site.as_owner("acl mode watch");
    assert_eq!(heard(&site, &mut early, &["jobs.a"]), ["jobs.a"]);

    let _silent = subscriber(&site, "cat", "alerts.>");
    let _default = subscriber(&site, "cat", &format!("_INBOX.{}.*", nuid(0)));
    let mut bob = enter(site.node(), "bob").unwrap();
    for number in 0..100 {
        let inbox = format!("_INBOX.bob.{}", nuid(number));
        bob.subscribe(&inbox);
        bob.publish(&Message::new(&format!("orders.{number}"), "x").replying_to(&inbox));
    }
    for sensor in ["sensor.1", "sensor.2", "sensor.3"] {
        bob.subscribe(sensor);
    }
    bob.flush().unwrap();

    let script = site.as_owner("acl missing");
    assert_eq!(script.matches("# bob from").count(), 8, "{script}");
    assert_eq!(script.matches("# Warning: this rule covers the inboxes of all clients").count(), 1, "{script}");
    assert_has(&script, "tried to read topic 'jobs.*'");
    assert_has(&script, "tried to read topic 'alerts.>'");
    run_in_a_shell(&site, &script);
    site.as_owner("acl mode closed");

    let [own, other, default] = ["_INBOX.bob", "_INBOX.bob.eu", "_INBOX"].map(|to| format!("{to}.{}", nuid(999)));
    let all = [own.as_str(), other.as_str(), default.as_str(), "orders.7", "jobs.b", "alerts.a.b", "sensor.4"];
    assert_eq!(heard(&site, &mut early, &all), ["jobs.b"]);
    assert_eq!(heard(&site, &mut subscriber(&site, "worker", ">"), &all), ["jobs.b"]);
    assert_eq!(heard(&site, &mut subscriber(&site, "bob", ">"), &all), [own.as_str()]);
    assert_eq!(heard(&site, &mut subscriber(&site, "cat", ">"), &all), [all[0], all[1], all[2], "alerts.a.b"]);
    publish(&mut bob, &["orders.1000", own.as_str()]).unwrap();
    assert_has(&publish(&mut bob, &["orders.all"]).unwrap_err(), "Permissions Violation");
    publish(&mut early, &["anything"]).unwrap();
    assert_has(&site.as_owner("acl missing"), "worker from 127.0.0.1 tried to read topic '>'");
}

#[test]
fn the_script_neither_gives_nor_takes_the_reading_of_all_subjects() {
    let site = with_users(&["idle", "sender", "reader"]);
    site.as_owner(r"user grant reader --read ^amq\.nats$");
    site.as_owner("acl mode watch");
    enter(site.node(), "idle").unwrap();
    for user in ["sender", "reader"] {
        publish(&mut enter(site.node(), user).unwrap(), &["news"]).unwrap();
    }
    run_in_a_shell(&site, &site.as_owner("acl missing"));
    site.as_owner("acl mode closed");

    for user in ["idle", "sender"] {
        let mut client = enter(site.node(), user).unwrap();
        client.subscribe(">");
        assert_has(&client.flush().unwrap_err(), "Permissions Violation");
    }
    assert_eq!(heard(&site, &mut subscriber(&site, "reader", ">"), &["secret"]), ["secret"]);
}

#[test]
fn a_rejection_in_a_closed_cluster_gives_a_script_for_that_subject_alone() {
    let site = with_users(&["bob"]);
    site.as_owner("user grant bob --read=");
    site.as_owner("acl mode closed");
    let mut bob = enter(site.node(), "bob").unwrap();
    publish(&mut bob, &["news"]).unwrap_err();

    run_in_a_shell(&site, &site.as_owner("acl missing"));
    publish(&mut bob, &["news"]).unwrap();
    publish(&mut bob, &["secret"]).unwrap_err();
}

#[test]
fn consumers_with_made_up_names_get_a_reason_and_no_rule() {
    let site = with_users(&["bob"]);
    let mut bob = enter(site.node(), "bob").unwrap();
    bob.ask("STREAM.CREATE.JOBS", &json!({"name": "JOBS", "subjects": ["jobs"]}));
    site.as_owner("acl mode watch");
    for name in [format!("crew_{}", nuid(1)), format!("crew_{}", nuid(2)), nuid(3), String::new()] {
        bob.ask("CONSUMER.CREATE.JOBS", &json!({"config": {"name": name, "ack_policy": "explicit"}}));
    }

    let script = site.as_owner("acl missing");
    assert_eq!(script.matches("tried to read group").count(), 2, "{script}");
    assert_has(&script, "# Warning: the client generates these consumer names");
    run_in_a_shell(&site, &script);
    site.fails(&format!("acl check bob read --group crew_billing {OWNER}"));
}

#[test]
fn the_recipe_of_the_manual_keeps_bob_out_of_the_inbox_of_bob_eu() {
    let manual = std::fs::read_to_string(repository().join("docs/reference/permissions.md")).unwrap();
    let recipe = manual.split("```").find_map(|block| block.strip_prefix("sh").filter(|it| it.contains("_INBOX")));
    let users = ["bob", "bob.eu", "bob.x7GkP2mQvR9sLw4ZbN1cYd"];
    let site = with_users(&users);
    for user in users {
        run_in_a_shell(&site, &recipe.expect("the recipe").replace("billing", user));
    }
    site.as_owner("acl mode closed");

    let inboxes =
        |user: &str| [nuid(1), nuid(1) + ".7", "a1B2c3.Zz9Yy8".into()].map(|end| format!("_INBOX.{user}:.{end}"));
    let all: Vec<String> = users.into_iter().flat_map(inboxes).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    for user in users {
        assert_eq!(heard(&site, &mut subscriber(&site, user, "_INBOX.>"), &all), inboxes(user));
    }
}
