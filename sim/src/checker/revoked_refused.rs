//! S20: no node admits what the rules that it has applied forbid, however long the connection or the consumer has
//! existed. A node that has not heard of a revocation may go by its old rules.

use crate::history::History;
use crate::history::permissions::Decision;

pub fn check(history: &History) -> Vec<String> {
    let permissions = &history.logins.permissions;
    let mut violations = Vec::new();
    for decision @ Decision { act, node, from, .. } in permissions.decisions.iter().filter(|one| one.is_admitted) {
        if let Some(rules) = permissions.rules_of(decision).filter(|rules| !rules.allow(*act)) {
            violations.push(format!("node {node} admits {act:?} at {from:?}, against {rules:?}"));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::history::permissions::{Act, Applied, Rules, Terms};

    #[test]
    fn a_revocation_binds_the_node_that_has_applied_it_before_the_request() {
        let at = Duration::from_secs;
        let generous = Applied { at: at(1), changes: 1, rules: Rules::GENEROUS };
        let revoked = Applied { at: at(5), changes: 2, rules: Rules { has_grant: false, ..Rules::GENEROUS } };
        let mut history = History::default();
        history.logins.permissions.applied = [(1, vec![generous, revoked]), (2, vec![generous])].into();

        for (node, from, violations) in [(1, 2, 0), (1, 4, 0), (1, 5, 1), (2, 5, 0)] {
            let (from, until) = (at(from), at(from + 2));
            history.logins.permissions.decisions =
                vec![Decision { act: Act::Consume, node, from, until, is_admitted: true }];
            assert_eq!(check(&history).len(), violations, "node {node} from {from:?}");
        }
    }

    #[test]
    fn a_grant_alone_opens_the_queue_and_not_the_key() {
        let rules = Rules { write: Terms { is_allowed: false, ..Rules::GENEROUS.write }, ..Rules::GENEROUS };
        assert!(rules.allow(Act::Publish) && !rules.allow(Act::PublishToKey) && rules.allow(Act::ConsumeKey));
    }
}
