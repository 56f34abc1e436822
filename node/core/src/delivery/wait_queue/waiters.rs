//! The line of consumers that wait for one named cursor, at all gateways. It deals out counts of messages, never the
//! messages themselves. Pure: the caller brings the time. Invariant: the shares add up to no more than the last deal
//! had, and a share that no take uses returns within `TURN_TIMEOUT`.
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use crate::rpc::streams::Ticket;

/// A place that has not used its turn for this long leaves the line.
const TURN_TIMEOUT: Duration = Duration::from_millis(500);
/// So does a place that its gateway has not named for this long.
pub(super) const PLACE_TIMEOUT: Duration = Duration::from_secs(5);
/// No entry tells an ordered cursor that the node's budget lets it look further ahead; only a take finds out.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Line {
    places: VecDeque<Place>,
    /// The log's applied index at the last deal, and its time. `None` once a share may have returned.
    dealt: Option<(u64, Instant)>,
}

struct Place {
    /// `None` for a take that will not wait. Any such take may use the place.
    ticket: Option<Ticket>,
    wanted: usize,
    share: usize,
    /// Since when the leader expects a take.
    turn: Option<Instant>,
    /// The gateway was told of the turn.
    is_told: bool,
    named: Instant,
    /// During a deal, the index of the place's take.
    take: Option<usize>,
}

/// What a take asks for.
pub(super) struct Demand {
    pub(super) ticket: Option<Ticket>,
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

impl Place {
    fn new(ticket: Option<Ticket>, wanted: usize, now: Instant) -> Self {
        Self { ticket, wanted, share: 0, turn: None, is_told: false, named: now, take: None }
    }

    /// The place's number, if it belongs to this gateway.
    fn number_at(&self, gateway: u64) -> Option<u64> {
        self.ticket.filter(|ticket| ticket.gateway == gateway).map(|ticket| ticket.number)
    }
}

impl Line {
    pub(super) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// The number of places whose consumers wait.
    pub(super) fn waiting(&self) -> usize {
        self.places.iter().filter(|place| place.ticket.is_some()).count()
    }

    pub(super) fn wanted(&self) -> usize {
        self.places.iter().map(|place| place.wanted).fold(0, usize::saturating_add)
    }

    /// Deals the supply to the line, at whose back the takes without a place stand. Returns the share of each take.
    /// The other places keep theirs, and get a turn.
    pub(super) fn deal(&mut self, takes: &[Demand], supply: Supply, now: Instant) -> Vec<usize> {
        self.lapse(now);
        self.dealt = Some((supply.applied, now));
        for (index, take) in takes.iter().enumerate() {
            let new = Place { take: Some(index), ..Place::new(take.ticket, take.count, now) };
            let is_own = |place: &&mut Place| place.take.is_none() && place.ticket == take.ticket;
            match self.places.iter_mut().find(is_own) {
                Some(place) => *place = Place { share: place.share.min(take.count), ..new },
                None => self.places.push_back(new),
            }
        }
        self.spread(supply);

        let mut shares = vec![0; takes.len()];
        self.places.retain_mut(|place| {
            let Some(index) = place.take.take() else {
                if place.share > 0 {
                    place.turn.get_or_insert(now);
                }
                return true;
            };
            let share = std::mem::take(&mut place.share);
            shares[index] = share;
            place.wanted -= share;
            match place.ticket {
                Some(ticket) => place.wanted > 0 && (share == 0 || ticket.wants_rest),
                // The take is repeated. At the back each time, it would never end while messages keep coming.
                None => share == 0 && supply.count > 0,
            }
        });
        shares
    }

    /// Has the effect of giving one message to the first place and moving that to the back, again and again.
    fn spread(&mut self, supply: Supply) {
        let mut free = supply.count;
        for place in &mut self.places {
            place.share = place.share.min(free);
            free -= place.share;
        }

        while free > 0 {
            let wanting = self.places.iter().filter(|place| place.share < place.wanted).count();
            let Some(each) = free.checked_div(wanting) else { return };
            let mut passed = 0;
            for place in &mut self.places {
                if free == 0 {
                    break;
                }
                let most = if supply.is_batched { free } else { each.max(1) };
                let more = most.min(place.wanted - place.share);
                place.share += more;
                free -= more;
                passed += 1;
            }
            self.places.rotate_left(passed);
        }
    }

