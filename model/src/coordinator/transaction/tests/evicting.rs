//! Which transactional ids a full shard evicts.

use super::*;

/// Adds finished ids, each newer than the last and than [`ID`].
fn add_ids(shard: &mut Shard, ids: impl Iterator<Item = String>) {
    for (updated_ms, id) in (1..).zip(ids) {
        shard.machine.sections.transactions.insert(id, Transaction { updated_ms, ..Transaction::new(&init(None, 9)) });
    }
}

fn scrambled(number: u64) -> u64 {
    (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn letters(number: u64) -> String {
    scrambled(number).to_be_bytes().iter().map(|byte| char::from(b'g' + byte % 20)).collect()
}

#[test]
fn the_oldest_ids_of_the_largest_application_are_evicted() {
    let namings: [fn(u64) -> String; 6] = [
        |number| format!("job1-{}-{}", number % 8, number / 8),
        |number| format!("app-a-{number}"),
        |number| format!("tx{number}"),
        |number| format!("{:016x}-{number:04x}", scrambled(number)),
        |number| format!("worker-{}", letters(number)),
        letters,
    ];
    for name in namings {
        let mut shard = Shard::default();
        let idle = ["billing-1", "job2-0-10", "app-b-1", "job1-audit"];
        add_ids(&mut shard, idle.map(str::to_owned).into_iter().chain((0..400).map(name)));
        assert_eq!(eviction::next_victim(&shard.machine), Some(name(0).as_str()));

        let command = eviction::plan(&shard.machine).unwrap();
        shard.run(command);
        let left: BTreeSet<String> = shard.machine.transactions().map(|(id, _)| id.clone()).collect();
        let expected: BTreeSet<String> = (200..400).map(name).chain(idle.map(str::to_owned)).collect();
        assert_eq!(left, expected);
        assert_eq!(eviction::evicted_count(&shard.machine), 200);
    }
}

#[test]
fn an_unfinished_or_reused_id_is_not_evicted() {
    let evict = |updated_ms| TransactionCommand::EvictIds(vec![(ID.to_owned(), updated_ms)]);
    let mut open = Shard::ongoing(0);
    assert_eq!(eviction::next_victim(&open.machine), None);
    open.run(evict(0));
    open.change(TransactionChange::End(ending(pair(1, 0), Committed, TV1))).unwrap();
    open.run(evict(0));
    assert!(open.machine.transaction(ID).is_some(), "its markers are not written yet");

    let mut reused = Shard::at_epoch(0);
    reused.now_ms = 5;
    reused.init(None).unwrap();
    reused.run(evict(0));
    assert!(reused.machine.transaction(ID).is_some());
}

#[test]
fn a_full_shard_admits_a_new_id_after_an_eviction() {
    let start = |id: &str| TransactionCommand::Change {
        id: id.to_owned(),
        completed: None,
        change: TransactionChange::Init(init(None, 7)),
    };
    let mut shard = Shard::at_epoch(0);
    add_ids(&mut shard, (1..TRANSACTIONAL_IDS_PER_SHARD).map(|number| format!("sink-{number}")));
    assert!(eviction::needs_room(&shard.machine, &start("new"), 0));
    assert!(!eviction::needs_room(&shard.machine, &start(ID), 0));

    let command = eviction::plan(&shard.machine).unwrap();
    shard.machine.apply_transaction(At { index: 2, term: 1, leader_ts: 0 }, command);
    assert_eq!(shard.machine.check_transaction(&start("new")), Ok(()));

    let room = TRANSACTIONAL_IDS_PER_SHARD - shard.machine.transactions().count();
    assert!(!eviction::needs_room(&shard.machine, &start("new"), room - 1));
    assert!(eviction::needs_room(&shard.machine, &start("new"), room), "the commands ahead can fill the shard");
    assert!(shard.machine.transaction(ID).is_some());
}
