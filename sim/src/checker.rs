//! The promises that must hold in a run, one per file. [`crate::probe`] calls some checkers during the
//! run; the others read the history at the end. Each violation names its promise and gives evidence.

pub mod acknowledged_stays;
pub mod allowed_admitted;
pub mod archive_fresh;
pub mod archive_holds;
pub mod archive_one_history;
pub mod archive_remains;
pub mod archive_repaired;
pub mod archive_verifies;
pub mod backup_covers;
pub mod backup_restores;
pub mod batches_whole;
pub mod channels_apart;
pub mod channels_whole;
pub mod clients_progress;
pub mod clock_outvoted;
pub mod committed_durable;
pub mod committed_stays;
pub mod compacted_newest;
pub mod confirmed_committed;
pub mod counts_add_up;
pub mod cursor_owners;
pub mod cursor_settled;
pub mod cursors_apart;
pub mod cut_link_served;
pub mod deposed_refuses;
pub mod disk_quota_holds;
pub mod each_tick;
pub mod end_linearizable;
pub mod first_level_kept;
pub mod fork_named;
pub mod group_commits;
pub mod group_covers;
pub mod group_fenced;
pub mod group_holds;
pub mod group_owners;
pub mod groups_settle;
pub mod healthy_serves;
pub mod key_order;
pub mod leader_per_term;
pub mod leaders_leave;
pub mod library_cancels;
pub mod library_finishes;
pub mod library_once;
pub mod lock_one_holder;
pub mod log_start_allowed;
pub mod members_intersect;
pub mod metadata_linearizable;
pub mod minority_bounded;
pub mod nats_flows;
pub mod nats_limits;
pub mod nats_order;
mod nats_reader;
pub mod nats_stored;
pub mod nats_swaps;
pub mod nats_together;
pub mod nats_unsent;
pub mod offsets_dense;
pub mod operations_end;
pub mod operations_finish;
pub mod orphans_wake;
pub mod produced_once;
pub mod queue_active;
pub mod queue_bytes;
pub mod queue_counts;
pub mod queue_dead_letters;
pub mod queue_hung;
pub mod queue_keeps;
pub mod queue_one_consumer;
pub mod queue_order;
pub mod queue_publish_order;
pub mod queue_renewed;
pub mod queue_settled;
pub mod queue_times;
pub mod queue_unconfirmed;
pub mod queues_drain;
pub mod quota_holds;
pub mod quota_serves;
pub mod read_stays;
pub mod ready;
pub mod ready_caught_up;
pub mod ready_serves;
pub mod replicas_as_wanted;
pub mod replicas_identical;
pub mod revoked_refused;
#[cfg(test)]
pub mod sample;
pub mod set_once;
pub mod share_failures;
pub mod share_holds;
pub mod share_leaders;
pub mod shares_drain;
pub mod sleepers_agree;
pub mod stored_read;
pub mod strangers_refused;
pub mod stream_deleted;
pub mod stream_emptied;
pub mod stream_moves;
pub mod stream_needed;
pub mod stream_once;
pub mod stream_order;
pub mod streams_agree;
pub mod streams_drain;
pub mod transaction_aborted;
pub mod transaction_offsets;
pub mod transaction_whole;
pub mod transactions_end;
pub mod ttl_ends;
pub mod ttl_not_early;
pub mod users_known;
pub mod works_after_healing;

use std::collections::BTreeSet;
use std::time::Duration;

use model::ReplicaId;

use crate::history::History;

/// The most that a node adds to its wait for a silent one, after heartbeats have come late.
pub const SLACK: Duration = Duration::from_secs(5);
/// How often a node has stood still before [`SLACK`] counts.
pub const PAUSES_MIN: usize = 3;

