//! Generates the metadata of a cluster from random controller commands. The names are few and odd, so that objects
//! collide, and refer to objects that are temporary or deleted. A rejected command changes nothing.

use std::collections::BTreeMap;

use model::controller::quotas::{QuotaChange, QuotaEntity, QuotaKey, QuotaName};
use model::controller::security::{
    Acl, CLUSTER_NAME, Grant, GrantPlace, Kind, Nkey, Operation, SecurityChange, TokenBinding, Update, UserChange,
};
use model::controller::topology::{
    AppliesTo, Arguments, ExchangeSpec, NewQueue, NewStream, Origin, Owner, Policy, PutStream, QueueSpec, RESERVED,
    TopologyChange, VhostMetadata,
};
use model::controller::{
    Command, ConfigOp, ConfigResource, ControllerMachine, CreateTopics, DeleteTopics, FirstLevel, Image,
    IncrementalAlterConfigs, IncrementalChange, NewTopic, OpKind, Registration, TopicRef, TopologyCommand,
};
use model::exchange::{ArgValue, Args, Binding, Destination};
use model::level::Level;
use model::named::Named;
use model::{At, NodeId, Out, StoreId, TopicId, config};
use node_queues::Scalar;
use node_queues::subjects::jetstream::{Config, StreamConfig};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

const NAMES: [&str; 8] = ["a", "a.b", "a_b", "KV_a", "S", "amq.gen-1", "ü \"x\"", "two\r\nlines'''\u{7f}"];
const VHOSTS: [&str; 5] = ["/", "/", "/", "shop", "ü \"x\""];
const USERS: [&str; 3] = ["ann", "shop", "ü \"x\""];
pub const NKEY: &str = "UC2TGG5WVNMXNT36ETT3OE4A7DIQXTRW7ZJENYBYCKZYBS63EOJF6XUH";

pub struct Generator {
    random: StdRng,
    controller: ControllerMachine,
    /// If false, the generator stores what 0.5.0 could: ordinary queues of the type `stream`, and an invalid `max-age`.
    has_streams: bool,
}

impl Generator {
    /// Starts with an empty cluster of three nodes.
    pub fn new(seed: u64) -> Self {
        let mut generator =
            Self { random: StdRng::seed_from_u64(seed), controller: ControllerMachine::new(), has_streams: true };
        for id in 1..=3_u32 {
            let node =
                Registration { id: NodeId(id), store: StoreId(id.into()), listeners: BTreeMap::new(), rack: None };
            generator.apply(Command::RegisterNode(node));
        }
        generator.has_streams = generator.one_in(2);
        let first = FirstLevel {
            level: Level::NEWEST.number(),
            security: Vec::new(),
            streams: false,
            configs: Default::default(),
        };
        generator.apply(Command::Begin(Named(first)));
        generator
    }

    pub fn image(&self) -> Image {
        Image::clone(&self.controller.image())
    }

    pub fn apply(&mut self, command: Command) {
        self.controller.apply(At { index: 1, term: 1, leader_ts: 0 }, command, &mut Out::default());
    }

