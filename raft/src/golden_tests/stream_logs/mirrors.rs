//! Logs that a migration fills, opens, freezes and releases.

use model::command::Payload;
use model::cursor::{MessageMeta, Once};
use model::mirror::{MirrorChange, Placement};
use model::named::Named;
use model::record::{BatchFacts, CONTROL_BIT, sample_facts, thinned_batch};
use model::stream::{Command, Condition, LedgerCommand, RetentionPolicy, Rules, StreamLimits, Ttl, WantedId};

use super::replay::Log;

fn change(log: &mut Log<'_>, epoch: u64, change: MirrorChange) {
    log.commands([Command::Mirror(epoch, Named(change))]);
}

/// Fills ten offsets with three records and their gaps.
fn place(log: &mut Log<'_>, epoch: u64, from: i64, metas: &[MessageMeta]) {
    let record = sample_facts(1, log.now_ms - 300);
    let marker = BatchFacts { attributes: CONTROL_BIT, ..record };
    let batches = [(record, 2), (record, 3), (record, 6), (marker, 9)];
    let batches = batches.map(|(facts, delta)| thinned_batch(&facts, from + delta, 0, 7));
    let payload = Payload::append_placed(log.now_ms, Placement { epoch, from }, batches.into(), metas);
    log.apply(payload);
}

pub(super) fn topic(log: &mut Log<'_>) {
    let delete_all = Payload::log_start(log.now_ms, -1);
    change(log, 2, MirrorChange::Begin);
    change(log, 2, MirrorChange::Trim { before: 300 });
    for (epoch, from) in [(2, 300), (2, 300), (1, 310), (2, 311)] {
        place(log, epoch, from, &[]);
    }
    log.produce(1);
    change(log, 2, MirrorChange::Verified(310));

    change(log, 3, MirrorChange::Open { end: 310, copies_back: true });
    log.produce(2);
    log.apply(delete_all.clone());

    change(log, 4, MirrorChange::Freeze);
    change(log, 4, MirrorChange::CopiedBack(312));
    place(log, 4, 312, &[]);

    change(log, 4, MirrorChange::Release);
    log.apply(delete_all);
    change(log, 5, MirrorChange::Begin);
    change(log, 5, MirrorChange::Adopt);
}

pub(super) fn bucket(log: &mut Log<'_>) {
    log.set_limits(StreamLimits { is_indexed: true, per_key: Some(2), messages: Some(1), ..StreamLimits::default() });
    change(log, 1, MirrorChange::Begin);
    for (from, key) in [(0, 1), (10, 2)] {
        let id =
            Some(WantedId::NextIf(Condition { key: Some(key), ttl: Some(Ttl::Ms(1_000)), ..Condition::default() }));
        let once = Some(Once { until: log.now_ms + 1_000, key });
        place(log, 1, from, &[0, 1, 2].map(|ordinal| MessageMeta { ordinal, id, once, ..MessageMeta::default() }));
    }
    change(log, 1, MirrorChange::Remove(vec![(0, 4), (16, 17)]));
    log.commands([Command::Trim { before: 20 }]);
    change(log, 1, MirrorChange::Open { end: 20, copies_back: false });
}

/// Steps that come before the migration begins, in the wrong phase, from an older run, or at the wrong offset.
pub(super) fn rejections(log: &mut Log<'_>) {
    change(log, 2, MirrorChange::Freeze);
    place(log, 2, 0, &[]);
    change(log, 2, MirrorChange::Begin);
    change(log, 1, MirrorChange::Begin);
    change(log, 2, MirrorChange::Trim { before: -1 });
    place(log, 2, 0, &[]);

    // The batch lies below the offset at which the entry begins.
    let batch = thinned_batch(&sample_facts(1, log.now_ms), 9, 0, 7);
    log.apply(Payload::append_placed(log.now_ms, Placement { epoch: 2, from: 10 }, vec![batch], &[]));

    change(log, 2, MirrorChange::Remove(vec![(2, 3)]));
    change(log, 2, MirrorChange::Verified(11));
    change(log, 2, MirrorChange::CopiedBack(5));
    change(log, 2, MirrorChange::Adopt);
    change(log, 3, MirrorChange::Open { end: 9, copies_back: true });

    change(log, 3, MirrorChange::Freeze);
    change(log, 3, MirrorChange::Trim { before: 3 });
    change(log, 3, MirrorChange::Release);
    change(log, 3, MirrorChange::Begin);
    change(log, 4, MirrorChange::Begin);
}

/// An adopted log keeps the records that are not copied back, until a cutover without a copy back ends the hold.
pub(super) fn adopted(log: &mut Log<'_>) {
    log.produce(6);
    change(log, 1, MirrorChange::Adopt);
    change(log, 1, MirrorChange::CopiedBack(2));
    log.apply(Payload::log_start(log.now_ms, 4));

    change(log, 2, MirrorChange::Freeze);
    log.produce(1);
    change(log, 3, MirrorChange::Open { end: 6, copies_back: true });
    change(log, 4, MirrorChange::Open { end: 6, copies_back: false });
    change(log, 4, MirrorChange::CopiedBack(3));
    log.apply(Payload::log_start(log.now_ms, 4));
}

/// The consumer of a mirrored stream gets no message before the cutover, and does not lose what the source deletes.
pub(super) fn consumers(log: &mut Log<'_>) {
    log.commands([Command::Upgrade, Command::Ledger(LedgerCommand::Start)]);
    log.set_limits(StreamLimits { retention: RetentionPolicy::Interest, ..StreamLimits::default() });
    change(log, 1, MirrorChange::Begin);
    let cursor = log.open("workers", Rules::default());
    for from in [0, 10] {
        place(log, 1, from, &[]);
    }
    log.take(cursor, "ann", &[2]);
    change(log, 1, MirrorChange::Trim { before: 3 });
    change(log, 1, MirrorChange::Remove(vec![(6, 7)]));

    change(log, 2, MirrorChange::Open { end: 20, copies_back: false });
    log.take(cursor, "ann", &[3, 12]);
}
