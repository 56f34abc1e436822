//! A protocol reaches data only with a permit. The server's crates call each other without one, so Rust's visibility
//! cannot enforce that. Such a method or field is marked `#[doc(hidden)]`, and no protocol may use its name.

use std::collections::BTreeSet;

use syn::visit::Visit;

use crate::tree::{Source, Tree, has_code};

const PROTOCOLS: &[&str] = &["node/kafka", "node/amqp", "node/redis", "node/nats", "node/admin", "node/console"];

/// The crates that reach logs and other nodes without any check.
const UNCHECKED_CRATES: &[&str] = &["storage", "raft", "node/peer"];

/// Other code that no protocol may contain, and what that code would reach.
const SHORTCUTS: &[(&str, &str)] = &[
    ("node_base::router", "the local replicas"),
    (".publish_to", "a queue without the checks of Queues::admit"),
    (".publish_charged", "a queue without the checks of Queues::admit"),
    ("Permit::node", "a service without asking Access::authorize"),
    ("ClusterAdmin::node", "the cluster without asking Access::authorize"),
    ("Caller::owner", "a service with the permissions of the node"),
    ("AppendRequest {", "a log without the checks of Log::admit"),
];

pub fn required(tree: &Tree) -> Vec<String> {
    let mut server = tree.below("node/");
    server.retain(|source| !source.path.starts_with("node/embedded/"));
    let hidden = hidden_members(&server);
    assert!(hidden.contains("router") && hidden.contains("append_here"), "the marks are not found: {hidden:?}");

    let mut violations = Vec::new();
    for protocol in PROTOCOLS {
        for other in UNCHECKED_CRATES.iter().filter(|other| tree.depends_on(protocol, other)) {
            violations.push(format!("{protocol}/Cargo.toml: a protocol must not depend on {other}"));
        }
        for source in tree.below(&format!("{protocol}/src/")) {
            violations.extend(check(source, &hidden));
        }
    }
    violations
}

fn check(source: &Source, hidden: &BTreeSet<String>) -> Vec<String> {
    let mut violations = Vec::new();
    // The text is searched, since the syntax tree does not show the code inside macros.
    let lines = source.text.lines().take_while(|line| *line != "mod tests {").enumerate();
    for (index, line) in lines.filter(|(_, line)| !line.trim_start().starts_with("//")) {
        let place = format!("{}:{}", source.path, index + 1);
        for (_, reached) in SHORTCUTS.iter().filter(|(code, _)| has_code(line, code)) {
            violations.push(format!("{place}: a protocol must not reach {reached}"));
        }
        for name in hidden.iter().filter(|name| line.contains(*name)) {
            let is_function = has_code(line, &format!("::{name}")) && !line.contains(&format!("::{name}::"));
            if is_function || has_code(line, &format!(".{name}")) {
                violations.push(format!("{place}: `{name}` needs no permit, so a protocol must not use that name"));
            }
        }
    }
    violations
}

/// The names of the functions and fields that are marked `#[doc(hidden)]`.
fn hidden_members(sources: &[&Source]) -> BTreeSet<String> {
    let mut hidden = Hidden::default();
    for source in sources {
        hidden.visit_file(&source.syntax);
    }
    hidden.0
}

#[derive(Default)]
struct Hidden(BTreeSet<String>);

impl Hidden {
    fn add(&mut self, attributes: &[syn::Attribute], name: &syn::Ident) {
        let mut docs = attributes.iter().filter(|attribute| attribute.path().is_ident("doc"));
        if docs.any(|doc| doc.parse_args::<syn::Ident>().is_ok_and(|word| word == "hidden")) {
            self.0.insert(name.to_string());
        }
    }
}

impl Visit<'_> for Hidden {
    fn visit_field(&mut self, field: &syn::Field) {
        if let Some(name) = &field.ident {
            self.add(&field.attrs, name);
        }
    }

    fn visit_impl_item_fn(&mut self, method: &syn::ImplItemFn) {
        self.add(&method.attrs, &method.sig.ident);
    }

    fn visit_item_fn(&mut self, function: &syn::ItemFn) {
        self.add(&function.attrs, &function.sig.ident);
    }
}

#[test]
fn a_protocol_that_takes_a_shortcut_is_found() {
    let service = "struct Log { #[doc(hidden)] router: u8 } impl Log { #[doc(hidden)] fn trim_here() {} fn trim() {} }";
    let hidden = hidden_members(&[&Source::parse("log.rs", service)]);
    let found = |code: &str| check(&Source::parse("api.rs", &format!("fn f() {{\n{code}\n}}")), &hidden).len();
    for code in [
        "node.queues.purge(&Permit::node(queue));",
        "html! { (rows(&Caller::owner())) }",
        "node.log.append(AppendRequest { partition, batches, timeout });",
        "node.log.router.local(group);",
        "Log::trim_here(log);",
    ] {
        assert_eq!(found(code), 1, "{code}");
    }
    assert_eq!(found("Permit::nodes();\nlog.trim();\n// Permit::node"), 0);
}
