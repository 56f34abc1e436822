//! The routes of the admin API that the commands use. Each route is a function that takes the admin addresses, the
//! parameters of the path and the body, and returns a [`Request`]:
//!
//! ```text
//! let report = api::can_stop(address, node).await?;
//! let response = api::cursors(address).query("vhost", vhost).response().await?;
//! ```
//!
//! A body is a [`Value`] if the server's type for it is private. A change without a declared body sends `{}`.
//! `node/tests/cluster/admin_client.rs` compares every route with the OpenAPI document of a running node.

use std::collections::BTreeMap;

use hyper::Method;
use model::GroupId;
use node_admin::views::{
    Begun, CanStop, Cluster, Health, Leaving, LedBy, MoveView, OperationView, PinView, PinsChanged, PlanView, Strings,
    TopicView,
};
use node_admin::{
    AclEntry, Changed, GrantEntry, QuotaEntry, RuleWarnings, SecurityReport, TokenReport, UserChanged, UserReport,
};
use node_archive::backup::{Indexes, NodeCut};
use node_archive::{ArchiveStatus, RoundTicket};
use node_cluster::{
    AutomationReport, ClientReport, Decision, FeatureChange, FeatureReport, GroupReport, MissingPermission, NodeReport,
    PartitionReport, Quorum, Setting, SettingChanged, SettingsChange,
};
use node_delivery::{CursorMessage, CursorMove, CursorRedriven, NamedCursorDetail, NamedCursorReport};
use node_groups::{Rebalanced, ShownGroup, TransactionReport};
use node_queues::{
    BindingReport, EntryPage, ExchangeDeclaration, ExchangeReport, MessageReport, PolicyDeclaration, PolicyReport,
    QueueChange, QueueDeclaration, QueueReport, QueueRestorePlan, QueueRestoreRequest, Redriven, RestorePlan,
    RestoreRequest, Trimmed, VhostReport,
};
use node_services::manifest::{ApplyReport, ApplyRequest, ManifestExport};
use node_services::migrations::{Migration, MigrationList, MigrationRequest, ProgressRequest, StepResult};
use node_services::monitor::{ConsumerStatus, HeldPartition};
use node_services::recovery::{RecoveryReport, RecoveryRequest};
use serde::de::IgnoredAny;
use serde_json::Value;

use super::{Raw, Request, escaped};

/// A route as it is declared, with the names of its types. `body` is empty if the route declares none.
pub struct Route {
    pub method: &'static str,
    pub path: &'static str,
    pub body: &'static str,
    pub response: &'static str,
}

macro_rules! routes {
    ($($name:ident($($part:ident: $kind:ty),*) $method:ident $path:literal $(with $body:ty)? => $response:ty;)*) => {
        $(pub fn $name(address: &str, $($part: $kind,)* $(body: &$body)?) -> Request<$response> {
            Request::new(address, Method::$method, format_args!($path, $($part = escaped($part)),*))
                $(.with_json::<$body>(body))?
        })*

        pub const ROUTES: &[Route] = &[$(Route {
            method: stringify!($method), path: $path, body: stringify!($($body)?), response: stringify!($response),
        }),*];
    };
}

