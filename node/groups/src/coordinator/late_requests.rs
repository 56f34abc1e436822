//! The defence against a late request of the older protocol of transactions, which would act on the next transaction
//! (KIP-890). A client closes the connection on which a request has timed out. So a request runs at once only on the
//! connection that the id has used last; on any other it must be repeated, which an abandoned connection never does.
use model::transaction::Outcome;

/// So many connections of one id may be told to repeat at a time; then the oldest is forgotten.
const CHALLENGED_MAX: usize = 8;

/// What a connection has last asked for, apart from an abort. The request may have been rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    /// The producer has begun a transaction, and has not tried to commit it.
    Write,
    /// The producer has been initialized, or has tried to commit.
    Finish,
}

/// The connections of one transactional id, in this term.
#[derive(Default)]
pub(super) struct ProducerConnections {
    last_used: Option<u64>,
    /// The requests that were to be repeated since a request last ran.
    challenged: Vec<(u64, Option<Outcome>)>,
    /// The intent of the latest request that was not an abort, with that request's connection.
    intent: Option<(u64, Intent)>,
}

impl ProducerConnections {
    /// After a request has run on `connection`.
    pub(super) fn using(connection: u64) -> Self {
        Self { last_used: Some(connection), challenged: Vec::new(), intent: Some((connection, Intent::Finish)) }
    }

    /// `None` if the producer may have sent a later request on another connection, or to another coordinator.
    pub(super) fn intent(&self, connection: u64) -> Option<Intent> {
        self.intent.filter(|(on, _)| *on == connection).map(|(_, intent)| intent)
    }

    /// Whether an end, or with `None` any other request, runs now. The end tells a repeat from another request that was
    /// on its way over the same abandoned connection.
    pub(super) fn admit(&mut self, connection: u64, end: Option<Outcome>) -> bool {
        match end {
            None => self.intent = Some((connection, Intent::Write)),
            Some(Outcome::Commit) => self.intent = Some((connection, Intent::Finish)),
            Some(Outcome::Abort) => {}
        }

        if self.last_used == Some(connection) || self.challenged.contains(&(connection, end)) {
            self.last_used = Some(connection);
            self.challenged.clear();
            return true;
        }

        if self.challenged.len() == CHALLENGED_MAX {
            self.challenged.remove(0);
        }
        self.challenged.push((connection, end));
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMIT: Option<Outcome> = Some(Outcome::Commit);

    #[test]
    fn a_repeat_counts_only_for_the_same_request_and_until_another_one_runs() {
        let mut connections = ProducerConnections::default();
        assert!(!connections.admit(1, None));
        assert!(!connections.admit(1, COMMIT));
        assert!(!connections.admit(2, COMMIT));
        assert!(connections.admit(2, COMMIT));
        assert!(connections.admit(2, None));
        assert!(!connections.admit(1, COMMIT), "the repeat itself is late");
    }

    #[test]
    fn a_flood_of_connections_is_forgotten() {
        let mut connections = ProducerConnections::default();
        assert!((0..100).all(|connection| !connections.admit(connection, None)));
        assert_eq!(connections.challenged.len(), CHALLENGED_MAX);
    }
}
