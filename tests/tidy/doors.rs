//! A door passes the checks of the rooms. The compiler keeps it from what is private to the core; this law covers the
//! shortcuts that are public, for tests and for the program that hosts a node.

use crate::tree::{Source, Tree};

const DOORS: &[&str] = &["kafka", "amqp", "redis", "nats", "admin", "console"];

/// Code that no door may contain, and what that code would reach.
const SHORTCUTS: &[(&str, &str)] = &[
    (".publish_to", "a queue without the checks of Queues::admit"),
    ("Permit::node", "a room without asking Access::authorize"),
    ("ClusterAdmin::node", "the cluster without asking Access::authorize"),
    ("Caller::owner", "a room with the rights of the node"),
    ("AppendRequest {", "a log without the checks of Log::admit"),
];

pub fn reach(tree: &Tree) -> Vec<String> {
    DOORS.iter().flat_map(|door| tree.room(door)).flat_map(check).collect()
}

fn check(source: &Source) -> Vec<String> {
    let mut violations = Vec::new();
    // The text is searched, since the syntax tree does not show the code inside macros.
    for (number, line) in source.text.lines().take_while(|line| *line != "mod tests {").enumerate() {
        for (code, reached) in SHORTCUTS {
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
fn a_door_that_takes_a_shortcut_is_found() {
    let found = |code: &str| check(&Source::parse("door.rs", &format!("fn f() {{\n{code}\n}}"))).len();
    for code in [
        "rooms.queues.purge(&Permit::node(queue));",
        "html! { (rows(&Caller::owner())) }",
        "rooms.log.append(AppendRequest { partition, batches, timeout });",
    ] {
        assert_eq!(found(code), 1, "{code}");
    }
    assert_eq!(found("Permit::nodes();\n// Permit::node"), 0);
}
