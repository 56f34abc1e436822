//! Tests each delivery rule of a queue's leader against an in-memory cursor, without Raft.
use model::NodeId;
use model::cursor::ackset::keys::Read;
use model::cursor::ackset::{AckSet, Command, Fact, Reason, Settlement};
use model::machine::At;
use node_peer::rpc::queues::{Attachment, ConsumerState, ConsumerStatus, Hold, Rank, Settled};

use super::deliveries::{Deliveries, Outgoing, Phase};
use super::*;

const HERE: NodeId = NodeId(1);
const THERE: NodeId = NodeId(2);
const RETRY_DELAY: Verdict = Verdict::Release { counted: true, delay_ms: None };

pub(super) fn published(next: i64) -> AckSet {
    let mut cursor = AckSet::default();
    apply(&mut cursor, Command::Publish { next, facts: Vec::new() });
    cursor
}

pub(super) fn apply(cursor: &mut AckSet, command: Command) {
    cursor.apply(At { index: 1, term: 1, leader_ts: 0 }, command, &mut Vec::new()).unwrap();
}

fn attachment(number: u64) -> Attachment {
    Attachment { session: 7, number }
}

fn consumer(consumer: u64, credit: u32) -> ConsumerState {
    ConsumerState { consumer, credit, ..ConsumerState::default() }
}

fn hold(offset: i64, failures: u32) -> Hold {
    Hold { first: offset, end: offset + 1, failures }
}

/// Syncs a gateway's full list of consumers. Returns how many are rejected, or `None` for a stale attachment.
fn sync_consumers(
    deliveries: &mut Deliveries,
    cursor: &AckSet,
    from: NodeId,
    number: u64,
    who: &[ConsumerState],
) -> Option<usize> {
    let refused = deliveries.sync_consumers(cursor, &synced(from, number, who), Phase::Settled, 1_000);
    refused.ok().map(|refused| refused.len())
}

fn synced(from: NodeId, number: u64, who: &[ConsumerState]) -> ConsumerSync {
    let attachment = attachment(number);
    ConsumerSync { from, attachment, all: true, consumers: who.to_vec(), gone: Vec::new() }
}

/// Syncs a gateway's only consumer, and returns the consumer's rank if it is admitted.
fn report(
    deliveries: &mut Deliveries,
    cursor: &AckSet,
    from: NodeId,
    who: ConsumerState,
    status: ConsumerStatus,
    phase: Phase,
) -> Option<Rank> {
    let synced = synced(from, 1, &[ConsumerState { status: Some(status), ..who }]);
    assert!(deliveries.sync_consumers(cursor, &synced, phase, 1_000).is_ok());
    deliveries.ranks(&synced).into_values().next()
}

/// Runs a delivery pass, and returns the node, consumer, offset and redelivered flag of each pushed message.
fn leaves(deliveries: &mut Deliveries, cursor: &AckSet) -> Vec<(u32, u64, i64, bool)> {
    deliveries.deliver(cursor, Now::default(), 1_000);
    let mut all = Vec::new();
    for push in deliveries.pushes() {
        let item = |item: &Outgoing| (push.to.0, item.consumer, item.offset, item.redelivered);
        all.extend(push.items.iter().map(item));
        deliveries.pushed(push.to, push.attachment, Vec::new());
    }
    all
}

fn settle(deliveries: &mut Deliveries, cursor: &mut AckSet, from: NodeId, settled: Settled) -> bool {
    let Some(verdict) = deliveries.settle(cursor, from, &settled, Now::default()) else { return false };
    let ranges = Ranges::of([(settled.offset, settled.offset + 1)]);
    apply(cursor, Command::Settle(vec![Settlement { verdict, ranges }]));
    deliveries.dispatch().applied([(settled.offset, settled.offset + 1)]);
    true
}

fn settled(consumer: u64, offset: i64, failures: u32, verdict: Verdict) -> Settled {
    Settled { consumer, offset, failures, verdict }
}

