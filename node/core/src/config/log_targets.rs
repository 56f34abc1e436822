//! Users know a module by its public path, such as `node::kafka::api`, in filters and in the lines of the log.
//! `tracing` knows it by its path in the crate that holds it, `node_kafka::api`. This translates between the two.

/// The filter `node::cursors::named` must select the proposer and the subject index, and no other module. Their module
/// paths have no such prefix, so both log with explicit targets.
pub(crate) const PROPOSER: &str = "node_core::delivery::named::leader::turns";
pub(crate) const SUBJECT_INDEX: &str = "node_core::delivery::named::leader::index";

/// A prefix of public paths, and the same prefix for `tracing`. The first row that matches counts. A module that logs
/// keeps its released target wherever its file lies.
const PREFIXES: [(&str, &str); 17] = [
    ("node::amqp::outbox", "node_amqp::output"),
    ("node::cursors::gateway", "node_core::delivery::queue::gateway"),
    ("node::cursors::leader", "node_core::delivery::queue::leader"),
    ("node::cursors::letters::of_named", "node_core::delivery::dead_letters::named_cursor"),
    ("node::cursors::letters", "node_core::delivery::dead_letters"),
    ("node::cursors::named::turns", PROPOSER),
    ("node::cursors", "node_core::delivery"),
    ("node::admin", "node_admin"),
    ("node::amqp", "node_amqp"),
    ("node::bench", "node_cli::bench"),
    ("node::client", "node_cli::client"),
    ("node::cli", "node_cli"),
    ("node::console", "node_console"),
    ("node::kafka", "node_kafka"),
    ("node::nats", "node_nats"),
    ("node::redis", "node_redis"),
    ("node::", "node_core::"),
];

/// Translates a target, or a filter's directive that begins with one, for `tracing`.
pub fn internal(text: &str) -> String {
    replace_prefix(text, PREFIXES)
}

/// Translates a target of `tracing` for users.
pub fn public(target: &str) -> String {
    replace_prefix(target, PREFIXES.map(|(public, internal)| (internal, public)))
}

fn replace_prefix(text: &str, replacements: [(&str, &str); PREFIXES.len()]) -> String {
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
            ("node::client::group", "node_cli::client::group"),
            ("node", "node"),
            ("flotilla::audit", "flotilla::audit"),
        ] {
            assert_eq!(internal(for_users), for_tracing);
            assert_eq!(public(for_tracing), for_users);
        }
    }

    #[test]
    fn delivery_keeps_the_released_targets_and_their_prefixes() {
        let targets = [
            ("node::cursors::gateway::link", "node_core::delivery::queue::gateway::link"),
            ("node::cursors::leader", "node_core::delivery::queue::leader"),
            ("node::cursors::leader::deliver", "node_core::delivery::queue::leader::deliver"),
            ("node::cursors::leader::push", "node_core::delivery::queue::leader::push"),
            ("node::cursors::letters", "node_core::delivery::dead_letters"),
            ("node::cursors::letters::of_named", "node_core::delivery::dead_letters::named_cursor"),
            ("node::cursors::named::leader::index", SUBJECT_INDEX),
            ("node::cursors::named::turns", PROPOSER),
        ];
        for (released, target) in targets {
            assert_eq!(public(target), released);
            for filter in released.match_indices("::").map(|(end, _)| &released[..end]).chain([released]) {
                assert!(target.starts_with(&internal(filter)), "{filter} does not select {target}");
            }
        }
        let named = internal("node::cursors::named");
        assert_eq!(targets.iter().filter(|(_, target)| target.starts_with(&named)).count(), 2);
    }
}
