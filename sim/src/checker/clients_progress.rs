//! L17 ClientsProgress: while a fault lasts and a healthy majority can communicate, every client resumes within
//! [`RESUME_WITHIN`], plus its own timeout if its node cannot close the connection. It then keeps making progress.

use std::time::Duration;

use crate::history::progress::ClientProgress;

pub const RESUME_WITHIN: Duration = Duration::from_secs(20);
/// The longest wait of a client that has resumed.
const STALL_MAX: Duration = Duration::from_secs(4);

/// Names the clients that are stalled at `at`, although they had to resume by `deadline`.
pub fn check(at: Duration, deadline: Duration, clients: &[ClientProgress]) -> Vec<String> {
    let mut violations = Vec::new();
    for ClientProgress { name, node, succeeded_at, error } in clients {
        let since = succeeded_at.unwrap_or_default();
        if at > deadline.max(since + STALL_MAX) {
            let error = error.as_deref().unwrap_or("none");
            violations.push(format!(
                "L17 ClientsProgress: {name} had to resume by {deadline:?}, but has made no progress since {since:?}; \
                 it uses node {node}, and its last error is: {error}"
            ));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_must_resume_by_the_deadline_and_must_not_stall_again() {
        let seconds = Duration::from_secs;
        let is_stalled = |succeeded_at: u64, at: u64| {
            let client = ClientProgress { succeeded_at: Some(seconds(succeeded_at)), ..ClientProgress::default() };
            !check(seconds(at), seconds(26), &[client]).is_empty()
        };
        assert!(!is_stalled(6, 26) && is_stalled(6, 27));
        assert!(!is_stalled(25, 29) && is_stalled(25, 30));
    }
}
