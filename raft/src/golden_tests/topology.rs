//! Commands of the controller about exchanges, queues and bindings.

use std::collections::BTreeMap;

use model::NodeId;
use model::controller::TopologyCommand;
use model::controller::topology::{
    AppliesTo, Arguments, ExchangeSpec, NewQueue, NewStream, Origin, Overflow, Owner, Policy, PutStream, PutStrings,
    QueueSpec, SubjectStream, TopologyChange, VhostMetadata,
};
use model::cursor::ackset::Backoff;
use model::exchange::{ArgValue, Binding, Destination, ExchangeKind, HashOn};
use model::named::Named;
use model::stream::{Discard, RetentionPolicy};

use super::controller::TOPIC;
use super::{Golden, check, pin, variants};

pub(super) fn arguments() -> Arguments {
    Arguments {
        message_ttl_ms: Some(60_000),
        expires_ms: Some(-1),
        max_length: Some(1_000),
        max_length_bytes: Some(1 << 40),
        overflow: Overflow::RejectPublishDlx,
        dead_letter_exchange: Some("dead".to_owned()),
        dead_letter_routing_key: Some("key".to_owned()),
        max_priority: Some(9),
        single_active_consumer: true,
        queue_type: Some("quorum".to_owned()),
        delivery_limit: Some(20),
        consumer_timeout_ms: Some(1_800_000),
        retry: Some(Backoff { first_ms: 100, max_ms: 10_000 }),
        max_rate: Some(100),
        dedup_ms: Some(5_000),
    }
}

pub(super) fn queue_spec() -> QueueSpec {
    let exclusive = Some(Owner { node: NodeId(2), boot: u64::MAX / 3, connection: 7 });
    QueueSpec { durable: true, exclusive, auto_delete: true, arguments: arguments(), declared: None, stream: None }
}

pub(super) fn exchange_spec() -> ExchangeSpec {
    ExchangeSpec {
        kind: ExchangeKind::ConsistentHash,
        delayed: true,
        durable: true,
        auto_delete: true,
        internal: true,
        alternate: Some("others".to_owned()),
        hash_on: HashOn::Header("customer".to_owned()),
        declared: None,
    }
}

pub(super) fn binding() -> Binding {
    let destination = Destination::Queue("orders".to_owned());
    let arguments = BTreeMap::from([("x-match".to_owned(), ArgValue::Bytes(b"any".to_vec()))]);
    Binding { source: "events".to_owned(), destination, key: "orders.#".to_owned(), arguments }
}

pub(super) fn policy() -> Policy {
    Policy {
        pattern: "^orders".to_owned(),
        applies_to: AppliesTo::Queues,
        priority: -1,
        definition: arguments(),
        declared: None,
    }
}

pub(super) fn vhost_metadata() -> VhostMetadata {
    VhostMetadata {
        description: "Shop".to_owned(),
        tags: vec!["eu".to_owned()],
        default_queue_type: Some("quorum".to_owned()),
    }
}

pub(super) fn subject_stream() -> SubjectStream {
    let limits = super::streams::limits(Discard::Old, RetentionPolicy::Limits);
    SubjectStream { subjects: vec!["orders.>".to_owned()], limits, note: "note".to_owned() }
}

pub(super) fn put_strings() -> PutStrings {
    let configs = BTreeMap::from([("segment.bytes".to_owned(), "4096".to_owned())]);
    PutStrings { topic: TOPIC, limits: subject_stream().limits, configs, replaces: Some((TOPIC, 2)) }
}