#[test]
fn consumers_of_all_gateways_take_turns_and_give_back_when_they_go() {
    let cursor = published(6);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 2)]);
    sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(1, 2)]);
    assert_eq!(
        leaves(&mut deliveries, &cursor),
        [(1, 1, 0, false), (1, 1, 2, false), (2, 1, 1, false), (2, 1, 3, false)]
    );
    deliveries.gone(THERE, [1]);
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 9)]);
    assert_eq!(
        leaves(&mut deliveries, &cursor),
        [(1, 1, 1, true), (1, 1, 3, true), (1, 1, 4, false), (1, 1, 5, false)],
        "in their old places, and flagged"
    );
    assert_eq!(deliveries.stats(0).unacked, 6);
}

#[test]
fn a_transfer_waits_only_for_pushes_to_reachable_nodes() {
    let cursor = published(1);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(1, 1)]);
    deliveries.deliver(&cursor, Now::default(), 1_000);
    let push = deliveries.pushes().remove(0);
    assert!(deliveries.has_unsent(|_| true));
    assert!(!deliveries.has_unsent(|node| node != THERE));

    deliveries.pushed(push.to, push.attachment, Vec::new());
    assert!(!deliveries.has_unsent(|_| true));
}

#[test]
fn a_gateway_that_comes_anew_keeps_what_it_says_it_holds() {
    let cursor = published(4);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(1, 3)]);
    assert_eq!(leaves(&mut deliveries, &cursor).len(), 3);
    let holding = ConsumerState { holds: vec![hold(1, 0)], ..consumer(1, 3) };
    sync_consumers(&mut deliveries, &cursor, THERE, 2, &[holding]);
    assert_eq!(sync_consumers(&mut deliveries, &cursor, THERE, 1, &[]), None, "that attachment is over");
    assert_eq!(leaves(&mut deliveries, &cursor), [(2, 1, 0, true), (2, 1, 2, true)]);
    let other_start = Attachment { session: 8, number: 1 };
    let restarted = ConsumerSync { attachment: other_start, ..synced(THERE, 1, &[consumer(5, 9)]) };
    deliveries.sync_consumers(&cursor, &restarted, Phase::Settled, 1_000).ok();
    assert_eq!(leaves(&mut deliveries, &cursor).len(), 4, "messages of an earlier process are given back");
}

#[test]
fn a_new_leader_takes_claims_and_flags_what_is_old() {
    let cursor = published(3);
    let mut deliveries = Deliveries::new(2, &Arguments::default());
    assert!(deliveries.has_old(&cursor));
    let holding = ConsumerState { holds: vec![hold(0, 0)], ..consumer(1, 1) };
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[holding]);
    sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(1, 9)]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(2, 1, 1, true), (2, 1, 2, false)]);
}

#[test]
fn a_stale_claim_does_not_hold_a_message_that_was_already_released() {
    let mut cursor = published(1);
    let ranges = Ranges::of([(0, 1)]);
    apply(&mut cursor, Command::Settle(vec![Settlement { verdict: RETRY_DELAY, ranges }]));
    let mut deliveries = Deliveries::new(1, &Arguments::default());
    let holding = ConsumerState { holds: vec![hold(0, 0)], ..consumer(1, 1) };
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[holding]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 0, true)], "the leader before has committed that it failed");
    assert!(!settle(&mut deliveries, &mut cursor, HERE, settled(1, 0, 0, RETRY_DELAY)), "and is told so again");
    assert!(settle(&mut deliveries, &mut cursor, HERE, settled(1, 0, 1, Verdict::Accept)));
}

#[test]
fn a_failure_that_is_reported_twice_is_counted_once() {
    let mut cursor = published(2);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 1)]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 0, false)]);
    assert!(settle(&mut deliveries, &mut cursor, HERE, settled(1, 0, 0, RETRY_DELAY)));
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 0, true)]);
    assert!(!settle(&mut deliveries, &mut cursor, HERE, settled(1, 0, 0, RETRY_DELAY)));
    assert_eq!(cursor.exception(0).failures, 1);
    assert!(settle(&mut deliveries, &mut cursor, HERE, settled(1, 0, 1, RETRY_DELAY)));
    assert_eq!(cursor.exception(0).failures, 2);
}

