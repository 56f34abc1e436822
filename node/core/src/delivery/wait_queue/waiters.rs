//! The line of consumers that wait for one named cursor, at all gateways. It deals out counts of messages, never the
//! messages themselves. Pure: the caller brings the time. Invariant: the shares add up to no more than the last deal
//! had, and a share that no take uses returns within `WAKE_UP_TIMEOUT`.
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use crate::rpc::streams::WaiterId;

/// A place that has not used its turn for this long leaves the line.
const WAKE_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// So does a place that its gateway has not named for this long.
pub(super) const WAITER_TIMEOUT: Duration = Duration::from_secs(5);
/// No entry tells an ordered cursor that the node's budget lets it look further ahead; only a take finds out.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct WaitQueue {
    waiters: VecDeque<QueuedWaiter>,
    /// The log's applied index at the last deal, and its time. `None` once a share may have returned.
    allocated: Option<(u64, Instant)>,
}

struct QueuedWaiter {
    /// `None` for a take that will not wait. Any such take may use the place.
    id: Option<WaiterId>,
    wanted: usize,
    allotment: usize,
    /// Since when the leader expects a take.
    woken_at: Option<Instant>,
    /// The gateway was told of the turn.
    is_told: bool,
    named: Instant,
    /// During a deal, the index of the place's take.
    take: Option<usize>,
}

/// What a take asks for.
pub(super) struct Demand {
    pub(super) id: Option<WaiterId>,
    pub(super) count: usize,
}

/// What a cursor has to hand out.
#[derive(Clone, Copy)]
pub(crate) struct Supply {
    pub(crate) count: usize,
    /// The log's applied index.
    pub(crate) applied: u64,
    /// Each place gets all that it wants before the next gets any, since even shares would cut batches apart.
    pub(crate) is_batched: bool,
}

impl QueuedWaiter {
    fn new(id: Option<WaiterId>, wanted: usize, now: Instant) -> Self {
        Self { id, wanted, allotment: 0, woken_at: None, is_told: false, named: now, take: None }
    }

    /// The place's number, if it belongs to this gateway.
    fn number_at(&self, gateway: u64) -> Option<u64> {
        self.id.filter(|id| id.gateway == gateway).map(|id| id.number)
    }
}

