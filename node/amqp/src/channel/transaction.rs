//! Class tx: what a channel publishes and acknowledges waits until it is committed. Bound: `MESSAGES_MAX` messages,
//! a part of the budget. A commit stores the messages, then the acknowledgements, and is answered when a majority of
//! each queue has both. It is not atomic: if a node fails in the middle, some queues may have their messages and others
//! not, as in RabbitMQ.

use model::cursor::ackset::Verdict;
use node_base::config::Config;
use wire::amqp::method::tx;

use super::acknowledge::Held;
use super::publish::Publishing;
use super::{Channel, Mode};
use crate::failure::{Result, failure};

/// Messages of one transaction.
const MESSAGES_MAX: usize = 8192;
/// A transaction of several messages takes at most 1/`BUDGET_PART` of the node's request budget, so that its commit can
/// still be read.
const BUDGET_PART: usize = 8;

/// What waits for the commit.
#[derive(Default)]
pub(super) struct Transaction {
    publications: Vec<Publishing>,
    bytes: usize,
    settled: Vec<(Vec<(u64, Held)>, Verdict)>,
}

impl Transaction {
    pub(super) fn publish(&mut self, publication: Publishing, config: &Config) -> Result<()> {
        let bytes_max = config.limits.request_memory_bytes / BUDGET_PART;
        self.bytes += publication.bytes();
        self.publications.push(publication);
        let count = self.publications.len();
        if count > MESSAGES_MAX || (count > 1 && self.bytes > bytes_max) {
            return Err(failure!(
                PreconditionFailed,
                "transaction is too large: the limit is {MESSAGES_MAX} messages and {bytes_max} bytes in total \
                 (a single message may be larger); commit more often"
            ));
        }
        Ok(())
    }

    /// The deliveries that it would have settled.
    pub(super) fn into_held(self) -> impl Iterator<Item = Held> {
        self.settled.into_iter().flat_map(|(held, _)| held).map(|(_, held)| held)
    }

    pub(super) fn settle(&mut self, held: Vec<(u64, Held)>, verdict: Verdict) {
        self.settled.push((held, verdict));
    }
}

impl Channel {
    pub(super) fn select_transactions(&mut self) -> Result<()> {
        match self.mode {
            Mode::Confirming => return Err(failure!(PreconditionFailed, "cannot switch from confirm to tx mode")),
            Mode::Plain => self.mode = Mode::Transacting(Transaction::default()),
            Mode::Transacting(_) => {}
        }
        self.put(tx::SelectOk {});
        Ok(())
    }

    pub(super) async fn commit(&mut self) -> Result<()> {
        let Transaction { publications, settled, .. } = self.take_transaction()?;
        self.route_and_send(publications).await?;
        let mut is_safe = true;
        while !self.confirms.is_empty() {
            let sent = self.confirms.next().await;
            is_safe &= sent.iter().all(|sent| sent.is_safe);
            sent.iter().filter_map(|sent| sent.returned.as_ref()).for_each(|content| self.give_back(content));
        }
        if !is_safe {
            return Err(failure!(
                PreconditionFailed,
                "some messages of the transaction were rejected or not confirmed; others may have been stored"
            ));
        }

        // All settlements leave before the first is awaited, so that they share commits.
        let mut commits = Vec::new();
        for (held, verdict) in settled {
            commits.extend(held.into_iter().map(|(_, held)| held.settle_awaited(verdict)));
        }
        for commit in commits {
            commit.await.map_err(|lost| failure!(PreconditionFailed, "{lost}"))?;
        }
        self.put(tx::CommitOk {});
        Ok(())
    }

    pub(super) fn roll_back(&mut self) -> Result<()> {
        let transaction = self.take_transaction()?;
        transaction.settled.into_iter().for_each(|(held, _)| self.unacked.put_back(held));
        self.put(tx::RollbackOk {});
        Ok(())
    }

    fn take_transaction(&mut self) -> Result<Transaction> {
        match &mut self.mode {
            Mode::Transacting(transaction) => Ok(std::mem::take(transaction)),
            Mode::Plain | Mode::Confirming => Err(failure!(PreconditionFailed, "channel is not transactional")),
        }
    }
}