#[test]
fn an_accept_counts_even_if_another_consumer_holds_the_message() {
    let mut cursor = published(2);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 2)]);
    leaves(&mut deliveries, &cursor);
    assert!(!settle(&mut deliveries, &mut cursor, THERE, settled(9, 0, 0, Verdict::Reject(Reason::Rejected))));
    assert!(settle(&mut deliveries, &mut cursor, THERE, settled(9, 0, 0, Verdict::Accept)));
    assert!(!settle(&mut deliveries, &mut cursor, HERE, settled(1, 0, 0, RETRY_DELAY)), "too late");
    assert!(settle(&mut deliveries, &mut cursor, HERE, settled(1, 1, 0, Verdict::Accept)));
    assert_eq!((cursor.state().floor, deliveries.stats(0).unacked), (2, 0));
}

#[test]
fn with_order_by_key_a_late_accept_counts_only_while_nobody_can_hold_the_message() {
    let mut cursor = published(2);
    let mut deliveries = Deliveries::new(2, &Arguments::default());
    deliveries.dispatch().order_by_key();
    deliveries.dispatch().keys().unwrap().learn(Read { keys: vec![(0, Some(7)), (1, Some(7))], upto: 2 });
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 2)]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 0, true)]);
    assert!(settle(&mut deliveries, &mut cursor, HERE, settled(1, 0, 0, RETRY_DELAY)));

    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 0, true)]);
    let late = settled(1, 0, 0, Verdict::Accept);
    assert!(!settle(&mut deliveries, &mut cursor, THERE, late), "another consumer works on it");
    assert!(!settle(&mut deliveries, &mut cursor, HERE, late), "the sender works on it again");

    assert!(settle(&mut deliveries, &mut cursor, HERE, settled(1, 0, 1, RETRY_DELAY)));
    assert!(settle(&mut deliveries, &mut cursor, HERE, late));
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 1, true)]);
}

#[test]
fn settlements_of_departed_consumers_count_while_the_message_is_not_held() {
    let mut cursor = published(2);
    let mut deliveries = Deliveries::new(2, &Arguments::default());
    assert!(settle(&mut deliveries, &mut cursor, THERE, settled(3, 0, 0, RETRY_DELAY)));
    assert!(settle(&mut deliveries, &mut cursor, THERE, settled(3, 1, 0, Verdict::Reject(Reason::Rejected))));
    assert_eq!((cursor.exception(0).failures, cursor.is_live(1)), (1, false));
}

#[test]
fn an_exclusive_consumer_is_alone() {
    let cursor = published(0);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    let exclusive = |number| ConsumerState { exclusive: true, ..consumer(number, 1) };
    assert_eq!(sync_consumers(&mut deliveries, &cursor, HERE, 1, &[exclusive(1)]), Some(0));
    assert_eq!(sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(1, 1)]), Some(1));
    assert_eq!(sync_consumers(&mut deliveries, &cursor, HERE, 1, &[exclusive(1), consumer(2, 1)]), Some(1));
    assert_eq!(sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(2, 1)]), Some(0), "the first is gone");
    assert_eq!(sync_consumers(&mut deliveries, &cursor, THERE, 1, &[exclusive(1)]), Some(1));
    let departed = ConsumerState { gets: true, ..consumer(2, 0) };
    assert_eq!(sync_consumers(&mut deliveries, &cursor, HERE, 1, &[exclusive(3), departed]), Some(0));
}

#[test]
fn a_single_active_consumer_gets_all_until_it_goes() {
    let cursor = published(4);
    let mut deliveries = Deliveries::new(0, &Arguments { single_active_consumer: true, ..Arguments::default() });
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 1), consumer(2, 9)]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 0, false)]);
    deliveries.gone(HERE, [1]);
    let rest = leaves(&mut deliveries, &cursor);
    assert!(rest.len() == 4 && rest.iter().all(|(_, consumer, ..)| *consumer == 2), "{rest:?}");
}

#[test]
fn the_most_important_consumers_are_full_before_others_get_any() {
    let cursor = published(4);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    let important = ConsumerState { priority: 5, ..consumer(2, 2) };
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 9), important]);
    let order: Vec<u64> = leaves(&mut deliveries, &cursor).into_iter().map(|(_, consumer, ..)| consumer).collect();
    assert_eq!(order, [2, 2, 1, 1]);
}

