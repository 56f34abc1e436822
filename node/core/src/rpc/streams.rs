//! What a gateway asks of a log's leader for readers and named cursors. These travel inside the requests of
//! `peer::queues`, from storage level 4 on. Invariant: repeating a call after a lost response loses nothing.
use std::collections::BTreeMap;
use std::ops::Range;

use model::cursor::ackset::Ranges;
use model::named::{Named, Report};
pub use model::stream::TrimStrategy;
use model::stream::{
    Claimed, ConsumerView, Contents, Count, CursorRef, DeletePolicy, DeleteResult, Delivered, Expiring, Id,
    NamedCursorView, Outline, Pending, Position, ReaderRef, Receipt, Renewal, Rules, StreamRefusal, StreamView, Terms,
    TrimPlan, TrimStep, Unsent, Usage,
};
use serde::{Deserialize, Serialize};
use wire::kafka::batch::Record;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    Describe,
    /// Answered by a page, whose batches are the parts of the response.
    Read(ReadRange),
    /// The records at these ascending offsets, as a page.
    Fetch(Vec<i64>),
    /// Answered within a short time, with whether a read or a take of this cursor may find more than it has seen.
    Wait {
        cursor: Option<String>,
        seen: ReadWatermark,
    },
    Trim(TrimRequest),
    Remove(Vec<Id>),
    SetLast(StreamCounters),
    /// The parts of the response are the views of the readers, as lists in JSON.
    Cursors,
    Open {
        name: String,
        token: u64,
        from: CursorStart,
    },
    Cursor(String, CursorCall),
    Usage,
    /// A page of those records of the span whose subject matches this pattern. It may be empty, though more are left.
    Search(ReadRange, String),
    /// As `Remove`, for records that the gateway has read.
    Erase(Vec<Position>),
    /// As `Open`.
    OpenWith {
        name: String,
        token: u64,
        from: CursorStart,
        rules: Named<Rules>,
    },
    /// Counts the subjects that match one of the patterns, at the beginning of the span. From storage level 5 on.
    Subjects {
        patterns: Vec<String>,
        span: Range<i64>,
    },
    /// From a leader to its followers, from storage level 5 on.
    Seen(Vec<ConsumerSeen>),
    /// As `Cursor`, behind a `Settle` of these receipts. Succeeds once both are committed. From storage level 5 on.
    AfterReceipts {
        name: String,
        receipts: Vec<Receipt>,
        call: CursorCall,
    },
    /// From storage level 5 on.
    Reader(ReaderCall),
    /// From storage level 5 on, as are all further ones.
    Lifetime(Expiring),
    Renew(Renewal),
    /// As `Remove`, with a result for each id.
    Delete(Vec<Id>, DeletePolicy),
    /// Changes nothing, and is answered with the trim's next step.
    PlanTrim(TrimRequest, DeletePolicy),
    TrimStep(TrimStep),
    /// The last record of each key, by its digest. The parts of the response are the values of those that exist.
    Keyed {
        keys: Vec<u128>,
        with_values: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyedRecord {
    pub offset: i64,
    pub lifetime: Lifetime,
}

/// How long a record or a log has to live. The default is for ever, without a deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lifetime {
    /// That of its deadline, which a renewal names.
    pub generation: u64,
    /// In ms since 1970; `None` for ever.
    pub at_ms: Option<i64>,
    /// It lives at least so long, by the leader's clocks. It may still be there at 0.
    pub left_ms: Option<i64>,
}

/// When a consumer last asked for messages and got none, in ms since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerSeen {
    pub cursor: CursorRef,
    pub consumer: String,
    pub at_ms: i64,
}

/// What only the readers of a stream need (ADR 029). They also answer the calls of a cursor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReaderCall {
    /// Below the offset `lasts_below`, the reader gets only the last record of each subject.
    Open {
        name: String,
        token: u64,
        from: i64,
        lasts_below: i64,
        rules: Named<Rules>,
    },
    /// Reads on behind what was sent, and leaves the reader where it is: the gateway's next note moves it.
    Pull {
        note: ReaderNote,
        take: TakeRequest,
        fit: ByteLimit,
    },
    Note(Vec<ReaderNote>),
    /// Answered within a short time with what has happened since the last answer.
    Wait {
        seen: Option<ReadersMark>,
        with_subjects: bool,
    },
}

/// What a gateway tells of a reader. It counts as a use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReaderNote {
    pub which: ReaderRef,
    /// The last message that the gateway has sent.
    pub sent: Delivered,
    /// Of the pull that begins, or else of the last one that has ended.
    pub token: u64,
    /// A client waits for messages.
    pub is_waiting: bool,
}

