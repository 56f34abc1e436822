//! The requests that gateways send to leaders for readers and named cursors, and the responses.
use model::cursor::ackset::Ranges;
use model::named::{Named, Report};
use model::stream::{
    Claimed, Condition, ConsumerConflict, ConsumerView, Contents, CursorRef, DeletePolicy, DeleteResult, Delivered,
    Expiring, Id, IdRejection, KeyEnd, LeaseVerdict, LeasesView, NamedCursorView, Outline, Pending, Position, Progress,
    ReaderRef, Receipt, Renewal, Replaces, Rules, StreamRejection, StreamView, Terms, TrimPlan, TrimStep, Ttl,
    UnmetCondition, Unsent, Usage,
};
use storage::codec;

use super::{Golden, check, pin, variants};
use crate::rpc::streams::{
    ByteLimit, Call, CallError, ClaimRequest, ClaimTarget, ConsumerSeen, CursorCall, CursorStart, DeliveryNumbers,
    IdleClaim, IdleMessage, KeyedRecord, Leased, Lifetime, LoadStep, Outcome, Packed, PendingQuery, Pull, PullError,
    RangeBound, ReadRange, ReadWatermark, ReaderCall, ReaderNote, ReadersMark, ReadersNews, StreamCounters,
    SubjectCount, SubjectCounts, TakeRequest, TrimRequest, TrimStrategy, WaiterId,
};

const NOW: i64 = 1_700_000_000_000;
const TOKEN: u64 = u64::MAX / 3;
const ID: Id = Id { ms: NOW as u64, seq: 301 };
pub(super) const AT: Position = Position { offset: 300, id: ID };
const SEEN: ReadWatermark = ReadWatermark { next: 301, applied: 70_000 };
const WAITER_ID: WaiterId = WaiterId { gateway: TOKEN, number: 300, wants_rest: true };
const MARK: ReadersMark = ReadersMark { epoch: TOKEN, next: 301, ended: 2 };
const STREAM: StreamView =
    StreamView { start: 5, next: 301, length: 290, last: ID, last_removed: Id::ZERO, added: 301, cursors: 2 };

fn name() -> String {
    "workers".to_owned()
}

fn trim_step() -> TrimStep {
    TrimStep { ranges: Ranges::of([(5, 300)]), policy: DeletePolicy::OnlyAcknowledged, keep: 7, end: 301 }
}

#[test]
fn calls() {
    check("17/stream-calls", |golden| {
        let trim = |keep| Call::Trim(TrimRequest { keep, as_of: Some(301), block: 100, limit: Some(10_000) });
        let back =
            ReadRange { to: RangeBound::TimeMs(NOW), backwards: true, ..ReadRange::tail(RangeBound::Id(ID), 100) };
        let seen = ConsumerSeen { cursor: CursorRef { number: 1, generation: 70_000 }, consumer: name(), at_ms: NOW };
        let whole = TrimRequest { keep: TrimStrategy::Newest(7), as_of: None, block: 1, limit: None };
        variants!(golden, Call {
            Describe: Call::Describe;
            Subjects: Call::Subjects { patterns: vec!["orders.>".to_owned()], span: 5..301 };
            Read: Call::Read(ReadRange::tail(RangeBound::START, 100)), Call::Read(back);
            Fetch: Call::Fetch(vec![5, 300]);
            Wait: Call::Wait { cursor: Some(name()), seen: SEEN };
            Trim: trim(TrimStrategy::Newest(1_000)), trim(TrimStrategy::From(ID));
            Remove: Call::Remove(vec![ID]);
            SetLast: Call::SetLast(StreamCounters { id: ID, added: Some(301), removed: Some(Id::ZERO) });
            Cursors: Call::Cursors;
            Open: Call::Open { name: name(), token: TOKEN, from: CursorStart::After { id: ID, read: Some(301) } };
            Cursor: Call::Cursor(name(), CursorCall::Describe);
            Usage: Call::Usage;
            Search: Call::Search(back, "orders.>".to_owned());
            Erase: Call::Erase(vec![AT]);
            OpenWith: Call::OpenWith { name: name(), token: TOKEN, from: CursorStart::Offset(300), rules: Named::default() };
            Seen: Call::Seen(vec![seen.clone()]);
            AfterReceipts: Call::AfterReceipts { name: name(), receipts: Vec::new(), call: CursorCall::Describe };
            Reader: Call::Reader(ReaderCall::Note(Vec::new()));
            Lifetime: Call::Lifetime(Expiring::Record(300)), Call::Lifetime(Expiring::Log);
            Renew: Call::Renew(Renewal { of: Expiring::Log, seen: 301, token: TOKEN, ttl_ms: Some(60_000) });
            Delete: Call::Delete(vec![ID], DeletePolicy::KeepPending);
            PlanTrim: Call::PlanTrim(whole, DeletePolicy::DropPending);
            TrimStep: Call::TrimStep(trim_step());
            Keyed: Call::Keyed { keys: vec![u128::MAX / 3], with_values: true };
            Totals: Call::Totals;
            WitnessedSearch: Call::WitnessedSearch(back, "orders.7".to_owned(), Some(raft::Witness {
                replica: model::ReplicaId::new(model::NodeId(2), 1),
                term: 300,
            }));
        });
        cursor_calls(golden);
    });
}