#[test]
fn a_rate_limited_consumer_leaves_the_other_consumers_their_share() {
    let cursor = published(40);
    let mut deliveries = Deliveries::new(0, &Arguments { max_rate: Some(100), ..Arguments::default() });
    let slow = ConsumerState { max_rate: Some(10), ..consumer(1, 9) };
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[slow, consumer(2, 99)]);
    let at = |steady| Now { steady, ..Now::default() };
    let left = |deliveries: &mut Deliveries, now| {
        deliveries.deliver(&cursor, at(now), 9_000);
        let pushes = deliveries.pushes();
        pushes.iter().for_each(|push| deliveries.pushed(push.to, push.attachment, Vec::new()));
        let count = |number| pushes.iter().flat_map(|push| &push.items).filter(|item| item.consumer == number).count();
        (count(1), count(2))
    };
    assert_eq!(left(&mut deliveries, 5_000), (2, 9), "a tenth of a second's worth, and one");
    assert_eq!((left(&mut deliveries, 5_000), deliveries.again_at(at(5_000))), ((0, 0), Some(5_011)));
    assert_eq!(left(&mut deliveries, 5_011), (0, 1));
    assert_eq!(left(&mut deliveries, 5_211), (2, 9));
    deliveries.gone(HERE, [1]);
    assert_eq!(left(&mut deliveries, 9_999).1, 11, "and has it when they have gone");
}

#[test]
fn less_credit_takes_back_what_did_not_leave() {
    let cursor = published(5);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 4)]);
    deliveries.deliver(&cursor, Now::default(), 1_000);
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 0)]);
    assert_eq!((leaves(&mut deliveries, &cursor), deliveries.stats(0).unacked), (Vec::new(), 0));
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 1)]);
    assert_eq!(leaves(&mut deliveries, &cursor).len(), 1);
}

#[test]
fn a_message_taken_by_get_stays_with_its_consumer() {
    let cursor = published(2);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    let get = |deliveries: &mut Deliveries, number, consumer| {
        let got = deliveries.get(&cursor, HERE, attachment(number), consumer, Now::default(), 1_000);
        got.map(|got| got.map(|outgoing| outgoing.offset))
    };
    assert_eq!(get(&mut deliveries, 1, 4), None);
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[]);
    assert_eq!(get(&mut deliveries, 1, 4), Some(Some(0)));
    assert_eq!(get(&mut deliveries, 1, 4), Some(Some(0)), "the answer may have been lost");
    assert_eq!(get(&mut deliveries, 1, 5), Some(Some(1)));
    assert_eq!(get(&mut deliveries, 1, 6), Some(None));
    assert_eq!(deliveries.stats(0).consumers, 0);
    deliveries.gone(HERE, [4]);
    assert_eq!(get(&mut deliveries, 1, 6), Some(Some(0)));
}

/// Runs `count` liveness checks in which no node responds, and returns the nodes that were dropped as unresponsive.
fn check_in_vain(deliveries: &mut Deliveries, count: usize, has_ended: bool) -> Vec<NodeId> {
    (0..count).flat_map(|_| deliveries.check_gateways(|_| None, |_| has_ended)).collect()
}

#[test]
fn a_gateway_that_stays_dead_holds_nothing() {
    let cursor = published(1);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(1, 1)]);
    leaves(&mut deliveries, &cursor);
    check_in_vain(&mut deliveries, 3, true);
    deliveries.check_gateways(|_| Some(1), |_| false);
    assert_eq!(deliveries.stats(0).unacked, 1);
    check_in_vain(&mut deliveries, 4, true);
    assert_eq!(
        (deliveries.stats(0).unacked, deliveries.has_consumers(), deliveries.has_silent_nodes()),
        (0, false, false)
    );
}

#[test]
fn a_gateway_that_stands_still_for_seconds_keeps_what_its_consumers_hold() {
    let cursor = published(1);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(1, 1)]);
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 1)]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(2, 1, 0, false)]);
    deliveries.check_gateways(|_| None, |_| false);
    assert_eq!(check_in_vain(&mut deliveries, 8, false), []);
    assert_eq!(leaves(&mut deliveries, &cursor), [], "the gateway may go on");
    assert_eq!(check_in_vain(&mut deliveries, 1, false), [HERE, THERE]);
}