/// How far a gateway has followed a log for its readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadersMark {
    /// Drawn by each leader.
    pub epoch: u64,
    pub next: i64,
    /// The number of readers that have ended under that leader.
    pub ended: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadersNews {
    pub seen: ReadersMark,
    /// The subjects that were written; `None` if any reader may have news.
    pub subjects: Option<Vec<String>>,
    pub ended: Vec<ReaderRef>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CursorCall {
    Describe,
    /// The consumers whose names follow this one.
    Consumers {
        after: Option<String>,
    },
    Pending(PendingQuery),
    Take {
        take: TakeRequest,
        token: u64,
    },
    Claim {
        claim: ClaimRequest,
        token: u64,
    },
    Accept(Vec<Id>),
    Seek(CursorStart),
    /// Rules by name and value.
    Configure(Vec<(String, String)>),
    AddConsumer(String),
    RemoveConsumer(String),
    Revive(u64),
    /// Closes the cursor, but no successor of its name.
    Close {
        #[serde(rename = "born")]
        generation: u64,
    },
    /// A take from a cursor with leases.
    Pull {
        pull: Pull,
        token: u64,
    },
    /// Even without receipts it counts as a use of the cursor.
    Settle(Vec<Receipt>),
    Skip(Ranges),
    /// Replaces all rules of the cursor, but not those of a successor.
    SetRules {
        #[serde(rename = "born")]
        generation: u64,
        rules: Named<Rules>,
    },
    /// From storage level 5 on.
    GiveBack(Named<Unsent>),
    /// As `Settle`, but spares a successor. From storage level 5 on.
    SettleGeneration {
        generation: u64,
        receipts: Vec<Receipt>,
    },
    /// As `Take`, for a consumer that waits in the cursor's line if it gets too little. From storage level 5 on, as are
    /// the next three.
    TakeOrWait {
        take: TakeRequest,
        token: u64,
        waiter_id: WaiterId,
    },
    PullOrWait {
        pull: Pull,
        token: u64,
        waiter_id: WaiterId,
    },
    /// Keeps or adds these places, each with the count of messages that it wants. Answered within a short time with the
    /// gateway's places that have a turn, and at once if the line has no place of the gateway.
    AwaitWakeUps {
        gateway: u64,
        waiters: Vec<(WaiterId, usize)>,
    },
    Leave {
        gateway: u64,
        numbers: Vec<u64>,
    },
    /// As `Accept`, and deletes the records of the acknowledged messages. From storage level 5 on, as is the next.
    AcceptAndDelete(Vec<Id>, DeletePolicy),
    /// Claims the messages that have been idle longest.
    ClaimIdle {
        take: TakeRequest,
        min_idle_ms: i64,
        token: u64,
    },
    /// Pauses a cursor with leases, or resumes it; but no successor. From storage level 5 on.
    Pause {
        generation: u64,
        until_ms: Option<i64>,
    },
    /// Gives a share group's cursor a new start and new rules; but no successor. From storage level 5 on.
    Replace {
        generation: u64,
        from: CursorStart,
        rules: Named<Rules>,
    },
}

/// Names a place in the line of a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaiterId {
    /// Drawn at each start of a node.
    pub gateway: u64,
    pub number: u64,
    /// The consumer stays in line after a take that gives it a part of its count.
    pub wants_rest: bool,
}

/// A step of filling a stream from a backup. Each may be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoadStep {
    Begin(Named<Outline>),
    /// Ascending batches, each with its base offset in its header.
    Records(Vec<Vec<u8>>),
    End(Contents),
}

/// A place between two records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RangeBound {
    /// Before this offset, or at the nearer end of the log.
    Offset(i64),
    /// Before the first record whose id is this one or greater.
    Id(Id),
    /// Before the first record of this time or later, in ms since 1970.
    TimeMs(i64),
}

/// The records between two marks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRange {
    pub from: RangeBound,
    pub to: RangeBound,
    /// The most records of the page. It may have fewer, though more are left.
    pub count: usize,
    /// The page begins with the last record.
    pub backwards: bool,
    /// The leader asks its quorum first. A reader that would only wait for more can do without.
    pub confirmed: bool,
}

