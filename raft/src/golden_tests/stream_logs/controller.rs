//! The golden logs of the controller: features, configs, quotas, the archive, security, Redis strings, queues and
//! migrations.

use model::command::{Payload, Tag};
use model::controller::migrations::{
    CheckedTopic, MigratedTopic, Migration, MigrationChange, MigrationCommand, MigrationSource, NoteChange, Side,
};
use model::controller::quotas::{QuotaChange, QuotaEntity};
use model::controller::security::{Acl, Algorithm, Nkey, SecurityChange, TokenBinding, Update, UserChange};
use model::controller::topology::{Arguments, NewQueue, Policy, PutStream, PutStrings, QueueSpec, TopologyChange};
use model::controller::{
    AlterConfigs, ArchiveSettings, Command, ConfigResource, CreateTopics, DeleteTopics, FeatureUpdate, FirstLevel,
    NewTopic, Outcome, Registration, Terms, TopicRef, TopologyCommand, TopologyError, UpdateFeatures,
};
use model::exchange::Args;
use model::named::Named;
use model::stream::StreamLimits;
use model::{NodeId, Reply, StoreId, TopicId};
use storage::codec;

use super::replay::{self, Coverage, Log, Script};
use crate::golden_tests::controller::{
    TOPIC, first_level, migration_command, migration_record, quota_changes, registration, texts,
};
use crate::golden_tests::security::{bind, changes as security_changes, streams_acl};
use crate::golden_tests::topology::{policy, put_strings, subject_stream};
use crate::machine::Machine;

const LOGS: &[(&str, Script)] = &[
    ("5/log-controller-upgrade", upgrade),
    ("5/log-controller-quotas", quotas),
    ("5/log-controller-archive", archive),
    ("5/log-controller-security", security),
    ("5/log-controller-strings", strings),
    ("5/log-controller-redeclared-queue", redeclared_queue),
    ("5/log-controller-policy-limit", policy_limit),
    ("6/log-controller-many-policies", many_policies),
    ("6/log-controller-migration", migration),
    ("6/log-controller-upgrade", upgrade_to_level6),
    ("6/log-controller-secure-start", secure_start),
    ("6/log-controller-disk-quotas", disk_quotas),
    ("6/log-controller-identities", identities),
    ("6/log-controller-migration-runs", migration_runs),
    ("6/log-controller-migration-topics", migration_topics),
    ("7/log-controller-audiences", audiences),
    ("8/log-controller-desired-replicas", desired_replicas),
    ("7/log-controller-last-admin", last_admin),
];

#[test]
fn stored_logs_give_the_stored_replies_and_snapshots() {
    for (set, script) in LOGS {
        replay::run(set, Machine::Controller(Box::default()), *script, &mut Coverage::default());
    }
}

/// Applies the command as a leader proposes it while all nodes are alive.
pub(super) fn apply(log: &mut Log<'_>, command: Command) -> Outcome {
    apply_as_is(log, &command.on(Terms::default()))
}

pub(super) fn apply_as_is(log: &mut Log<'_>, command: &Command) -> Outcome {
    match log.apply(Payload::command(Tag::Controller, log.now_ms, codec::encode(command))) {
        Reply::Controller(reply) => reply.outcome,
        other => panic!("a controller command got the reply {other:?}"),
    }
}

fn change(log: &mut Log<'_>, vhost: &str, change: TopologyChange) -> Result<(), TopologyError> {
    match apply(log, Command::Topology(Box::new(TopologyCommand { vhost: vhost.to_owned(), change }))) {
        Outcome::Topology(result) => result,
        other => panic!("a topology change got the outcome {other:?}"),
    }
}

pub(super) fn bootstrap(log: &mut Log<'_>, level: i16) {
    apply(log, Command::Found { cluster_id: "flotilla-test".to_owned(), founders: 3 });
    apply(log, Command::Begin(Named(first_level(level))));
    for id in 1..=3_u32 {
        apply(log, Command::RegisterNode(Registration { id: NodeId(id), store: StoreId(id.into()), ..registration() }));
    }
}

