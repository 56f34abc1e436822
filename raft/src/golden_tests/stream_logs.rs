//! Golden logs of partitions, the controller and the coordinator: entries, and the replies and state that a release
//! made of them. A partition's digest covers only its entries, so only these logs show that its apply has changed.
//! Invariant: a released log never changes. A new command gets a new log, in the directory of its level.

mod appends;
mod automation;
mod controller;
mod coordinator;
mod cursors;
mod deadlines;
mod mirrors;
mod offset_gaps;
mod replay;
mod transactions;
mod upgraded;

use model::machine::{AppendError, AppendReply};
use model::mirror::{MirrorChange, MirrorRejection};
use model::named::Named;
use model::stream::{
    Change, Command, ConsumerConflict, DeadlineCommand, IdRejection, LedgerCommand, StreamRejection, UnmetCondition,
};
use model::{Reply, limits};

use replay::{Coverage, Log, Script};

use crate::machine::Machine;

const LOGS: &[(&str, Script)] = &[
    ("4/log-shared-topic", appends::shared_topic),
    ("4/log-ids", appends::ids),
    ("4/log-duplicates", appends::duplicates),
    ("4/log-removal", appends::removal),
    ("4/log-limits", appends::limits),
    ("4/log-conditions", appends::conditions),
    ("4/log-bucket", appends::bucket),
    ("4/log-consumers", cursors::consumers),
    ("4/log-claims", cursors::claims),
    ("4/log-dead-letters", cursors::dead_letters),
    ("4/log-leases", cursors::leases),
    ("4/log-work-queue", cursors::work_queue),
    ("4/log-interest", cursors::interest),
    ("4/log-cursor-count", cursors::cursor_count),
    ("4/log-cursor-memory", cursors::cursor_memory),
    ("5/log-upgrade", upgraded::upgrade),
    ("5/log-conflicts", upgraded::conflicts),
    ("5/log-idle-consumers", upgraded::idle_consumers),
    ("5/log-sizes", upgraded::sizes),
    ("5/log-large-deletions", upgraded::large_deletions),
    ("5/log-eviction", upgraded::eviction),
    ("5/log-interest", upgraded::interest),
    ("5/log-unsent", cursors::unsent),
    ("5/log-load", upgraded::load),
    ("5/log-causes", cursors::causes),
    ("5/log-group-ranges", cursors::group_ranges),
    ("5/log-lease-ranges", cursors::lease_ranges),
    ("5/log-readers", upgraded::readers),
    ("5/log-record-deadlines", deadlines::of_records),
    ("5/log-stream-deadline", deadlines::of_a_stream),
    ("5/log-delete-policies", upgraded::delete_policies),
    ("5/log-pauses", cursors::pauses),
    ("5/log-share-groups", cursors::share_groups),
    ("6/log-share-backoff", cursors::share_backoff),
    ("5/log-delete-markers", deadlines::delete_markers),
    ("5/log-full-duplicate-window", appends::full_duplicate_window),
    ("5/log-expected-offset", appends::expected_offset),
    ("5/log-lowered-ack-wait", cursors::lowered_ack_wait),
    ("5/log-share-group-retention", cursors::share_group_retention),
    ("5/log-filtered-losses", upgraded::filtered_losses),
    ("5/log-reused-sequence", transactions::reused_sequence),
    ("5/log-overtaken-first-batch", transactions::overtaken_first_batch),
    ("5/log-transactions", transactions::steps),
    ("5/log-transactions-with-readers", transactions::with_readers),
    ("6/log-expired-producers", transactions::expired_producers),
    ("6/log-ledger", upgraded::ledger),
    ("6/log-mirrored-topic", mirrors::topic),
    ("6/log-mirrored-bucket", mirrors::bucket),
    ("6/log-mirror-refusals", mirrors::rejections),
    ("6/log-mirror-adopted", mirrors::adopted),
    ("6/log-mirror-consumers", mirrors::consumers),
    ("6/log-resend-keys", appends::resend_keys),
    ("6/log-full-resend-window", appends::full_resend_window),
    ("6/log-adjusted-ack-wait", cursors::adjusted_ack_wait),
    ("6/log-ledger-late-start", upgraded::late_ledger),
    ("7/log-delivered", appends::delivered),
    ("8/log-uncertain-time", transactions::uncertain_time),
    ("8/log-gap-in-queue", offset_gaps::queue),
    ("8/log-gap-in-stream", offset_gaps::stream),
];