#[test]
fn a_gateway_that_disconnects_its_clients_is_dropped_once_per_outage() {
    let cursor = published(1);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(1, 1)]);
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 1)]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(2, 1, 0, false)]);
    assert_eq!(deliveries.check_outages(|node| node == THERE), [THERE]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 0, true)]);

    sync_consumers(&mut deliveries, &cursor, THERE, 2, &[consumer(2, 1)]);
    assert_eq!(deliveries.check_outages(|node| node == THERE), [], "an in-process consumer has attached again");
    assert_eq!(deliveries.check_outages(|_| false), []);
    assert_eq!(deliveries.check_outages(|node| node == THERE), [THERE]);
}

#[test]
fn a_returning_gateway_learns_which_of_its_consumers_lost_messages() {
    let cursor = published(3);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(1, 1), consumer(2, 1)]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(2, 1, 0, false), (2, 2, 1, false)]);
    check_in_vain(&mut deliveries, 10, false);
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 1)]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 0, true)]);
    let holding = |number, offset| ConsumerState { holds: vec![hold(offset, 0)], ..consumer(number, 1) };
    let back = [holding(1, 0), holding(2, 1)];
    let refused = deliveries.sync_consumers(&cursor, &synced(THERE, 2, &back), Phase::Settled, 1_000).ok();
    assert_eq!(refused, Some(vec![1]));
    assert!(deliveries.has_silent_nodes(), "the answer may be lost");
    assert_eq!(sync_consumers(&mut deliveries, &cursor, THERE, 3, &[holding(2, 1)]), Some(0));
    assert_eq!((deliveries.has_silent_nodes(), deliveries.stats(0).unacked), (false, 2));
}

#[test]
fn a_node_that_the_new_leader_did_not_wait_for_may_lose_its_held_messages() {
    let cursor = published(2);
    let mut deliveries = Deliveries::new(2, &Arguments::default());
    deliveries.missed(&cursor, [THERE]);
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 1)]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 0, true)]);
    let holding = |offset| ConsumerState { holds: vec![hold(offset, 0)], ..consumer(1, 1) };
    assert_eq!(sync_consumers(&mut deliveries, &cursor, THERE, 1, &[holding(0)]), Some(1));
    assert_eq!(sync_consumers(&mut deliveries, &cursor, THERE, 2, &[holding(1)]), Some(0));
}

#[test]
fn a_node_whose_process_is_another_one_has_lost_what_it_held() {
    let (cursor, mut deliveries) = (published(1), Deliveries::new(0, &Arguments::default()));
    sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(1, 1)]);
    deliveries.set_boot(THERE, Some(7));
    leaves(&mut deliveries, &cursor);
    deliveries.check_gateways(|_| Some(7), |_| false);
    assert_eq!(deliveries.stats(0).unacked, 1);
    deliveries.check_gateways(|_| Some(8), |_| false);
    assert_eq!((deliveries.stats(0).unacked, deliveries.has_consumers()), (0, false));
}

#[test]
fn a_gateway_that_was_given_up_begins_another_attachment() {
    let (cursor, mut deliveries) = (published(2), Deliveries::new(0, &Arguments::default()));
    sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(1, 1)]);
    leaves(&mut deliveries, &cursor);
    check_in_vain(&mut deliveries, 4, true);
    assert_eq!(
        sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(1, 1)]),
        None,
        "it would take new pushes for old ones"
    );
    assert_eq!(sync_consumers(&mut deliveries, &cursor, THERE, 2, &[consumer(1, 1)]), Some(0));
    assert_eq!(leaves(&mut deliveries, &cursor), [(2, 1, 0, true)]);
}

#[test]
fn the_active_consumer_is_the_one_that_works() {
    let (cursor, mut deliveries) =
        (published(3), Deliveries::new(1, &Arguments { single_active_consumer: true, ..Arguments::default() }));
    sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(1, 9)]);
    let holding = ConsumerState { holds: vec![hold(0, 0)], ..consumer(1, 9) };
    sync_consumers(&mut deliveries, &cursor, HERE, 1, std::slice::from_ref(&holding));
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 1, false), (1, 1, 2, false)], "the first consumer is active");
    let holding = ConsumerState { holds: vec![hold(0, 0), hold(1, 0), hold(2, 0)], ..holding };
    sync_consumers(&mut deliveries, &cursor, HERE, 2, &[holding]);
    deliveries.gone(HERE, [1]);
    assert_eq!(leaves(&mut deliveries, &cursor).len(), 3, "the other one's turn");
}