fn declare(name: &str, topic: u8) -> TopologyChange {
    let arguments = Arguments { expires_ms: Some(1_000), ..Arguments::default() };
    let spec = QueueSpec { auto_delete: true, arguments, ..QueueSpec::default() };
    let queue = NewQueue { name: name.to_owned(), spec, topic: TopicId([topic; 16]), server_named: false };
    TopologyChange::DeclareQueueAs(queue, Args::new())
}

fn put_user(name: &str) -> SecurityChange {
    SecurityChange::PutUser(UserChange { name: name.to_owned(), ..UserChange::default() })
}

pub(super) fn features(levels: &[(&str, i16)], may_lower: bool) -> UpdateFeatures {
    let updates = levels.iter().map(|&(name, level)| FeatureUpdate { name: name.to_owned(), level, may_lower });
    UpdateFeatures { updates: updates.collect(), validate_only: false }
}

/// Sets valid and invalid values of the configs that storage level 5 adds or validates.
fn alter_configs(log: &mut Log<'_>) {
    let of_groups = [
        ("share.auto.offset.reset", "earliest"),
        ("share.auto.offset.reset", "sometime"),
        ("errors.deadletterqueue.topic.name", "dlq.jobs"),
        ("errors.deadletterqueue.topic.name", "__jobs"),
        ("flotilla.ordered.by", "key"),
        ("flotilla.pins", "true"),
    ];
    let mut changes = vec![
        (ConfigResource::Cluster, texts(&[("transactional.id.expiration.ms", "60000")])),
        (ConfigResource::Topic("jobs".to_owned()), texts(&[("errors.deadletterqueue.group.enable", "true")])),
    ];
    for (number, config) in of_groups.into_iter().enumerate() {
        changes.push((ConfigResource::Group(format!("{}-{number}", log.index)), texts(&[config])));
    }
    apply(log, Command::AlterConfigs(AlterConfigs { changes, validate_only: false }));
}

/// The upgrade from level 4 enables features, configs, and streams with a TTL per message.
fn upgrade(log: &mut Log<'_>) {
    bootstrap(log, 4);
    change(log, "/", declare("jobs", 1)).unwrap();
    alter_configs(log);
    apply(log, Command::Upgrade(features(&[("storage.version", 5), ("share.version", 2)], false)));
    alter_configs(log);

    for may_lower in [false, true] {
        apply(log, Command::UpdateFeatures(features(&[("share.version", 1), ("transaction.version", 0)], may_lower)));
    }
    apply(log, Command::Upgrade(features(&[("storage.version", 4)], true)));

    let mut stream = subject_stream();
    stream.limits =
        StreamLimits { version: 1, allows_ttl: true, marker_ttl_ms: Some(1_000), ..StreamLimits::default() };
    let put = PutStream { name: "orders".to_owned(), topic: TOPIC, stream };
    change(log, "/", TopologyChange::PutStream(Named(put))).unwrap();
}

/// A queue limit rejects only new queues. Limits are deleted with their user or virtual host, and rates are kept.
fn quotas(log: &mut Log<'_>) {
    let set =
        |entity, key: &str| Command::SetQuotas(Named(vec![QuotaChange::new(entity, [(key, Some(1.0))]).unwrap()]));
    bootstrap(log, 5);
    apply(log, Command::SetQuotas(Named(quota_changes())));
    apply(log, set(QuotaEntity::of_user("bob"), "producer_byte_rate"));
    apply(log, Command::Secure(Named(vec![put_user("bob"), SecurityChange::RemoveUser("bob".to_owned())])));

    let one_queue = set(QuotaEntity::of_vhost("shop"), "max-queues");
    apply(log, one_queue.clone());
    change(log, "shop", TopologyChange::AddVhost).unwrap();
    apply(log, one_queue);
    change(log, "shop", declare("first", 1)).unwrap();
    change(log, "shop", declare("second", 2)).unwrap_err();
    change(log, "shop", declare("first", 3)).unwrap();
    change(log, "shop", TopologyChange::DropVhost).unwrap();
}

fn archive(log: &mut Log<'_>) {
    bootstrap(log, 5);
    for is_on in [true, true, false] {
        apply(log, Command::SetArchive(Named(ArchiveSettings { is_on, every_ms: 60_000, keep_ms: 604_800_000 })));
    }
}

