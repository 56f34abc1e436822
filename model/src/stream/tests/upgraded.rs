//! The rules that a log has from its upgrade on.

use super::retention::BUCKET;
use super::*;

fn filtered(subjects: &[&str]) -> Rules {
    let subjects = subjects.iter().map(|subject| (*subject).to_owned()).collect();
    Rules { leases: Some(Box::new(Leases { subjects, pending_max: 1_000, ..Leases::default() })), ..Rules::default() }
}

impl Log {
    fn upgraded(mut self) -> Self {
        self.run(Command::Upgrade).unwrap();
        self
    }
}

#[test]
fn the_upgrade_is_stored_once_and_removes_no_record() {
    let mut log = Log::with(BUCKET);
    (0..3).for_each(|key| log.put(key).unwrap());
    let bytes = log.bytes();

    let mut log = log.upgraded();
    assert_eq!((log.kept(), log.bytes()), (vec![0, 1, 2], bytes));
    log.put(3).unwrap();
    let log = log.upgraded();
    assert_eq!(log.machine.stream().upgraded.map(|upgraded| upgraded.from), Some(3));
    log.assert_restores();
}

#[test]
fn a_work_queue_takes_one_consumer_for_each_subject() {
    let mut log =
        Log::with(StreamLimits { retention: RetentionPolicy::WorkQueue, ..StreamLimits::default() }).upgraded();
    log.open("orders", filtered(&["orders.*"])).unwrap();
    log.open("viewers", Rules::default()).unwrap();
    assert_eq!(log.open("all", filtered(&[])), Err(StreamRefusal::Conflict(ConsumerConflict::Unfiltered)));
    assert_eq!(log.open("new", filtered(&["*.new"])), Err(StreamRefusal::Conflict(ConsumerConflict::Overlap)));

    let mails = log.open("mails", filtered(&["mails.*"])).unwrap();
    let [wider, narrower] = [">", "mails.new"].map(|subject| Change::Configure(Named(filtered(&[subject]))));
    assert_eq!(log.change(mails, wider), Err(StreamRefusal::Conflict(ConsumerConflict::Overlap)));
    assert!(log.change(mails, narrower).is_ok());
    log.assert_restores();
}

#[test]
fn a_stream_takes_no_more_consumers_than_it_allows() {
    let mut log = Log::with(StreamLimits::default()).upgraded();
    let leases = Leases { consumers_max: Some(2), ..Leases::default() };
    let rules = Rules { leases: Some(Box::new(leases)), ..Rules::default() };
    let refusals = ["a", "b", "c", "a"].map(|name| log.open(name, rules.clone()).err());
    let too_many = StreamRefusal::Conflict(ConsumerConflict::ConsumersMax);
    assert_eq!(refusals, [None, None, Some(too_many), Some(StreamRefusal::Exists)]);
}
