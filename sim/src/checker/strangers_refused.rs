//! S19: once logins are required, a user is removed or a password is replaced, a node that has applied the change, or
//! has started since it was confirmed, serves no client that the change shuts out. No node admits another that proves a
//! secret which the node is not configured to accept.

use crate::history::History;
use crate::history::logins::{Attempt, Outcome};

pub fn check(history: &History) -> Vec<String> {
    let logins = &history.logins;
    let served = logins.attempts.iter().filter(|one| one.outcome == Outcome::Served && logins.is_stranger(one));
    served
        .map(|Attempt { credential, node, port, from, .. }| {
            format!("node {node} serves {credential:?} on port {port} at {from:?}")
        })
        .collect()
}
