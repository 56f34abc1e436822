//! Tests of what a link remembers and reports to the leader while consumers join and leave, and leaders change.

use model::GroupId;
use node_base::config::Limits;
use node_base::memory::Memory;
use node_peer::rpc::queues::Hold;

use super::*;
use crate::consumer_memory::tests::consumer_of;

/// Returns a link state with one consumer that holds offset 7, and that consumer's number.
fn holding() -> (State, u64) {
    let mut state = State::default();
    state.attach(NodeId(1), 1);
    let spec = ConsumerSpec { credit: 1, ..ConsumerSpec::default() };
    let number = state.join(&spec, None, mpsc::unbounded_channel().0, oneshot::channel().0);
    assert_eq!(state.take_changes().0.len(), 1);
    let item = Item { consumer: number, offset: 7, failures: 0, redelivered: false, part: 0 };
    assert!(state.hold(&item, &Bytes::new()).is_some());
    (state, number)
}

/// Returns a sync report for `attachment` that lists no consumers.
fn report(attachment: u64) -> SyncReport {
    SyncReport { number: 0, attachment, consumers: Vec::new(), finished: Vec::new() }
}

#[test]
fn a_departure_completes_when_the_last_settlement_is_committed_and_the_leader_has_synced() {
    let (mut state, number) = holding();
    let item = Item { consumer: number, offset: 8, failures: 0, redelivered: false, part: 0 };
    state.hold(&item, &Bytes::new());
    let mut back = state.watch_departure(number).expect("the first watcher");
    assert!(state.watch_departure(number).is_none());
    state.settle(number, 7, Verdict::Accept);
    state.leave(number);
    let settling = state.take_settlements();
    assert_eq!((state.take_changes().1, state.report(&[]).finished), (vec![], vec![]));
    state.settled(&settling);
    let (gone, finished) = (state.take_changes().1, state.report(&[]).finished);
    assert_eq!((&gone[..], &finished[..]), (&[number][..], &[number][..]));
    assert!(back.try_recv().is_err());
    state.synced(&SyncReport { finished, ..report(1) }, &BTreeMap::new());
    assert_eq!(back.try_recv(), Ok(()));
}

#[test]
fn a_rejection_reports_a_loss_to_a_joined_consumer_and_exclusivity_to_a_joining_one() {
    let (mut state, number) = holding();
    state.synced(&SyncReport { consumers: vec![number], ..report(1) }, &BTreeMap::from([(number, 1)]));
    let mut lost = state.watch_loss(number);
    let (joined, mut outcome) = oneshot::channel();
    let late = state.join(&ConsumerSpec::default(), None, mpsc::unbounded_channel().0, joined);
    assert!(!state.refused(&[late], "jobs"));
    assert_eq!(outcome.try_recv(), Ok(Err(ConsumeError::Exclusive)));
    assert!(state.refused(&[number], "jobs"));
    assert_eq!(lost.try_recv(), Ok(MessagesLost { queue: "jobs".to_owned() }));
}

#[test]
fn a_requeue_is_not_resent_once_its_message_is_delivered_again() {
    let requeue = Verdict::Release { counted: false, delay_ms: None };
    for (verdict, is_delivered_again, resent) in [(requeue, false, 1), (requeue, true, 0), (Verdict::Accept, true, 1)] {
        let (mut state, number) = holding();
        let awaited = state.settle_awaited(number, 7, verdict).unwrap();
        let unanswered = state.take_settlements();
        if is_delivered_again {
            state.hold(&Item { consumer: number, offset: 7, failures: 0, redelivered: true, part: 0 }, &Bytes::new());
        }

        state.settle_again(unanswered);
        assert_eq!((state.take_settlements().len(), state.progress.has_committed(awaited)), (resent, resent == 0));
        assert_eq!(state.all_consumers()[0].holds.len(), usize::from(is_delivered_again));
    }
}

#[test]
fn a_void_delivery_is_neither_reported_nor_settled() {
    let (mut state, number) = holding();
    let item = Item { consumer: number, offset: 8, failures: 0, redelivered: false, part: 0 };
    state.hold(&item, &Bytes::new());
    let mut lost = state.watch_loss(number);
    let idle = state.join(&ConsumerSpec::default(), None, mpsc::unbounded_channel().0, oneshot::channel().0);
    let awaited = state.settle_awaited(number, 7, Verdict::Accept).expect("the consumer is known");
    let in_flight = state.take_settlements();

    state.void_deliveries("jobs");
    state.settle_again(in_flight);
    state.settle(number, 8, Verdict::Accept);
    assert!(state.take_settlements().is_empty() && state.progress.has_committed(awaited));
    assert_eq!(lost.try_recv(), Ok(MessagesLost { queue: "jobs".to_owned() }));
    assert_eq!(Vec::from_iter(state.all_consumers().iter().map(|listed| listed.consumer)), [idle]);
}

#[test]
fn a_consumer_that_the_leader_leaves_undecided_is_reported_again_and_then_keeps_its_place() {
    let (mut state, number) = holding();
    let listed = SyncReport { consumers: vec![number], ..report(1) };
    assert!(!state.synced(&listed, &BTreeMap::new()));
    let (changed, _) = state.take_changes();
    assert!(changed[0].status.unwrap().joins);

    assert!(state.synced(&listed, &BTreeMap::from([(number, 5)])));
    let status = state.all_consumers()[0].status.unwrap();
    assert_eq!((status.joins, status.rank), (false, Some(5)));
}