routes! {
    readiness() GET "/readyz" => Raw;
    metrics() GET "/metrics" => Raw;
    health() GET "/v1/health" => Health;

    cluster() GET "/v1/cluster" => Cluster;
    recover_cluster() POST "/v1/cluster/recover" with RecoveryRequest => RecoveryReport;
    configs() GET "/v1/configs" => Vec<Setting>;
    change_configs() POST "/v1/configs" with SettingsChange => Vec<SettingChanged>;
    config_changes() GET "/v1/configs/changes" => Vec<SettingChanged>;
    features() GET "/v1/features" => Vec<FeatureReport>;
    change_features() POST "/v1/features" with FeatureChange => Vec<FeatureReport>;
    quotas() GET "/v1/quotas" => Vec<QuotaEntry>;
    set_quotas() PUT "/v1/quotas" with QuotaEntry => QuotaEntry;
    remove_quotas() DELETE "/v1/quotas" with Value => QuotaEntry;
    manifest() GET "/v1/manifest" => ManifestExport;
    apply_manifest() POST "/v1/manifest" with ApplyRequest => ApplyReport;

    nodes() GET "/v1/nodes" => Vec<NodeReport>;
    can_stop(node: u32) GET "/v1/nodes/{node}/can-stop" => CanStop;
    drain_node(node: u32) POST "/v1/nodes/{node}/drain" with Value => Leaving;
    decommission_node(node: u32) POST "/v1/nodes/{node}/decommission" with Value => Leaving;
    recommission_node(node: u32) POST "/v1/nodes/{node}/recommission" => IgnoredAny;
    remove_node(node: u32) DELETE "/v1/nodes/{node}" with Value => IgnoredAny;
    connections() GET "/v1/connections" => Vec<ClientReport>;
    close_connection(name: &str) DELETE "/v1/connections/{name}" => IgnoredAny;
    rafts() GET "/v1/rafts" => Vec<GroupReport>;
    quorum() GET "/v1/quorum" => Quorum;
    transfer_controller() POST "/v1/controller/leader" with Value => LedBy;

    topics() GET "/v1/topics" => Vec<TopicView>;
    topic_configs(topic: &str) GET "/v1/topics/{topic}/configs" => IgnoredAny;
    held_partitions(topic: &str) GET "/v1/topics/{topic}/transactions" => Vec<HeldPartition>;
    partitions() GET "/v1/partitions" => Vec<PartitionReport>;
    transfer_leader(topic: &str, partition: u32)
        POST "/v1/topics/{topic}/partitions/{partition}/leader" with Value => LedBy;
    move_partition(topic: &str, partition: u32)
        POST "/v1/topics/{topic}/partitions/{partition}/replicas" with Value => Begun;

    operations() GET "/v1/operations" => Vec<OperationView>;
    operation(id: u64) GET "/v1/operations/{id}" => OperationView;
    steer_operation(id: u64, verb: &str) POST "/v1/operations/{id}/{verb}" => IgnoredAny;
    reassignments() GET "/v1/reassignments" => Vec<MoveView>;
    plan_rebalance() POST "/v1/rebalance/plan" with Value => PlanView;
    rebalance() POST "/v1/rebalance" with Value => Begun;
    automation() GET "/v1/automation" => AutomationReport;
    switch_automation() POST "/v1/automation" with Value => AutomationReport;
    pins() GET "/v1/pins" => Vec<PinView>;
    change_pins() POST "/v1/pins" with Value => PinsChanged;

    consumers() GET "/v1/consumers" => Vec<ConsumerStatus>;
    groups() GET "/v1/groups" => Vec<ShownGroup>;
    group(group: &str) GET "/v1/groups/{group}" => ShownGroup;
    rebalance_group(group: &str) POST "/v1/groups/{group}/rebalance" with Value => Rebalanced;
    transactions() GET "/v1/transactions" => Vec<TransactionReport>;
    transaction(id: &str) GET "/v1/transactions/{id}" => TransactionReport;
    abort_transaction(id: &str) POST "/v1/transactions/{id}/abort" with Value => TransactionReport;

    cursors() GET "/v1/cursors" => Vec<NamedCursorReport>;
    cursor(stream: &str, cursor: &str) GET "/v1/cursors/{stream}/{cursor}" => NamedCursorDetail;
    create_cursor(stream: &str, cursor: &str) POST "/v1/cursors/{stream}/{cursor}" with Value => CursorMove;
    delete_cursor(stream: &str, cursor: &str) DELETE "/v1/cursors/{stream}/{cursor}" with Value => NamedCursorReport;
    cursor_messages(stream: &str, cursor: &str) GET "/v1/cursors/{stream}/{cursor}/messages" => Vec<CursorMessage>;
    seek_cursor(stream: &str, cursor: &str) POST "/v1/cursors/{stream}/{cursor}/seek" with Value => CursorMove;
    redrive_cursor(stream: &str, cursor: &str)
        POST "/v1/cursors/{stream}/{cursor}/redrive" with Value => CursorRedriven;
    set_cursor_rules(stream: &str, cursor: &str)
        POST "/v1/cursors/{stream}/{cursor}/rules" with Value => BTreeMap<String, String>;

    vhosts() GET "/v1/vhosts" => Vec<VhostReport>;
    add_vhost() POST "/v1/vhosts" with Value => IgnoredAny;
    delete_vhost(vhost: &str) DELETE "/v1/vhosts/{vhost}" => IgnoredAny;
    queues() GET "/v1/queues" => Vec<QueueReport>;
    declare_queue() POST "/v1/queues" with QueueDeclaration => QueueReport;
    delete_queue(queue: &str) DELETE "/v1/queues/{queue}" with Value => IgnoredAny;
    queue_messages(queue: &str) GET "/v1/queues/{queue}/messages" => Vec<MessageReport>;
    queue_entries(queue: &str) GET "/v1/queues/{queue}/entries" => EntryPage;
    purge_queue(queue: &str) POST "/v1/queues/{queue}/purge" with Value => QueueChange;
    trim_queue(queue: &str) POST "/v1/queues/{queue}/trim" with Value => Trimmed;
    seek_queue(queue: &str) POST "/v1/queues/{queue}/seek" with Value => QueueChange;
    redrive_queue(queue: &str) POST "/v1/queues/{queue}/redrive" with Value => Redriven;
    exchanges() GET "/v1/exchanges" => Vec<ExchangeReport>;
    declare_exchange() POST "/v1/exchanges" with ExchangeDeclaration => ExchangeReport;
    delete_exchange(exchange: &str) DELETE "/v1/exchanges/{exchange}" with Value => IgnoredAny;
    bindings() GET "/v1/bindings" => Vec<BindingReport>;
    bind() POST "/v1/bindings" with BindingReport => RuleWarnings;
    unbind() DELETE "/v1/bindings" with BindingReport => IgnoredAny;
    policies() GET "/v1/policies" => Vec<PolicyReport>;
    set_policy() POST "/v1/policies" with PolicyDeclaration => RuleWarnings;
    delete_policy(policy: &str) DELETE "/v1/policies/{policy}" with Value => IgnoredAny;
    strings() GET "/v1/strings" => Strings;

    security() GET "/v1/security" => SecurityReport;
    ca() GET "/v1/tls/ca" => Raw;
    create_ca() POST "/v1/tls/init" => Changed;
    rotate_ca() POST "/v1/tls/rotate" => Changed;
    require_tls() POST "/v1/tls/require" with Value => Changed;
    require_login() POST "/v1/login/require" with Value => Changed;
    check_token() POST "/v1/login/check-token" with Value => TokenReport;
    adopt_users() POST "/v1/login/adopt" => Vec<String>;
    users() GET "/v1/users" => Vec<UserReport>;
    add_user() POST "/v1/users" with Value => UserChanged;
    change_user(user: &str) POST "/v1/users/{user}" with Value => UserChanged;
    remove_user(user: &str) DELETE "/v1/users/{user}" => UserChanged;
    disconnect_user(user: &str) POST "/v1/users/{user}/disconnect" => Changed;
    grants() GET "/v1/grants" => Vec<GrantEntry>;
    set_grant() POST "/v1/grants" with GrantEntry => Changed;
    remove_grant() DELETE "/v1/grants" with GrantEntry => Changed;
    acls() GET "/v1/acls" => Vec<AclEntry>;
    add_acls() POST "/v1/acls" with [AclEntry] => Changed;
    remove_acls() DELETE "/v1/acls" with [AclEntry] => Changed;
    set_authorization() POST "/v1/acls/mode" with Value => Changed;
    check_access() GET "/v1/acls/check" => Decision;
    missing_permissions() GET "/v1/acls/missing" => Vec<MissingPermission>;

    archive() GET "/v1/archive" => ArchiveStatus;
    enable_archive() PUT "/v1/archive" with Value => ArchiveStatus;
    disable_archive() DELETE "/v1/archive" => ArchiveStatus;
    request_recovery_point() POST "/v1/archive/points" => RoundTicket;
    request_generation() POST "/v1/archive/generations" => RoundTicket;
    pause_for_backup(id: u64) POST "/v1/backups/{id}/pause" => IgnoredAny;
    resume_for_backup(id: u64) POST "/v1/backups/{id}/resume" => NodeCut;
    stand_in_for_backup(id: u64, group: GroupId) POST "/v1/backups/{id}/rafts/{group}" with Indexes => Indexes;
    backup_piece(id: u64, group: GroupId, index: u64) GET "/v1/backups/{id}/rafts/{group}/{index}" => Raw;
    end_backup(id: u64) DELETE "/v1/backups/{id}" => IgnoredAny;
    begin_restore() POST "/v1/restores" with RestoreRequest => RestorePlan;
    begin_queue_restore() POST "/v1/restores/queue" with QueueRestoreRequest => QueueRestorePlan;
    continue_restore(id: &str) POST "/v1/restores/{id}" with Value => IgnoredAny;

    migrations() GET "/v1/migrations" => MigrationList;
    change_migration(name: &str) POST "/v1/migrations/{name}" with MigrationRequest => Option<Migration>;
    report_migration(name: &str) POST "/v1/migrations/{name}/progress" with ProgressRequest => IgnoredAny;
    send_migration_steps(name: &str) POST "/v1/migrations/{name}/steps" => Vec<StepResult>;

    // RabbitMQ's management API.
    definitions() GET "/api/definitions" => Value;
    import_definitions() POST "/api/definitions" with Value => Value;
}
