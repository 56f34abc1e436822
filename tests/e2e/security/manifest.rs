//! `flotilla apply` and `flotilla export`, starting from the file `manifest.toml`.

use std::fs;
use std::process::Stdio;

use harness::nats::{Message, Nats};
use harness::{feed, repository};
use serde_json::{Value, json};

use crate::curl::Who;
use crate::site::{OWNER, Site, password_of, printed};
use crate::{assert_has, nats, until};

const UNENFORCED: &str = "deny ACLs have no effect until you enable authorization";

/// An empty cluster, with the example as `all.toml`.
fn empty() -> Site {
    let site = nats::site(&[]);
    fs::copy(repository().join("tests/e2e/security/manifest.toml"), site.path("all.toml")).expect("the example");
    site.write("shop.password", &format!("\u{feff}{}\r\n", password_of("shop")));
    site
}

fn filled() -> Site {
    let site = empty();
    site.as_owner("apply all.toml");
    site
}

/// Applies a file whose lines are separated by semicolons.
#[track_caller]
fn applied(site: &Site, lines: &str, flags: &str) -> String {
    site.write("new.toml", &lines.replace("; ", "\n"));
    site.as_owner(&format!("apply new.toml {flags}"))
}

/// The example has a deny ACL, and these clusters do not enforce ACLs.
#[track_caller]
fn assert_no_changes(site: &Site, file: &str) {
    let printed = site.as_owner(&format!("apply {file}"));
    let lines: Vec<&str> = printed.lines().collect();
    assert!(matches!(lines[..], ["no changes", warning] if warning.contains(UNENFORCED)), "{printed}");
}

#[track_caller]
fn rejected(site: &Site, lines: &str) -> String {
    site.write("new.toml", &lines.replace("; ", "\n"));
    site.fails(&format!("apply new.toml {OWNER}"))
}

#[test]
fn an_exported_manifest_recreates_the_cluster_and_a_second_run_changes_nothing() {
    let first = empty();
    let nothing = first.as_owner("export");
    let planned = first.as_owner("apply all.toml --dry-run");
    assert_has(&planned, "create queue \"mail\" vhost=\"shop\"");
    first.write("windows.toml", &format!("\u{feff}{}", first.read("all.toml").replace('\n', "\r\n")));
    assert_eq!(first.as_owner("apply windows.toml --dry-run"), planned.replace("all.toml", "windows.toml"));
    assert_eq!(first.as_owner("export"), nothing);

    first.as_owner("apply windows.toml");
    let audited_changes = || first.audit().lines().filter(|line| !line.contains("/v1/manifest")).count();
    let before = audited_changes();
    assert_no_changes(&first, "all.toml");
    assert_eq!(audited_changes(), before);

    let exported = first.as_owner("export");
    let sections = |text: &str| text.lines().filter(|line| line.starts_with('[')).count();
    assert_eq!(sections(&exported), sections(&first.read("all.toml")) + 1, "with the default vhost: {exported}");
    assert_has(&exported, "topic_configs.\"retention.ms\" = \"2d\"");
    assert!(!exported.contains("password") && !planned.contains(&password_of("shop")));

    // A new cluster would declare these queues differently, or not at all.
    applied(&first, "[[queue]]; name = 'old'; stream = false; arguments.x-queue-type = 'stream'", "");
    first.as_owner("quota set --vhost / max-queues=1");
    let exported = first.as_owner("export");
    assert_has(&exported, "stream = false");

    let second = empty();
    second.write("exported.toml", &exported);
    second.as_owner("apply exported.toml");
    assert_eq!(second.as_owner("export"), exported);
    let printed = second.as_owner("apply exported.toml");
    assert!(printed.starts_with("no changes\n") && printed.lines().count() == 3, "{printed}");
    assert_has(&printed, UNENFORCED);
    assert_has(&printed, "was created as an ordinary queue");
}

