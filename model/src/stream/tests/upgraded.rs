//! The rules that a log has from its upgrade on.

use super::retention::BUCKET;
use super::*;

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
