//! Claims the pending messages that have been idle longest, for a consumer that reads. The claim is an ordinary one, so
//! apply judges the idle times again. Invariant: a message whose record is gone is not claimed, and stays pending.
use std::cmp::Reverse;
use std::collections::BTreeMap;

use model::partition::PartitionMachine;
use model::stream::{Cursor, CursorRef, Id, Position, Terms};

use crate::delivery::dispatch::stream_calls::Result;
use crate::delivery::page::PAGE_MAX;
use crate::delivery::{ClaimRequest, ClaimTarget, Cursors, Handle, IdleClaim, IdleMessage, TakeRequest};
use crate::rpc::streams::{CallError, Outcome};

/// A consumer that waits looks again after this time at the latest, since a claim may backdate a delivery.
const LOOK_DELAY_MAX_MS: i64 = 2_000;
/// It looks no more often than this while nothing is pending, however short its idle time is.
const LOOK_DELAY_MIN_MS: i64 = 100;

struct Plan {
    messages: BTreeMap<Id, IdleMessage>,
    /// How many of them the claim would deliver. The others die of it.
    live: usize,
    /// Until a further message may be idle for long enough.
    wait_ms: i64,
}

impl Plan {
    fn of(cursor: &Cursor, machine: &PartitionMachine, count: usize, min_idle_ms: i64, now_ms: i64) -> Self {
        // A message that is delivered after this look needs the whole idle time.
        let wait_ms = min_idle_ms.clamp(LOOK_DELAY_MIN_MS, LOOK_DELAY_MAX_MS);
        let mut plan = Plan { messages: BTreeMap::new(), live: 0, wait_ms };
        for (id, owner) in cursor.longest_idle(machine.stream(), machine.extent()).take(PAGE_MAX) {
            let idle_ms = owner.idle_ms(now_ms);
            if idle_ms < min_idle_ms {
                plan.wait_ms = wait_ms.min(min_idle_ms - idle_ms);
                break;
            }
            if plan.live == count {
                break;
            }
            plan.live += usize::from(!cursor.is_spent(&owner));
            let position = Position { offset: owner.offset, id };
            plan.messages.insert(id, IdleMessage { position, idle_ms, deliveries: owner.deliveries });
        }
        plan
    }
}

impl Cursors {
    pub(crate) async fn claim_idle_here(
        &self,
        handle: &Handle,
        which: CursorRef,
        take: TakeRequest,
        min_idle_ms: i64,
        token: u64,
    ) -> Result<Outcome> {
        let now_ms = self.clock().wall_ms();
        let plan = handle.named(which, |cursor, machine| Plan::of(cursor, machine, take.count, min_idle_ms, now_ms))?;
        let of = ClaimTarget::Ids(plan.messages.keys().copied().collect());
        let claim = ClaimRequest { consumer: take.consumer, of, terms: Terms { min_idle_ms, ..Terms::default() } };
        let Outcome::Claimed(claimed, _) = self.claim_here(handle, which, claim, token).await? else {
            return Err(CallError::Retry);
        };

        let mut messages: Vec<IdleMessage> = handle.named(which, |cursor, _| {
            let describe = |position: Position| {
                let planned = plan.messages.get(&position.id);
                let counted = cursor.owner(position.id).map(|owner| owner.deliveries.saturating_sub(1));
                let deliveries = counted.or(planned.map(|message| message.deliveries)).unwrap_or(1);
                // A repeated claim gets the messages of its first attempt, which has overwritten their idle times.
                IdleMessage { position, idle_ms: planned.map_or(min_idle_ms, |message| message.idle_ms), deliveries }
            };
            claimed.messages.into_iter().map(describe).collect()
        })?;
        messages.sort_unstable_by_key(|message| (Reverse(message.idle_ms), message.position.id));

        let has_lost_race = messages.is_empty() && plan.live > 0;
        let wait_ms = if has_lost_race { 0 } else { plan.wait_ms.unsigned_abs() };
        Ok(Outcome::IdleClaimed(IdleClaim { messages, wait_ms }))
    }
}
