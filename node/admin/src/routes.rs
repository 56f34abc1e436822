//! Every route of the admin port, in the group of what it needs. What is served is what is documented.
//! Invariant: a route is registered only in a group, so none lacks its role.

use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::get;
use axum::{Json, Router};
use model::controller::security::Role;
use node_cluster::access::{AccessKind, RequiredAccess};
use node_services::handles::NodeHandles;
use node_services::manifest::{APPLY_ACCESS, EXPORT_ACCESS};
use node_services::migrations::{MIGRATE_ACCESS, STEPS_BYTES_MAX};
use node_services::recovery::RECOVER_ACCESS;
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::guard::{self, Guard};
use super::problem::Problem;
use super::{
    acls, archive, automation, backups, configs, connections, describe, foreign, grants, groups, leaders, listener,
    management, manifest, migrations, monitor, named_cursors, nats, nodes, operations, queue_cursor, queues, quotas,
    records, recovery, restores, security, send, status, tokens, topics, topology, transactions, users,
};

type Group = OpenApiRouter<NodeHandles>;

#[derive(OpenApi)]
#[openapi(
    info(title = "Flotilla", description = "The admin API for monitoring and managing a cluster through any node."),
    // utoipa does not collect a type that appears only in a path.
    components(schemas(operations::Steering))
)]
struct Document;

/// The console's pages name their needs themselves.
pub fn all(handles: NodeHandles, console: Router<NodeHandles>) -> Router {
    let guard = Guard::new(handles.access.clone(), &handles.memory);
    let behind = |need| from_fn_with_state(guard.needing(need), guard::pass);
    let for_anybody = from_fn_with_state(guard.clone(), guard::pass);

    let mut documented = probes().merge(public().route_layer(for_anybody.clone()));
    let metrics = Group::new().routes(routes!(status::metrics));
    let is_public = handles.access.settings().has_public_metrics;
    documented = documented.merge(if is_public { metrics } else { metrics.route_layer(behind(RequiredAccess::VIEW)) });
    let of_nats = Group::new().routes(routes!(nats::varz)).routes(routes!(nats::jsz));
    documented = documented.merge(match handles.access.settings().has_public_nats_monitoring {
        true => of_nats.route_layer(from_fn_with_state(guard.clone(), guard::pass_unasked)),
        false => of_nats.route_layer(behind(RequiredAccess::VIEW)),
    });
    for (need, group) in groups() {
        documented = documented.merge(group.route_layer(behind(need)));
    }
    let (pages, document) = documented.split_for_parts();
    let paths: Vec<&str> = document.paths.paths.keys().map(String::as_str).collect();
    let unknown = format!("no such page; the available paths are {} /v1/openapi.json", paths.join(" "));

    // axum panics if a router without routes gets a route layer.
    let console = if console.has_routes() { console.route_layer(for_anybody) } else { console };
    pages
        .merge(console)
        .route("/v1/openapi.json", get(async move || Json(document)).route_layer(behind(RequiredAccess::VIEW)))
        .merge(management::routes(&handles, |group, need| group.route_layer(behind(need))))
        .fallback(async move || Problem::not_found(unknown))
        .method_not_allowed_fallback(async || {
            Problem::new(StatusCode::METHOD_NOT_ALLOWED, "this endpoint does not support the request's HTTP method")
        })
        .layer(from_fn_with_state(foreign::Site::new(handles.access.clone(), guard.clone()), foreign::reject))
        .layer(from_fn_with_state(handles.clone(), status::timed))
        .layer(from_fn(listener::pause_deadline))
        .with_state(handles)
}