    pub fn apply_random(&mut self) {
        let command = match self.random.random_range(0..20) {
            0 => {
                self.has_streams = self.one_in(2);
                None
            }
            1 => Some(self.topic()),
            2 => Some(Command::DeleteTopics(DeleteTopics { topics: vec![TopicRef::Name(self.text(&NAMES))] })),
            3 | 4 => self.config(),
            5 => self.quota(),
            6..=8 => Some(Command::Secure(Named(vec![self.security()]))),
            _ => self.topology(),
        };
        if let Some(command) = command {
            self.apply(command);
        }
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.random.random_range(0..count) == 0
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(0..choices.len())].clone()
    }

    fn text(&mut self, choices: &[&str]) -> String {
        self.pick(choices).to_owned()
    }

    fn maybe(&mut self, choices: &[&str]) -> Option<String> {
        self.one_in(2).then(|| self.text(choices))
    }

    fn topic_id(&mut self) -> TopicId {
        TopicId(self.random.random())
    }

    fn topic(&mut self) -> Command {
        let new = NewTopic::named(self.text(&NAMES[..5]), self.topic_id());
        let new = NewTopic { partitions: self.pick(&[1, 1, 3]), replication: self.pick(&[-1, 1, 2]), ..new };
        Command::CreateTopics(CreateTopics { topics: vec![new], validate_only: false, auto: false })
    }

    /// Sets any key of the cluster or of a topic, including the topic of a queue.
    fn config(&mut self) -> Option<Command> {
        let topics: Vec<String> = self.image().visible_topics().map(|topic| topic.name.clone()).collect();
        let (resource, key) = if topics.is_empty() || self.one_in(3) {
            (ConfigResource::Cluster, *self.pick(&config::broker_keys().collect::<Vec<_>>()))
        } else {
            (ConfigResource::Topic(self.pick(&topics)), self.pick(config::TOPIC_KEYS))
        };
        let value = Some(self.text(&[key.default?, "1", "-1", "1024"]));
        let ops = vec![ConfigOp { key: key.name.to_owned(), kind: OpKind::Set, value }];
        let changes = vec![IncrementalChange { resource, ops }];
        Some(Command::IncrementalAlterConfigs(IncrementalAlterConfigs { changes, validate_only: false }))
    }

    fn quota(&mut self) -> Option<Command> {
        let entity = match self.random.random_range(0..6) {
            0 => QuotaEntity::of_user(self.pick(&USERS)),
            1 => QuotaEntity { client_id: Some(QuotaName::Default), ..QuotaEntity::of_user(self.pick(&NAMES)) },
            2 => QuotaEntity { ip: Some(QuotaName::Named("::1".to_owned())), ..QuotaEntity::default() },
            3 => QuotaEntity::of_topic_prefix(self.pick(&NAMES)),
            _ => QuotaEntity::of_vhost(self.pick(&VHOSTS)),
        };
        let value = Some(self.pick(&[0.0, 0.5, 2.0, 1024.0, i64::MAX as f64]));
        let valid = QuotaKey::ALL.map(|key| QuotaChange::new(entity.clone(), [(key.name(), value)]).ok());
        let valid: Vec<QuotaChange> = valid.into_iter().flatten().collect();
        (!valid.is_empty()).then(|| Command::SetQuotas(Named(vec![self.pick(&valid)])))
    }

    fn security(&mut self) -> SecurityChange {
        let name = self.text(&USERS);
        match self.random.random_range(0..8) {
            0 => SecurityChange::RemoveUser(name),
            1..=3 => {
                let tags = (0..2).filter_map(|_| self.maybe(&["administrator", "monitoring", "other"])).collect();
                let mut user = UserChange { name, tags: Some(tags), ..UserChange::default() };
                if self.one_in(2) {
                    user.binding = Update::Set(TokenBinding {
                        issuer: self.text(&["https://absent.test", "accounts.google.com", "corp"]),
                        claim: self.text(&["sub", "sub", "email"]),
                        subject: self.text(&USERS[1..]),
                        audience: self.maybe(&["flotilla", "console"]),
                    });
                }
                if self.one_in(3) {
                    user.nkey = Update::Set(Nkey { key: NKEY.to_owned(), vhost: self.text(&VHOSTS) });
                }
                SecurityChange::PutUser(user)
            }
            4 | 5 => {
                let place = GrantPlace { user: name, vhost: self.text(&VHOSTS), exchange: self.maybe(&NAMES) };
                let write = self.text(&["", ".*", "^a\\."]);
                SecurityChange::PutGrant(Grant { place, write, ..Grant::default() })
            }
            _ => {
                let acl = Acl {
                    kind: self.pick(Kind::ALL),
                    is_prefix: self.one_in(3),
                    name: self.text(&["*", "shop", NAMES[7], CLUSTER_NAME]),
                    principal: format!("{}:{name}", self.pick(&["User", "Group"])),
                    host: self.text(&["*", "::1"]),
                    operation: self.pick(Operation::ALL),
                    is_deny: self.one_in(3),
                };
                SecurityChange::add_acl(acl)
            }
        }
    }

    fn topology(&mut self) -> Option<Command> {
        let vhost = self.text(&VHOSTS);
        let name = self.text(&NAMES);
        let change = match self.random.random_range(0..24) {
            0..=2 => TopologyChange::AddVhostAs(VhostMetadata {
                description: self.maybe(&NAMES).unwrap_or_default(),
                tags: self.maybe(&NAMES).into_iter().collect(),
                default_queue_type: self.maybe(&["classic", "quorum", "stream"]),
            }),
            3 if self.one_in(3) => TopologyChange::DropVhost,
            3 => TopologyChange::AddSubjectsExchange,
            4 => TopologyChange::DeleteQueue { name, topic: None },
            5 => TopologyChange::DeleteExchange { name, if_unused: false },
            6..=10 => self.queue(name)?,
            11 | 12 => self.exchange(name)?,
            13 | 14 => self.policy(name)?,
            15..=17 => self.jetstream()?,
            18 if vhost == "/" => {
                TopologyChange::DeclareStream(NewStream::of_own_topic(&name, self.topic_id(), Origin::Redis))
            }
            _ => TopologyChange::Bind(Binding {
                source: self.text(&["a", "S", "amq.topic", "amq.headers", "amq.nats"]),
                destination: if self.one_in(4) { Destination::Exchange(name) } else { Destination::Queue(name) },
                key: self.text(&["", "1", "a.#"]),
                arguments: self.arguments(&[("x-match", ArgValue::text("any"))]),
            }),
        };
        // A node does this before it proposes the change.
        let change = change.in_newest_form();
        let change = if self.has_streams { self.image().streams().with_streams(&vhost, change).ok()? } else { change };
        Some(Command::Topology(Box::new(TopologyCommand { vhost, change })))
    }

    /// Some of `known`, and perhaps an unknown argument of any type.
    fn arguments(&mut self, known: &[(&str, ArgValue)]) -> Args {
        let mut arguments = Args::new();
        for _ in 0..self.random.random_range(0..3) {
            let (name, value) = self.pick(known);
            arguments.insert(name.to_owned(), value);
        }
        if self.one_in(3) {
            let value = self.pick(&[
                ArgValue::Void,
                ArgValue::Timestamp(1),
                ArgValue::Bytes(vec![0xff]),
                ArgValue::Float(f64::NAN.to_bits()),
                ArgValue::Float(1.5_f64.to_bits()),
                ArgValue::Other { tag: b'D', bytes: vec![1, 0, 0, 0, 15] },
                ArgValue::from(Scalar::List(vec![json!(1), json!({ "a b": NAMES[7] })])),
                ArgValue::from(Scalar::List(vec![Value::Null])),
            ]);
            arguments.insert(self.text(&NAMES), value);
        }
        arguments
    }

    fn queue(&mut self, name: String) -> Option<TopologyChange> {
        let arguments = self.arguments(&[
            ("x-queue-type", ArgValue::text("stream")),
            ("x-queue-type", ArgValue::text("stream")),
            ("x-queue-type", ArgValue::text("quorum")),
            ("x-queue-type", ArgValue::text("undefined")),
            ("x-max-age", ArgValue::text("7D")),
            ("x-message-ttl", ArgValue::Int(1_500)),
            ("x-mesage-ttl", ArgValue::Int(1)),
            ("x-dead-letter-exchange", ArgValue::text("absent")),
            ("x-ordered-by", ArgValue::text("key")),
            ("x-ordered-by", ArgValue::text("invalid")),
        ]);
        let spec = QueueSpec {
            durable: !self.one_in(5),
            auto_delete: self.one_in(5),
            exclusive: self.one_in(6).then_some(Owner { node: NodeId(1), boot: 1, connection: 1 }),
            ..QueueSpec::parse(arguments).ok()?
        };
        let server_named = name.starts_with(RESERVED);
        Some(TopologyChange::DeclareQueue(NewQueue { name, spec, topic: self.topic_id(), server_named }))
    }

    fn exchange(&mut self, name: String) -> Option<TopologyChange> {
        let arguments = self.arguments(&[
            ("alternate-exchange", ArgValue::text("absent")),
            ("x-delayed-type", ArgValue::text("topic")),
            ("hash-header", ArgValue::text("a")),
        ]);
        let kind = self.pick(&["direct", "headers", "x-consistent-hash", "x-delayed-message"]);
        let spec = ExchangeSpec {
            durable: self.one_in(2),
            auto_delete: self.one_in(3),
            internal: self.one_in(3),
            ..ExchangeSpec::parse(kind, &arguments).ok()?
        };
        Some(TopologyChange::DeclareExchange { name, spec })
    }

    fn policy(&mut self, name: String) -> Option<TopologyChange> {
        let definition = self.arguments(&[
            ("max-age", ArgValue::text("7D")),
            ("max-age", ArgValue::text("invalid")),
            ("delivery-limit", ArgValue::Int(3)),
            ("alternate-exchange", ArgValue::text("absent")),
            ("ha-params", ArgValue::Void),
        ]);
        let policy = Policy {
            pattern: self.text(&["", "^a\\."]),
            applies_to: self.pick(&[AppliesTo::All, AppliesTo::Streams, AppliesTo::Exchanges]),
            priority: self.pick(&[-1, 0, 1]),
            definition: Arguments::of_policy(&definition).ok()?,
            declared: Some(definition),
        };
        Some(TopologyChange::SetPolicy { name, policy })
    }

    fn jetstream(&mut self) -> Option<TopologyChange> {
        let name = self.text(&["a", "a_b", "S", "KV_a", "KV_"]);
        let options = [
            ("subjects", json!(["*"])),
            ("subjects", json!(["$KV.a.>", "b.*"])),
            ("max_age", json!(1_500_001)),
            ("max_bytes", json!(1_025)),
            ("max_msgs_per_subject", json!(1)),
            ("discard", json!("new")),
            ("retention", json!("workqueue")),
            ("subject_delete_marker_ttl", json!(1_500_000_001)),
            ("deny_purge", json!(true)),
            ("sealed", json!(true)),
            ("metadata", json!({ "a.b": NAMES[7] })),
            ("placement", json!({ "cluster": "a", "preferred": null })),
        ];
        let mut config = json!({});
        for _ in 0..3 {
            let (key, value) = self.pick(&options);
            config[key] = value;
        }
        let config = serde_json::from_value::<Config>(config).unwrap().checked(&name).ok()?;
        let mut stream = StreamConfig { config, ..StreamConfig::default() }.rules().ok()?;
        stream.check_patterns().ok()?;
        stream.limits.version = 1;
        // A restore creates a stream without subjects.
        if self.one_in(4) {
            stream.subjects.clear();
        }
        Some(TopologyChange::PutStream(Named(PutStream { name, topic: self.topic_id(), stream })))
    }
}
