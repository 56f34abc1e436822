//! A door calls the entries of the rooms, and reaches nothing below them. Rust's visibility cannot say that: doors and
//! rooms share one crate, and every room dereferences to `Base`.

use crate::tree::{Source, Tree};

const DOORS: &[&str] = &["kafka", "amqp", "redis", "nats", "admin", "console"];

/// Code that no door may contain, and what that code would reach.
const BELOW_THE_ROOMS: &[(&str, &str)] = &[
    (".router", "the router"),
    (".peers", "the peers"),
    (".reader", "the store"),
    (".publish_to", "a queue without the checks of Queues::admit"),
    ("Permit::node", "a room without asking Access::authorize"),
    ("Operating::node", "the cluster without asking Access::authorize"),
    ("Caller::owner", "a room with the rights of the node"),
    (".enqueue", "a log without the checks of Log::admit"),
    ("AppendRequest {", "a log without the checks of Log::admit"),
];

pub fn reach(tree: &Tree) -> Vec<String> {
    tree.product().into_iter().flat_map(check).collect()
}

fn check(source: &Source) -> Vec<String> {
    let room = source.path.strip_prefix("node/src/").and_then(|inside| inside.split(['/', '.']).next());
    let mut violations = Vec::new();
    if !room.is_some_and(|room| DOORS.contains(&room)) {
        return violations;
    }

    // The text is searched, since the syntax tree does not show the code inside macros.
    for (number, line) in source.text.lines().take_while(|line| *line != "mod tests {").enumerate() {
        for (code, reached) in BELOW_THE_ROOMS {
            if !line.trim_start().starts_with("//") && has_code(line, code) {
                violations.push(format!("{}:{}: a door must not reach {reached}", source.path, number + 1));
            }
        }
    }
    violations
}

/// Whether `line` has `code`, and not only as the start of a longer name.
fn has_code(line: &str, code: &str) -> bool {
    line.split(code).skip(1).any(|rest| !rest.starts_with(|next: char| next.is_alphanumeric() || next == '_'))
}

#[test]
fn a_door_that_reaches_below_the_rooms_is_found() {
    let found = |path: &str, code: &str| check(&Source::parse(path, &format!("fn f() {{\n{code}\n}}"))).len();
    for code in [
        "rooms.router.leader(group);",
        "let peers = &call.rooms().log.peers;",
        "rooms\n.reader\n.disk_free();",
        "html! { (request.router.node()) }",
        "rooms.log.append(AppendRequest { partition, batches, timeout });",
    ] {
        assert_eq!(found("node/src/console/pages.rs", code), 1, "{code}");
        assert_eq!(found("node/src/queues.rs", code), 0, "a room may write {code}");
    }
    assert_eq!(found("node/src/admin.rs", "topic.readers(); reader.read();\n// rooms.router"), 0);
}
