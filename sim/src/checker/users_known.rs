//! S19: no node calls a confirmed password wrong before its end is requested. A node that lags must not answer finally.

use crate::history::History;
use crate::history::logins::{Attempt, Outcome};

pub fn check(history: &History) -> Vec<String> {
    let logins = &history.logins;
    let refused = logins.attempts.iter().filter(|one| one.outcome == Outcome::Wrong && logins.is_user(one));
    refused
        .map(|Attempt { credential, node, port, until, .. }| {
            format!("node {node} calls {credential:?} wrong on port {port} at {until:?}")
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::history::logins::Credential;
    use crate::plan::{KAFKA_PORT, Password};

    #[test]
    fn a_password_may_be_wrong_only_before_its_confirmation_or_after_a_request_to_end_it() {
        let at = Duration::from_secs;
        let credential = Credential::Password(Password { user: 1, number: 0 });
        let mut history = History::default();
        history.logins.life(credential).granted = Some(at(5));
        history.logins.life(credential).doubted = Some(at(10));

        for (from, violations) in [(4, 0), (6, 1), (9, 0)] {
            let (from, until) = (at(from), at(from + 2));
            let outcome = Outcome::Wrong;
            history.logins.attempts = vec![Attempt { credential, node: 2, port: KAFKA_PORT, from, until, outcome }];
            assert_eq!(check(&history).len(), violations, "from {from:?}");
        }
    }
}
