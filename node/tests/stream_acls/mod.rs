//! What a closed cluster asks for beyond a grant. Bob has every grant in `/`, and no ACL.
use harness::nats::{Message, Nats};
use model::controller::security::Operation::{self, Delete, Write};
use model::controller::security::{ANY, Acl, Asker, Authorization, Grant, Kind, Resource, SecurityChange, USER_TYPE};
use model::controller::topology::{Arguments, ExchangeSpec, LogKind, QueueSpec, topic_name};
use model::exchange::{Binding, Destination};
use node::access::{Caller, Principal, Read};
use node::keys::{NewString, ValueTest};
use node::queues::TopologyFailure;
use serde_json::{Value, json};

use crate::kafka::login::{add_user, secure};
use crate::support::node::{Node, ask_for, set_cluster_config, start_with_protocols};

const BOB: Asker<'static> = Asker { user: "bob", address: None };
/// A key of Redis that cannot be the name of its topic.
const KEY: &str = "ledger:eu";

/// A closed node with the Redis stream [`KEY`]. Like a cluster that release 0.2.0 has closed, the node has never
/// applied `SecurityChange::MakeStrict`.
async fn closed() -> Node {
    let node = start_with_protocols().await;
    add_user(&node, "bob", None).await;
    secure(&node, SecurityChange::PutGrant(Grant::of_everything("bob", "/"))).await;
    node.handles().queues.streams().create(&Caller::owner(), KEY).await.unwrap();
    secure(&node, SecurityChange::Authorize(Authorization::Closed)).await;
    node
}

fn bob(node: &Node) -> Caller {
    let id = node.handles().image().security().users["bob"].id;
    Caller::owner().as_principal(Principal::User { name: "bob".to_owned(), id, expiry: Default::default() })
}

fn acl(operation: Operation, kind: Kind, name: &str) -> Acl {
    let principal = format!("{USER_TYPE}bob");
    Acl { kind, is_prefix: false, name: name.to_owned(), principal, host: ANY.to_owned(), operation, is_deny: false }
}