    /// For a take that has found nothing of its share, since an earlier one has gone on to the end of a batch.
    pub(super) fn put_back(&mut self, ticket: Ticket, wanted: usize, now: Instant) {
        self.places.retain(|place| place.ticket != Some(ticket));
        self.places.push_front(Place::new(Some(ticket), wanted, now));
    }

    /// Whether a deal may find unread messages that the last one has not.
    pub(super) fn is_behind(&self, applied: u64, now: Instant) -> bool {
        self.dealt.is_none_or(|(then, at)| applied > then || now >= at + LOOK_INTERVAL)
    }

    /// Gives the first place a turn, unless a take is expected anyway. Its take brings the deal, since only a plan
    /// knows what a filter or an order by key leaves. Returns whether the turn is new.
    pub(super) fn call_first(&mut self, now: Instant) -> bool {
        if self.next_lapse().is_some() {
            return false;
        }
        let Some(first) = self.places.front_mut() else { return false };
        first.turn = Some(now);
        true
    }

    /// The numbers of the gateway's places that have got a turn since it last asked.
    pub(super) fn tell(&mut self, gateway: u64) -> Vec<u64> {
        let mut numbers = Vec::new();
        for place in self.places.iter_mut().filter(|place| place.turn.is_some() && !place.is_told) {
            if let Some(number) = place.number_at(gateway) {
                place.is_told = true;
                numbers.push(number);
            }
        }
        numbers
    }

    /// Keeps these places of a gateway, and adds the unknown ones.
    pub(super) fn renew(&mut self, gateway: u64, places: &[(Ticket, usize)], now: Instant) {
        let mut unknown: BTreeMap<u64, &(Ticket, usize)> = places.iter().map(|one| (one.0.number, one)).collect();
        for place in &mut self.places {
            if place.number_at(gateway).is_some_and(|number| unknown.remove(&number).is_some()) {
                place.named = now;
            }
        }
        self.places.extend(unknown.into_values().map(|&(ticket, wanted)| Place::new(Some(ticket), wanted, now)));
    }

    pub(super) fn has_place_of(&self, gateway: u64) -> bool {
        self.places.iter().any(|place| place.number_at(gateway).is_some())
    }

    /// The place may be gone already, and its last take may have failed to use its share.
    pub(super) fn leave(&mut self, gateway: u64, numbers: &[u64]) {
        self.places.retain(|place| !place.number_at(gateway).is_some_and(|number| numbers.contains(&number)));
        self.dealt = None;
    }

    /// Removes the places whose time is over. A gateway that has not even asked for a turn loses all of its places.
    pub(super) fn lapse(&mut self, now: Instant) {
        let is_late = |place: &Place| place.turn.is_some_and(|since| now >= since + TURN_TIMEOUT);
        let untold = self.places.iter().filter(|place| is_late(place) && !place.is_told);
        let mut silent: Vec<u64> = untold.filter_map(|place| place.ticket).map(|ticket| ticket.gateway).collect();
        silent.sort_unstable();
        silent.dedup();

        let before = self.places.len();
        self.places.retain(|place| {
            let is_silent = place.ticket.is_some_and(|ticket| silent.contains(&ticket.gateway));
            !is_silent && !is_late(place) && now < place.named + PLACE_TIMEOUT
        });
        if self.places.len() < before {
            self.dealt = None;
        }
    }