#[test]
fn a_get_takes_one_message_and_pushes_none_to_other_consumers() {
    let (cursor, mut deliveries) =
        (published(4), Deliveries::new(0, &Arguments { single_active_consumer: true, ..Arguments::default() }));
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 1)]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 0, false)]);
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 1), consumer(2, 5)]);
    let got = deliveries.get(&cursor, HERE, attachment(1), 9, Now::default(), 1_000);
    assert_eq!(got.flatten().map(|outgoing| outgoing.offset), Some(1));
    assert!(deliveries.pushes().is_empty());
}

#[test]
fn a_message_that_expires_on_its_way_in_is_offered_once_to_consumers_that_wait() {
    const CREDIT: u32 = 1_500;
    let (mut cursor, mut deliveries) = (AckSet::default(), Deliveries::new(0, &Arguments::default()));
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, CREDIT)]);
    let facts = (0..2_000).map(|offset| Fact { offset, expires_at: Some(0), ..Fact::default() }).collect();
    apply(&mut cursor, Command::Publish { next: 2_000, facts });
    assert_eq!(deliveries.dispatch().expired(&cursor, 0, TURN_MAX), Ranges::default(), "nothing was offered yet");
    assert_eq!(deliveries.get(&cursor, HERE, attachment(1), 2, Now::default(), 1_000), Some(None));
    let delivered: usize = (0..10).map(|_| leaves(&mut deliveries, &cursor).len()).sum();
    assert_eq!(delivered, CREDIT as usize, "more than the outbox takes in one turn");
    assert!(settle(&mut deliveries, &mut cursor, HERE, settled(1, 0, 0, RETRY_DELAY)));
    assert_eq!(leaves(&mut deliveries, &cursor), []);
    assert_eq!(deliveries.dispatch().expired(&cursor, 0, TURN_MAX), Ranges::of([(0, 1), (1_500, 2_000)]));
}

#[test]
fn a_new_leader_takes_over_all_that_a_consumer_holds_and_gives_more() {
    let (cursor, mut deliveries) = (published(25_001), Deliveries::new(25_000, &Arguments::default()));
    let holds = vec![Hold { first: 0, end: 25_000, failures: 0 }];
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[ConsumerState { holds, ..consumer(1, 30_000) }]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 25_000, false)]);
}

fn single(queue_type: &str) -> Arguments {
    Arguments { single_active_consumer: true, queue_type: Some(queue_type.to_owned()), ..Arguments::default() }
}

#[test]
fn a_new_leader_keeps_the_line_and_admits_newcomers_only_once_it_knows_all_of_it() {
    let cursor = published(1);
    let mut deliveries = Deliveries::new(0, &single("quorum"));
    let placed = |rank| ConsumerStatus { rank: Some(rank), ..ConsumerStatus::default() };
    let joining = ConsumerStatus { joins: true, ..ConsumerStatus::default() };
    let mut report = |from, status, phase| report(&mut deliveries, &cursor, from, consumer(1, 9), status, phase);
    assert_eq!(report(NodeId(3), joining, Phase::Discovering), None);
    assert_eq!(report(HERE, placed(8), Phase::Discovering), Some(8));
    assert_eq!(report(THERE, placed(5), Phase::LastReport), Some(5));
    assert_eq!(report(NodeId(3), joining, Phase::Settled), Some(9));
    assert_eq!(report(NodeId(4), placed(1), Phase::Settled), Some(10), "it was away, and others have moved up");
    assert_eq!(leaves(&mut deliveries, &cursor), [(2, 1, 0, false)]);
}

#[test]
fn a_higher_priority_takes_over_a_quorum_queue_once_the_active_consumer_holds_nothing() {
    for (queue_type, next) in [("quorum", 2), ("classic", 1)] {
        let mut cursor = published(2);
        let mut deliveries = Deliveries::new(0, &single(queue_type));
        sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 1)]);
        assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 0, false)]);

        let important = ConsumerState { priority: 5, ..consumer(2, 9) };
        sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 1), important]);
        assert_eq!(leaves(&mut deliveries, &cursor), []);
        assert!(settle(&mut deliveries, &mut cursor, HERE, settled(1, 0, 0, Verdict::Accept)));
        assert_eq!(leaves(&mut deliveries, &cursor), [(1, next, 1, false)], "{queue_type}");
    }
}

