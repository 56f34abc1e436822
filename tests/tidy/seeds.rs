//! What a seed does drifts with the code, so a regression of the simulation needs more than its seed to stay one.

use crate::tree::Tree;

const LIST: &str = "sim/seeds/failed.txt";
/// The oldest regressions, which may be a seed alone.
const EXEMPT: usize = 41;

pub fn regressions(tree: &Tree) -> Vec<String> {
    let planted = tree.text("model/src/planted.rs");
    let list = tree.text(LIST);
    let mut violations = Vec::new();
    for line in list.lines().filter(|line| !line.starts_with('#')).skip(EXEMPT) {
        let head = line.split(',').next().unwrap_or_default();
        let (seed, proof) = head.split_once(' ').unwrap_or((head, ""));

        let is_schedule = tree.tracked.contains(&format!("sim/seeds/{proof}"));
        let is_planted = planted.lines().any(|variant| variant.trim_start().starts_with(&format!("{proof} = ")));
        if !is_schedule && !is_planted {
            violations.push(format!("{LIST}: seed {seed} names neither a schedule beside it nor a planted bug"));
        }
    }
    violations
}
