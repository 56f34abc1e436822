//! Checks each rule of `cases.txt` against one small cluster.

use std::sync::Arc;

use model::controller::quotas::{QuotaChange, QuotaName};
use model::controller::security::{ANY, Authorization, Kind, SecurityChange, UserChange};
use model::controller::topology::{AppliesTo, Arguments, NewQueue, NewStream, Origin, TopologyChange};
use model::controller::{
    Command, ControllerMachine, CreateTopics, FirstLevel, NewTopic, Registration, TopologyCommand,
};
use model::exchange::{ArgValue, Args, Destination};
use model::level::Level;
use model::named::Named;
use model::{At, NodeId, Out, StoreId, TopicId};

use super::*;

fn arguments(pairs: &[&str]) -> Args {
    let value = |text: &str| text.parse().map_or_else(|_| ArgValue::text(text), ArgValue::Int);
    pairs.iter().map(|pair| pair.split_once('=').unwrap()).map(|(key, text)| (key.to_owned(), value(text))).collect()
}

fn acls(words: &[&str]) -> Vec<Acl> {
    let mut acls = Vec::new();
    for kind in words[3].split(',') {
        acls.extend(words[2].split(',').map(|operation| Acl {
            kind: Kind::named(kind).unwrap(),
            is_prefix: words.contains(&"prefix"),
            name: words[4].replace('~', " "),
            principal: words[1].replace('~', " "),
            host: words.iter().find_map(|word| word.strip_prefix("host=")).unwrap_or(ANY).to_owned(),
            operation: Operation::named(operation).unwrap(),
            is_deny: words[0] == "deny",
        }));
    }
    acls
}

fn policy(words: &[&str]) -> Policy {
    let declared = arguments(&words[3..]);
    Policy {
        pattern: words[0].to_owned(),
        applies_to: AppliesTo::named(words[1]).unwrap(),
        priority: words[2].parse().unwrap(),
        definition: Arguments::of_policy(&declared).unwrap(),
        declared: Some(declared),
    }
}

fn binding(source: &str, key: &str, pairs: &[&str]) -> Binding {
    let destination = Destination::Queue("jobs".to_owned());
    Binding { source: source.to_owned(), destination, key: key.to_owned(), arguments: arguments(pairs) }
}

fn security() -> Vec<SecurityChange> {
    let user = |name: &str, tags: Vec<String>| {
        SecurityChange::PutUser(UserChange { name: name.to_owned(), tags: Some(tags), ..UserChange::default() })
    };
    vec![
        user("root", vec!["administrator".to_owned()]),
        user("shop", Vec::new()),
        user("mailer", Vec::new()),
        SecurityChange::PutGrant(Grant::of_everything("shop", "/")),
        SecurityChange::PutGrant(Grant::of_everything("mailer", "shop")),
        SecurityChange::AddAcl(acls(&["deny", "User:*", "read", "topic", "secret.", "prefix"]).remove(0)),
        SecurityChange::AddAcl(acls(&["allow", "User:mailer", "create", "cluster", "kafka-cluster"]).remove(0)),
        SecurityChange::AddAcl(acls(&["allow", "User:mailer", "read", "group", "billing"]).remove(0)),
        SecurityChange::AddAcl(acls(&["allow", "User:shop", "write", "transactional-id", "till-", "prefix"]).remove(0)),
        SecurityChange::Authorize(Authorization::Closed),
    ]
}

fn cluster() -> Arc<Image> {
    let change = |vhost: &str, change| Command::Topology(Box::new(TopologyCommand { vhost: vhost.to_owned(), change }));
    let topic =
        |name: &str, id: u8| NewTopic { partitions: 1, replication: 1, ..NewTopic::named(name, TopicId([id; 16])) };
    let queue = |name: &str, id: u8| {
        let spec = QueueSpec::default();
        let new = NewQueue { name: name.to_owned(), spec, topic: TopicId([id; 16]), server_named: false };
        change("/", TopologyChange::DeclareQueue(new))
    };
    let stream = |name: &str, id: u8, origin| {
        change("/", TopologyChange::DeclareStream(NewStream::of_own_topic(name, TopicId([id; 16]), origin)))
    };

    let node = Registration { id: NodeId(1), store: StoreId(1), listeners: BTreeMap::new(), rack: None };
    let topics = vec![topic("hr.pay", 1), topic("team-a", 2), topic("log1", 3)];
    let cap = policy(&["^capped", "queues", "0", "max-length=5"]);
    let quota = QuotaChange::new(QuotaEntity::of_user("root"), [("request_percentage", Some(50.0))]).unwrap();
    let mut machine = ControllerMachine::new();
    for command in [
        Command::Begin(Named(FirstLevel {
            level: Level::NEWEST.number(),
            security: Vec::new(),
            streams: false,
            configs: Default::default(),
        })),
        Command::RegisterNode(node),
        Command::CreateTopics(CreateTopics { topics, validate_only: false, auto: false }),
        change("shop", TopologyChange::AddVhost),
        queue("jobs", 4),
        queue("shop:mail", 5),
        stream("events", 6, Origin::Amqp),
        stream("visits:eu", 7, Origin::Redis),
        change("/", TopologyChange::Bind(binding("amq.direct", "dead", &[]))),
        change("/", TopologyChange::SetPolicy { name: "cap".to_owned(), policy: cap }.in_newest_form()),
        Command::Secure(Named(security())),
        Command::SetQuotas(Named(vec![quota])),
    ] {
        let outcome = machine.apply(At { index: 1, term: 1, leader_ts: 0 }, command, &mut Out::default()).outcome;
        assert!(!format!("{outcome:?}").contains("Err("), "{outcome:?}");
    }
    machine.image()
}

