//! The rules of the repository as tests: budgets, imports between crates, modules and files, the names in the root
//! directory.
//! Reads the tree only. A rule that is not checked here is not a rule.

mod arrows;
mod budgets;
mod circles;
mod golden;
mod imports;
mod methods;
mod parameters;
mod permits;
mod seeds;
mod spawns;
mod tree;

use tree::Tree;

/// A rule in words, and the function that lists its violations.
type Rule = (&'static str, fn(&Tree) -> Vec<String>);

const RULES: &[Rule] = &[
    ("files are short and open with their purpose", budgets::files),
    ("comments end at 120 columns", budgets::comments),
    ("structs and errors are small", budgets::types),
    ("types have few methods", methods::per_type),
    ("functions fit in the head", budgets::functions),
    ("parameters are not tuples", parameters::tuples),
    ("nothing is left for later", budgets::leftovers),
    ("unsafe code is walled in", budgets::unsafe_code),
    ("crates depend only on lower layers", arrows::crates),
    ("our crates compile fast in the profile dev", arrows::profiled),
    ("modules import only from lower layers", arrows::modules),
    ("a protocol imports only the modules that serve it", arrows::protocols),
    ("protocols reach data only with a permit", permits::required),
    ("no files import each other in a circle", circles::files),
    ("background tasks are watched", spawns::watched),
    ("owned dependencies stay with their owner", arrows::owners),
    ("the simulation has no rocksdb and the product no turmoil", arrows::linked),
    ("the root folder holds known names", tree::root_names),
    ("golden files never change", golden::files),
    ("a regression seed has its schedule or a planted bug", seeds::regressions),
    ("every dependency is explained", arrows::explained),
];

/// One test for all rules, because parsing the tree takes most of the time and threads cannot share the result.
#[test]
fn every_rule_holds() {
    let tree = Tree::load();
    let broken =
        RULES.iter().flat_map(|(rule, check)| check(&tree).into_iter().map(move |line| format!("{line} ({rule})")));
    let violations: Vec<String> = broken.collect();
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}
