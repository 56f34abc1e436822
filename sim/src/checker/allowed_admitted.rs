//! L9: no authorized client is rejected permanently. No node rejects what the rules that it has applied allow, and
//! after healing the closed cluster admits every act of the tenant, whose last rules allow them all.

use model::controller::security::Authorization;

use crate::history::History;
use crate::history::permissions::Decision;
use crate::plan::{GRACE, heal_time};

pub fn check(history: &History) -> Vec<String> {
    let permissions = &history.logins.permissions;
    let mut violations = Vec::new();
    let mut awaited = if permissions.has_queue { permissions.acts() } else { Vec::new() };
    for decision @ &Decision { act, node, from, is_admitted, .. } in &permissions.decisions {
        let Some(rules) = permissions.rules_of(decision).filter(|rules| rules.allow(act)) else { continue };
        if !is_admitted {
            violations.push(format!("node {node} refuses {act:?} at {from:?}, against {rules:?}"));
        } else if from >= heal_time() + GRACE && rules.mode == Authorization::Closed {
            awaited.retain(|other| *other != act);
        }
    }
    violations
        .extend(awaited.iter().map(|act| format!("no closed node admits {act:?} after {:?}", heal_time() + GRACE)));
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::permissions::{Act, Applied, Rules};

    #[test]
    fn a_rejection_and_a_lasting_silence_are_seen() {
        let mut history = History::default();
        history.logins.permissions.has_queue = true;
        history
            .logins
            .permissions
            .applied
            .insert(1, vec![Applied { at: heal_time(), changes: 1, rules: Rules::GENEROUS }]);

        for (from, is_admitted, violations) in
            [(heal_time() + GRACE, true, 0), (heal_time(), true, 4), (heal_time() + GRACE, false, 8)]
        {
            let decision = |act| Decision { act, node: 1, from, until: from, is_admitted };
            history.logins.permissions.decisions = Act::ON_QUEUE.map(decision).to_vec();
            assert_eq!(check(&history).len(), violations, "from {from:?}");
        }
    }
}