/// How far a log was when a read or a take looked at it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadWatermark {
    /// The offset of the next record.
    pub next: i64,
    /// The Raft index.
    pub applied: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrimRequest {
    pub keep: TrimStrategy,
    /// The trim acts on the log as it was when it ended before this offset.
    pub as_of: Option<i64>,
    /// The log start moves to a multiple of this, unless every record goes.
    pub block: u64,
    /// The most offsets to trim.
    pub limit: Option<u64>,
}

/// New counters for a stream; see `StreamView`. `id` must not be below the id of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamCounters {
    pub id: Id,
    pub added: Option<u64>,
    pub removed: Option<Id>,
}

/// Where a cursor begins or goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CursorStart {
    /// Behind this id, which may lie beyond the log's end. `read` is `Progress::read`.
    After {
        id: Id,
        read: Option<u64>,
    },
    Offset(i64),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingQuery {
    /// Both ends are included.
    pub from: Id,
    pub to: Id,
    pub consumer: Option<String>,
    pub min_idle_ms: i64,
    pub count: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeRequest {
    pub consumer: String,
    /// The most messages. The take may give fewer, though more are unread.
    pub count: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pull {
    pub take: TakeRequest,
    pub fit: ByteLimit,
    /// A digest of the cursor's note, as the gateway knows it.
    pub note: u128,
}

/// How many bytes a take may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ByteLimit {
    pub bytes: usize,
    /// What a message counts besides its record: `DELIVERY_BYTES`, and the names of its stream and its cursor.
    pub overhead: usize,
    /// Otherwise the first message passes whatever its size.
    pub is_strict: bool,
}

/// What a pull has got besides its page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leased {
    /// One for each record of the page.
    pub deliveries: Vec<DeliveryNumbers>,
    /// The messages that are left unread. With a filter it is an upper bound, and 0 exactly if none matches.
    pub unread: u64,
    /// The offsets of the messages that have died, because they were due after their last delivery.
    pub dead: Vec<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryNumbers {
    /// Which delivery of its message this is, and which of its cursor; both from 1 on.
    pub count: u64,
    pub sequence: u64,
}

/// Why a pull gets nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PullError {
    #[error("the cursor's configuration was changed")]
    Reconfigured,
    #[error("the next message is larger than the requested byte limit")]
    TooLarge,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimRequest {
    pub consumer: String,
    pub of: ClaimTarget,
    pub terms: Terms,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClaimTarget {
    Ids(Vec<Id>),
    /// Up to `count` messages from the id `from` on, among the next `looks` pending ones.
    Scan {
        from: Id,
        count: usize,
        looks: usize,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Stream(StreamView),
    /// To Read, Fetch and Take.
    Page(Packed),
    Woken(bool),
    Changed(u64),
    /// To Cursors, and with one element to a cursor's Describe.
    Cursors(Report<Vec<NamedCursorView>>),
    Consumers(Vec<ConsumerView>),
    Pending(Vec<Pending>),
    /// With the id at which a scan goes on.
    Claimed(Claimed, Option<Id>),
    Usage(Report<Usage>),
    Pulled(Packed, Leased),
    Subjects(Report<SubjectCounts>),
    /// The numbers of places.
    WakeUps(Vec<u64>),
    News(ReadersNews),
    /// `None` if the record is gone.
    Lifetime(Report<Option<Lifetime>>),
    Deleted(Vec<DeleteResult>),
    TrimPlan(TrimPlan),
    IdleClaimed(IdleClaim),
    Keyed(Report<Vec<Option<KeyedRecord>>>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdleClaim {
    /// The longest idle first.
    pub messages: Vec<IdleMessage>,
    /// If there are none, the time until another claim may find one.
    pub wait_ms: u64,
}

/// A message as it was before its claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdleMessage {
    pub position: Position,
    pub idle_ms: i64,
    pub deliveries: u64,
}

/// The subjects in a part of a span.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubjectCounts {
    pub subjects: BTreeMap<String, SubjectCount>,
    /// The offsets that are left to count.
    pub rest: Range<i64>,
}

/// How many records a subject has, and the offset of the last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubjectCount {
    pub count: u64,
    pub last: i64,
}

impl SubjectCount {
    pub fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.last = self.last.max(other.last);
    }
}

/// A page on its way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Packed {
    /// Each with the index of the part that holds its batch.
    pub records: Vec<(Position, u32)>,
    /// The offsets that the page has left out.
    pub rest: Range<i64>,
    /// The most records among them.
    pub left: u64,
    pub seen: ReadWatermark,
    /// The records as the leader has parsed them. They reach only a gateway on the leader's node.
    #[serde(skip)]
    pub parsed: Vec<Record>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CallError {
    /// Nothing was done, or the outcome is unknown: ask again.
    #[error("the log's leader is changing")]
    #[serde(rename = "Again")]
    Retry,
    #[error(transparent)]
    Refused(#[from] StreamRefusal),
    #[error("the log's leader already has {0} cursors: remove a cursor, or raise limits.cursors_max")]
    CursorsMax(usize),
    #[error(transparent)]
    NotPulled(#[from] PullError),
}

impl Call {
    /// Whether the call names a cursor or a consumer that cannot exist.
    pub fn has_long_name(&self) -> bool {
        let (cursor, consumer) = match self {
            Self::Open { name, .. } | Self::OpenWith { name, .. } | Self::Wait { cursor: Some(name), .. } => {
                (name, None)
            }
            Self::Cursor(name, call) | Self::AfterReceipts { name, call, .. } => (name, call.consumer()),
            Self::Reader(ReaderCall::Open { name, .. }) => (name, None),
            _ => return false,
        };
        consumer.into_iter().chain([cursor]).any(|name| name.len() > model::limits::CURSOR_NAME_BYTES_MAX)
    }
}

impl CursorCall {
    /// Whether only a group makes this call, which is a cursor without leases. The leader refuses it for any other
    /// cursor with `StreamRefusal::Exists`, which the gateways of every release understand.
    pub(crate) fn is_for_group(&self) -> bool {
        match self {
            Self::Take { .. } | Self::Accept(_) | Self::AddConsumer(_) | Self::RemoveConsumer(_) => true,
            Self::Seek(to) => matches!(to, CursorStart::After { .. }),
            // At storage level 4, such a claim gives back the unsent messages of a pull.
            Self::Claim { claim, .. } => !(claim.terms.own_only && matches!(claim.terms.count, Count::Set(_))),
            Self::Describe | Self::Consumers { .. } | Self::Pending(_) => false,
            Self::Configure(_) | Self::Revive(_) | Self::Close { .. } | Self::GiveBack(_) => false,
            Self::Pull { .. } | Self::Settle(_) | Self::Skip(_) | Self::SetRules { .. } => false,
            Self::SettleGeneration { .. } => false,
            Self::TakeOrWait { .. } => true,
            Self::AcceptAndDelete(..) | Self::ClaimIdle { .. } => true,
            Self::PullOrWait { .. } | Self::AwaitWakeUps { .. } | Self::Leave { .. } => false,
            Self::Pause { .. } | Self::Replace { .. } => false,
        }
    }

    pub(crate) fn waiter_id(&self) -> Option<WaiterId> {
        match self {
            Self::TakeOrWait { waiter_id, .. } | Self::PullOrWait { waiter_id, .. } => Some(*waiter_id),
            _ => None,
        }
    }

    pub(crate) fn consumer(&self) -> Option<&String> {
        match self {
            Self::Take { take, .. } | Self::Pull { pull: Pull { take, .. }, .. } => Some(&take.consumer),
            Self::TakeOrWait { take, .. } | Self::PullOrWait { pull: Pull { take, .. }, .. } => Some(&take.consumer),
            Self::ClaimIdle { take, .. } => Some(&take.consumer),
            Self::Claim { claim, .. } => Some(&claim.consumer),
            Self::Pending(query) => query.consumer.as_ref(),
            Self::AddConsumer(name) | Self::RemoveConsumer(name) => Some(name),
            _ => None,
        }
    }
}

impl ByteLimit {
    /// An estimate of what a delivery counts besides its record and the names in its reply subject.
    pub const DELIVERY_BYTES: usize = 80;
}

impl RangeBound {
    pub const START: RangeBound = RangeBound::Offset(0);
    pub const END: RangeBound = RangeBound::Offset(i64::MAX);

    /// Behind the record with this id.
    pub fn after(id: Id) -> RangeBound {
        id.next().map_or(RangeBound::END, RangeBound::Id)
    }
}

impl ReadRange {
    /// Up to `count` records from a mark on, for a reader that waits if there are none.
    pub fn tail(from: RangeBound, count: usize) -> ReadRange {
        ReadRange { from, to: RangeBound::END, count, backwards: false, confirmed: false }
    }

    /// The same span for the next page, given the `rest` of the last.
    #[must_use]
    pub fn within(self, rest: &Range<i64>) -> ReadRange {
        ReadRange { from: RangeBound::Offset(rest.start), to: RangeBound::Offset(rest.end), confirmed: false, ..self }
    }
}