fn groups() -> [(RequiredAccess, Group); 13] {
    [
        (RequiredAccess::VIEW, viewing()),
        (RequiredAccess::READ_MESSAGES, reading_messages()),
        (RequiredAccess::SEND_MESSAGES, sending_messages()),
        (RequiredAccess::OPERATE, operating()),
        (RequiredAccess::CHANGE_FEATURES, Group::new().routes(routes!(configs::change_features))),
        (RequiredAccess::new(Role::Admin, AccessKind::Change), beginning_copies()),
        (RequiredAccess::new(Role::Admin, AccessKind::Use), backing_up()),
        (MIGRATE_ACCESS, migrating()),
        (APPLY_ACCESS, Group::new().routes(routes!(manifest::apply))),
        (EXPORT_ACCESS, Group::new().routes(routes!(manifest::export))),
        (RECOVER_ACCESS, Group::new().routes(routes!(recovery::recover))),
        (RequiredAccess::SEE_SECURITY, seeing_security()),
        (RequiredAccess::ADMINISTER, administering()),
    ]
}

/// These need neither TLS nor a login.
fn probes() -> Group {
    Group::with_openapi(Document::openapi()).routes(routes!(status::live)).routes(routes!(status::ready))
}

fn public() -> Group {
    Group::new().routes(routes!(security::authority))
}

fn viewing() -> Group {
    Group::new()
        .routes(routes!(monitor::health))
        .routes(routes!(monitor::findings))
        .routes(routes!(monitor::history))
        .routes(routes!(archive::status))
        .routes(routes!(migrations::list))
        .routes(routes!(monitor::list_consumers))
        .routes(routes!(describe::cluster))
        .routes(routes!(describe::nodes))
        .routes(routes!(connections::connections))
        .routes(routes!(describe::partitions))
        .routes(routes!(describe::rafts))
        .routes(routes!(describe::topics))
        .routes(routes!(describe::strings))
        .routes(routes!(quotas::list))
        .routes(routes!(configs::list))
        .routes(routes!(configs::changes))
        .routes(routes!(configs::features))
        .routes(routes!(security::describe))
        .routes(routes!(groups::list))
        .routes(routes!(groups::describe))
        .routes(routes!(transactions::list_transactions))
        .routes(routes!(transactions::describe_transaction))
        .routes(routes!(transactions::held_partitions))
        .routes(routes!(topics::topic_configs))
        .routes(routes!(records::logs))
        .routes(routes!(topology::queues))
        .routes(routes!(topology::vhosts))
        .routes(routes!(topology::policies))
        .routes(routes!(topology::exchanges))
        .routes(routes!(topology::bindings))
        .routes(routes!(queue_cursor::dead_letters))
        .routes(routes!(named_cursors::list_cursors))
        .routes(routes!(named_cursors::describe_cursor))
        .routes(routes!(leaders::quorum))
        .routes(routes!(nodes::can_stop))
        .routes(routes!(operations::plan))
        .routes(routes!(operations::list))
        .routes(routes!(operations::reassignments))
        .routes(routes!(operations::get))
        .routes(routes!(operations::watch))
        .routes(routes!(automation::describe_automation))
        .routes(routes!(automation::list_pins))
}

fn reading_messages() -> Group {
    Group::new()
        .routes(routes!(records::search_records))
        .routes(routes!(records::tail))
        .routes(routes!(records::record))
        .routes(routes!(queues::peek))
        .routes(routes!(queues::entries))
        .routes(routes!(queue_cursor::cursor))
        .routes(routes!(named_cursors::peek_cursor))
}

fn sending_messages() -> Group {
    Group::new().routes(routes!(send::produce)).routes(routes!(send::publish))
}