fn warnings(check: &mut RuleCheck<'_>, rule: &str) -> Vec<RuleWarning> {
    let words: Vec<&str> = rule.split(' ').collect();
    let (vhost, name) = ("/", "new");
    let found = match words[..] {
        ["allow" | "deny", ..] => check.warnings(Rule::Acls(&acls(&words))),
        ["grant", user, exchange, operation, expression] => {
            let mut grant = Grant::of_everything(user, vhost);
            grant.place.exchange = (exchange != "-").then(|| exchange.to_owned());
            let field = if operation == "read" { &mut grant.read } else { &mut grant.write };
            *field = expression.replace('~', " ");
            check.warnings(Rule::Grant(&grant))
        }
        ["nkey", vhost] => check.warnings(Rule::Nkey { user: "shop", vhost }),
        ["quota", kind, name] => {
            let named = |wanted: &str| (kind == wanted).then(|| QuotaName::Named(name.to_owned()));
            let entity = QuotaEntity {
                user: named("user"),
                client_id: named("client-id"),
                ip: named("ip"),
                vhost: None,
                topic_prefix: (kind == "prefix").then(|| name.to_owned()),
            };
            check.warnings(Rule::Quota(&entity))
        }
        ["queue", ..] => {
            check.warnings(Rule::Queue { vhost, name, spec: &QueueSpec::parse(arguments(&words[1..])).unwrap() })
        }
        ["exchange", kind, ..] => {
            let spec = ExchangeSpec::parse(kind, &arguments(&words[2..])).unwrap();
            check.warnings(Rule::Exchange { vhost, name, spec: &spec })
        }
        ["binding", source, key, ..] => {
            check.warnings(Rule::Binding { vhost, binding: &binding(source, key, &words[3..]) })
        }
        ["policy", ..] => check.warnings(Rule::Policy { vhost, name, policy: &policy(&words[1..]) }),
        _ => panic!("not a rule: {rule}"),
    };
    found.into_iter().collect()
}

#[test]
fn each_mistake_gets_one_warning_and_a_correct_rule_gets_none() {
    let (image, users) = (cluster(), Users::default());
    let mut failures = Vec::new();
    for line in include_str!("cases.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (rule, words) = line.split_once(" => ").or(line.split_once(" -> ")).unwrap_or((line, ""));
        for (occasion, is_expected) in
            [(Occasion::Change, !words.is_empty()), (Occasion::Health, line.contains(" => "))]
        {
            let found = warnings(&mut RuleCheck::new(&image, &users, occasion), rule);
            if found.len() != usize::from(is_expected) || found.iter().any(|one| !one.message.contains(words)) {
                failures.push(format!("{line}\n  {occasion:?}: {found:?}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn only_the_first_new_deny_says_that_authorization_is_disabled() {
    let (image, users) = (Image::default(), Users::default());
    let deny = "deny User:* all topic *";
    assert!(warnings(&mut RuleCheck::new(&image, &users, Occasion::Health), deny).is_empty());

    let mut check = RuleCheck::new(&image, &users, Occasion::Change);
    assert!(warnings(&mut check, "allow User:* all topic *").is_empty());
    assert_eq!(warnings(&mut check, deny)[0].message, UNENFORCED_DENY);
    assert!(warnings(&mut check, deny).is_empty());
}

#[test]
fn only_administrators_learn_which_users_exist() {
    let users = Users::default();
    let audience =
        |image: &Image, rule: &str| warnings(&mut RuleCheck::new(image, &users, Occasion::Change), rule)[0].audience;
    let image = cluster();
    for rule in ["quota user shpo", "quota user nobody", "deny User:shop read topic hr.*", "grant shop - read a*"] {
        assert_eq!(audience(&image, rule), Audience::Administrators, "{rule}");
    }
    assert_eq!(audience(&Image::default(), "quota user shpo"), Audience::QuotaViewers);
    assert_eq!(audience(&image, "queue x-dead-letter-exchange=dead"), Audience::Viewers);
}

#[test]
fn a_warning_loses_only_its_hint_when_the_searches_reach_their_limit() {
    let (image, users) = (cluster(), Users::default());
    let mut check = RuleCheck::new(&image, &users, Occasion::Health);
    assert!(!check.may_compare(COMPARISONS_MAX));
    let found = warnings(&mut check, "deny User:shpo read topic hr.pay");
    assert!(found[0].message.starts_with("there is no user \"shpo\", so"), "{found:?}");
}