impl WaitQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// The number of places whose consumers wait.
    pub(super) fn waiting(&self) -> usize {
        self.waiters.iter().filter(|waiter| waiter.id.is_some()).count()
    }

    pub(super) fn wanted(&self) -> usize {
        self.waiters.iter().map(|waiter| waiter.wanted).fold(0, usize::saturating_add)
    }

    /// Deals the supply to the line, at whose back the takes without a place stand. Returns the share of each take.
    /// The other places keep theirs, and get a turn.
    pub(super) fn allocate(&mut self, takes: &[Demand], supply: Supply, now: Instant) -> Vec<usize> {
        self.expire(now);
        self.allocated = Some((supply.applied, now));
        for (index, take) in takes.iter().enumerate() {
            let new = QueuedWaiter { take: Some(index), ..QueuedWaiter::new(take.id, take.count, now) };
            let is_own = |waiter: &&mut QueuedWaiter| waiter.take.is_none() && waiter.id == take.id;
            match self.waiters.iter_mut().find(is_own) {
                Some(waiter) => *waiter = QueuedWaiter { allotment: waiter.allotment.min(take.count), ..new },
                None => self.waiters.push_back(new),
            }
        }
        self.spread(supply);

        let mut allotments = vec![0; takes.len()];
        self.waiters.retain_mut(|waiter| {
            let Some(index) = waiter.take.take() else {
                if waiter.allotment > 0 {
                    waiter.woken_at.get_or_insert(now);
                }
                return true;
            };
            let allotment = std::mem::take(&mut waiter.allotment);
            allotments[index] = allotment;
            waiter.wanted -= allotment;
            match waiter.id {
                Some(id) => waiter.wanted > 0 && (allotment == 0 || id.wants_rest),
                // The take is repeated. At the back each time, it would never end while messages keep coming.
                None => allotment == 0 && supply.count > 0,
            }
        });
        allotments
    }

    /// Has the effect of giving one message to the first place and moving that to the back, again and again.
    fn spread(&mut self, supply: Supply) {
        let mut free = supply.count;
        for waiter in &mut self.waiters {
            waiter.allotment = waiter.allotment.min(free);
            free -= waiter.allotment;
        }

        while free > 0 {
            let wanting = self.waiters.iter().filter(|waiter| waiter.allotment < waiter.wanted).count();
            let Some(each) = free.checked_div(wanting) else { return };
            let mut passed = 0;
            for waiter in &mut self.waiters {
                if free == 0 {
                    break;
                }
                let most = if supply.is_batched { free } else { each.max(1) };
                let more = most.min(waiter.wanted - waiter.allotment);
                waiter.allotment += more;
                free -= more;
                passed += 1;
            }
            self.waiters.rotate_left(passed);
        }
    }

    /// For a take that has found nothing of its share, since an earlier one has gone on to the end of a batch.
    pub(super) fn put_back(&mut self, id: WaiterId, wanted: usize, now: Instant) {
        self.waiters.retain(|waiter| waiter.id != Some(id));
        self.waiters.push_front(QueuedWaiter::new(Some(id), wanted, now));
    }

    /// Whether a deal may find unread messages that the last one has not.
    pub(super) fn is_behind(&self, applied: u64, now: Instant) -> bool {
        self.allocated.is_none_or(|(then, at)| applied > then || now >= at + LOOK_INTERVAL)
    }

    /// Gives the first place a turn, unless a take is expected anyway. Its take brings the deal, since only a plan
    /// knows what a filter or an order by key leaves. Returns whether the turn is new.
    pub(super) fn wake_first(&mut self, now: Instant) -> bool {
        if self.next_expiry().is_some() {
            return false;
        }
        let Some(first) = self.waiters.front_mut() else { return false };
        first.woken_at = Some(now);
        true
    }

    /// The numbers of the gateway's places that have got a turn since it last asked.
    pub(super) fn take_wake_ups(&mut self, gateway: u64) -> Vec<u64> {
        let mut numbers = Vec::new();
        for waiter in self.waiters.iter_mut().filter(|waiter| waiter.woken_at.is_some() && !waiter.is_told) {
            if let Some(number) = waiter.number_at(gateway) {
                waiter.is_told = true;
                numbers.push(number);
            }
        }
        numbers
    }

    /// Keeps these places of a gateway, and adds the unknown ones.
    pub(super) fn renew(&mut self, gateway: u64, waiters: &[(WaiterId, usize)], now: Instant) {
        let mut unknown: BTreeMap<u64, &(WaiterId, usize)> = waiters.iter().map(|one| (one.0.number, one)).collect();
        for waiter in &mut self.waiters {
            if waiter.number_at(gateway).is_some_and(|number| unknown.remove(&number).is_some()) {
                waiter.named = now;
            }
        }
        self.waiters.extend(unknown.into_values().map(|&(id, wanted)| QueuedWaiter::new(Some(id), wanted, now)));
    }

    pub(super) fn has_waiter_of(&self, gateway: u64) -> bool {
        self.waiters.iter().any(|waiter| waiter.number_at(gateway).is_some())
    }

    /// The place may be gone already, and its last take may have failed to use its share.
    pub(super) fn leave(&mut self, gateway: u64, numbers: &[u64]) {
        self.waiters.retain(|waiter| !waiter.number_at(gateway).is_some_and(|number| numbers.contains(&number)));
        self.allocated = None;
    }

    /// Removes the places whose time is over. A gateway that has not even asked for a turn loses all of its places.
    pub(super) fn expire(&mut self, now: Instant) {
        let is_late = |waiter: &QueuedWaiter| waiter.woken_at.is_some_and(|since| now >= since + WAKE_UP_TIMEOUT);
        let untold = self.waiters.iter().filter(|waiter| is_late(waiter) && !waiter.is_told);
        let mut silent: Vec<u64> = untold.filter_map(|waiter| waiter.id).map(|id| id.gateway).collect();
        silent.sort_unstable();
        silent.dedup();

        let before = self.waiters.len();
        self.waiters.retain(|waiter| {
            let is_silent = waiter.id.is_some_and(|id| silent.contains(&id.gateway));
            !is_silent && !is_late(waiter) && now < waiter.named + WAITER_TIMEOUT
        });
        if self.waiters.len() < before {
            self.allocated = None;
        }
    }

    /// When the oldest turn is over.
    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.waiters.iter().filter_map(|waiter| waiter.woken_at).min().map(|since| since + WAKE_UP_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(gateway: u64) -> WaiterId {
        WaiterId { gateway, number: 1, wants_rest: true }
    }

    /// One place of each of the gateways 0, 1 and 2, which wants so many messages.
    fn queue_of(wanted: [usize; 3], now: Instant) -> WaitQueue {
        let mut queue = WaitQueue::default();
        for (gateway, count) in (0..).zip(wanted) {
            queue.renew(gateway, &[(id(gateway), count)], now);
        }
        queue
    }

    fn take(queue: &mut WaitQueue, id: Option<WaiterId>, count: usize, supply: usize, now: Instant) -> usize {
        queue.allocate(&[Demand { id, count }], Supply { count: supply, applied: 7, is_batched: false }, now)[0]
    }

    fn told(queue: &mut WaitQueue) -> Vec<u64> {
        (0..3).filter(|gateway| !queue.take_wake_ups(*gateway).is_empty()).collect()
    }

    #[test]
    fn single_messages_go_round_and_a_take_that_finds_none_keeps_its_place() {
        let now = Instant::now();
        let mut queue = queue_of([500; 3], now);
        for gateway in [0, 1, 2, 0] {
            for supply in [0, 1] {
                assert!(queue.wake_first(now) && !queue.wake_first(now));
                assert_eq!(told(&mut queue), [gateway]);
                assert_eq!(take(&mut queue, Some(id(gateway)), 500, supply, now), supply);
            }
        }
        assert!(!queue.is_behind(7, now) && queue.is_behind(8, now));
    }

    #[test]
    fn a_burst_is_shared_evenly_and_a_pull_that_has_enough_leaves() {
        let now = Instant::now();
        let mut queue = queue_of([500, 4, 500], now);
        assert_eq!(take(&mut queue, Some(id(0)), 500, 60, now), 28);
        assert_eq!(told(&mut queue), [1, 2]);
        assert_eq!(take(&mut queue, Some(id(2)), 500, 32, now), 28);
        assert_eq!(take(&mut queue, Some(id(1)), 4, 4, now), 4);
        assert_eq!(queue.wanted(), 2 * 472);
    }

    #[test]
    fn freed_locks_go_whole_to_the_first_place_and_wake_no_other() {
        let now = Instant::now();
        let mut queue = queue_of([500; 3], now);
        let mut acquire = |gateway, count| {
            let demand = Demand { id: Some(WaiterId { wants_rest: false, ..id(gateway) }), count: 500 };
            let allotment = queue.allocate(&[demand], Supply { count, applied: 7, is_batched: true }, now)[0];
            (allotment, told(&mut queue))
        };
        assert_eq!(acquire(9, 500), (0, vec![0]));
        assert_eq!(acquire(8, 1_100), (0, vec![1, 2]));
        assert_eq!(queue.waiters.iter().map(|waiter| waiter.allotment).collect::<Vec<_>>(), [0, 500, 0, 500, 100]);
    }

    #[test]
    fn a_take_that_has_lost_its_share_is_the_next() {
        let now = Instant::now();
        let mut queue = queue_of([1; 3], now);
        assert_eq!(take(&mut queue, Some(id(0)), 1, 1, now), 1);
        queue.put_back(id(0), 1, now);
        assert!(queue.wake_first(now));
        assert_eq!(told(&mut queue), [0]);
    }

    #[test]
    fn takes_without_a_place_overtake_nobody_and_share_evenly() {
        let now = Instant::now();
        let mut queue = queue_of([1; 3], now);
        assert_eq!(take(&mut queue, None, 10, 3, now), 0);
        let takes = [None, None].map(|id| Demand { id, count: usize::MAX });
        assert_eq!(queue.allocate(&takes, Supply { count: 13, applied: 8, is_batched: false }, now), [5, 5]);
        assert_eq!(queue.wanted(), 3);
    }

    #[test]
    fn a_take_that_will_not_wait_ends_though_messages_keep_coming() {
        let now = Instant::now();
        let mut queue = queue_of([500; 3], now);
        for gateway in 0..3 {
            assert_eq!(take(&mut queue, None, 1, 1, now), 0);
            assert_eq!(take(&mut queue, Some(id(gateway)), 500, 1, now), 1);
        }
        assert_eq!(take(&mut queue, None, 1, 1, now), 1);
    }

    #[test]
    fn an_unused_turn_passes_on() {
        let now = Instant::now();
        let mut queue = queue_of([1; 3], now);
        assert_eq!(take(&mut queue, None, 1, 1, now), 0);
        queue.leave(0, &[1]);
        assert!(queue.is_behind(7, now) && queue.wake_first(now));
        assert_eq!(told(&mut queue), [1]);

        queue.expire(now + WAKE_UP_TIMEOUT);
        assert!(queue.wake_first(now + WAKE_UP_TIMEOUT));
        assert_eq!(told(&mut queue), [2]);
    }

    #[test]
    fn the_places_of_a_silent_gateway_lapse() {
        let now = Instant::now();
        let mut queue = queue_of([1; 3], now);
        queue.renew(0, &[(WaiterId { number: 2, ..id(0) }, 1)], now);
        queue.wake_first(now);
        queue.expire(now + WAKE_UP_TIMEOUT);
        assert!(!queue.has_waiter_of(0));

        queue.renew(1, &[(id(1), 1)], now + WAKE_UP_TIMEOUT);
        queue.expire(now + WAITER_TIMEOUT);
        assert!(queue.has_waiter_of(1) && !queue.has_waiter_of(2));
    }
}