#[test]
fn only_a_publish_whose_publisher_hears_of_it_or_has_gone_expires() {
    let mut state = State::default();
    let mut publish = |unconfirmed| {
        let (responder, outcome) = oneshot::channel();
        let message = Message {
            batch: Bytes::from_static(b"x"),
            options: Default::default(),
            unconfirmed,
            allows_duplicate: unconfirmed,
        };
        state.publish(QueuedPublish::new(message, responder), 0).unwrap();
        outcome
    };
    let (awaited, _confirmed) = (publish(true), publish(false));

    let expired = |state: &mut State| {
        let late = state.take_expired(Instant::now(), Duration::ZERO);
        Vec::from_iter(late.iter().map(|waiting| waiting.message.unconfirmed))
    };
    assert_eq!(expired(&mut state), [false]);
    drop(awaited);
    assert_eq!((expired(&mut state), state.publish_bytes), (vec![true], 0));
}

#[test]
fn a_consumer_that_settles_and_leaves_is_gone_once_the_settlement_is_committed() {
    let (mut state, number) = holding();
    state.settle(number, 7, Verdict::Accept);
    let settling = state.take_settlements();
    state.attach(NodeId(2), 2);
    state.leave(number);
    let (changed, gone) = state.take_changes();
    assert_eq!(changed.iter().map(|who| (who.consumer, who.credit)).collect::<Vec<_>>(), [(number, 0)]);
    assert!(gone.is_empty(), "the leader of before was told");
    state.settled(&settling);
    assert_eq!(state.take_changes().1, [number]);
}

#[test]
fn a_new_leader_learns_of_a_departed_consumer_until_its_settlements_are_committed() {
    let (mut state, number) = holding();
    state.settle(number, 7, Verdict::Accept);
    state.leave(number);
    let settling = state.take_settlements();
    state.attach(NodeId(2), 2);
    let [ConsumerState { consumer, credit: 0, gets: true, holds, .. }] = &state.all_consumers()[..] else { panic!() };
    assert_eq!((*consumer, &holds[..]), (number, &[Hold { first: 7, end: 8, failures: 0 }][..]));
    assert!(state.is_needed());
    state.settled(&settling);
    assert!(state.all_consumers().is_empty());
    assert_eq!(state.take_changes().1, [number]);
    assert!(!state.is_needed());
}

#[test]
fn a_detached_link_is_needed_until_the_leader_learns_that_no_consumer_is_left() {
    let (mut state, number) = holding();
    state.leave(number);
    assert_eq!(state.take_changes().1, [number]);
    assert!(!state.is_needed());
    state.detach(1);
    assert!(state.is_needed(), "the leader may think that the consumer is there");
    state.attach(NodeId(1), 1);
    state.synced(&report(1), &BTreeMap::new());
    assert!(state.is_needed(), "an answer of before says nothing");
    state.synced(&report(2), &BTreeMap::new());
    assert!(!state.is_needed());
}

#[test]
fn a_leader_of_an_earlier_term_is_not_followed_even_if_the_later_one_is_gone() {
    let (mut state, _number) = holding();
    state.attach(NodeId(2), 2);
    state.detach(2);
    assert!(!state.may_follow(1));
    assert!(state.may_follow(2) && state.may_follow(3));
}

#[test]
fn a_message_released_uncounted_is_no_longer_claimed_as_held() {
    let (mut state, number) = holding();
    assert_eq!(state.all_consumers()[0].holds.len(), 1);
    state.settle(number, 7, Verdict::Release { counted: false, delay_ms: None });
    assert!(state.all_consumers()[0].holds.is_empty());
}

#[test]
fn an_awaited_acknowledgement_is_open_until_its_commit_and_fails_for_a_rejected_consumer() {
    let (mut state, number) = holding();
    let awaited = state.settle_awaited(number, 7, Verdict::Accept).expect("a consumer");
    let settling = state.take_settlements();
    assert!(!state.progress.has_committed(awaited));
    state.settled(&settling);
    assert!(state.progress.has_committed(awaited));

    let (mut state, number) = holding();
    state.refused(&[number], "jobs");
    assert_eq!(state.settle_awaited(number, 7, Verdict::Accept), None);
}

#[test]
fn a_push_beyond_the_memory_of_its_consumer_is_declined_unless_the_leader_cannot_take_it_back() {
    for (may_decline, accepted) in [(true, 3), (false, 6)] {
        let mut state = State::default();
        state.attach(NodeId(1), 1);
        let memory = Arc::new(consumer_of(&Memory::new(&Limits::default()), &Arc::default()));
        let spec = ConsumerSpec { credit: 9, ..ConsumerSpec::default() };
        let (events, _received) = mpsc::unbounded_channel();
        let consumer = state.join(&spec, Some(memory), events, oneshot::channel().0);

        let items = (0..6).map(|offset| Item { consumer, offset, failures: 0, redelivered: false, part: 0 }).collect();
        let batches = vec![Bytes::from(vec![0; 1 << 20])];
        let push = Deliver { log: GroupId(1), attachment: state.attachment(7), push: 1, items, may_decline, batches };
        for _repeated in [false, true] {
            assert_eq!(state.deliver(&push), Some(vec![PausedConsumer { consumer, accepted }]));
        }

        let listed = state.all_consumers().remove(0);
        assert_eq!((listed.credit, listed.holds), (0, vec![Hold { first: 0, end: accepted.into(), failures: 0 }]));
    }
}