/// Whether Bob may consume [`KEY`] through AMQP. `acl check` must agree.
fn may_consume(node: &Node) -> bool {
    let handles = node.handles();
    let is_served = handles.queues.topology().queue_for(&bob(node), Read, "/", KEY).is_ok();
    assert_eq!(handles.cluster.security().decide(BOB, Operation::Read, Resource::queue("/", KEY)).allowed, is_served);
    is_served
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_alone_does_not_open_a_redis_stream() {
    let node = closed().await;
    assert!(!may_consume(&node));
    let missing = node.handles().cluster.security().missing_permissions().await.rows;
    assert_eq!(Vec::from_iter(missing.into_iter().map(|one| one.action)), ["read topic 'ledger:eu'"]);

    secure(&node, SecurityChange::AddAcl(acl(Operation::Read, Kind::Topic, KEY))).await;
    assert!(may_consume(&node));
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_a_cluster_again_succeeds_and_makes_nodes_of_the_previous_release_strict() {
    let node = closed().await;
    assert!(!may_consume(&node));

    let owner = Caller::owner();
    node.handles().cluster.security().set_authorization(&owner, Authorization::Closed, false).await.unwrap();
    assert!(node.handles().image().security().switches.is_strict);
}

#[track_caller]
fn is_served<T>(outcome: Result<T, TopologyFailure>) -> bool {
    match outcome {
        Ok(_) => true,
        Err(TopologyFailure::Forbidden(_)) => false,
        Err(other) => panic!("{other}"),
    }
}

fn binding(source: &str, destination: Destination) -> Binding {
    Binding { source: source.to_owned(), destination, key: "sums".to_owned(), arguments: Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_for_dead_letters_needs_the_acl_of_each_stream_that_it_reaches() {
    let node = closed().await;
    let queues = &node.handles().queues;
    let owner = Caller::owner();
    let bob = bob(&node);
    for name in ["books", "empty"] {
        queues.topology().declare_exchange(&owner, "/", name, ExchangeSpec::default()).await.unwrap();
    }
    queues.topology().bind(&owner, "/", binding("books", Destination::Queue(KEY.to_owned()))).await.unwrap();

    let declares = async |exchange: &str, key: Option<&str>| {
        let arguments = Arguments {
            dead_letter_exchange: Some(exchange.to_owned()),
            dead_letter_routing_key: key.map(str::to_owned),
            ..Arguments::default()
        };
        let spec = QueueSpec { durable: true, arguments, ..QueueSpec::default() };
        is_served(queues.topology().declare_queue(&bob, "/", &format!("to {exchange} {key:?}"), spec).await)
    };
    let sets = async |definition: Value| {
        let wanted = json!({"name": "policy", "pattern": "^ledger", "definition": definition});
        is_served(queues.topology().set_policy(&bob, serde_json::from_value(wanted).unwrap()).await)
    };
    let may_write_to = |resource: Resource<'_>| node.handles().cluster.security().decide(BOB, Write, resource).allowed;
    assert!(may_write_to(Resource::exchange("/", "books").with_key("other")));
    assert!(!may_write_to(Resource::exchange("/", "books").with_key("sums")));
    assert!(declares("books", Some("other")).await && declares("empty", None).await);

    for may_write in [false, true] {
        let spilling = ExchangeSpec { alternate: Some("books".to_owned()), ..ExchangeSpec::default() };
        let forwarding = binding("empty", Destination::Exchange("books".to_owned()));
        let served = [
            declares("books", Some("sums")).await,
            declares("books", None).await,
            declares("", Some(KEY)).await,
            declares("", None).await,
            is_served(queues.topology().declare_exchange(&bob, "/", "spilling", spilling).await),
            is_served(queues.topology().bind(&bob, "/", forwarding).await),
            is_served(queues.topology().bind(&bob, "/", binding("empty", Destination::Queue(KEY.to_owned()))).await),
            sets(json!({"dead-letter-exchange": "books", "dead-letter-routing-key": "sums"})).await,
            sets(json!({"alternate-exchange": "books"})).await,
        ];
        assert_eq!(served, [may_write; 9]);
        secure(&node, SecurityChange::AddAcl(acl(Write, Kind::Topic, KEY))).await;
    }

    assert!(sets(json!({"max-length-bytes": 1_000})).await, "a policy does not limit the stream, so it needs no ACL");
}

fn nats_of_bob(node: &Node, vhost: &str) -> Nats {
    let client = Nats::plain(node.running.nats_address().unwrap()).unwrap();
    client.connect(json!({"user": format!("{vhost}:bob"), "pass": "pencil"})).unwrap()
}

/// Whether a request of JetStream succeeds. It may fail only for a permission.
#[track_caller]
fn is_answered(client: &mut Nats, subject: &str, body: &Value) -> bool {
    let answer = client.request(Message::new(&format!("$JS.API.{subject}"), &body.to_string())).unwrap().json();
    assert!(answer["error"].is_null() || answer["error"]["code"] == 403, "{subject}: {answer}");
    answer["error"].is_null()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_that_ends_a_durable_consumer_sooner_needs_the_right_to_delete_it() {
    let node = closed().await;
    secure(&node, SecurityChange::AddAcl(acl(Operation::All, Kind::Topic, "orders"))).await;
    secure(&node, SecurityChange::AddAcl(acl(Operation::Read, Kind::Group, ANY))).await;
    let mut client = nats_of_bob(&node, "/");
    client.ask("STREAM.CREATE.orders", &json!({"subjects": ["orders"]}));
    let mut puts = |name: &str, durable_name: &str, hours: i64| {
        let config = json!({"durable_name": durable_name, "inactive_threshold": hours * 3_600_000_000_000});
        is_answered(&mut client, &format!("CONSUMER.CREATE.orders.{name}"), &json!({"config": config}))
    };

    assert!(puts("billing", "billing", 2) && puts("billing", "billing", 3) && puts("audit", "audit", 0));
    assert!(!puts("audit", "audit", 9));
    assert!(!puts("billing", "billing", 1));
    assert!(!puts("billing", "", 3));
    let missing = node.handles().cluster.security().missing_permissions().await.rows;
    assert!(missing.iter().any(|one| one.action == "delete group 'audit'"));

    secure(&node, SecurityChange::AddAcl(acl(Delete, Kind::Group, "audit"))).await;
    assert!(puts("audit", "audit", 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acl_for_the_streams_of_a_virtual_host_opens_no_other_log() {
    let node = closed().await;
    let handles = node.handles();
    let streams_of = |vhost| acl(Operation::All, Kind::Vhost, vhost);
    secure(&node, SecurityChange::AddStreamsAcl(streams_of("shop"))).await;
    let may_read = |resource: Resource<'_>| handles.cluster.security().decide(BOB, Operation::Read, resource).allowed;

    for (vhost, is_given) in [("shop", true), ("shop-eu", false)] {
        handles.queues.topology().add_vhost(&Caller::owner(), vhost).await.unwrap();
        secure(&node, SecurityChange::PutGrant(Grant::of_everything("bob", vhost))).await;
        let mut client = nats_of_bob(&node, vhost);
        let stream = json!({"subjects": ["orders"]});
        let consumer = json!({"config": {"durable_name": "billing"}});
        assert_eq!(is_answered(&mut client, "STREAM.CREATE.orders", &stream), is_given);
        assert_eq!(is_answered(&mut client, "CONSUMER.CREATE.orders.billing", &consumer), is_given);
        assert_eq!(may_read(Resource::topic("orders").in_vhost(vhost)), is_given);
    }
    assert!(may_read(Resource::queue("shop", "orders")));
    assert!(may_read(Resource::topic(&topic_name("shop", "orders")).in_vhost("shop")));
    assert!(!may_read(Resource::group("billing")) && !may_read(Resource::topic(KEY)));

    handles.queues.topology().declare_queue(&Caller::owner(), "/", "jobs", QueueSpec::default()).await.unwrap();
    secure(&node, SecurityChange::AddStreamsAcl(streams_of("/"))).await;
    handles.queues.streams().create(&bob(&node), "later").await.unwrap();
    assert!(may_read(Resource::topic(KEY)) && may_read(Resource::topic("later")));
    assert!(!may_read(Resource::topic("jobs")) && !may_read(Resource::topic("absent")));

    let mut client = nats_of_bob(&node, "shop");
    let ephemeral = json!({"config": {"inactive_threshold": 3_600_000_000_000_i64}});
    assert!(is_answered(&mut client, "CONSUMER.CREATE.orders.own", &ephemeral));
    secure(&node, SecurityChange::AddStreamsAcl(Acl { is_deny: true, ..acl(Delete, Kind::Vhost, "shop") })).await;
    assert!(!is_answered(&mut client, "CONSUMER.DELETE.orders.own", &json!({})));

    secure(&node, SecurityChange::AddAcl(acl(Operation::Read, Kind::Topic, ANY))).await;
    secure(&node, SecurityChange::AddStreamsAcl(Acl { is_deny: true, ..streams_of("shop") })).await;
    assert!(!may_read(Resource::queue("shop", "orders")));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acl_for_the_streams_of_a_virtual_host_covers_a_string_with_the_name_of_a_queue() {
    let node = closed().await;
    let handles = node.handles();
    handles.queues.topology().declare_queue(&Caller::owner(), "/", "jobs", QueueSpec::default()).await.unwrap();
    let bob = bob(&node);
    let lock = NewString { key: "jobs", value: b"bob", test: ValueTest::Absent, ttl: None, wants_previous: false };
    assert!(handles.keys.set_string(&bob, &lock).await.is_err());

    secure(&node, SecurityChange::AddStreamsAcl(acl(Operation::All, Kind::Vhost, "/"))).await;
    assert!(handles.keys.set_string(&bob, &lock).await.unwrap().is_set);
    assert_eq!(handles.keys.list_strings(&bob, 0).await.unwrap().keys, ["jobs"]);
    assert!(handles.queues.streams().stream_for(&bob, Read, "jobs").is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_gains_no_permission_by_making_an_automatic_topic_a_redis_stream() {
    let node = start_with_protocols().await;
    let mut kafka = node.client().await;
    set_cluster_config(&mut kafka, &[("num.partitions", "1")]).await;
    kafka.call(9, &ask_for("orders", true)).await;
    node.led("orders").await;
    add_user(&node, "bob", None).await;
    secure(&node, SecurityChange::Authorize(Authorization::Closed)).await;

    let handles = node.handles();
    let kind_after_adoption = async || {
        handles.keys.open_stream(&bob(&node), node::access::Write, "orders", false).await.unwrap();
        let image = handles.image();
        image.kind_of(image.topic("orders").unwrap())
    };
    secure(&node, SecurityChange::AddAcl(acl(Write, Kind::Topic, "orders"))).await;
    assert_eq!(kind_after_adoption().await, LogKind::Topic, "Bob may not create the topic");

    secure(&node, SecurityChange::AddAcl(acl(Operation::Create, Kind::Topic, "orders"))).await;
    secure(&node, SecurityChange::AddStreamsAcl(acl(Delete, Kind::Vhost, "/"))).await;
    assert_eq!(kind_after_adoption().await, LogKind::Topic, "Bob may delete streams, but not the topic");

    secure(&node, SecurityChange::AddAcl(acl(Delete, Kind::Topic, "orders"))).await;
    assert_eq!(kind_after_adoption().await, LogKind::RedisStream);
}
