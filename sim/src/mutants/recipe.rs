//! Where to look for each planted bug: the workloads, the scenarios and the seeds that can show it.
//! A recipe only saves time. The search also tries the usual faults of a seed, and every run has all its checkers.

use model::planted::Bug;

use super::kept::KeptRun;
use crate::archiving;
use crate::draw::Workload::{self, *};
use crate::draw::Workloads;
use crate::fault::{LastingFault, StoreFault};
use crate::lifecycle;
use crate::nemesis;
use crate::nemesis::focus::{self, Lane};
use crate::plan::NODES;
use crate::schedule::Schedule;
use crate::workload::transactions::{self, Ending};
use crate::workload::{queues, shares, streams};

/// How long the faults of the first attempts last, and those of all later ones.
const SHORT_MS: [u64; 2] = [5_000, 10_000];
const LONG_MS: u64 = 18_000;
/// One attempt in so many has the usual faults of its seed.
const USUAL_EVERY: usize = 4;

const ISOLATION: Lane = &["a node is isolated"];
const DEPOSALS: Lane = &["a node is isolated", "a node is not heard", "a node is paused"];
const PAUSES: Lane = &["a node is paused"];
const SILENCES: Lane = &["a node does not hear", "a node is isolated", "a link is slow and lossy"];
const LAGS: Lane = &["a link is slow and lossy", "two nodes lose each other", "a disk is slow"];
const LASTING_CUT: Lane = &["one link stays cut"];
const LOST_ANSWERS: Lane = &["connections are reset", "a raft ends by itself", "a node is not heard"];
const RESETS: Lane = &["connections are reset"];
const LOST_CLIENTS: Lane = &["connections of clients go half-open", "clients lose a node"];
const DEATHS: Lane = &["a node is killed", "a node loses power"];
const RESTARTS: Lane = &["a node is killed", "all nodes are killed"];
const SLOW_DISKS: Lane = &["a disk is slow"];
const FULL_DISKS: Lane = &["all disks are full"];
const FAILED_SYNCS: Lane = &["a sync fails"];
const LOST_DISK: Lane = &["a disk is lost"];
const CLOCK_JUMPS: Lane = &["a clock jumps an hour"];
const SKEW: Lane = &["a clock is skewed"];
const TRANSFERS: Lane = &["leaders are moved about"];
const NEW_LEADERS: Lane = &["queues lose their leaders"];
const SLOW_LINKS: Lane = &["a link is slow and lossy"];
const MOVES: Lane = &["replicas are moved about"];
const OPERATIONS: Lane = &["operators work on the cluster"];
const SPLIT_ARCHIVERS: Lane = &["the archiver is cut off"];
const UPGRADE: Lane = &["nodes are upgraded"];

struct Recipe {
    workloads: Workloads,
    lanes: Vec<Lane>,
}

impl Recipe {
    fn new(workloads: &[Workload], lanes: &[Lane]) -> Self {
        Self { workloads: workloads.iter().copied().collect(), lanes: lanes.to_vec() }
    }
}

/// The run that the search tries for `bug` after `attempts` others.
pub fn candidate(bug: Bug, attempts: usize) -> KeptRun {
    let seed = (1..u64::MAX).filter(|seed| can_show(bug, *seed)).nth(attempts).expect("many seeds can show a bug");
    if let Some(schedule) = lifecycle::recipes::schedule(bug, seed) {
        return KeptRun { bug, seed, schedule };
    }
    if let Some(fault) = lasting_fault(bug) {
        return KeptRun { bug, seed, schedule: Schedule::lasting(fault) };
    }

    if matches!(bug, Bug::TokenExpiryIgnored | Bug::TokenAudienceIgnored | Bug::OtherIssuersKeyAccepted) {
        return KeptRun { bug, seed, schedule: Schedule::tokens() };
    }

    let Recipe { workloads, lanes } = recipe(bug);
    let schedule = if bug == Bug::ForkUnnoticed {
        Schedule::fork()
    } else if matches!(bug, Bug::OldAnswerConfirms | Bug::AnyWitnessConfirms) {
        focus::late_answers(seed, workloads)
    } else if bug == Bug::PointBuildsOnUnapplied {
        focus::overruled_archiver(seed, workloads)
    } else if bug == Bug::ArchiveNotScrubbed {
        focus::faulty_store(workloads, StoreFault::Corruption)
    } else if bug == Bug::GenerationSwitchedEarly {
        focus::faulty_store(workloads, StoreFault::SlowUploads)
    } else if bug == Bug::LateBatchOpens && attempts.is_multiple_of(2) {
        focus::lossy_links(workloads)
    } else if (attempts + 1).is_multiple_of(USUAL_EVERY) || (lanes.is_empty() && attempts >= USUAL_EVERY) {
        nemesis::schedule(seed, NODES, workloads)
    } else {
        focus::schedule(seed, workloads, &lanes, SHORT_MS.get(attempts).copied().unwrap_or(LONG_MS))
    };
    KeptRun { bug, seed, schedule }
}

