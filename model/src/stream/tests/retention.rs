//! Streams with rules of their own: limits, conditions and keys.

use super::*;

impl Log {
    pub(super) fn with(limits: StreamLimits) -> Self {
        let mut log = Log { now: 1_000, ..Log::default() };
        log.run(Command::Keep(Named(StreamLimits { version: 1, ..limits }))).unwrap();
        log
    }

    pub(super) fn add_if(&mut self, condition: Condition) -> Result<(), UnmetCondition> {
        match self.add(WantedId::NextIf(condition)) {
            Ok(_) => Ok(()),
            Err(IdRejection::Unmet(unmet)) => Err(unmet),
            Err(other) => panic!("{other}"),
        }
    }

    pub(super) fn put(&mut self, key: u128) -> Result<(), UnmetCondition> {
        self.add_if(Condition { key: Some(key), ..Condition::default() })
    }

    fn swap(&mut self, key: u128, next: i64, checked: i64) -> Result<(), UnmetCondition> {
        self.add_if(Condition { key: Some(key), of_key: Some(KeyEnd { next, checked }), ..Condition::default() })
    }

    pub(super) fn kept(&self) -> Vec<i64> {
        let Extent { start, next } = self.machine.extent();
        self.machine.stream().present(start, next).flat_map(|(from, to)| from..to).collect()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.machine.stream().usage(self.machine.extent()).bytes
    }
}

pub(super) const BUCKET: StreamLimits = StreamLimits {
    version: 1,
    messages: None,
    bytes: None,
    per_key: Some(2),
    age_ms: None,
    window_ms: 0,
    discard: Discard::New,
    retention: RetentionPolicy::Limits,
    is_indexed: true,
    is_sealed: false,
    allows_ttl: false,
    marker_ttl_ms: None,
};

#[test]
fn at_a_limit_the_oldest_record_goes_or_the_new_one_is_rejected() {
    let mut old = Log::with(StreamLimits { messages: Some(2), ..StreamLimits::default() });
    (0..5).for_each(|key| old.put(key).unwrap());
    assert_eq!(old.kept(), [3, 4]);
    old.assert_restores();

    let mut new = Log::with(StreamLimits { messages: Some(2), discard: Discard::New, ..StreamLimits::default() });
    assert_eq!([1, 2, 3].map(|key| new.put(key)), [Ok(()), Ok(()), Err(UnmetCondition::MessagesMax)]);
    assert_eq!(new.kept(), [0, 1]);
}

#[test]
fn the_limit_of_bytes_takes_no_record_too_many() {
    let mut log = Log::with(StreamLimits::default());
    log.append(1);
    let each = log.bytes();
    log.run(Command::Keep(Named(StreamLimits { version: 2, bytes: Some(each * 1_000), ..StreamLimits::default() })))
        .unwrap();
    (0..3_000).for_each(|_| log.append(1));
    assert_eq!((log.kept().len(), log.bytes()), (1_000, each * 1_000));
    log.assert_restores();
}

#[test]
fn a_stream_is_full_when_it_rejects_a_new_key() {
    let mut one = Log::with(BUCKET);
    one.put(0).unwrap();
    let mut log = Log::with(StreamLimits { bytes: Some(one.bytes() * 4), ..BUCKET });
    let percents = [1, 2, 3, 4].map(|key| log.put(key).map(|()| log.machine.stream().fill_percent()));
    assert_eq!(percents, [25, 50, 75, 100].map(Ok));
    assert_eq!(log.put(5), Err(UnmetCondition::BytesMax));
}

#[test]
fn older_rules_do_not_come_back() {
    let mut log = Log::with(StreamLimits::default());
    log.run(Command::Keep(Named(StreamLimits { version: 3, ..StreamLimits::default() }))).unwrap();
    (0..3).for_each(|_| log.append(1));
    log.run(Command::Keep(Named(StreamLimits { version: 2, messages: Some(1), ..StreamLimits::default() }))).unwrap();
    assert_eq!(log.kept(), [0, 1, 2]);
}

