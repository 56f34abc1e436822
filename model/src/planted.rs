//! Deliberate bugs, planted one at a time to test that the simulation finds them. `sim --planted NAME` picks one for
//! the whole process. Without the feature `planted`, [`is`] is constant false and the hooks compile to nothing.
//! Invariant: a hook is one expression at the place where the bug would really be made, and has no side effect.

macro_rules! bugs {
    ($($name:ident = $text:literal,)*) => {
        /// A bug, and which incident or default it stands for.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $(#[doc = $text] $name,)*
        }

        impl Bug {
            /// Every bug, in the order of the table.
            pub const ALL: &[Bug] = &[$(Bug::$name,)*];

            /// What it does, in words.
            pub const fn text(self) -> &'static str {
                match self { $(Bug::$name => $text,)* }
            }

            /// Its name on the command line.
            pub const fn name(self) -> &'static str {
                match self { $(Bug::$name => stringify!($name),)* }
            }
        }
    };
}

bugs! {
    AcknowledgeBeforeSync = "log entries are confirmed before they are synced (the default of Kafka and of NATS JetStream)",
    DigestIgnored = "followers store an entry without its payload, and replicas do not compare the digests of their logs",
    VotesUnkept = "a voter says yes to everybody and writes nothing down: two leaders in one term, and leaders with short logs",
    VoteNotSynced = "a vote counts before it is synced (hard state not synced: the classic mistake of Raft implementations)",
    CommitWithoutQuorum = "a follower that does not answer counts as one that did (Kafka 0.8: ISR shrinks to the leader)",
    HighWatermarkAhead = "followers take everything they are sent for committed and apply it",
    FailedSyncAcknowledged = "a failed sync is taken for a success (fsyncgate, PostgreSQL 2018)",
    DroppedTruncation = "what a new leader overrules stays on the follower's disk (KIP-101: logs diverge without truncation)",
    PurgeByDefault = "a partition purges its log as openraft does by default, whoever still reads it",
    TablesAheadOfApplied = "the applied id is stored less often than the tables, and nobody compares them at a start",
    ProducersNotRestored = "sequences of idempotent producers are not read back after a restart (Redpanda 21.10: duplicates)",
    EpochsNotStored = "leader epochs are not stored, so that a restarted replica answers OffsetForLeaderEpoch wrongly (KIP-279)",
    SkippedDedup = "a retried batch of an idempotent producer is appended again",
    DuplicateWrongOffset = "a retried batch is answered with the offset of the next one (Redpanda 21.10: inconsistent offsets)",
    ProducerIdsReused = "every node is given the same block of producer ids",
    GroupReused = "a new partition gets the Raft group of one that was deleted, and with it the old replica ids and logs",
    WipedDiskVotes = "a node with an empty disk is taken back under its old id, its votes and entries forgotten",
    EndBeforeOwnTerm = "a new leader says where the log ends before it has applied an entry of its own term",
    EndWithoutQuorum = "a leader says where the log ends without asking a quorum whether it still leads (stale lease read)",
    ImageNotAwaited = "a metadata command is answered before the answering node has applied it",
    CreationForgotten = "a creation repeated after a lost answer is reported as a topic that exists already",
    PurgePastReader = "a replica purges up to its newest checkpoint, whoever still reads below it (the log start is not asked)",
    SnapshotWithoutProducers = "the checkpoint that a new replica gets lacks the producers (retries are appended again after failover)",
    RetentionBoundary = "retention deletes one segment more than the limit allows (off by one at the boundary)",
    SessionForgetsChange = "a fetch session leaves out a partition whose high watermark the client knows, with the records it has not had",
    FollowerResetsOffset = "a follower reports an offset outside its own log as out of range (the consumer resets its position)",
    SessionKeepsOffset = "a fetch session goes on from the offset it began with, whatever the client asks for then",
    SleepUnasked = "a leader and its followers fall asleep whatever their logs hold, committed or not",
    DeathUnnoticed = "a sleeping replica does not notice that its leader's node has died or restarted",
    SleepThroughEntries = "entries and heartbeats do not wake a sleeping replica",
    TimersStayOff = "a replica that wakes does not start its timers (no heartbeat, no election)",
    AnyWitnessConfirms = "a follower that has voted in a later term confirms a read of the leader that it has replaced",
    LocalResponseConfirms = "the heartbeat that a waking leader answers itself confirms a read, so a leader that was replaced serves it",
    OldAnswerConfirms = "a follower's answer to an earlier request confirms a read, so a leader that was replaced serves it",
    PurgeBeforeMoved = "as soon as a compaction has begun, the log is purged as if all that lives had been moved",
    MoveKeepsOldest = "compaction keeps the oldest record of a key in place of the newest",
    AbortedWinsKey = "compaction takes an aborted record for the newest of its key, and drops the committed one",
    RestoreKeepsOpen = "a restore leaves open transactions open, so that a surviving producer commits a part of one",
    CheckpointForgetsMoves = "the checkpoint that a new replica gets does not say how far compaction had come",
    LearnerNotCaughtUp = "a new replica votes before it holds anything (openraft's add_learner returns early; etcd before learners)",
    ChangeForgotten = "a change of replicas is attended to only by whoever led the partition when it was asked for (a stuck reassignment)",
    WipedBeforeFinished = "a replica is wiped when its removal is asked for, not when it is finished",
    ReplicaIdReused = "a replica that comes back to a node gets the id it had there before its disk was wiped (Raft ids are for ever)",
    OvertakenAwaited = "an operation waits for a move though somebody has moved the partition elsewhere, or deleted it (stuck for ever)",
    ZombieCommit = "a commit counts whatever generation its member is of (zombies move cursors)",
    DoubleOwner = "whoever asks before the leader has assigned is given what it had in the generation before",
    OwnerNotAwaited = "a partition is given to its next member before the last one has given it up (KIP-848)",
    LostRebalance = "a member that dies or leaves begins no rebalance: what it had has no owner",
    PendingOffsetsCount = "offsets of a transaction count before its marker (after an abort, the inputs have no output)",
    CommitUncommitted = "a commit of offsets is answered before it is committed",
    LateEndRuns = "an EndTxn runs at once on any connection (a late one ends the next transaction, as in Kafka)",
    MarkersNotAwaited = "AddPartitionsToTxn succeeds before the previous markers are applied (a batch joins the previous transaction)",
    InstanceNotFenced = "a static member's older life may go on beside the new one (KIP-345 without fencing)",
    DeadLetterOnce = "a dead letter counts as sent when it was sent, arrived or not (at most once: the default of RabbitMQ's quorum queues)",
    DeadLetterAgain = "a queue takes a dead letter as often as it is sent (at least once, as brokers have it that republish)",
    PublishedAgain = "a message that shall come once is appended as often as it is published (RabbitMQ's queues)",
    UnackedOrphaned = "what a consumer had when it went is given to nobody else (RabbitMQ 15473: unacknowledged for ever)",
    FailuresForgotten = "how often a message failed is known to the leader only, and the next one begins at none",
    ConfirmBeforeQuorum = "a publish is confirmed when its leader has taken it, before a majority has it",
    SettledBeforeCommit = "a gateway forgets an acknowledgement when the leader has heard it, before it is committed",
    PriorityInverted = "messages of the lowest priority are delivered first",
    ExpiryEarly = "messages expire after half of their time",
    WallClockFollowed = "what waits in a queue is judged by the wall clock of its leader, right or wrong (a message waits for an hour, or dies young)",
    TieTakesEarlierClock = "of two clocks that differ a node goes by the earlier, and stamps by it too (one slow clock and a restart delete fresh messages)",
    CopiesForgotten = "the header CC counts at the first exchange only (confirmed messages are in no queue)",
    LimitUnasked = "a message ends after 20 redeliveries though nobody named a limit (a requeue storm empties the queue)",
    LossUncounted = "a consumer that dies with a message does not count towards the delivery limit (the message kills workers for ever)",
    BytesEstimated = "a limit in bytes counts every message with the size of the largest (a queue that is far from full drops messages)",
    HungConsumerFed = "a consumer past its timeout gets more messages (one hung worker empties a queue with a delivery limit)",
    BlockedPublishDropped = "a message without a confirm is dropped when its queue takes none for a second",
    PlacesForgotten = "the order of consumers is known to the leader only, and the next one makes another of them active",
    CutLinkIgnored = "a node that another one cannot reach keeps its leaderships (the clients of that other node wait until it heals)",
    StaleRouteTrusted = "a node that has missed a declaration confirms a message for the new queue as unroutable",
    RefusalOvertaken = "a leader refuses a batch while its quorum is silent, and calls the next one out of order (librdkafka raises its epoch, and records double)",
    FirstBatchOvertaken = "a leader accepts any first sequence number at once (after a failover, librdkafka reports a lost batch as delivered)",
    GapCalledOutOfOrder = "a batch that has overtaken another gets a sequence error at once (librdkafka raises its epoch, and records double)",
    GapForgotten = "a new producer's second batch is stored although its first was refused (librdkafka reports both as delivered)",
    FinalizedUnasked = "the cluster stores at a new level before every node can read it (an upgrade that cannot be taken back)",
    BackupOfDeposed = "a backup believes a leader without asking a majority (it lacks what the next leader acknowledged)",
    BackupEndsAtApplied = "a replica without a majority is copied only as far as it has applied (confirmed writes stay behind on its disk)",
    LostWakeUp = "readers that wait are not told of new records (liveness)",
    ReadyByMemory = "a node stays ready while it remembers a leader of the controller, though it reaches no majority",
    ForkUnnoticed = "an old copy of a data folder passes once it has synced as much as the original (a counter cannot tell later from forked)",
    OldCopyStarts = "a node is admitted although its data directory lacks writes that it has reported as synced",
    OldCopyPassesRecheck = "a recheck lifts the mark of a data directory that lacks writes which another node remembers",
    PositionOutlivesBoot = "replayed metadata erases the boot id of a sync position, so the running process looks like an old copy",
    CloneWins = "a clone or an empty node takes the id of a process that still answers",
    CloneWinsBehindCutLink = "a node that cannot reach the original admits a clone, although other nodes hear the original",
    EmptyNodeDestroysMajority = "an empty data directory replaces a node although a partition has no live majority without it",
    EmptyFounderIgnoresCallers = "a node that is its own only seed loses its disk, and serves a second cluster although the members of the first one call it",
    ProofUnchecked = "a node takes a caller's proof of the cluster's secret without checking it (NATS 2026-16)",
    StartingNodeAdmits = "a node that starts serves clients by its old image, in which the cluster is still open",
    AllowedOnceIsAllowed = "a connection keeps what it was allowed when the rules change (EMQX 10192: revoked, and still served)",
    GrantOpensStream = "a grant alone opens a Redis stream through AMQP, though no ACL allows its key",
    RemovedDenyStays = "an ACL that denies is reported as removed, and stays (a client that may is refused for good)",
    TokenIgnored = "a take that is repeated after a lost answer gets other messages (the first belong to a client that never saw them)",
    BornIgnored = "a late command for a closed cursor reaches the next cursor of the same number",
    StampGoesBack = "a record's id is the time of its append, though an earlier id is greater (readers pass the record over)",
    EveryCursorPins = "retention spares what any named cursor has yet to read (one forgotten group fills the disk)",
    CheckpointForgetsOwners = "the checkpoint that a new replica gets lacks the owners (pending messages are never delivered again)",
    AcceptedBeforeCommit = "a named cursor's acknowledgement is answered when the leader has heard it, before it is committed",
    AckOvertakesAdd = "an XACK runs beside the XADDs before it (a job that is moved to a retry stream is in neither)",
    UnreadCountsAsAcknowledged = "a deletion with ACKED spares only pending entries (a slower group never gets the entry)",
    RemovedRecordsFetched = "a Kafka fetch serves a stream's batches as stored (a deleted entry stays readable)",
    IdleUnconfirmed = "a leader says that there is nothing to trim or to take without asking a quorum whether it still leads",
    OpenRecordMissing = "a record of an open transaction counts as missing, so its queue settles it (a committed job is lost)",
    PublishOvertakes = "a leader appends a pipelined request whose predecessor it has refused (the messages of a channel change their order)",
    PublishOmitsTerm = "a publish does not name its leader's term (a reelected leader stores a delayed message and its resent copy)",
    UnfoundResendAppended = "a new leader searches only the last records for a resent publish, and then appends it (a confirmed message is stored twice)",
    ExpiredQueueDeclared = "a declaration succeeds although its queue has just expired (the next confirmed message is lost)",
    KeyFreedEarly = "the next message of a key is delivered before the settlement of the last one is committed",
    ExpectationIgnored = "an append passes whatever it expects of its key's last record (both writers of a compare-and-set win)",
    SkipRemoves = "a work queue removes the messages that one consumer's filter passes over",
    UnsentCounted = "a delivery that its node never sent counts against the delivery limit",
    ReaderRunsAhead = "a reader's page counts as sent when the leader has read it (a lost answer leaves a gap)",
    AcknowledgedUnhandled = "the library acknowledges a message before its handler has ended (auto-ack: a failed job is lost)",
    HandlersOutliveLink = "the library lets its handlers run on after a lost connection, beside those of the next one",
    StretchCutShort = "the index of subjects lacks the last record of each stretch (a filter skips a wanted message for good)",
    ExpiryTrustsClock = "a deadline ends when the leader's wall clock reaches it (after a failover to a fast clock, a lock has two holders)",
    ExpiryIgnoresGeneration = "a renewal keeps the generation of the deadline that it replaces (the old timer ends a renewed lock)",
    ForwardedForEachMatch = "a channel's message goes to a node once for the channel and once for each pattern (its subscribers get it twice)",
    ResendJudgedAnew = "a node's own resend of a conditional append is judged anew (SET NX loses against its first copy, and nobody wins)",
    LateBatchOpens = "a first batch that arrives after its marker opens a transaction that nobody ends (KIP-664: readers stop for good)",
    ReusedSequenceAcknowledged = "a batch with the sequence numbers of an abandoned one counts as its retry (a committed transaction lacks records)",
    HeldAbortedDropped = "a pass that saves space drops aborted records that a share group has yet to finish (no dead letter, and their keys overtake)",
    AnybodyAcknowledges = "a share group takes the verdict of a member that does not hold the record (a late release gives it two holders)",
    DismissAccepts = "the records of a share session that ends count as accepted (the jobs of a worker that dies are lost)",
    AcceptUncounted = "a share group does not count the records that it accepts (messages leave without being counted)",
    RecallCounts = "a new leader's recall of a share group's records uses up a delivery (restarts kill records)",
    PointBeforePack = "a point is stored before its last pack (a failed upload leaves a listed point that cannot be fetched)",
    LastGenerationPruned = "a generation is pruned by its age alone, though no whole one follows it (the archive is left without a point)",
    GapJoined = "a cut that begins after the archive's end is joined to the earlier pieces (the purged entries are in no point)",
    PointBuildsOnUnapplied = "a point builds on entries that a partial point holds beyond the applied ones (a later leader has overruled them)",
    ArchiveNotScrubbed = "stored packs are never read again (one flipped bit makes all later points of a generation unrestorable)",
    GenerationSwitchedEarly = "the archiver switches to a new generation before it has caught up (no point is stored until it has)",
    MeterPerConnection = "each connection has a meter of its own (a client multiplies its quota by connecting again)",
    IsolationIgnored = "a node that has lost all its peers keeps its clients (they wait although a healthy majority exists)",
    BlockedPortIgnored = "a node whose peer port is blocked keeps leading (the other nodes cannot forward their clients' requests)",
    LargePacketLossIgnored = "a node whose links drop large packets keeps leading (heartbeats renew its lease, but it commits nothing)",
    BacklogIgnored = "a restarted node reports ready before it has caught up (stopping another node then stalls writes)",
    DiskQuotaDrops = "a disk quota rejects a publish without confirms instead of blocking it (the message is lost silently)",
    MirrorTakesWrites = "a read-only mirror accepts a client's record (it takes the offset of a record of the source)",
    MirrorClosesGaps = "readers count the offsets of copied batches (the records behind a gap get other offsets than at the source)",
    TokenExpiryIgnored = "a login does not check the token's expiry time (an old token still proves its user)",
    TokenAudienceIgnored = "a login does not check the token's audience (any service can replay the tokens that it receives)",
    OtherIssuersKeyAccepted = "the keys of all issuers verify a token (one issuer can impersonate the users of another)",
    CopyIgnoresReserve = "neither the planner nor a copy looks at the free disk space (a decommission fills every disk)",
    PausedTargetGivenUp = "an operation gives up a target node after a few missed heartbeats, and still reports success (a rebalance moves nothing)",
    ReadErrorIgnored = "a repeated EIO does not count as damage (consumers stall at a bad sector although other replicas are intact)",
    RecoveryPicksShortestLog = "a recovery continues a partition from its shortest surviving log (writes that a surviving disk held are lost)",
    RecoveryHidesLoss = "a recovery does not name the partitions that may have lost writes",
    RecoveryReusesOffsets = "a recovered log assigns its lost offsets again (a late acknowledgement settles a new message, and a reader misses one)",
    RecoveryTrustsCopy = "a recovery takes a half-made copy for a replica that lacks only the last writes",
    HealthOmitsLeaderless = "health does not report the partitions that have no leader",
    RepairWithoutDelay = "a repair starts as soon as a node is down (every restart copies the node's data)",
    RepairIgnoresWitnesses = "a repair starts for a node that only the controller's leader cannot hear",
    RepairCountsLeaderlessTime = "the time in which the controller had no leader counts toward a repair",
    RepairInMassFailure = "a repair starts while several nodes are down (a network split copies data)",
    RepairOfDrainedNode = "a repair starts for a node that is drained for maintenance",
    AutomationDuringUpgrade = "an automatic operation starts while the nodes run different releases",
    RepairOutlivesOutage = "a repair starts further moves after its node has returned",
    RepairIgnoresReplacement = "a repair starts further moves while the node's replacement asks to join",
    SilentReplacementWorks = "a replacement that has joined and died counts as a working node, so a repair starts while two nodes are down",
    RepairDropsRack = "a repair moves a replica into a rack that the partition already uses",
    RepairNeverStarts = "the replicas of a lost node are never rebuilt",
    RepairFillsDisk = "a repair fills a disk beyond 85% (the loss of one node blocks all publishers)",
    RepairedNodeStillFails = "a lost node counts as a failure while it has any replica (one topic with a single replica stops all later repairs)",
    EveryStartResetsDelay = "each start of a node begins the delay of its repair again (a node in a crash loop is never repaired)",
    CappedReplicationStays = "a log that took the default on one node keeps one replica when the cluster grows",
    RebalanceWithoutDelay = "a new node receives replicas as soon as it has joined",
    RebalanceBesideUnhealthyNode = "an automatic rebalance copies data while a node is slow or down",
    RebalanceFillsDisk = "an automatic rebalance fills a disk beyond 80%",
    RebalanceRepeats = "an automatic rebalance starts without a new node",
    PinIgnored = "an automatic rebalance moves a partition that an operator has placed",
    AutomaticCopiesUnlimited = "a node receives any number of large automatic copies at a time",
    MetadataThrottled = "the throttle of copies also delays the metadata of the nodes that do not vote (declarations time out)",
    CancelNotHeld = "the automation repeats at once what an operator has cancelled",
    AutomationIgnoresSwitch = "the automation moves replicas although it is disabled",
    LostVoterDropped = "a voter of the controller that stays down loses its seat although no node can take it",
    VotersGrowIntoOneRack = "the controller grows to five voters although three of them are in one rack",
    RaiseOvertakesBegin = "an initial node takes its new cluster for an old one and raises its level (a secure cluster starts open)",
}

impl Bug {
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| bug.name() == name)
    }
}

#[cfg(feature = "planted")]
static CHOSEN: std::sync::OnceLock<Bug> = std::sync::OnceLock::new();

/// Plants `bug` in this process; a second choice is ignored.
#[cfg(feature = "planted")]
pub fn plant(bug: Bug) {
    let _chosen_once = CHOSEN.set(bug);
}

/// Whether `bug` is planted.
#[cfg(feature = "planted")]
pub fn is(bug: Bug) -> bool {
    CHOSEN.get() == Some(&bug)
}

/// Whether `bug` is planted: never, without the feature.
#[cfg(not(feature = "planted"))]
pub const fn is(_: Bug) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_find_their_bugs() {
        assert!(Bug::ALL.iter().all(|bug| Bug::named(bug.name()) == Some(*bug) && !bug.text().is_empty()));
        assert_eq!(Bug::named("NoSuchBug"), None);
    }

    #[test]
    #[cfg(not(feature = "planted"))]
    fn nothing_is_planted_by_default() {
        assert!(!Bug::ALL.iter().any(|bug| is(*bug)));
    }
}