/// The lasting fault that shows `bug`, if it needs one.
fn lasting_fault(bug: Bug) -> Option<LastingFault> {
    match bug {
        Bug::IsolationIgnored => Some(LastingFault::Isolation),
        Bug::BlockedPortIgnored => Some(LastingFault::BlockedPort),
        Bug::LargePacketLossIgnored => Some(LastingFault::LargePackets),
        Bug::BacklogIgnored => Some(LastingFault::Backlog),
        _ => None,
    }
}

/// Whether `seed` picks the kind of queue, stream, transaction, share group or archive that the bug needs.
fn can_show(bug: Bug, seed: u64) -> bool {
    let mut kinds = queues::kinds_of(seed).into_iter();
    match bug {
        Bug::DeadLetterOnce | Bug::DeadLetterAgain => kinds.all(|kind| kind.has_dead_letters),
        Bug::PublishedAgain => kinds.any(|kind| kind.deduplicates),
        Bug::PriorityInverted => kinds.any(|kind| kind.priority_max > 0),
        Bug::ExpiryEarly => kinds.any(|kind| kind.ttl_ms.is_some()),
        Bug::WallClockFollowed => kinds.any(|kind| kind.retry_ms.is_some()),
        Bug::LimitUnasked => kinds.all(|kind| kind.failures_max.is_none()),
        Bug::LossUncounted => kinds.any(|kind| kind.failures_max.is_some()),
        Bug::EveryCursorPins => streams::limit_of(seed) == streams::Limit::Bytes,
        Bug::AbortedWinsKey | Bug::PendingOffsetsCount | Bug::MarkersNotAwaited => {
            transactions::favourite_of(seed) == Ending::Abort
        }
        Bug::LateBatchOpens => transactions::favourite_of(seed) == Ending::HeldBatches,
        Bug::OpenRecordMissing | Bug::LateEndRuns | Bug::ReusedSequenceAcknowledged => {
            transactions::favourite_of(seed) == Ending::Commit
        }
        // Records wait longest behind their keys.
        Bug::HeldAbortedDropped => shares::is_ordered(seed) && !shares::reads_committed(seed),
        Bug::AnybodyAcknowledges | Bug::DismissAccepts | Bug::RecallCounts => !shares::is_ordered(seed),
        Bug::LastGenerationPruned | Bug::GenerationSwitchedEarly => archiving::prunes(seed),
        Bug::GapJoined | Bug::PointBuildsOnUnapplied | Bug::ArchiveNotScrubbed => !archiving::prunes(seed),
        _ => true,
    }
}

fn recipe(bug: Bug) -> Recipe {
    let areas = [of_logs, of_cluster, of_coordinators, of_queues, of_streams];
    areas.into_iter().find_map(|area| area(bug)).unwrap_or_else(|| panic!("{bug:?} has no recipe"))
}

fn of_logs(bug: Bug) -> Option<Recipe> {
    use Bug::*;
    let recipe = match bug {
        AcknowledgeBeforeSync | VoteNotSynced | PurgeBeforeMoved | MoveKeepsOldest => Recipe::new(&[Table], &[]),
        PurgeByDefault | PurgePastReader | RetentionBoundary | ProducerIdsReused => Recipe::new(&[Log], &[]),
        SessionForgetsChange | SessionKeepsOffset | LostWakeUp => Recipe::new(&[Log], &[]),
        FollowerResetsOffset => Recipe::new(&[Log], &[LAGS, SLOW_DISKS]),
        DigestIgnored => Recipe::new(&[Log], &[]),
        CommitWithoutQuorum => Recipe::new(&[Table], &[SLOW_DISKS, RESETS, DEATHS]),
        VotesUnkept | HighWatermarkAhead | DroppedTruncation => Recipe::new(&[Log], &[ISOLATION]),
        EndWithoutQuorum | BackupOfDeposed | SleepUnasked | SleepThroughEntries => Recipe::new(&[Log], &[DEPOSALS]),
        BackupEndsAtApplied => Recipe::new(&[Log, Backups], &[RESTARTS]),
        FailedSyncAcknowledged => Recipe::new(&[Log], &[FAILED_SYNCS]),
        TablesAheadOfApplied | ProducersNotRestored => Recipe::new(&[Log], &[RESTARTS]),
        EpochsNotStored => Recipe::new(&[Log], &[DEATHS, TRANSFERS]),
        SkippedDedup | DuplicateWrongOffset => Recipe::new(&[Log], &[LOST_CLIENTS, DEPOSALS]),
        RefusalOvertaken => Recipe::new(&[Log], &[SILENCES, SLOW_DISKS]),
        FirstBatchOvertaken | GapCalledOutOfOrder => Recipe::new(&[Log, Overtaking], &[DEATHS, TRANSFERS]),
        WipedDiskVotes => Recipe::new(&[Table], &[LOST_DISK]),
        EndBeforeOwnTerm => Recipe::new(&[Log], &[TRANSFERS, DEPOSALS]),
        _ => return None,
    };
    Some(recipe)
}

