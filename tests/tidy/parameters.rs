//! A named function outside tests takes no tuple pattern as a parameter, because a tuple hides what its values mean.

use syn::visit::{self, Visit};

use crate::tree::{Source, Tree, is_test_item};

pub fn tuples(tree: &Tree) -> Vec<String> {
    tree.product().into_iter().flat_map(check).collect()
}

fn check(source: &Source) -> Vec<String> {
    let mut signatures = Signatures { file: &source.path, violations: Vec::new() };
    signatures.visit_file(&source.syntax);
    signatures.violations
}

struct Signatures<'a> {
    file: &'a str,
    violations: Vec<String>,
}

impl<'ast> Visit<'ast> for Signatures<'_> {
    fn visit_item(&mut self, item: &'ast syn::Item) {
        if !is_test_item(item) {
            visit::visit_item(self, item);
        }
    }

    fn visit_signature(&mut self, signature: &'ast syn::Signature) {
        if signature.inputs.iter().any(|input| matches!(input, syn::FnArg::Typed(typed) if is_tuple(&typed.pat))) {
            let name = &signature.ident;
            let line = name.span().start().line;
            self.violations
                .push(format!("{}:{line}: fn {name} takes a tuple; use plain parameters or a struct", self.file));
        }
    }
}

/// A pattern with a name, such as axum's `Path((topic, index))`, does not count.
fn is_tuple(pattern: &syn::Pat) -> bool {
    match pattern {
        syn::Pat::Tuple(tuple) => !tuple.elems.is_empty(),
        syn::Pat::Reference(reference) => is_tuple(&reference.pat),
        _ => false,
    }
}

#[test]
fn tuples_are_found_in_named_functions_outside_tests() {
    let violations = |text| check(&Source::parse("x/src/a.rs", text)).len();
    assert_eq!(violations("fn f((a, b): (u8, u8)) {}"), 1);
    assert_eq!(violations("impl A { fn f(&self, &(a, b): &Pair) {} }"), 1);
    assert_eq!(violations("fn f(Path((a, b)): Path<Pair>, (): ()) { g(|(c, d)| c + d) }"), 0);
    assert_eq!(violations("#[cfg(test)] mod tests { fn f((a, b): Pair) {} }"), 0);
}