fn cursor_calls(golden: &mut Golden) {
    let claim =
        |of| CursorCall::Claim { claim: ClaimRequest { consumer: name(), of, terms: Terms::default() }, token: TOKEN };
    let pending = PendingQuery { from: ID, to: Id::MAX, consumer: Some(name()), min_idle_ms: 60_000, count: 10 };
    let fit = ByteLimit { bytes: 1 << 20, overhead: 300, is_strict: true };
    let pull = Pull { take: TakeRequest { consumer: name(), count: 100 }, fit, note: 1 << 127 | 2 };
    let from = CursorStart::Offset(300);
    variants!(golden, CursorCall {
        Describe: CursorCall::Describe;
        Consumers: CursorCall::Consumers { after: Some(name()) };
        Pending: CursorCall::Pending(pending);
        Take: CursorCall::Take { take: TakeRequest { consumer: name(), count: 100 }, token: TOKEN };
        Claim: claim(ClaimTarget::Ids(vec![ID])), claim(ClaimTarget::Scan { from: ID, count: 100, looks: 1_000 });
        Accept: CursorCall::Accept(vec![ID]);
        Seek: CursorCall::Seek(CursorStart::Offset(300));
        Configure: CursorCall::Configure(vec![("pins".to_owned(), "true".to_owned())]);
        AddConsumer: CursorCall::AddConsumer(name());
        RemoveConsumer: CursorCall::RemoveConsumer(name());
        Revive: CursorCall::Revive(300);
        Close: CursorCall::Close { generation: 70_000 };
        Pull: CursorCall::Pull { pull: pull.clone(), token: TOKEN };
        Settle: CursorCall::Settle(vec![Receipt { offset: 300, deliveries: 2, verdict: LeaseVerdict::Accept }]);
        Skip: CursorCall::Skip(Ranges::of([(5, 300)]));
        SetRules: CursorCall::SetRules { generation: 70_000, rules: Named::default() };
        GiveBack: CursorCall::GiveBack(Named(Unsent { token: TOKEN, from: 300 }));
        SettleGeneration: CursorCall::SettleGeneration { generation: 70_000, receipts: Vec::new() };
        TakeOrWait as TakeInLine: CursorCall::TakeOrWait { take: pull.take.clone(), token: TOKEN, waiter_id: WAITER_ID };
        PullOrWait as PullInLine: CursorCall::PullOrWait { pull: pull.clone(), token: TOKEN, waiter_id: WAITER_ID };
        AwaitWakeUps as AwaitTurns: CursorCall::AwaitWakeUps { gateway: TOKEN, waiters: vec![(WAITER_ID, 500)] };
        Leave: CursorCall::Leave { gateway: TOKEN, numbers: vec![5, 300] };
        AcceptAndDelete: CursorCall::AcceptAndDelete(vec![ID], DeletePolicy::OnlyAcknowledged);
        ClaimIdle: CursorCall::ClaimIdle { take: pull.take.clone(), min_idle_ms: 60_000, token: TOKEN };
        Pause: CursorCall::Pause { generation: 70_000, until_ms: Some(NOW) };
        Replace: CursorCall::Replace { generation: 70_000, from, rules: Named::default() };
    });
}

fn reader() -> ReaderRef {
    ReaderRef { name: name(), generation: 70_000 }
}

