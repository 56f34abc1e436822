//! Deliveries that are given back, because they were never sent.

use super::*;

impl Log {
    fn give_back(&mut self, which: CursorRef, token: u64, from: i64) -> u64 {
        self.change(which, Change::GiveBack(Named(Unsent { token, from }))).unwrap()
    }

    /// The offset and the deliveries of each pending message.
    fn deliveries(&self, which: CursorRef) -> Vec<(i64, u64)> {
        let owners = self.machine.stream().cursor_at(which).unwrap().owners(None, Id::ZERO);
        owners.map(|(_, owner)| (owner.offset, owner.deliveries)).collect()
    }
}

#[test]
fn an_unsent_lease_is_due_at_once_and_is_given_back_only_once() {
    let mut log = Log::stream();
    let leases = Leases { ack_wait_ms: vec![100], pending_max: 9, ..Leases::default() };
    let rules = Rules { delivery_limit: Some(1), leases: Some(Box::new(leases)), ..Rules::default() };
    let cursor = log.open("c", rules).unwrap();
    log.append(3);
    let Change::Take(take) = log.planned(cursor, "a", 3) else { unreachable!() };
    log.change(cursor, Change::Take(take.clone())).unwrap();

    assert_eq!(log.give_back(cursor, take.token, 1), 2);
    assert_eq!(log.deliveries(cursor), [(0, 1), (1, 0), (2, 0)]);
    log.assert_restores();

    assert_eq!(log.change(cursor, Change::Take(Take { token: 99, ..take.clone() })), Ok(2));
    assert_eq!(log.give_back(cursor, take.token, 1), 0);
    assert_eq!(log.deliveries(cursor), [(0, 1), (1, 1), (2, 1)]);
}

#[test]
fn an_unsent_take_is_unread_again_and_an_unsent_claim_stays_pending() {
    let mut log = Log::stream();
    let cursor = log.open("c", Rules::default()).unwrap();
    log.append(3);
    log.take(cursor, "a", 1).unwrap();
    log.take(cursor, "a", 2).unwrap();
    assert_eq!(log.give_back(cursor, log.tokens, 0), 2);

    log.claim(cursor, "b", 0, 0).unwrap();
    assert_eq!(log.give_back(cursor, log.tokens, 0), 1);
    assert_eq!((log.deliveries(cursor), log.view(cursor).unread), (vec![(0, 1)], 2));
    log.assert_restores();
}