/// The scripts of older levels, replayed in an upgraded log with a ledger, whose rows count what each command does.
const LEDGER_LOGS: &[(&str, Script)] = &[
    ("6/log-ledger-consumers", cursors::consumers),
    ("6/log-ledger-claims", cursors::claims),
    ("6/log-ledger-dead-letters", cursors::dead_letters),
    ("6/log-ledger-leases", cursors::leases),
    ("6/log-ledger-unsent", cursors::unsent),
    ("6/log-ledger-group-ranges", cursors::group_ranges),
    ("6/log-ledger-lease-ranges", cursors::lease_ranges),
    ("6/log-ledger-share-groups", cursors::share_groups),
    ("6/log-ledger-share-group-retention", cursors::share_group_retention),
    ("6/log-ledger-eviction", upgraded::eviction),
    ("6/log-ledger-delete-policies", upgraded::delete_policies),
    ("6/log-ledger-interest", upgraded::interest),
    ("6/log-ledger-readers", upgraded::readers),
];

/// Asserts that each pattern matches one of the values. A variant without a pattern does not compile.
macro_rules! assert_covers {
    ($values:expr, [$($pattern:pat),+ $(,)?] $(, except $missing:pat)?) => {
        let found: Vec<&str> = $values.map(|value| match value {
            $($pattern => stringify!($pattern),)+
            $($missing => "",)?
        }).collect();
        $(assert!(found.contains(&stringify!($pattern)), "no golden log has {}", stringify!($pattern));)+
    };
}

#[test]
fn stored_logs_give_the_stored_replies_and_rows() {
    let mut coverage = Coverage::default();
    for (set, script) in LOGS {
        replay::run(set, Machine::Partition(Box::default()), *script, &mut coverage);
    }

    assert_covers!(
        coverage.commands.iter(),
        [
            Command::Begin,
            Command::SetHead { .. },
            Command::Trim { .. },
            Command::Remove(_),
            Command::Open { .. },
            Command::Keep(_),
            Command::Upgrade,
            Command::Evict(_),
            Command::BeginLoad(_),
            Command::EndLoad(_),
            Command::Reader(_),
            Command::Deadline(DeadlineCommand::Renew(_)),
            Command::Deadline(DeadlineCommand::Expire(_)),
            Command::Deadline(DeadlineCommand::Lift),
            Command::Delete(_),
            Command::TrimStep(_),
            Command::Ledger(LedgerCommand::Start),
            Command::Ledger(LedgerCommand::Purge { .. }),
            Command::Ledger(LedgerCommand::Mark { .. }),
            Command::Mirror(_, Named(MirrorChange::Begin)),
            Command::Mirror(_, Named(MirrorChange::Adopt)),
            Command::Mirror(_, Named(MirrorChange::Trim { .. })),
            Command::Mirror(_, Named(MirrorChange::Remove(_))),
            Command::Mirror(_, Named(MirrorChange::Verified(_))),
            Command::Mirror(_, Named(MirrorChange::Open { .. })),
            Command::Mirror(_, Named(MirrorChange::CopiedBack(_))),
            Command::Mirror(_, Named(MirrorChange::Freeze)),
            Command::Mirror(_, Named(MirrorChange::Release)),
            Command::ExpireProducers(_),
            Command::Change(_, Change::Close),
            Command::Change(_, Change::Configure(_)),
            Command::Change(_, Change::Seek(_)),
            Command::Change(_, Change::AddConsumer(_)),
            Command::Change(_, Change::RemoveConsumer(_)),
            Command::Change(_, Change::Take(_)),
            Command::Change(_, Change::Claim(_)),
            Command::Change(_, Change::Accept(_)),
            Command::Change(_, Change::Revive(_)),
            Command::Change(_, Change::Letters(_)),
            Command::Change(_, Change::Settle(_)),
            Command::Change(_, Change::Skip(_)),
            Command::Change(_, Change::GiveBack(_)),
            Command::Change(_, Change::TakeRanges(_)),
            Command::Change(_, Change::AcceptIds(_)),
            Command::Change(_, Change::AcceptOffsets(_)),
            Command::Change(_, Change::Pause(_)),
            Command::Change(_, Change::Acknowledge(_)),
            Command::Change(_, Change::Dismiss(_)),
            Command::Change(_, Change::Recall),
            Command::Change(_, Change::Replace(_)),
        ]
    );
    assert_rejections_are_covered(&coverage);
}