fn of_cluster(bug: Bug) -> Option<Recipe> {
    use Bug::*;
    let recipe = match bug {
        GroupReused => Recipe::new(&[Admins], &[]),
        ImageNotAwaited => Recipe::new(&[Admins], &[LAGS]),
        CreationForgotten => Recipe::new(&[Admins], &[RESETS, RESETS, SLOW_DISKS, SLOW_DISKS]),
        DeathUnnoticed => Recipe::new(&[Table, Admins], &[DEATHS]),
        TimersStayOff => Recipe::new(&[Log], &[LOST_ANSWERS, DEPOSALS]),
        OldAnswerConfirms | AnyWitnessConfirms => Recipe::new(&[Redis, Deposed], &[]),
        LocalResponseConfirms => Recipe::new(&[Log, Redis, Deposed], &[PAUSES]),
        SnapshotWithoutProducers => Recipe::new(&[Log], &[MOVES]),
        CheckpointForgetsMoves | WipedBeforeFinished | ReplicaIdReused => Recipe::new(&[Table], &[MOVES]),
        ChangeForgotten => Recipe::new(&[Table], &[MOVES, DEATHS, SLOW_DISKS]),
        LearnerNotCaughtUp => Recipe::new(&[Table], &[MOVES, DEPOSALS]),
        OvertakenAwaited => Recipe::new(&[Table, Admins], &[OPERATIONS]),
        FinalizedUnasked => Recipe::new(&[Table], &[UPGRADE]),
        RaiseOvertakesBegin => Recipe::new(&[Table], &[]),
        ReadyByMemory => Recipe::new(&[Table], &[ISOLATION]),
        ProofUnchecked | AllowedOnceIsAllowed | RemovedDenyStays => Recipe::new(&[Logins], &[]),
        GrantOpensStream => Recipe::new(&[Logins, Grants], &[]),
        StartingNodeAdmits => Recipe::new(&[Logins], &[RESTARTS]),
        DiskQuotaDrops | GapForgotten => Recipe::new(&[DiskQuota], &[]),
        MirrorTakesWrites | MirrorClosesGaps => Recipe::new(&[Mirror], &[]),
        MeterPerConnection => Recipe::new(&[Quotas], &[]),
        ForkUnnoticed => Recipe::new(&[], &[]),
        PointBeforePack | LastGenerationPruned | PointBuildsOnUnapplied => Recipe::new(&[Log, Archive], &[]),
        ArchiveNotScrubbed | GenerationSwitchedEarly => Recipe::new(&[Log, Archive], &[]),
        GapJoined => Recipe::new(&[Log, Table, Archive], &[SPLIT_ARCHIVERS]),
        _ => return None,
    };
    Some(recipe)
}

fn of_coordinators(bug: Bug) -> Option<Recipe> {
    use Bug::*;
    let recipe = match bug {
        ZombieCommit | DoubleOwner | OwnerNotAwaited | LostRebalance | InstanceNotFenced => Recipe::new(&[Groups], &[]),
        CommitUncommitted => Recipe::new(&[Groups], &[DEPOSALS]),
        OpenRecordMissing | AbortedWinsKey | PendingOffsetsCount | LateEndRuns => Recipe::new(&[Transactions], &[]),
        ReusedSequenceAcknowledged => Recipe::new(&[Transactions], &[]),
        RestoreKeepsOpen => Recipe::new(&[Transactions, Backups], &[]),
        LateBatchOpens | MarkersNotAwaited => Recipe::new(&[Transactions], &[SLOW_LINKS]),
        AnybodyAcknowledges | DismissAccepts | HeldAbortedDropped => Recipe::new(&[Shares], &[]),
        AcceptUncounted => Recipe::new(&[Shares], &[]),
        RecallCounts => Recipe::new(&[Shares], &[TRANSFERS, NEW_LEADERS]),
        _ => return None,
    };
    Some(recipe)
}