fn security(log: &mut Log<'_>) {
    let disconnect = || SecurityChange::Disconnect("ann".to_owned());
    let acls = [streams_acl(), streams_acl(), Acl { is_prefix: true, ..streams_acl() }];
    bootstrap(log, 5);
    apply(log, Command::Secure(Named(vec![disconnect(), put_user("ann"), disconnect(), SecurityChange::MakeStrict])));
    apply(log, Command::Secure(Named(acls.map(SecurityChange::AddStreamsAcl).to_vec())));
    apply(
        log,
        Command::Secure(Named(vec![SecurityChange::RemoveAcl(streams_acl()), SecurityChange::AddAcl(streams_acl())])),
    );
}

/// The log of Redis strings can be replaced only while it is sealed, and cannot be deleted as a topic.
fn strings(log: &mut Log<'_>) {
    let put = |topic, limits, replaces| {
        TopologyChange::PutStrings(Named(PutStrings { topic, limits, replaces, ..put_strings() }))
    };
    let open = StreamLimits { version: 1, ..StreamLimits::default() };
    let next = TopicId([8; 16]);
    bootstrap(log, 5);
    for _repeated in 0..2 {
        change(log, "/", put(TOPIC, open, None)).unwrap();
    }
    change(log, "/", put(next, open, Some((TOPIC, 1)))).unwrap_err();

    change(log, "/", put(TOPIC, StreamLimits { version: 2, is_sealed: true, ..open }, None)).unwrap();
    change(log, "/", put(next, open, Some((TOPIC, 2)))).unwrap();
    change(log, "/", put(TOPIC, StreamLimits { version: 3, ..open }, None)).unwrap_err();
    apply(log, Command::DeleteTopics(DeleteTopics { topics: vec![TopicRef::Id(next)] }));
}

/// Declaring an unused queue again changes nothing, so a deletion that is already in flight still succeeds.
fn redeclared_queue(log: &mut Log<'_>) {
    let delete = |topic| TopologyChange::DeleteQueue { name: "jobs".to_owned(), topic };
    let first = Some(TopicId([1; 16]));
    bootstrap(log, 5);
    change(log, "/", declare("jobs", 1)).unwrap();
    log.now_ms += 1_000;
    change(log, "/", declare("jobs", 2)).unwrap();
    change(log, "/", delete(first)).unwrap();

    // A late retry of the first declaration creates no queue.
    change(log, "/", declare("jobs", 1)).unwrap();
    change(log, "/", delete(None)).unwrap_err();

    // A late retry of the deletion does not delete a new queue with the same name.
    change(log, "/", declare("jobs", 3)).unwrap();
    change(log, "/", delete(first)).unwrap_err();
    change(log, "/", delete(None)).unwrap();
}

/// The command of level 6 passes the limit that the older commands keep.
fn many_policies(log: &mut Log<'_>) {
    let small = || Policy { definition: Arguments::default(), ..policy() };
    let set = |name: &str, policy| TopologyChange::SetPolicy { name: name.to_owned(), policy };
    bootstrap(log, 6);
    for number in 0..101 {
        change(log, "/", set(&format!("p{number}"), small()).in_newest_form()).unwrap();
    }

    let limited = Policy { definition: Arguments { delivery_limit: Some(3), ..Arguments::default() }, ..policy() };
    let of_level_4 =
        TopologyChange::SetPolicySparingClassic("extra".to_owned(), limited.clone(), limited.as_declared());
    change(log, "/", of_level_4).unwrap_err();
    change(log, "/", set("extra", limited).in_newest_form()).unwrap();
}

/// The limit of 100 policies is a literal, because a changed limit changes the result of apply.
fn policy_limit(log: &mut Log<'_>) {
    let small = || Policy { definition: Arguments::default(), ..policy() };
    let set = |name: &str, policy| TopologyChange::SetPolicy { name: name.to_owned(), policy };
    bootstrap(log, 5);
    for number in 0..100 {
        change(log, "/", set(&format!("p{number}"), small())).unwrap();
    }

    change(log, "/", set("extra", small())).unwrap_err();
    for variant in [TopologyChange::SetPolicyAs, TopologyChange::SetPolicySparingClassic] {
        change(log, "/", variant("extra".to_owned(), small(), Args::new())).unwrap_err();
    }

    change(log, "/", set("p0", policy())).unwrap();
    change(log, "/", TopologyChange::DropPolicy { name: "p1".to_owned() }).unwrap();
    change(log, "/", set("extra", small())).unwrap();
}