#[test]
fn an_error_in_a_manifest_names_its_line_and_nothing_is_applied() {
    let site = filled();
    let mut client = Nats::anonymous(site.node().nats()).expect("a connection");
    for subject in ["events.new", "$KV.carts.ann"] {
        assert_eq!(client.request(Message::new(subject, "one")).expect("a reply").json()["seq"], 1);
    }
    site.write("empty", "\n");
    let before = site.as_owner("export");

    for (lines, line, words) in [
        ("[[topics]]; name = 'a'", 3, "unknown key"),
        ("[queue]; name = 'a'", 3, "[[queue]]"),
        ("[[topic]]; name = 'fresh'", 3, "same object"),
        ("[[topic]]; name = 'a'; partition = 1", 5, "unknown key"),
        ("[[topic]]; name = 'a'; partitions = 'many'", 5, "invalid type"),
        ("[[topic]]; name = 'a'; configs.retension.ms = 1", 5, "retension.ms"),
        ("[[topic]]; name = 'orders'; partitions = 1", 5, "increase"),
        ("[[topic]]; name = 'orders'; replicas = 3", 5, "partition move"),
        ("[[topic]]; name = 'jobs'", 4, "Redis stream"),
        ("[cluster]; configs.num.partition = 1", 4, "did you mean"),
        ("[[queue]]; name = 'jobs'", 4, "not a queue"),
        ("[[queue]]; name = 'a'; arguments.x-mesage-ttl = 1", 5, "did you mean"),
        ("[[queue]]; name = 'clicks'; arguments.x-max-length = 1", 5, "x-max-length"),
        ("[[queue]]; name = 'clicks'; arguments.x-queue-type = 'stream'", 5, "cannot change"),
        ("[[binding]]; source = 'absent'; destination = 'clicks'", 3, "absent"),
        ("[[stream]]; name = 'jobs'", 3, "Redis stream"),
        ("[[redis_stream]]; name = 'EVENTS'", 3, "JetStream stream"),
        ("[[stream]]; name = 'A'; subjects = ['events.a']", 3, "overlap"),
        ("[[stream]]; name = 'A'; max_age = 60", 5, "needs a unit"),
        ("[[stream]]; name = 'EVENTS'; retention = 'workqueue'", 3, "workqueue"),
        ("[[stream]]; name = 'EVENTS'; max_msgs_per_subject = 1", 3, "empty"),
        ("[[grant]]; user = 'absent'", 3, "no user"),
        ("[[quota]]; vhost = '/'; limits.max-queues = -1", 5, "0 or more"),
        ("[[user]]; name = 'a'; tags = ['administrator']", 5, "stronger role"),
        ("[[user]]; name = 'a'; password = 'hunter2'", 5, "password_file"),
        ("[[user]]; name = 'a'; password_file = 'absent'", 5, "cannot read"),
        ("[[user]]; name = 'a'; password_file = 'empty'", 5, "is empty"),
        ("[[user]]; name = 'a'; password_env = 'ABSENT'", 5, "not set"),
    ] {
        let error = rejected(&site, &format!("[[topic]]; name = 'fresh'; {lines}"));
        let is_explained = error.contains(&format!("new.toml:{line}: ")) && error.contains(words);
        assert!(is_explained && !error.contains("hunter2"), "{lines}: {error}");
    }
    let request = json!({"manifest": {"topic": [{"name": "fresh"}, {"name": "not valid"}]}});
    site.send(&Who::default(), "POST", "/v1/manifest", &request.to_string()).expect(422);
    assert_eq!(site.as_owner("export"), before);
}

#[test]
fn a_manifest_keeps_omitted_keys_and_deletes_messages_only_with_yes() {
    let site = filled();
    let before = site.as_owner("export");
    let report = applied(&site, "[[topic]]; name = 'orders'; configs.retention.ms = '8d'", "-o json");
    let keys = json!([{"key": "configs.retention.ms", "before": "7d", "after": "8d"}]);
    assert_eq!(serde_json::from_str::<Value>(&report).expect("JSON")["changes"][0]["keys"], keys);
    applied(&site, "[[bucket]]; name = 'carts'; history = 6; [[queue]]; name = 'mail'; vhost = 'shop'", "");
    applied(&site, "[[policy]]; name = 'retries'; vhost = 'shop'; priority = 1; [[vhost]]; name = 'shop'", "");
    let expected = before.replace("7d", "8d").replace("history = 5", "history = 6");
    assert_eq!(site.as_owner("export"), expected.replace("priority = 0", "priority = 1"));

    applied(&site, "[[policy]]; name = 'rest'; pattern = 'amq.topic'; definition.alternate-exchange = 'rest'", "");
    applied(&site, "[[queue]]; name = 'shop:mail'", "");
    let mut client = Nats::anonymous(site.node().nats()).expect("a connection");
    assert_eq!(client.request(Message::new("events.new", "one")).expect("a reply").json()["seq"], 1);

    let request = json!({"manifest": {"bucket": [{"name": "carts", "history": 1}]}});
    site.send(&Who::default(), "POST", "/v1/manifest", &request.to_string()).expect(409);
    for (lines, log) in [
        ("[[topic]]; name = 'orders'; configs.retention.ms = '1d'", "orders"),
        ("[[topic]]; name = 'orders'; configs.cleanup.policy = 'compact'", "orders"),
        ("[cluster]; configs.log.retention.ms = '3d'", "clicks"),
        ("[[policy]]; name = 'ttl'; pattern = 'clicks'; definition.message-ttl = '1m'", "clicks"),
        ("[[policy]]; name = 'age'; pattern = 'audit'; definition.max-age = '1D'", "audit"),
        ("[[stream]]; name = 'EVENTS'; max_msgs = 10", "EVENTS"),
        ("[[stream]]; name = 'EVENTS'; topic_configs.retention.ms = '1h'", "EVENTS"),
        ("[[stream]]; name = 'EVENTS'; subjects = ['other']; deny_purge = true", "EVENTS"),
        ("[[quota]]; topic_prefix = 'shop:'; limits.max-disk-bytes = '1GiB'", "shop:mail"),
        ("[[policy]]; name = 'top'; pattern = 'amq'; priority = 1; definition.max-length = 1", "amq.topic"),
        ("[[bucket]]; name = 'carts'; ttl = '1h'", "KV_carts"),
        ("[[bucket]]; name = 'carts'; history = 1", "KV_carts"),
    ] {
        let error = rejected(&site, lines);
        assert!(error.contains("--yes") && error.contains(&format!("'{log}'")), "{lines}: {error}");
        assert_has(&applied(&site, lines, "--yes"), "applied 1 change");
    }
    irreversible_changes_are_named(&site);
}