#[test]
fn calls_for_readers() {
    check("18/reader-calls", |golden| {
        let sent = Delivered { sequence: 302, next: 301 };
        let note = || ReaderNote { which: reader(), sent, token: TOKEN, is_waiting: true };
        let fit = ByteLimit { bytes: 1 << 20, overhead: 300, is_strict: true };
        variants!(golden, ReaderCall {
            Open: ReaderCall::Open { name: name(), token: TOKEN, from: 5, lasts_below: 300, rules: Named::default() };
            Pull: ReaderCall::Pull { note: note(), take: TakeRequest { consumer: name(), count: 100 }, fit };
            Note: ReaderCall::Note(vec![note()]);
            Wait: ReaderCall::Wait { seen: Some(MARK), with_subjects: true };
        });
    });
}

fn cursor() -> NamedCursorView {
    NamedCursorView {
        name: name(),
        generation: 70_000,
        rules: Rules { pins: true, ..Rules::default() },
        progress: Progress {
            after: Id::ZERO,
            sought: 5,
            last: ID,
            read: Some(301),
            acknowledged: 250,
            lost: 3,
            revived: 4,
        },
        unread: 1,
        oldest: Some(5),
        pending: 2,
        pending_without_record: 1,
        pending_ids: Some((ID, ID)),
        dead: 6,
        dead_pending: 4,
        revivable: 5,
        consumers: 3,
        leases: LeasesView::default(),
    }
}

fn cursor_with_leases() -> NamedCursorView {
    let (delivered, floor) = (Delivered { sequence: 302, next: 301 }, Delivered { sequence: 4, next: 5 });
    NamedCursorView {
        leases: LeasesView { delivered, floor, redelivered: 1, active_ms: Some(NOW), is_reader: false },
        ..cursor()
    }
}

#[test]
fn usage_with_transactions() {
    let usage =
        Usage { view: STREAM, version: 0, bytes: 0, keys: None, first_ms: None, last_ms: None, has_transactions: true };
    check("18/usage-with-transactions", |golden| pin(golden, "Usage", &Report(usage)));
}

#[test]
fn outcomes() {
    check("17/stream-outcomes", |golden| {
        let page = || Packed { records: vec![(AT, 1)], rest: 301..400, left: 98, seen: SEEN, parsed: Vec::new() };
        let usage = Usage {
            view: STREAM,
            version: 2,
            bytes: 300,
            keys: Some(5),
            first_ms: Some(5),
            last_ms: Some(NOW),
            has_transactions: false,
        };
        let leased =
            Leased { deliveries: vec![DeliveryNumbers { count: 2, sequence: 302 }], unread: 98, dead: vec![5] };
        let subjects = [("orders.eu".to_owned(), SubjectCount { count: 2, last: 300 })].into();
        let idle = IdleMessage { position: AT, idle_ms: 60_000, deliveries: 2 };
        variants!(golden, Outcome {
            Stream: Outcome::Stream(STREAM);
            Page: Outcome::Page(page());
            Woken: Outcome::Woken(true);
            Subjects: Outcome::Subjects(Report(SubjectCounts { subjects, rest: 301..400 }));
            Changed: Outcome::Changed(300);
            Cursors: Outcome::Cursors(Report(vec![cursor()])), Outcome::Cursors(Report(vec![cursor_with_leases()]));
            Consumers: Outcome::Consumers(vec![ConsumerView { name: name(), pending: 2, seen_ms: NOW, active_ms: None }]);
            Pending: Outcome::Pending(vec![Pending { position: AT, consumer: name(), delivered_ms: NOW, deliveries: 2 }]);
            Claimed: Outcome::Claimed(Claimed { messages: vec![AT], dropped: vec![ID] }, Some(ID));
            Usage: Outcome::Usage(Report(usage));
            Pulled: Outcome::Pulled(page(), leased.clone());
            WakeUps as Turns: Outcome::WakeUps(vec![5, 300]);
            News: Outcome::News(ReadersNews { seen: MARK, subjects: Some(vec![name()]), ended: vec![reader()] });
            Lifetime: Outcome::Lifetime(Report(Some(Lifetime { generation: TOKEN, at_ms: Some(NOW), left_ms: Some(300) })));
            Deleted: Outcome::Deleted(vec![DeleteResult::NotFound, DeleteResult::Deleted, DeleteResult::Needed]);
            TrimPlan: Outcome::TrimPlan(TrimPlan { step: trim_step(), count: 295, has_more: true });
            IdleClaimed: Outcome::IdleClaimed(IdleClaim { messages: vec![idle], wait_ms: 300 });
            Keyed: Outcome::Keyed(Report(vec![None, Some(KeyedRecord { offset: 300, lifetime: Lifetime::default() })]));
        });
        variants!(golden, CallError as Unserved {
            Retry as Again: CallError::Retry;
            Refused: CallError::Refused(StreamRejection::Exists);
            CursorsMax: CallError::CursorsMax(50_000);
            NotPulled: CallError::NotPulled(PullError::Reconfigured), CallError::NotPulled(PullError::TooLarge);
        });
        variants!(golden, StreamRejection as Refusal {
            NoCursor: StreamRejection::NoCursor;
            Exists: StreamRejection::Exists;
            TooManyCursors: StreamRejection::TooManyCursors;
            LongName: StreamRejection::LongName;
            CursorFull: StreamRejection::CursorFull;
            LogFull: StreamRejection::LogFull;
            StreamFull: StreamRejection::StreamFull;
            NotOwnTopic: StreamRejection::NotOwnTopic;
            Id: StreamRejection::Id(IdRejection::Exhausted);
            Invalid: StreamRejection::Invalid(model::cursor::ackset::AckSetRejection::OutOfRange);
            Conflict: StreamRejection::Conflict(ConsumerConflict::Overlap);
            NotHeld: StreamRejection::NotHeld;
            Mirror: StreamRejection::Mirror(model::mirror::MirrorRejection::NotMirror);
        });
        variants!(golden, ConsumerConflict {
            ConsumersMax: ConsumerConflict::ConsumersMax;
            Unfiltered: ConsumerConflict::Unfiltered;
            Overlap: ConsumerConflict::Overlap;
        });
        rejections_of_appends(golden);
    });
}