#[test]
fn a_key_keeps_its_newest_records() {
    let mut log = Log::with(BUCKET);
    [7, 8, 7, 7, 8, 7].into_iter().for_each(|key| log.put(key).unwrap());
    assert_eq!(log.kept(), [1, 3, 4, 5]);
    assert_eq!(log.add_if(Condition::default()), Err(UnmetCondition::NeedsKey));
    log.assert_restores();

    log.run(Command::Keep(Named(StreamLimits { version: 2, per_key: Some(1), ..BUCKET }))).unwrap();
    assert_eq!(log.kept(), [4, 5]);
    log.add_if(Condition { key: Some(9), replaces: Replaces::All, ..Condition::default() }).unwrap();
    assert_eq!(log.kept(), [6]);
    log.assert_restores();
}

#[test]
fn of_two_writers_that_expect_the_same_one_wins() {
    let mut log = Log::with(BUCKET);
    assert_eq!([(); 2].map(|()| log.swap(7, 0, 0)), [Ok(()), Err(UnmetCondition::Unexpected(1))]);
    log.put(8).unwrap();
    assert_eq!([(); 2].map(|()| log.swap(7, 1, 0)), [Ok(()), Err(UnmetCondition::Unexpected(3))]);

    let at_the_end = Condition { key: Some(7), expected_offset: Some(3), ..Condition::default() };
    assert_eq!([(); 2].map(|()| log.add_if(at_the_end)), [Ok(()), Err(UnmetCondition::Unexpected(4))]);
}

#[test]
fn without_an_index_the_writer_must_have_read_what_came_without_a_key() {
    let mut log = Log::with(StreamLimits::default());
    log.append(2);
    assert_eq!(log.swap(7, 1, 1), Err(UnmetCondition::Unchecked));
    assert_eq!([(); 2].map(|()| log.swap(7, 1, 2)), [Ok(()), Err(UnmetCondition::Unexpected(3))]);
    log.append(1);
    assert_eq!(log.swap(7, 3, 3), Err(UnmetCondition::Unchecked));
    log.assert_restores();
}

#[test]
fn a_duplicate_is_told_the_offset_of_its_original_before_any_condition() {
    let mut log = Log::with(StreamLimits::default());
    let id = Some(WantedId::NextIf(Condition { expected_offset: Some(0), ..Condition::default() }));
    let meta = MessageMeta { id, once: Some(Once { until: 2_000, key: 7 }), ..MessageMeta::default() };
    assert!(matches!(log.append_with(1, meta), AppendReply::Identified { is_new: true, .. }));
    assert_eq!(log.append_with(1, meta), AppendReply::Err(AppendError::Id(UnmetCondition::Duplicate(0).into())));
}

#[test]
fn a_sealed_stream_neither_gains_nor_loses_a_record() {
    let mut log = Log::with(StreamLimits::default());
    log.append(2);
    log.run(Command::Keep(Named(StreamLimits { version: 2, is_sealed: true, ..StreamLimits::default() }))).unwrap();
    assert_eq!(log.put(7), Err(UnmetCondition::Sealed));
    for command in [Command::Trim { before: 1 }, Command::Remove(vec![log.position(1)])] {
        assert_eq!(log.run(command), Err(StreamRejection::Id(UnmetCondition::Sealed.into())));
    }
    assert_eq!(log.kept(), [0, 1]);
}

#[test]
fn a_resend_key_finds_its_record_survives_a_restart_and_is_not_copied() {
    let mut log = Log::with(StreamLimits::default());
    let once = Some(Once::for_resend(7, log.now + 1_000));
    for _resent in 0..2 {
        log.append_with(1, MessageMeta { id: Some(WantedId::Next), once, ..MessageMeta::default() });
    }
    assert_eq!(log.kept(), [0]);
    log.assert_restores();
    let Contents { rows, recent } = log.machine.contents();
    assert!(recent.is_empty() && rows.iter().all(|row| row.key != Key::Original(7)));
}