fn irreversible_changes_are_named(site: &Site) {
    applied(site, "[[topic]]; name = 'a'; partitions = 1; [[topic]]; name = 'b'; partitions = 1", "");
    applied(site, "[[topic]]; name = 'c'; partitions = 1; [[topic]]; name = 'd'; partitions = 1", "");
    site.ok_with("topic produce c", "one\n");
    let request = json!({"manifest": {"queue": [{"name": "b", "arguments": {"x-queue-type": "stream"}}]}});
    site.send(&Who::default(), "POST", "/v1/manifest", &request.to_string()).expect(409);
    assert_has(&rejected(site, "[[queue]]; name = 'c'"), "queue.declare.enable=true");

    for (lines, words, needs_yes) in [
        ("[[queue]]; name = 'a'", "topic 'a' becomes a queue", false),
        ("[[queue]]; name = 'b'; arguments.x-queue-type = 'stream'", "topic 'b' becomes a RabbitMQ stream", true),
        (
            "[[topic]]; name = 'c'; configs.queue.declare.enable = true; [[queue]]; name = 'c'",
            "topic 'c' becomes",
            false,
        ),
        // A run can stop between these two entries.
        ("[[topic]]; name = 'd'; [[queue]]; name = 'd'; arguments.x-queue-type = 'stream'", "topic 'd' becomes", false),
        ("[[topic]]; name = 'orders'; partitions = 3", "topic 'orders' grows to 3 partitions", false),
        ("[[stream]]; name = 'EVENTS'; deny_delete = true", "gets the option deny_delete", false),
        ("[[stream]]; name = 'EVENTS'; allow_msg_ttl = true", "gets the option allow_msg_ttl", false),
        ("[[stream]]; name = 'EVENTS'; sealed = true", "'EVENTS' in vhost '/' is sealed", true),
    ] {
        let plan = applied(site, lines, "--dry-run");
        assert!(plan.contains(words) && plan.contains("needs --yes") == needs_yes, "{lines}: {plan}");
        if needs_yes {
            assert_has(&rejected(site, lines), words);
        }
        assert_has(&applied(site, lines, if needs_yes { "--yes" } else { "" }), words);
        assert!(!applied(site, lines, "").contains("irreversible"), "{lines}");
    }
}

#[test]
fn only_a_default_duplicate_window_follows_the_ttl_in_a_manifest() {
    let site = empty();
    let bucket = |keys: &str| applied(&site, &format!("[[bucket]]; name = 'carts'; {keys}"), "--yes");
    bucket("ttl = '1h'");
    assert_has(&bucket("ttl = '10s'"), "duplicate_window: 2m -> 10s");
    assert_has(&bucket("ttl = '1h'"), "duplicate_window: 10s -> 2m");

    bucket("duplicate_window = '5s'");
    assert!(!bucket("ttl = '10s'").contains("duplicate_window"));
}

#[test]
fn a_manifest_sets_passwords_and_reports_further_permissions() {
    let site = empty();
    site.fails("apply all.toml");
    site.add_user("root", "admin");
    assert!(!site.ok("export").contains("root"));
    site.as_owner("acl mode closed --force");
    site.ok("apply all.toml --user root");
    site.fails("apply all.toml --user shop");

    let report = applied(&site, "[[user]]; name = 'shop'; [[user]]; name = 'ann'; role = 'viewer'", "");
    for permission in ["the role viewer of user 'shop'", "the grant of user 'shop'", "User:shop to read every topic"] {
        assert_has(&report, permission);
    }
    site.get(&Who::user("shop"), "/v1/topics").expect(200);
    site.get(&Who::default().login("ann", ""), "/v1/topics").expect(401);

    site.write("new.toml", "[[user]]\nname = 'shop'\npassword_env = 'NEW'");
    let with_password =
        |password: &str| printed(&feed(site.command("apply new.toml --user root").env("NEW", password), ""));
    assert_has(&with_password(""), "is empty");
    assert_has(&with_password("another\n"), "password: [hidden]");
    site.get(&Who::default().login("shop", "another"), "/v1/topics").expect(200);
    site.get(&Who::user("shop"), "/v1/topics").expect(401);

    site.write("new.toml", "[[user]]\nname = 'root'\nrole = 'none'");
    assert_has(&site.fails("apply new.toml --user root"), "must keep the role admin");
}