    /// When the oldest turn is over.
    pub(super) fn next_lapse(&self) -> Option<Instant> {
        self.places.iter().filter_map(|place| place.turn).min().map(|since| since + TURN_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticket(gateway: u64) -> Ticket {
        Ticket { gateway, number: 1, wants_rest: true }
    }

    /// One place of each of the gateways 0, 1 and 2, which wants so many messages.
    fn line_of(wanted: [usize; 3], now: Instant) -> Line {
        let mut line = Line::default();
        for (gateway, count) in (0..).zip(wanted) {
            line.renew(gateway, &[(ticket(gateway), count)], now);
        }
        line
    }

    fn take(line: &mut Line, ticket: Option<Ticket>, count: usize, supply: usize, now: Instant) -> usize {
        line.deal(&[Demand { ticket, count }], Supply { count: supply, applied: 7, is_batched: false }, now)[0]
    }

    fn told(line: &mut Line) -> Vec<u64> {
        (0..3).filter(|gateway| !line.tell(*gateway).is_empty()).collect()
    }

    #[test]
    fn single_messages_go_round_and_a_take_that_finds_none_keeps_its_place() {
        let now = Instant::now();
        let mut line = line_of([500; 3], now);
        for gateway in [0, 1, 2, 0] {
            for supply in [0, 1] {
                assert!(line.call_first(now) && !line.call_first(now));
                assert_eq!(told(&mut line), [gateway]);
                assert_eq!(take(&mut line, Some(ticket(gateway)), 500, supply, now), supply);
            }
        }
        assert!(!line.is_behind(7, now) && line.is_behind(8, now));
    }

    #[test]
    fn a_burst_is_shared_evenly_and_a_pull_that_has_enough_leaves() {
        let now = Instant::now();
        let mut line = line_of([500, 4, 500], now);
        assert_eq!(take(&mut line, Some(ticket(0)), 500, 60, now), 28);
        assert_eq!(told(&mut line), [1, 2]);
        assert_eq!(take(&mut line, Some(ticket(2)), 500, 32, now), 28);
        assert_eq!(take(&mut line, Some(ticket(1)), 4, 4, now), 4);
        assert_eq!(line.wanted(), 2 * 472);
    }

    #[test]
    fn freed_locks_go_whole_to_the_first_place_and_wake_no_other() {
        let now = Instant::now();
        let mut line = line_of([500; 3], now);
        let mut acquire = |gateway, count| {
            let demand = Demand { ticket: Some(Ticket { wants_rest: false, ..ticket(gateway) }), count: 500 };
            let share = line.deal(&[demand], Supply { count, applied: 7, is_batched: true }, now)[0];
            (share, told(&mut line))
        };
        assert_eq!(acquire(9, 500), (0, vec![0]));
        assert_eq!(acquire(8, 1_100), (0, vec![1, 2]));
        assert_eq!(line.places.iter().map(|place| place.share).collect::<Vec<_>>(), [0, 500, 0, 500, 100]);
    }

    #[test]
    fn a_take_that_has_lost_its_share_is_the_next() {
        let now = Instant::now();
        let mut line = line_of([1; 3], now);
        assert_eq!(take(&mut line, Some(ticket(0)), 1, 1, now), 1);
        line.put_back(ticket(0), 1, now);
        assert!(line.call_first(now));
        assert_eq!(told(&mut line), [0]);
    }

    #[test]
    fn takes_without_a_place_overtake_nobody_and_share_evenly() {
        let now = Instant::now();
        let mut line = line_of([1; 3], now);
        assert_eq!(take(&mut line, None, 10, 3, now), 0);
        let takes = [None, None].map(|ticket| Demand { ticket, count: usize::MAX });
        assert_eq!(line.deal(&takes, Supply { count: 13, applied: 8, is_batched: false }, now), [5, 5]);
        assert_eq!(line.wanted(), 3);
    }

    #[test]
    fn a_take_that_will_not_wait_ends_though_messages_keep_coming() {
        let now = Instant::now();
        let mut line = line_of([500; 3], now);
        for gateway in 0..3 {
            assert_eq!(take(&mut line, None, 1, 1, now), 0);
            assert_eq!(take(&mut line, Some(ticket(gateway)), 500, 1, now), 1);
        }
        assert_eq!(take(&mut line, None, 1, 1, now), 1);
    }

    #[test]
    fn an_unused_turn_passes_on() {
        let now = Instant::now();
        let mut line = line_of([1; 3], now);
        assert_eq!(take(&mut line, None, 1, 1, now), 0);
        line.leave(0, &[1]);
        assert!(line.is_behind(7, now) && line.call_first(now));
        assert_eq!(told(&mut line), [1]);

        line.lapse(now + TURN_TIMEOUT);
        assert!(line.call_first(now + TURN_TIMEOUT));
        assert_eq!(told(&mut line), [2]);
    }

    #[test]
    fn the_places_of_a_silent_gateway_lapse() {
        let now = Instant::now();
        let mut line = line_of([1; 3], now);
        line.renew(0, &[(Ticket { number: 2, ..ticket(0) }, 1)], now);
        line.call_first(now);
        line.lapse(now + TURN_TIMEOUT);
        assert!(!line.has_place_of(0));

        line.renew(1, &[(ticket(1), 1)], now + TURN_TIMEOUT);
        line.lapse(now + PLACE_TIMEOUT);
        assert!(line.has_place_of(1) && !line.has_place_of(2));
    }
}