#[test]
fn changes() {
    /// Pins the change with its virtual host, as it is proposed.
    fn pin(golden: &mut Golden, name: &str, change: &TopologyChange) {
        super::pin(golden, name, &TopologyCommand { vhost: "/".to_owned(), change: change.clone() });
    }
    check("1/topology", |golden| {
        let name = || "orders".to_owned();
        let new = NewQueue { name: name(), spec: queue_spec(), topic: TOPIC, server_named: true };
        let plain = NewQueue { spec: QueueSpec::default(), server_named: false, ..new.clone() };
        let stream = |origin| {
            let declared = binding().arguments;
            TopologyChange::DeclareStream(NewStream { queue: new.clone(), declared, origin, may_take_topic: true })
        };
        variants!(golden, TopologyChange {
            DeclareQueue: TopologyChange::DeclareQueue(new.clone()), TopologyChange::DeclareQueue(plain);
            DeleteQueue: TopologyChange::DeleteQueue { name: name(), topic: Some(TOPIC) };
            DeclareExchange: TopologyChange::DeclareExchange { name: name(), spec: exchange_spec() },
                TopologyChange::DeclareExchange { name: name(), spec: ExchangeSpec::default() };
            DeleteExchange: TopologyChange::DeleteExchange { name: name(), if_unused: true };
            Bind: TopologyChange::Bind(binding());
            Unbind: TopologyChange::Unbind(binding());
            DropOwned: TopologyChange::DropOwned { node: NodeId(2), but: Some(u64::MAX / 3) };
            AddVhost: TopologyChange::AddVhost;
            DropVhost: TopologyChange::DropVhost;
            SetPolicy: TopologyChange::SetPolicy { name: name(), policy: policy() };
            DropPolicy: TopologyChange::DropPolicy { name: name() };
            DeclareQueueAs: TopologyChange::DeclareQueueAs(new.clone(), binding().arguments);
            DeclareExchangeAs: TopologyChange::DeclareExchangeAs(name(), exchange_spec(), binding().arguments);
            SetPolicyAs: TopologyChange::SetPolicyAs(name(), policy(), binding().arguments);
            AddVhostAs: TopologyChange::AddVhostAs(vhost_metadata());
            DeclareStream: stream(Origin::Amqp), stream(Origin::Redis), stream(Origin::Nats);
            DeclareQueueApart: TopologyChange::DeclareQueueApart(new.clone(), binding().arguments);
            SetPolicySparingClassic: TopologyChange::SetPolicySparingClassic(name(), policy(), binding().arguments);
            PutStream: TopologyChange::PutStream(Named(PutStream { name: name(), topic: TOPIC, stream: subject_stream() }));
            AddSubjectsExchange: TopologyChange::AddSubjectsExchange;
            PutStrings: TopologyChange::PutStrings(Named(put_strings()));
            PutPolicy: TopologyChange::PutPolicy(name(), policy(), binding().arguments);
            AdoptAsRedisStream: TopologyChange::AdoptAsRedisStream(TOPIC);
        });
    });
}

#[test]
fn parts() {
    check("1/topology-parts", |golden| {
        variants!(golden, Overflow {
            DropHead: Overflow::DropHead;
            RejectPublish: Overflow::RejectPublish;
            RejectPublishDlx: Overflow::RejectPublishDlx;
        });
        variants!(golden, AppliesTo {
            All: AppliesTo::All;
            Queues: AppliesTo::Queues;
            Classic: AppliesTo::Classic;
            Quorum: AppliesTo::Quorum;
            Streams: AppliesTo::Streams;
            Exchanges: AppliesTo::Exchanges;
        });
        variants!(golden, ExchangeKind {
            Direct: ExchangeKind::Direct;
            Topic: ExchangeKind::Topic;
            Fanout: ExchangeKind::Fanout;
            Headers: ExchangeKind::Headers;
            ConsistentHash: ExchangeKind::ConsistentHash;
            ModulusHash: ExchangeKind::ModulusHash;
        });
        variants!(golden, HashOn {
            Key: HashOn::Key;
            Header: HashOn::Header("customer".to_owned());
            Property: HashOn::Property("message_id".to_owned());
        });
        variants!(golden, Destination {
            Queue: Destination::Queue("orders".to_owned());
            Exchange: Destination::Exchange("events".to_owned());
        });
        variants!(golden, ArgValue {
            Void: ArgValue::Void;
            Bool: ArgValue::Bool(true);
            Int: ArgValue::Int(-300);
            Float: ArgValue::Float(1.5_f64.to_bits());
            Bytes: ArgValue::Bytes(b"bytes".to_vec());
            Timestamp: ArgValue::Timestamp(1_700_000_000);
            Other: ArgValue::Other { tag: b'A', bytes: vec![0, 0, 0, 0] };
        });
    });
}