#[test]
fn a_consumer_past_its_timeout_gets_nothing_from_any_leader_until_it_has_answered_all() {
    let rules = Arguments { consumer_timeout_ms: Some(1_000), ..Arguments::default() };
    let mut cursor = published(4);
    let mut first = Deliveries::new(0, &rules);
    sync_consumers(&mut first, &cursor, HERE, 1, &[consumer(1, 2)]);
    assert_eq!(leaves(&mut first, &cursor).len(), 2);
    assert_eq!(first.overdue(Now { steady: 1_000, wall: 0 }, 9, |_| true), [(0, true), (1, true)]);
    apply(&mut cursor, Command::Settle(vec![Settlement { verdict: RETRY_DELAY, ranges: Ranges::of([(0, 2)]) }]));
    first.dispatch().applied([(0, 2)]);

    let mut next = Deliveries::new(4, &rules);
    let holding = ConsumerState { holds: vec![Hold { first: 0, end: 2, failures: 0 }], ..consumer(1, 2) };
    report(&mut next, &cursor, HERE, holding, ConsumerStatus::default(), Phase::LastReport);

    for mut deliveries in [first, next] {
        for offset in [0, 1] {
            assert_eq!(leaves(&mut deliveries, &cursor), []);
            assert!(
                !settle(&mut deliveries, &mut cursor, HERE, settled(1, offset, 0, RETRY_DELAY)),
                "it is counted already"
            );
        }
        assert_eq!(leaves(&mut deliveries, &cursor).len(), 2);
    }
}

#[test]
fn the_timeout_of_a_consumer_whose_answers_are_delayed_starts_anew_when_the_delay_ends() {
    let cursor = published(1);
    let mut deliveries = Deliveries::new(0, &Arguments { consumer_timeout_ms: Some(1_000), ..Arguments::default() });
    report(
        &mut deliveries,
        &cursor,
        HERE,
        consumer(1, 1),
        ConsumerStatus { renews: true, ..ConsumerStatus::default() },
        Phase::Settled,
    );
    assert_eq!(leaves(&mut deliveries, &cursor).len(), 1);
    deliveries.renew(2_000);
    assert_eq!(deliveries.next_deadline(), Some(2_000));

    assert!(deliveries.sync_consumers(&cursor, &synced(HERE, 1, &[consumer(1, 1)]), Phase::Settled, 2_500).is_ok());
    deliveries.renew(3_000);
    assert_eq!(deliveries.next_deadline(), Some(2_500));
}

/// Two consumers have been assigned two messages each, and consumer 1 has paused before its messages 0 and 2 left.
fn with_a_paused_consumer(cursor: &AckSet) -> Deliveries {
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    sync_consumers(&mut deliveries, cursor, HERE, 1, &[consumer(1, 2), consumer(2, 2)]);
    deliveries.deliver(cursor, Now::default(), 1_000);
    sync_consumers(&mut deliveries, cursor, HERE, 1, &[consumer(1, 0), consumer(2, 9)]);
    assert_eq!(leaves(&mut deliveries, cursor), [(1, 2, 1, false), (1, 2, 3, false)]);
    deliveries
}

#[test]
fn a_paused_consumer_gets_its_unsent_messages_later_in_order_and_without_the_flag() {
    let mut cursor = published(4);
    let mut deliveries = with_a_paused_consumer(&cursor);
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 1), consumer(2, 2)]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 0, false)]);

    apply(&mut cursor, Command::Publish { next: 5, facts: Vec::new() });
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 9), consumer(2, 2)]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 2, false), (1, 1, 4, false)]);
}

#[test]
fn a_paused_consumer_passes_its_unsent_messages_on_when_it_cancels_or_leaves() {
    let cursor = published(4);
    let canceled = ConsumerState { gets: true, ..consumer(1, 0) };
    for reported in [vec![canceled, consumer(2, 9)], vec![consumer(2, 9)]] {
        let mut deliveries = with_a_paused_consumer(&cursor);
        sync_consumers(&mut deliveries, &cursor, HERE, 1, &reported);
        assert_eq!(leaves(&mut deliveries, &cursor), [(1, 2, 0, true), (1, 2, 2, true)]);
    }
}

