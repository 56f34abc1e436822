//! Requests of current and fenced producers, timeouts, late offsets and repeated markers, in any order.
//! Each transaction writes its own number as its offset.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

/// A number picks a producer, a verification or a marker that exists, counted from the newest.
#[derive(Clone, Debug)]
enum Step {
    Init(Option<usize>),
    Add(usize),
    Send(usize),
    End { producer: usize, commits: bool, raises_epoch: bool },
    TimeOut,
    Finish,
    Repeat(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let age = || prop_oneof![4 => Just(0_usize), 1 => 1..4_usize];
    let end = (age(), any::<bool>(), any::<bool>());
    prop_oneof![
        2 => proptest::option::of(age()).prop_map(Step::Init),
        4 => age().prop_map(Step::Add),
        4 => age().prop_map(Step::Send),
        4 => end.prop_map(|(producer, commits, raises_epoch)| Step::End { producer, commits, raises_epoch }),
        1 => Just(Step::TimeOut),
        4 => Just(Step::Finish),
        1 => age().prop_map(Step::Repeat),
    ]
}

fn pick<T: Copy>(all: &[T], age: usize) -> Option<T> {
    all.iter().rev().nth(age).copied()
}

#[derive(Default)]
struct World {
    coordinator: Shard,
    participant: Shard,
    producers: Vec<ProducerEpoch>,
    verified: Vec<(ProducerEpoch, u64)>,
    markers: Vec<Marker>,
    decisions: BTreeMap<u64, Outcome>,
    /// The transactions whose offset the participant has taken.
    written: BTreeSet<u64>,
}

impl World {
    fn take(&mut self, step: &Step) -> Option<()> {
        match *step {
            Step::Init(age) => {
                let given = age.and_then(|age| pick(&self.producers, age));
                self.producers.push(self.coordinator.init(given).ok()?);
            }
            Step::Add(age) => {
                let producer = self.coordinator.add(pick(&self.producers, age)?, group()).ok()?;
                self.verified.push((producer, self.coordinator.known().number));
            }
            Step::Send(age) => {
                let (producer, number) = pick(&self.verified, age)?;
                self.participant.send(producer, number, outside(0, number as i64)).ok()?;
                self.written.insert(number);
            }
            Step::End { producer, commits, raises_epoch } => {
                let outcome = if commits { Committed } else { Abort };
                self.producers
                    .push(self.coordinator.end(pick(&self.producers, producer)?, outcome, raises_epoch).ok()?);
                let state = self.coordinator.state();
                assert_eq!(state.ends_with("Commit"), commits, "{outcome:?} is confirmed in {state}");
            }
            Step::TimeOut => self.coordinator.time_out().map(|_| ()).ok()?,
            Step::Finish => {
                let marker = self.coordinator.known().marker()?;
                self.markers.push(marker);
                self.participant.run(TransactionCommand::Marker(marker));
                self.coordinator.complete();
            }
            Step::Repeat(age) => {
                self.participant.run(TransactionCommand::Marker(pick(&self.markers, age)?));
            }
        }
        Some(())
    }

    fn check(&mut self) {
        if let Some(Marker { end, .. }) = self.coordinator.known().marker() {
            assert_eq!(*self.decisions.entry(end.number).or_insert(end.outcome), end.outcome, "a decision changed");
        }
        assert!(self.producers.iter().all(|producer| producer.epoch <= EPOCH_MAX));
        assert!(self.producers.is_sorted(), "a client got an older pair than another before it");

        let commits = |end: &End| end.outcome == Committed && self.written.contains(&end.number);
        let last = self.markers.iter().map(|marker| marker.end).rfind(commits);
        assert_eq!(self.participant.fetch().0, last.map(|end| end.number as i64));
    }
}

proptest! {
    #![proptest_config(crate::testing::config())]

    #[test]
    fn only_committed_offsets_count_and_nothing_hangs(steps in proptest::collection::vec(step(), 1..60)) {
        let epoch = EPOCH_MAX - 3;
        let coordinator = Shard::at_epoch(epoch);
        let mut world = World { coordinator, producers: vec![pair(1, epoch)], ..World::default() };
        for step in steps.iter().chain(&[Step::TimeOut, Step::Finish]) {
            let _refused = world.take(step);
            world.check();
        }
        prop_assert!(!world.coordinator.known().state.is_unfinished());
        prop_assert!(world.participant.fetch().1 && world.participant.machine.open_offsets().next().is_none());
    }
}
