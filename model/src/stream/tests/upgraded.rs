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

    /// Adds consumers with long names, each later than the last, until one is refused.
    fn crowd(&mut self, which: CursorRef) {
        for number in 0.. {
            self.now += 1;
            if self.change(which, Change::AddConsumer(long_name(number))).is_err() {
                return;
            }
        }
    }
}

fn long_name(number: u32) -> String {
    format!("{number:01000}")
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

#[test]
fn at_the_bound_the_longest_idle_consumers_that_own_nothing_are_forgotten() {
    let mut log = Log::stream();
    log.append(200);
    let [first, second] = ["first", "second"].map(|name| log.open(name, Rules::default()).unwrap());
    log.take(first, "owner", 1).unwrap();
    log.change(first, Change::AddConsumer("ann".to_owned())).unwrap();
    log.crowd(first);
    assert_eq!(log.take(first, "ann", 50), Err(StreamRefusal::CursorFull));

    let mut log = log.upgraded();
    assert_eq!(log.take(first, "ann", 50), Ok(50));
    let cursor = log.machine.stream().cursor_at(first).unwrap();
    assert!(cursor.has_consumer("owner") && !cursor.has_consumer(&long_name(0)) && cursor.has_consumer(&long_name(99)));
    assert_eq!((log.view(first).pending, log.view(second).consumers), (51, 0));
    log.assert_restores();
}

#[test]
fn the_idle_consumers_of_other_cursors_stop_no_cursor() {
    let mut log = Log::stream();
    log.append(50);
    let cursors = ["first", "second", "third"].map(|name| log.open(name, Rules::default()).unwrap());
    cursors.into_iter().for_each(|which| log.crowd(which));
    assert_eq!(log.open(&long_name(0), Rules::default()), Err(StreamRefusal::LogFull));

    let mut log = log.upgraded();
    let workers = log.open(&long_name(0), Rules::default()).unwrap();
    assert_eq!(log.take(workers, "ann", 50), Ok(50));
    log.assert_restores();
}
