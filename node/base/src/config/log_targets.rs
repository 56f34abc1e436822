//! Users know a module by its public path, such as `node::kafka::api`, in filters and in the lines of the log.
//! `tracing` knows it by its path in the crate that holds it, `node_kafka::api`. This translates between the two.

/// The filter `node::cursors::named` must select the proposer and the subject index, and no other module. Their module
/// paths have no such prefix, so both log with explicit targets.
pub const PROPOSER: &str = "node_delivery::named::leader::turns";
pub const SUBJECT_INDEX: &str = "node_delivery::named::leader::index";

/// These two modules have children with other released targets, which a filter for the parent must not select.
pub const METADATA: &str = "node_cluster::metadata::control";
pub const OPERATIONS: &str = "node_cluster::operations::runner";

/// A prefix of public paths, and the same prefix for `tracing`. The first row that matches counts. A module that logs
/// keeps its released target wherever its file lies.
const PREFIXES: &[(&str, &str)] = &[
    ("node::access", "node_cluster::access"),
    ("node::actors", "node_server::actors"),
    ("node::admin", "node_admin"),
    ("node::amqp::outbox", "node_amqp::output"),
    ("node::amqp", "node_amqp"),
    ("node::archive", "node_archive::archive"),
    ("node::backup", "node_archive::backup"),
    ("node::base::ask", "node_base::base::call"),
    ("node::base", "node_base::base"),
    ("node::bench", "node_bench"),
    ("node::client", "node_client"),
    ("node::cli::dev", "node_tools::dev"),
    ("node::cli", "node_cli"),
    ("node::cluster::auto_create", "node_cluster::topics::auto_create"),
    ("node::cluster::bootstrap", "node_cluster::membership::bootstrap"),
    ("node::cluster::connections", "node_cluster::connections"),
    ("node::cluster::control", METADATA),
    ("node::cluster::digests", "node_cluster::replicas::digests"),
    ("node::cluster::failover", "node_cluster::leadership::failover"),
    ("node::cluster::features", "node_cluster::metadata::features"),
    ("node::cluster::health_log", "node_cluster::health::log"),
    ("node::cluster::judge", "node_cluster::verdict"),
    ("node::cluster::keep", "node_cluster::leadership::balancing"),
    ("node::cluster::leaving", "node_cluster::operations::drain"),
    ("node::cluster::operations", OPERATIONS),
    ("node::cluster::repair", "node_cluster::replicas::repair"),
    ("node::cluster::replicas", "node_cluster::operations::reassignments"),
    ("node::cluster::rules", "node_cluster::security::authorization"),
    ("node::config", "node_base::config"),
    ("node::console", "node_console"),
    ("node::cursors::gateway", "node_delivery::queue::gateway"),
    ("node::cursors::leader", "node_delivery::queue::leader"),
    ("node::cursors::letters::of_named", "node_delivery::dead_letters::named_cursor"),
    ("node::cursors::letters", "node_delivery::dead_letters"),
    ("node::cursors::named::turns", PROPOSER),
    ("node::cursors", "node_delivery"),
    ("node::delivery", "node_delivery"),
    ("node::groups", "node_groups"),
    ("node::kafka", "node_kafka"),
    ("node::listening", "node_cluster::listening"),
    ("node::log", "node_cluster::log"),
    ("node::nats", "node_nats"),
    ("node::peer", "node_base::peer"),
    ("node::queues::engine", "node_queues::queues::delivery_hooks"),
    ("node::queues::topology::owners", "node_queues::queues::topology::exclusive"),
    ("node::queues", "node_queues::queues"),
    ("node::recovery", "node_services::recovery"),
    ("node::redis", "node_redis"),
    ("node::router", "node_base::router"),
    ("node::run::doors", "node_server::run::listeners"),
    ("node::run", "node_server::run"),
    ("node::seams", "node_base::platform"),
    ("node::services", "node_server::services"),
    ("node::shares", "node_queues::shares"),
    ("node::tasks", "node_base::tasks"),
    ("node::telemetry", "node_base::telemetry"),
];

/// Translates a target for `tracing`.
pub fn internal(target: &str) -> String {
    replace_prefix(target, PREFIXES.iter().copied())
}

/// Translates a target of `tracing` for users.
pub fn public(target: &str) -> String {
    replace_prefix(target, PREFIXES.iter().map(|&(public, internal)| (internal, public)))
}

/// Translates the directives of a filter, such as `node::cluster=debug`, for `tracing`. One directive can become
/// several, because the modules below one public path can lie in different places.
pub fn internal_filter(directives: &[&str]) -> String {
    let target_bytes = |directive: &&str| directive.find(['=', '[']).unwrap_or(directive.len());

    // A directive replaces an earlier one with the same target, so the more specific one must come later.
    let mut directives = directives.to_vec();
    directives.sort_by_key(|directive| if directive.starts_with("node::") { target_bytes(directive) } else { 0 });

    let mut translated = Vec::new();
    for directive in directives {
        let (target, rest) = directive.split_at(target_bytes(&directive));
        let main = internal(target);
        for (public, moved) in PREFIXES {
            if public.starts_with(target) && !moved.starts_with(&main) {
                translated.push(format!("{moved}{rest}"));
            }
        }
        translated.push(main + rest);
    }
    translated.join(",")
}

fn replace_prefix(text: &str, replacements: impl Iterator<Item = (&'static str, &'static str)>) -> String {
    for (from, to) in replacements {
        if let Some(rest) = text.strip_prefix(from) {
            return format!("{to}{rest}");
        }
    }
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_translated_both_ways() {
        for (for_users, for_tracing) in [
            ("node::config::log_targets::tests", module_path!()),
            ("node::kafka::connection", "node_kafka::connection"),
            ("node::amqp::outbox", "node_amqp::output"),
            ("node::cli::server", "node_cli::server"),
            ("node::client::group", "node_client::group"),
            ("node", "node"),
            ("flotilla::audit", "flotilla::audit"),
        ] {
            assert_eq!(internal(for_users), for_tracing);
            assert_eq!(public(for_tracing), for_users);
        }
        assert_eq!(
            internal_filter(&["node::cli::dev=off", "node::cli=debug", "info"]),
            "info,node_tools::dev=debug,node_cli=debug,node_tools::dev=off"
        );
    }

    #[test]
    fn every_released_target_names_its_module_and_is_selected_by_exactly_its_prefixes() {
        let released: Vec<&str> = include_str!("log_targets/released.txt").lines().skip(1).collect();
        for name in &released {
            let target = internal(name);
            assert_eq!(public(&target), *name);
            assert!(
                [METADATA, OPERATIONS, PROPOSER, SUBJECT_INDEX].contains(&&*target) || is_module(&target),
                "{target} is no module"
            );

            for prefix in name.match_indices("::").map(|(end, _)| &name[..end]).chain([*name]) {
                let filter = internal_filter(&[prefix]);
                for other in &released {
                    let is_selected = filter.split(',').any(|selected| internal(other).starts_with(selected));
                    // The releases select the proposer by this prefix too.
                    let is_alias = prefix == "node::cursors::named::leader" && internal(other) == PROPOSER;
                    assert_eq!(is_selected, other.starts_with(prefix) || is_alias, "{prefix} and {other}");
                }
            }
        }
    }

    fn is_module(target: &str) -> bool {
        let (package, module) = target.split_once("::").unwrap_or((target, "lib"));
        let file = format!("../{}/src/{}.rs", package.trim_start_matches("node_"), module.replace("::", "/"));
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(file).exists()
    }
}