/// A topic that was writable is deleted only after a rollback, and only if it has not changed since it was checked.
fn migration(log: &mut Log<'_>) {
    let migrate = |log: &mut Log<'_>, change| {
        let body = codec::encode(&migration_command(change));
        match log.apply(Payload::command(Tag::Controller, log.now_ms, body)) {
            Reply::Controller(reply) if reply.outcome == Outcome::Each(vec![Ok(())]) => Some(reply.version),
            _ => None,
        }
    };
    let checked = |epoch| vec![CheckedTopic { name: "orders".to_owned(), epoch, partitions: 1 }];
    let remove = |epoch| MigrationChange::Remove { topics: checked(epoch), ends: true };
    let decide = |epoch, side| {
        let groups = vec!["billing".to_owned()];
        MigrationChange::Decide { topics: checked(epoch), groups, side, copies_back: true }
    };
    bootstrap(log, 6);
    let topics = vec![NewTopic { partitions: 1, ..NewTopic::named("orders", TOPIC) }];
    apply(log, Command::CreateTopics(CreateTopics { topics, validate_only: false, auto: false }));

    let Migration { source, topics, report, .. } = migration_record();
    migrate(log, MigrationChange::Start(source)).unwrap();
    let mut epoch = migrate(log, MigrationChange::Add((*topics).clone())).unwrap();
    migrate(log, MigrationChange::Progress(Some(report))).unwrap();
    for side in [Side::Flotilla, Side::Returning] {
        epoch = migrate(log, decide(epoch, side)).unwrap();
        assert_eq!(migrate(log, remove(epoch)), None);
        assert_eq!(migrate(log, decide(epoch, Side::Source)), None);
    }
    let returned = migrate(log, decide(epoch, Side::Returned)).unwrap();
    assert_eq!(migrate(log, remove(epoch)), None);
    migrate(log, remove(returned)).unwrap();
}

/// The upgrade from level 5 enables the configs of a share group's backoff.
fn upgrade_to_level6(log: &mut Log<'_>) {
    let set_backoff = |log: &mut Log<'_>| {
        let mut changes = Vec::new();
        for key in ["flotilla.retry.backoff.ms", "flotilla.retry.backoff.max.ms"] {
            for value in ["-1", "0", "1000"] {
                changes.push((ConfigResource::Group(format!("{key}-{value}")), texts(&[(key, value)])));
            }
        }
        apply(log, Command::AlterConfigs(AlterConfigs { changes, validate_only: false }));
    };
    bootstrap(log, 5);
    set_backoff(log);
    apply(log, Command::Upgrade(features(&[("storage.version", 6)], false)));
    set_backoff(log);
    apply(log, Command::Upgrade(features(&[("storage.version", 5)], true)));
}

/// Only the first `Begin` sets the credentials and enables streams.
fn secure_start(log: &mut Log<'_>) {
    apply(log, Command::Found { cluster_id: "flotilla-test".to_owned(), founders: 3 });
    apply(log, Command::Begin(Named(FirstLevel { security: security_changes(), streams: true, ..first_level(6) })));
    apply(log, Command::Begin(Named(FirstLevel { security: vec![put_user("cy")], ..first_level(6) })));
}

/// A disk quota needs its virtual host and is deleted with it. A topic prefix needs no topic.
fn disk_quotas(log: &mut Log<'_>) {
    let set = |log: &mut Log<'_>, bytes: Option<f64>| {
        let entities = [QuotaEntity::of_vhost("shop"), QuotaEntity::of_topic_prefix("shop.")];
        let changes = entities.map(|entity| QuotaChange::new(entity, [("max-disk-bytes", bytes)]).unwrap());
        apply(log, Command::SetQuotas(Named(changes.to_vec())));
    };
    bootstrap(log, 6);
    set(log, Some(1e12));
    change(log, "shop", TopologyChange::AddVhost).unwrap();
    for bytes in [Some(1e12), None, Some(1e9)] {
        set(log, bytes);
    }
    change(log, "shop", TopologyChange::DropVhost).unwrap();
}