#[test]
fn stored_logs_with_a_ledger_give_the_stored_replies_and_rows() {
    for (set, script) in LEDGER_LOGS {
        let with_ledger = |log: &mut Log<'_>| {
            log.commands([Command::Upgrade, Command::Ledger(LedgerCommand::Start)]);
            script(log);
        };
        replay::run(set, Machine::Partition(Box::default()), with_ledger, &mut Coverage::default());
    }
}

/// Apply reads these limits, so a changed limit changes its result. Logs that reach them are too large to store.
#[test]
fn the_limits_that_no_log_reaches_keep_their_released_values() {
    assert_eq!(limits::POLICIES_MAX, 5_000);
    assert_eq!(limits::MIGRATION_NOTES_BYTES_MAX, 16 << 20);
    assert_eq!(limits::MARKS_PER_COMMAND_MAX, 8_192);
    assert_eq!(limits::MARK_PAGES_SHARED, 16_384);
    assert_eq!(limits::MARK_PAGES_RESERVED, 16);
}

fn assert_rejections_are_covered(coverage: &Coverage) {
    // The exceptions take a stream of `STREAM_BYTES_MAX`, which is too slow to fill here.
    assert_covers!(coverage.replies.iter().flat_map(rejections), [
        StreamRejection::NoCursor,
        StreamRejection::Exists,
        StreamRejection::TooManyCursors,
        StreamRejection::LongName,
        StreamRejection::CursorFull,
        StreamRejection::LogFull,
        StreamRejection::NotOwnTopic,
        StreamRejection::Invalid(_),
        StreamRejection::NotHeld,
        StreamRejection::Mirror(MirrorRejection::NotMirror),
        StreamRejection::Mirror(MirrorRejection::Used),
        StreamRejection::Mirror(MirrorRejection::Fenced { .. }),
        StreamRejection::Mirror(MirrorRejection::WrongPhase(_)),
        StreamRejection::Mirror(MirrorRejection::WrongEnd { .. }),
        StreamRejection::Mirror(MirrorRejection::Misplaced { .. }),
        StreamRejection::Conflict(ConsumerConflict::ConsumersMax),
        StreamRejection::Conflict(ConsumerConflict::Unfiltered),
        StreamRejection::Conflict(ConsumerConflict::Overlap),
        StreamRejection::Id(IdRejection::NotGreater),
        StreamRejection::Id(IdRejection::Exhausted),
        StreamRejection::Id(IdRejection::NotOwnTopic),
        StreamRejection::Id(IdRejection::Unmet(UnmetCondition::Duplicate(_))),
        StreamRejection::Id(IdRejection::Unmet(UnmetCondition::Unexpected(_))),
        StreamRejection::Id(IdRejection::Unmet(UnmetCondition::WrongLastMessageId)),
        StreamRejection::Id(IdRejection::Unmet(UnmetCondition::Unchecked)),
        StreamRejection::Id(IdRejection::Unmet(UnmetCondition::MessagesMax)),
        StreamRejection::Id(IdRejection::Unmet(UnmetCondition::BytesMax)),
        StreamRejection::Id(IdRejection::Unmet(UnmetCondition::PerKeyMax)),
        StreamRejection::Id(IdRejection::Unmet(UnmetCondition::NeedsKey)),
        StreamRejection::Id(IdRejection::Unmet(UnmetCondition::Sealed)),
        StreamRejection::Id(IdRejection::Unmet(UnmetCondition::Expired)),
        StreamRejection::Id(IdRejection::Unmet(UnmetCondition::Mirrored)),
    ], except StreamRejection::StreamFull
        | StreamRejection::Mirror(MirrorRejection::Full)
        | StreamRejection::Id(IdRejection::StreamFull | IdRejection::Unmet(UnmetCondition::KeysMax)));
}

fn rejections(reply: &Reply) -> Vec<StreamRejection> {
    let of_append = |reply: &AppendReply| match reply {
        AppendReply::Err(AppendError::Id(rejection)) => Some(StreamRejection::Id(*rejection)),
        _ => None,
    };
    match reply {
        Reply::Append(replies) => replies.iter().filter_map(of_append).collect(),
        Reply::Stream(replies) => replies.iter().filter_map(|reply| reply.as_ref().err().copied()).collect(),
        _ => Vec::new(),
    }
}
