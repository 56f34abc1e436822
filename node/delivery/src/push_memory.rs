//! Bounds the messages that this node reads from logs and has not yet handed to their receiver (ADR 083).
//!
//! A thousand queues can begin a push at the same moment, and the size of a message is unknown until it is read. Each
//! read therefore reserves a fixed amount of `Share::Pushes`, and then charges what it has found. Each receiving node
//! has an account and a queue of its own, so a node that does not respond stops only its own pushes.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use node_base::memory::{Account, Charge, Holder, Memory, Share};
use parking_lot::Mutex;

/// A read reserves this fraction of the share: by default, the size of a full push.
const READ_PARTS: usize = 32;

pub(crate) struct PushMemory {
    memory: Memory,
    receivers: Mutex<BTreeMap<Holder, Arc<Receiver>>>,
}

struct Receiver {
    account: Account,
    /// Held by the one read that waits for the account, so that a release wakes only that read.
    turn: tokio::sync::Mutex<()>,
}

impl PushMemory {
    pub(crate) fn new(memory: Memory) -> Self {
        Self { memory, receivers: Mutex::default() }
    }

    /// Waits until messages for `to` may be read.
    pub(crate) async fn reserve(&self, to: Holder) -> Charge {
        let receiver = self.receiver(to);
        let Receiver { account, turn } = &*receiver;
        let bytes = account.capacity() / READ_PARTS;

        let _turn = turn.lock().await;
        // If an unresponsive node fills the share, the others continue with one read at a time.
        tokio::select! {
            biased;
            charge = account.take_lasting(bytes, false) => charge,
            charge = account.take(bytes) => charge,
        }
    }

    fn receiver(&self, holder: Holder) -> Arc<Receiver> {
        let mut receivers = self.receivers.lock();
        let receiver = receivers.entry(holder).or_insert_with_key(|holder| {
            let account = self.memory.account(Share::Pushes, holder.clone());
            Arc::new(Receiver { account, turn: tokio::sync::Mutex::default() })
        });
        receiver.clone()
    }
}

/// Turns a reservation into the charge for the `batches` that the read has found.
pub(crate) fn charge_found(charge: &mut Charge, batches: &[Bytes]) {
    let bytes: usize = batches.iter().map(Bytes::len).sum();
    charge.shrink_to(bytes);
    charge.add(bytes - charge.bytes());
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use model::NodeId;
    use node_base::config::Limits;
    use tokio::task::unconstrained;

    use super::*;

    #[tokio::test]
    async fn a_node_that_takes_no_push_stops_only_its_own() {
        let pushes = PushMemory::new(Memory::new(&Limits::default()));
        let reserve = |node| unconstrained(pushes.reserve(Holder::Node(NodeId(node)))).now_or_never();
        let mut stuck = Vec::from_iter(std::iter::from_fn(|| reserve(1)));
        assert_eq!(stuck.len(), 24);
        assert!(reserve(2).is_some());

        for charge in &mut stuck {
            charge_found(charge, &[Bytes::from_static(b"job")]);
        }
        assert!(reserve(1).is_some());
    }
}