/// A token binding or an nkey belongs to one user, who gets a new id on losing either.
fn identities(log: &mut Log<'_>) {
    let secure = |log: &mut Log<'_>, change: SecurityChange| {
        apply(log, Command::Secure(Named(vec![change])));
    };
    let put = |name: &str, binding: Update<TokenBinding>, nkey: Update<Nkey>| {
        SecurityChange::PutUser(UserChange { name: name.to_owned(), binding, nkey, ..UserChange::default() })
    };
    let binding = |subject: &str| bind(subject, None);
    let nkey = |key: &str| Update::Set(Nkey { key: key.to_owned(), vhost: "/".to_owned() });
    bootstrap(log, 6);
    for _repeated in 0..2 {
        secure(log, put("ann", binding("a"), nkey("UA")));
    }
    let too_long = "s".repeat(513);
    for subject in ["a", "", "line\nbreak", too_long.as_str(), &too_long[1..]] {
        secure(log, put("bob", binding(subject), Update::Keep));
    }
    secure(log, put("bob", Update::Keep, nkey("UA")));

    secure(log, put("ann", binding("b"), Update::Keep));
    secure(log, put("ann", Update::Keep, Update::Remove));
    secure(log, put("ann", Update::Remove, Update::Keep));
    secure(log, put("bob", binding("b"), nkey("UA")));

    // A user with a binding outlives the deletion of its last SCRAM keys.
    let set_keys = security_changes().into_iter().find(|change| matches!(change, SecurityChange::SetKeys { .. }));
    secure(log, set_keys.unwrap());
    secure(log, SecurityChange::SetKeys { name: "bob".to_owned(), algorithm: Algorithm::Sha512, keys: None });

    secure(log, SecurityChange::RemoveUser("bob".to_owned()));
    secure(log, put("ann", binding("b"), nkey("UA")));
}

/// Two users can share a subject if their bindings have different audiences.
fn audiences(log: &mut Log<'_>) {
    bootstrap(log, 7);
    for (name, audience) in [
        ("ann", None),
        ("bob", Some("apps")),
        ("ann", Some("console")),
        ("bob", Some("")),
        ("bob", Some("console")),
        ("bob", Some("apps")),
        ("ann", None),
    ] {
        let change = UserChange { name: name.to_owned(), binding: bind("a", audience), ..UserChange::default() };
        apply(log, Command::Secure(Named(vec![SecurityChange::PutUser(change)])));
    }
}

/// A conditional change cannot delete or demote the last administrator.
fn last_admin(log: &mut Log<'_>) {
    let tags = |tag: &str| Some(vec![tag.to_owned()]);
    bootstrap(log, 7);
    apply(log, Command::Secure(Named(vec![put_user("ann"), put_user("bob")])));
    for (name, tags) in [
        ("ann", tags("administrator")),
        ("ann", None),
        ("ann", tags("monitoring")),
        ("ann", tags("administrator")),
        ("cy", tags("administrator")),
        ("bob", tags("administrator")),
        ("ann", tags("monitoring")),
        ("ann", None),
    ] {
        apply(log, Command::Secure(Named(vec![SecurityChange::KeepingAdmin { name: name.to_owned(), tags }])));
    }
}

fn migration_step(name: &str, change: MigrationChange) -> MigrationCommand {
    MigrationCommand { name: name.to_owned(), epoch: None, change, notes: Vec::new() }
}

/// Returns the version of the image after the command, which is the epoch that an accepted command assigns.
fn apply_step(log: &mut Log<'_>, command: MigrationCommand) -> u64 {
    let body = codec::encode(&Command::Migrate(Named(Box::new(command))));
    match log.apply(Payload::command(Tag::Controller, log.now_ms, body)) {
        Reply::Controller(reply) => reply.version,
        other => panic!("a controller command got the reply {other:?}"),
    }
}