#[test]
fn a_dry_run_warns_of_deny_acls_that_match_nothing_in_the_cluster_or_the_manifest() {
    let site = empty();
    let deny = "[[acl]]; principal = 'User:ann'; kind = 'topic'; name = 'pay'; deny = true; operations = ['read']";
    let report = applied(&site, deny, "--dry-run");
    assert_has(&report, "new.toml:1: there is no user");
    assert_has(&report, "new.toml:1: no topic is named");
    assert_has(&applied(&site, &deny.replace("pay", "pay*"), "--dry-run"), "matched literally");

    let complete = format!("{deny}; [[queue]]; name = 'pay'; [[user]]; name = 'ann'");
    let report = applied(&site, &format!("{}; {complete}", deny.replace("'User:ann'", "'User:*'")), "--dry-run");
    assert!(report.matches("new.toml").count() == 1 && report.contains(UNENFORCED), "{report}");
    assert_has(&applied(&site, &format!("{complete}; role = 'admin'"), "--dry-run"), "deny ACLs do not apply");

    let other_rules = "[[grant]]; user = 'ann'; exchange = 'dead'; [[quota]]; user = 'ann'; limits.max-channels = 1; \
                       [[queue]]; name = 'q'; arguments.x-dead-letter-exchange = 'dead'; \
                       [[policy]]; name = 'p'; pattern = '^q$'; definition.dead-letter-exchange = 'dead'; \
                       [[binding]]; source = 'amq.topic'; destination = 'q'; key = 'a.*'; \
                       [[exchange]]; name = 'e'; type = 'direct'; arguments.alternate-exchange = 'dead'; \
                       [[user]]; name = 'ann'; [[exchange]]; type = 'topic'; name = 'dead'";
    assert!(!applied(&site, other_rules, "--dry-run").contains("new.toml"));
    let mistyped = other_rules.replace("name = 'dead'", "name = 'deed'").replace("a.*", "a*");
    let report = applied(&site, &mistyped.replace("[[quota]]; user = 'ann'", "[[quota]]; user = 'anne'"), "--dry-run");
    for line in [1, 4, 9, 13, 14, 21] {
        assert_has(&report, &format!("warning: new.toml:{line}: "));
    }
}

#[test]
fn a_manifest_writes_restrictions_before_what_they_restrict() {
    let site = empty();
    applied(&site, "[[stream]]; name = 'EVENTS'; subjects = ['events.>']; max_age = '1h'; max_bytes = '1MiB'", "");
    let earlier = site.audit().len();
    site.as_owner("apply all.toml");
    until("the bindings are audited", || site.audit().contains("apply binding"));

    let audit = site.audit().split_off(earlier);
    let actions = [
        "deny User:shop",
        "apply stream",
        "apply topic",
        "allow User:shop",
        "apply policy",
        "apply queue",
        "apply binding",
    ];
    assert!(actions.map(|action| audit.find(action).expect(action)).is_sorted(), "{audit}");

    // A run can stop between a new queue and its topic configs.
    applied(&site, "[[queue]]; name = 'half'", "");
    applied(&site, "[[queue]]; name = 'half'; topic_configs.retention.ms = '1h'", "");
}

#[test]
fn an_interrupted_manifest_has_its_restrictions_and_can_be_repeated() {
    let mut site = empty();
    let policies: Vec<String> =
        (0..200).map(|n| format!("[[policy]]\nname = 'p{n}'\npattern = 'p{n}'\ndefinition.max-length = 1\n")).collect();
    site.write("all.toml", &format!("{}{}", site.read("all.toml"), policies.concat()));
    let mut command = site.command(&format!("apply all.toml {OWNER}"));
    let mut running = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("a process");
    until("the allow ACL exists", || site.audit().contains("allow User:shop"));
    let audit = site.audit();
    site.restart();
    running.wait().expect("an exit status");

    assert_has(audit.split("allow User:shop").next().expect("the earlier lines"), "deny User:shop");
    assert_has(&site.as_owner("export"), "deny = true");
    site.as_owner("apply all.toml");
    assert_no_changes(&site, "all.toml");
}