/// A promise: its name (the invariant's, see docs) and the violations that `history` shows.
pub type Checker = (&'static str, fn(&History) -> Vec<String>);

/// The checker that needs the producers of the workload `log`.
pub const FRESH_WRITES: Checker = ("L1 WorksAfterHealing", works_after_healing::fresh_writes);

/// The checkers of every history, whatever its workloads.
pub const ALL: &[Checker] = &[
    ("S2 ReadStays", read_stays::check),
    ("S4 AcknowledgedStays", acknowledged_stays::check),
    ("S4 BatchesWhole", batches_whole::check),
    ("S4 CompactedNewest", compacted_newest::check),
    ("S5 OffsetsDense", offsets_dense::check),
    ("S7 OneOwner", group_owners::check),
    ("S7 OneHolder", group_holds::check),
    ("S7 ZombiesFenced", group_fenced::check),
    ("S8 CommitsStay", group_commits::check),
    ("S8 GroupCovers", group_covers::check),
    ("S9 NothingVanishes", queue_keeps::check),
    ("S9 DeadLettersOnce", queue_dead_letters::check),
    ("S9 SettledStays", queue_settled::check),
    ("S9 SurplusOnly", queue_bytes::check),
    ("S9 UnconfirmedArrive", queue_unconfirmed::check),
    ("S9 DeclarationRenews", queue_renewed::check),
    ("S9 JobsOnce", library_once::check),
    ("S10 HungUnfed", queue_hung::check),
    ("S10 ActiveStays", queue_active::check),
    ("S10 CountsKnown", queue_counts::check),
    ("S10 OneConsumer", queue_one_consumer::check),
    ("S10 OrderKept", queue_order::check),
    ("S10 PublishOrderKept", queue_publish_order::check),
    ("S10 NotEarly", queue_times::check),
    ("S12 ProducedOnce", produced_once::check),
    ("S14 MetadataLinearizable", metadata_linearizable::check),
    ("S19 StrangersRefused", strangers_refused::check),
    ("S19 UsersKnown", users_known::check),
    ("S20 RevokedRefused", revoked_refused::check),
    ("S21 StoredOnce", stream_once::check),
    ("S21 IdsGrow", stream_order::check),
    ("S21 DeletedHidden", stream_deleted::check),
    ("S21 EmptiedStays", stream_emptied::check),
    ("S21 SequenceStays", nats_stored::check),
    ("S21 LimitsHold", nats_limits::check),
    ("S22 CursorsApart", cursors_apart::check),
    ("S22 AcceptedStays", cursor_settled::check),
    ("S22 MovesKeep", stream_moves::check),
    ("S22 NeededStays", stream_needed::check),
    ("S22 OwnersKnow", cursor_owners::check),
    ("S22 UnsentUncounted", nats_unsent::check),
    ("S22 OnlyFailuresCount", share_failures::check),
    ("S22 ReadersGapless", nats_reader::check),
    ("S22 CreatedTogether", nats_together::check),
    ("S23 KeysInOrder", key_order::check),
    ("S23 HandlersEnd", library_cancels::check),
    ("S24 SetOnce", set_once::check),
    ("S24 OneWinner", nats_swaps::check),
    ("S25 CoreInOrder", nats_order::check),
    ("S25 ChannelsApart", channels_apart::check),
    ("S25 ChannelsWhole", channels_whole::check),
    ("S26 LockHeldOnce", lock_one_holder::check),
    ("S26 TtlsHold", ttl_not_early::check),
    ("S27 AbortedUnseen", transaction_aborted::check),
    ("S27 TransactionsWhole", transaction_whole::check),
    ("S27 OffsetsAgree", transaction_offsets::check),
    ("S29 QuotaHolds", quota_holds::check),
    ("S32 DiskQuotaHolds", disk_quota_holds::check),
    ("L2 OperationsEnd", operations_end::check),
    ("L5 GroupsSettle", groups_settle::check),
    ("L7 QueuesDrain", queues_drain::check),
    ("L7 JobsFinish", library_finishes::check),
    ("L9 AllowedAdmitted", allowed_admitted::check),
    ("L10 StreamsDrain", streams_drain::check),
    ("L11 NatsFlows", nats_flows::check),
    ("L12 TtlsEnd", ttl_ends::check),
    ("L13 TransactionsEnd", transactions_end::check),
    ("L14 SharesDrain", shares_drain::check),
    ("L16 QuotaServes", quota_serves::check),
];

/// Whether `with` holds for more than half of `voters`.
pub fn majority(voters: &BTreeSet<ReplicaId>, with: impl Fn(ReplicaId) -> bool) -> bool {
    voters.iter().filter(|voter| with(**voter)).count() * 2 > voters.len()
}