/// A new run fences the previous one, notes compare and set, and a cluster has at most 16 migrations.
fn migration_runs(log: &mut Log<'_>) {
    let Migration { source, report, .. } = migration_record();
    let start = |name: &str| migration_step(name, MigrationChange::Start(source.clone()));
    let progress = |report| migration_step("old", MigrationChange::Progress(report));
    bootstrap(log, 6);
    apply_step(log, progress(None));
    let fenced = apply_step(log, start("old"));
    apply_step(log, progress(Some(report)));

    log.now_ms += 1_000;
    let other = MigrationSource { identity: "two".to_owned(), ..source.clone() };
    apply_step(log, migration_step("old", MigrationChange::Start(other)));
    let current = apply_step(log, start("old"));
    for epoch in [fenced, current] {
        apply_step(log, MigrationCommand { epoch: Some(epoch), ..progress(None) });
    }

    for (expected, value) in [(None, Some("a")), (None, Some("b")), (Some("a"), None)] {
        let note = NoteChange::swap("stop", expected.map(str::to_owned), value.map(str::to_owned));
        apply_step(log, MigrationCommand { notes: vec![note], ..progress(None) });
    }
    for number in 2..=17 {
        apply_step(log, start(&format!("m{number}")));
    }
}

/// A topic belongs to one migration, can be cut over again during a rollback, and survives its release.
fn migration_topics(log: &mut Log<'_>) {
    let Migration { source, topics, .. } = migration_record();
    let add = |name: &str, id: TopicId| {
        let topic = MigratedTopic { id, ..topics["orders"].clone() };
        migration_step(name, MigrationChange::Add([("orders".to_owned(), topic)].into()))
    };
    let checked = |epoch: u64, partitions: usize| vec![CheckedTopic { name: "orders".to_owned(), epoch, partitions }];
    let decide = |topics: Vec<CheckedTopic>, side: Side, copies_back: bool| {
        migration_step("old", MigrationChange::Decide { topics, groups: Vec::new(), side, copies_back })
    };
    let remove =
        |topics: Vec<CheckedTopic>, ends: bool| migration_step("old", MigrationChange::Remove { topics, ends });
    bootstrap(log, 6);
    let created = vec![NewTopic { partitions: 1, ..NewTopic::named("orders", TOPIC) }];
    apply(log, Command::CreateTopics(CreateTopics { topics: created, validate_only: false, auto: false }));
    for name in ["old", "other"] {
        apply_step(log, migration_step(name, MigrationChange::Start(source.clone())));
    }

    apply_step(log, add("old", TopicId([8; 16])));
    let mut epoch = apply_step(log, add("old", TOPIC));
    apply_step(log, add("old", TOPIC));
    apply_step(log, add("other", TOPIC));
    apply_step(log, remove(Vec::new(), true));
    apply_step(log, decide(checked(epoch, 2), Side::Flotilla, true));

    let sides = [(Side::Flotilla, false), (Side::Returning, true), (Side::Flotilla, true), (Side::Released, false)];
    for (side, copies_back) in sides {
        epoch = apply_step(log, decide(checked(epoch, 1), side, copies_back));
    }
    apply_step(log, remove(checked(epoch, 1), false));

    // Removing a topic that is still a mirror deletes the topic.
    let epoch = apply_step(log, add("old", TOPIC));
    apply_step(log, remove(checked(epoch, 1), true));
}

/// On a single node, the upgrade to level 8 records the desired replicas of queues. Afterwards, so does every creation
/// that takes the default replication factor.
fn desired_replicas(log: &mut Log<'_>) {
    let create = |name: &str, id: u8, replication: i16| {
        let topics = vec![NewTopic { replication, ..NewTopic::named(name, TopicId([id; 16])) }];
        Command::CreateTopics(CreateTopics { topics, validate_only: false, auto: false })
    };
    apply(log, Command::Found { cluster_id: "flotilla-test".to_owned(), founders: 1 });
    apply(log, Command::Begin(Named(first_level(7))));
    apply(log, Command::RegisterNode(Registration { id: NodeId(1), store: StoreId(1), ..registration() }));
    change(log, "/", declare("older", 1)).unwrap();
    apply(log, create("unknown", 2, -1));

    apply(log, Command::Upgrade(features(&[("storage.version", 8)], false)));
    change(log, "/", declare("newer", 3)).unwrap();
    apply(log, create("default", 4, -1));
    apply(log, create("chosen", 5, 1));
}