fn of_queues(bug: Bug) -> Option<Recipe> {
    use Bug::*;
    let recipe = match bug {
        UnackedOrphaned | PriorityInverted | ExpiryEarly | CopiesForgotten => Recipe::new(&[Queues], &[]),
        LimitUnasked | LossUncounted => Recipe::new(&[Queues], &[]),
        DeadLetterOnce | DeadLetterAgain | ConfirmBeforeQuorum => Recipe::new(&[Queues], &[NEW_LEADERS, DEPOSALS]),
        FailuresForgotten => Recipe::new(&[Queues], &[NEW_LEADERS]),
        SettledBeforeCommit => Recipe::new(&[Queues], &[NEW_LEADERS, SLOW_DISKS]),
        PublishedAgain => Recipe::new(&[Queues], &[LOST_CLIENTS, RESTARTS]),
        WallClockFollowed => Recipe::new(&[Queues], &[CLOCK_JUMPS]),
        TieTakesEarlierClock => Recipe::new(&[Queues], &[CLOCK_JUMPS, RESTARTS, DEATHS]),
        BytesEstimated | HungConsumerFed => Recipe::new(&[Probes], &[]),
        PublishOvertakes => Recipe::new(&[Probes], &[NEW_LEADERS, TRANSFERS, SLOW_LINKS]),
        UnfoundResendAppended => Recipe::new(&[Probes], &[NEW_LEADERS, DEPOSALS, SLOW_LINKS]),
        PublishOmitsTerm => Recipe::new(&[Queues], &[NEW_LEADERS, TRANSFERS, SLOW_LINKS]),
        ExpiredQueueDeclared => Recipe::new(&[Probes], &[SLOW_DISKS]),
        BlockedPublishDropped => Recipe::new(&[Probes], &[FULL_DISKS]),
        PlacesForgotten => Recipe::new(&[Probes], &[TRANSFERS]),
        CutLinkIgnored => Recipe::new(&[Probes], &[LASTING_CUT]),
        StaleRouteTrusted => Recipe::new(&[Probes], &[ISOLATION, LOST_CLIENTS]),
        AcknowledgedUnhandled => Recipe::new(&[Library], &[]),
        HandlersOutliveLink => Recipe::new(&[Library], &[LOST_CLIENTS, RESTARTS]),
        _ => return None,
    };
    Some(recipe)
}

fn of_streams(bug: Bug) -> Option<Recipe> {
    use Bug::*;
    let recipe = match bug {
        BornIgnored | EveryCursorPins | CheckpointForgetsOwners => Recipe::new(&[Redis], &[]),
        TokenIgnored => Recipe::new(&[Redis], &[NEW_LEADERS, LOST_ANSWERS]),
        AcceptedBeforeCommit | KeyFreedEarly => Recipe::new(&[Redis], &[NEW_LEADERS, DEPOSALS]),
        AckOvertakesAdd => Recipe::new(&[Redis], &[DEATHS, LAGS]),
        UnreadCountsAsAcknowledged | RemovedRecordsFetched => Recipe::new(&[Redis], &[]),
        IdleUnconfirmed => Recipe::new(&[Redis, Deposed], &[ISOLATION]),
        StampGoesBack => Recipe::new(&[Redis], &[CLOCK_JUMPS, RESTARTS]),
        ExpectationIgnored | SkipRemoves | StretchCutShort | ForwardedForEachMatch => Recipe::new(&[Nats], &[]),
        ReaderRunsAhead => Recipe::new(&[Nats], &[LAGS, LAGS, LOST_ANSWERS, RESETS]),
        UnsentCounted => Recipe::new(&[Nats], &[SLOW_DISKS]),
        ExpiryTrustsClock => Recipe::new(&[Locks], &[SKEW, TRANSFERS]),
        ExpiryIgnoresGeneration => Recipe::new(&[Locks], &[]),
        ResendJudgedAnew => Recipe::new(&[Locks], &[SLOW_DISKS, LAGS, RESETS, RESETS]),
        _ => return None,
    };
    Some(recipe)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::plan::HEAL_MS;

    #[test]
    fn every_bug_has_a_recipe_that_keeps_the_rules_and_heals_in_time() {
        for &bug in Bug::ALL {
            for attempts in 0..20 {
                let schedule = candidate(bug, attempts).schedule;
                assert_eq!(nemesis::rules::check(&schedule), Ok(()), "{bug:?}");
                let heal_time = Duration::from_millis(schedule.setup.heal_ms.unwrap_or(HEAL_MS));
                assert!(schedule.setup.lifecycle.is_some() || schedule.healed() <= heal_time, "{bug:?}");
            }
        }
    }
}