fn operating() -> Group {
    Group::new()
        .routes(routes!(archive::now))
        .routes(routes!(archive::renew))
        .routes(routes!(quotas::set))
        .routes(routes!(quotas::remove))
        .routes(routes!(configs::change))
        .routes(routes!(groups::delete_group))
        .routes(routes!(groups::change_group_configs))
        .routes(routes!(groups::reset_group))
        .routes(routes!(groups::rebalance))
        .routes(routes!(transactions::abort_transaction))
        .routes(routes!(topics::create_topic))
        .routes(routes!(topics::delete_topic))
        .routes(routes!(topics::change_topic_configs))
        .routes(routes!(topology::declare_queue))
        .routes(routes!(topology::delete_queue))
        .routes(routes!(queues::purge))
        .routes(routes!(queues::redrive))
        .routes(routes!(queues::seek))
        .routes(routes!(queues::trim))
        .routes(routes!(named_cursors::create_cursor))
        .routes(routes!(named_cursors::set_cursor_rules))
        .routes(routes!(named_cursors::seek_cursor))
        .routes(routes!(named_cursors::redrive_cursor))
        .routes(routes!(named_cursors::delete_cursor))
        .routes(routes!(topology::add_vhost))
        .routes(routes!(topology::delete_vhost))
        .routes(routes!(topology::set_policy))
        .routes(routes!(topology::delete_policy))
        .routes(routes!(topology::declare_exchange))
        .routes(routes!(topology::delete_exchange))
        .routes(routes!(topology::bind))
        .routes(routes!(topology::unbind))
        .routes(routes!(leaders::transfer_controller))
        .routes(routes!(leaders::transfer))
        .routes(routes!(connections::close_connection))
        .routes(routes!(nodes::remove))
        .routes(routes!(nodes::drain))
        .routes(routes!(nodes::undrain))
        .routes(routes!(nodes::decommission))
        .routes(routes!(nodes::recommission))
        .routes(routes!(operations::move_partition))
        .routes(routes!(operations::rebalance))
        .routes(routes!(operations::steer))
        .routes(routes!(automation::switch_automation))
        .routes(routes!(automation::change_pins))
}

fn beginning_copies() -> Group {
    Group::new()
        .routes(routes!(backups::pause))
        .routes(routes!(restores::begin))
        .routes(routes!(restores::begin_queue))
        .routes(routes!(archive::on))
        .routes(routes!(archive::off))
}

fn backing_up() -> Group {
    Group::new()
        .routes(routes!(restores::step))
        .route_layer(DefaultBodyLimit::max(restores::STEP_BYTES_MAX))
        .routes(routes!(backups::resume))
        .routes(routes!(backups::stand_in))
        .routes(routes!(backups::read))
        .routes(routes!(backups::end))
}

fn migrating() -> Group {
    Group::new()
        .routes(routes!(migrations::change))
        .routes(routes!(migrations::progress))
        .routes(routes!(migrations::steps))
        .route_layer(DefaultBodyLimit::max(STEPS_BYTES_MAX))
}

fn seeing_security() -> Group {
    Group::new()
        .routes(routes!(users::list))
        .routes(routes!(tokens::check))
        .routes(routes!(acls::list))
        .routes(routes!(acls::missing))
        .routes(routes!(acls::check))
        .routes(routes!(grants::list))
}

fn administering() -> Group {
    Group::new()
        .routes(routes!(acls::add))
        .routes(routes!(acls::remove))
        .routes(routes!(acls::set_mode))
        .routes(routes!(grants::set))
        .routes(routes!(grants::remove))
        .routes(routes!(users::add))
        .routes(routes!(users::change))
        .routes(routes!(users::disconnect))
        .routes(routes!(users::remove))
        .routes(routes!(users::adopt))
        .routes(routes!(security::init))
        .routes(routes!(security::rotate))
        .routes(routes!(security::require_tls))
        .routes(routes!(security::require_login))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_document_has_every_schema_that_it_names() {
        let all = groups().into_iter().fold(probes().merge(public()), |all, (_, group)| all.merge(group));
        let document = all.split_for_parts().1;
        let json = serde_json::to_value(&document).unwrap();
        assert_eq!(json["info"]["title"], "Flotilla");
        let text = json.to_string();
        let named: Vec<&str> = text.split("\"$ref\":\"#").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        assert!(named.len() > 10, "{named:?}");
        for name in named {
            assert!(json.pointer(name).is_some(), "{name} is nowhere in the document");
        }
    }
}