fn rejections_of_appends(golden: &mut Golden) {
    variants!(golden, IdRejection as IdRefusal {
        NotGreater: IdRejection::NotGreater;
        Exhausted: IdRejection::Exhausted;
        NotOwnTopic: IdRejection::NotOwnTopic;
        StreamFull: IdRejection::StreamFull;
        Unmet: IdRejection::Unmet(UnmetCondition::Sealed);
    });
    variants!(golden, UnmetCondition as Unmet {
        Duplicate: UnmetCondition::Duplicate(300);
        Unexpected: UnmetCondition::Unexpected(300);
        WrongLastMessageId as UnexpectedOnce: UnmetCondition::WrongLastMessageId;
        Unchecked: UnmetCondition::Unchecked;
        MessagesMax: UnmetCondition::MessagesMax;
        BytesMax: UnmetCondition::BytesMax;
        PerKeyMax: UnmetCondition::PerKeyMax;
        KeysMax: UnmetCondition::KeysMax;
        NeedsKey: UnmetCondition::NeedsKey;
        Sealed: UnmetCondition::Sealed;
        Expired: UnmetCondition::Expired;
        Mirrored: UnmetCondition::Mirrored;
    });
}

#[test]
fn conditions() {
    let of_key = Some(KeyEnd { next: 300, checked: 301 });
    let plain = Condition { key: Some(1 << 127 | 2), expected_offset: Some(5), of_key, ..Condition::default() };
    for replaces in [Replaces::Nothing, Replaces::Key, Replaces::All] {
        let released = (plain.key, replaces, plain.expected_offset, plain.expected_last_message_id, of_key);
        assert_eq!(codec::encode(&Condition { replaces, ..plain }), codec::encode(&released));
    }

    check("18/conditions", |golden| {
        for (name, ttl) in [("None", None), ("Ms", Some(Ttl::Ms(300))), ("Never", Some(Ttl::Never))] {
            pin(golden, name, &Condition { ttl, ..plain });
        }
        pin(golden, "Keep", &Condition { replaces: Replaces::Key, ttl: Some(Ttl::Keep), ..plain });
    });
}

#[test]
fn load_steps() {
    check("18/load-steps", |golden| {
        let outline = Outline { start: 5, next: 301, max_timestamp: NOW, max_timestamp_offset: 300 };
        variants!(golden, LoadStep {
            Begin: LoadStep::Begin(Named(outline));
            Records: LoadStep::Records(vec![vec![1, 2, 3]]);
            End: LoadStep::End(Contents::default());
        });
    });
}