#[test]
fn the_unsent_messages_of_the_only_consumer_go_to_the_next_one_without_the_flag() {
    let cursor = published(2);
    for reported in [vec![consumer(1, 0)], Vec::new()] {
        let mut deliveries = Deliveries::new(0, &Arguments::default());
        sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 2)]);
        deliveries.deliver(&cursor, Now::default(), 1_000);
        sync_consumers(&mut deliveries, &cursor, HERE, 1, &reported);
        sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(2, 2)]);
        assert_eq!(leaves(&mut deliveries, &cursor), [(2, 2, 0, false), (2, 2, 1, false)]);
    }
}

#[test]
fn unsent_messages_that_no_other_consumer_has_overtaken_are_passed_on_without_the_flag() {
    let cursor = published(3);
    let canceled = ConsumerState { gets: true, ..consumer(1, 0) };
    // The consumer pauses, cancels, leaves, or loses its node.
    for reported in [Some(vec![consumer(1, 0)]), Some(vec![canceled]), Some(Vec::new()), None] {
        let mut deliveries = Deliveries::new(0, &Arguments::default());
        sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(2, 1)]);
        assert_eq!(leaves(&mut deliveries, &cursor), [(2, 2, 0, false)]);
        sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 2)]);
        deliveries.deliver(&cursor, Now::default(), 1_000);

        if let Some(reported) = reported {
            sync_consumers(&mut deliveries, &cursor, HERE, 1, &reported);
        } else {
            deliveries.leave(HERE);
        }
        sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(2, 3)]);
        assert_eq!(leaves(&mut deliveries, &cursor), [(2, 2, 1, false), (2, 2, 2, false)]);
    }
}

#[test]
fn a_withheld_message_that_times_out_has_not_failed_and_is_sent_once() {
    let cursor = published(4);
    let mut deliveries = with_a_paused_consumer(&cursor);
    let overdue = deliveries.overdue(Now { steady: 1_000, ..Now::default() }, 9, |_| true);
    assert_eq!(overdue, [(0, false), (1, true), (2, false), (3, true)]);

    deliveries.dispatch().applied([(2, 3)]);
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 1), consumer(2, 0)]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 2, true)]);
    assert!(leaves(&mut deliveries, &cursor).is_empty());
}

#[test]
fn a_timeout_is_no_failure_of_a_message_that_has_not_left_or_whose_gateway_is_silent() {
    let cursor = published(2);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    sync_consumers(&mut deliveries, &cursor, THERE, 1, &[consumer(1, 1)]);
    leaves(&mut deliveries, &cursor);
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 1)]);
    deliveries.deliver(&cursor, Now::default(), 1_000);
    assert_eq!(deliveries.overdue(Now { steady: 1_000, wall: 0 }, 9, |node| node == HERE), [(0, false), (1, false)]);
}

#[test]
fn a_settlement_that_is_applied_and_not_yet_reported_hides_no_other_message() {
    let mut cursor = published(3);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 2)]);
    leaves(&mut deliveries, &cursor);

    let delayed = Verdict::Release { counted: true, delay_ms: Some(50) };
    for (offset, verdict) in [(0, Verdict::Accept), (1, delayed)] {
        let ranges = Ranges::of([(offset, offset + 1)]);
        apply(&mut cursor, Command::Settle(vec![Settlement { verdict, ranges }]));
        assert_eq!(deliveries.ready(&cursor, 0), 1);
    }
}

#[test]
fn messages_behind_an_open_transaction_count_as_delayed_and_are_not_shown() {
    let cursor = published(5);
    let mut deliveries = Deliveries::new(0, &Arguments::default());
    deliveries.dispatch().end_at(2);
    sync_consumers(&mut deliveries, &cursor, HERE, 1, &[consumer(1, 1)]);
    assert_eq!(leaves(&mut deliveries, &cursor), [(1, 1, 0, false)]);

    let counts = deliveries.stats(0).counts(&cursor, 2, Now::default());
    assert_eq!((counts.ready, counts.unacked, counts.delayed), (1, 1, 3));
    assert_eq!([2, i64::MAX].map(|end| deliveries.ready_below(&cursor, end, 0)), [1, 4]);
    let view = deliveries.view(&cursor, 0..2, 9, Now::default());
    assert_eq!((view.messages.len(), view.strip.last().map(|stretch| stretch.end)), (2, Some(2)));
}
