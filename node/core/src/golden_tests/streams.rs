//! What gateways ask of leaders for readers and named cursors, and the answers.
use model::cursor::ackset::Ranges;
use model::named::{Named, Report};
use model::stream::{
    Claimed, ConsumerView, CursorView, Delivered, Id, IdRefusal, LeasesView, Pending, Position, Progress, Receipt,
    Refusal, Rules, StreamView, Terms, Unmet, Usage, Verdict,
};

use super::{check, pin, variants};
use crate::peer::streams::{
    Call, Claim, Claimable, CursorCall, Delivery, Fit, Keep, Last, Leased, Mark, NotPulled, Outcome, Packed,
    PendingQuery, Pull, Seen, Span, Start, Take, Trim, Unserved,
};

const NOW: i64 = 1_700_000_000_000;
const TOKEN: u64 = u64::MAX / 3;
const ID: Id = Id { ms: NOW as u64, seq: 301 };
pub(super) const AT: Position = Position { offset: 300, id: ID };
const SEEN: Seen = Seen { next: 301, applied: 70_000 };

fn name() -> String {
    "workers".to_owned()
}

#[test]
fn calls() {
    check("17/stream-calls", |golden| {
        let trim = |keep| Call::Trim(Trim { keep, as_of: Some(301), block: 100, limit: Some(10_000) });
        let back = Span { to: Mark::TimeMs(NOW), backwards: true, ..Span::tail(Mark::Id(ID), 100) };
        variants!(golden, Call {
            Describe: Call::Describe;
            Read: Call::Read(Span::tail(Mark::START, 100)), Call::Read(back);
            Fetch: Call::Fetch(vec![5, 300]);
            Wait: Call::Wait { cursor: Some(name()), seen: SEEN };
            Trim: trim(Keep::Newest(1_000)), trim(Keep::From(ID));
            Remove: Call::Remove(vec![ID]);
            SetLast: Call::SetLast(Last { id: ID, added: Some(301), removed: Some(Id::ZERO) });
            Cursors: Call::Cursors;
            Open: Call::Open { name: name(), token: TOKEN, from: Start::After { id: ID, read: Some(301) } };
            Cursor: Call::Cursor(name(), CursorCall::Describe);
            Usage: Call::Usage;
            Search: Call::Search(back, "orders.>".to_owned());
            Erase: Call::Erase(vec![AT]);
            OpenWith: Call::OpenWith { name: name(), token: TOKEN, from: Start::Offset(300), rules: Named::default() };
        });

        let claim =
            |of| CursorCall::Claim { claim: Claim { consumer: name(), of, terms: Terms::default() }, token: TOKEN };
        let pending = PendingQuery { from: ID, to: Id::MAX, consumer: Some(name()), min_idle_ms: 60_000, count: 10 };
        let fit = Fit { bytes: 1 << 20, overhead: 300, is_strict: true };
        let pull = Pull { take: Take { consumer: name(), count: 100 }, fit, note: 1 << 127 | 2 };
        variants!(golden, CursorCall {
            Describe: CursorCall::Describe;
            Consumers: CursorCall::Consumers { after: Some(name()) };
            Pending: CursorCall::Pending(pending);
            Take: CursorCall::Take { take: Take { consumer: name(), count: 100 }, token: TOKEN };
            Claim: claim(Claimable::Ids(vec![ID])), claim(Claimable::Scan { from: ID, count: 100, looks: 1_000 });
            Accept: CursorCall::Accept(vec![ID]);
            Seek: CursorCall::Seek(Start::Offset(300));
            Configure: CursorCall::Configure(vec![("pins".to_owned(), "true".to_owned())]);
            AddConsumer: CursorCall::AddConsumer(name());
            RemoveConsumer: CursorCall::RemoveConsumer(name());
            Revive: CursorCall::Revive(300);
            Close: CursorCall::Close { born: 70_000 };
            Pull: CursorCall::Pull { pull: pull.clone(), token: TOKEN };
            Settle: CursorCall::Settle(vec![Receipt { offset: 300, deliveries: 2, verdict: Verdict::Accept }]);
            Skip: CursorCall::Skip(Ranges::of([(5, 300)]));
            SetRules: CursorCall::SetRules { born: 70_000, rules: Named::default() };
        });
    });
}

fn cursor() -> CursorView {
    CursorView {
        name: name(),
        born: 70_000,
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

fn cursor_with_leases() -> CursorView {
    let (delivered, floor) = (Delivered { sequence: 302, next: 301 }, Delivered { sequence: 4, next: 5 });
    CursorView { leases: LeasesView { delivered, floor, redelivered: 1, active_ms: Some(NOW) }, ..cursor() }
}

#[test]
fn outcomes() {
    check("17/stream-outcomes", |golden| {
        let stream =
            StreamView { start: 5, next: 301, length: 290, last: ID, last_removed: Id::ZERO, added: 301, cursors: 2 };
        let page = || Packed { records: vec![(AT, 1)], rest: 301..400, left: 98, seen: SEEN };
        let usage =
            Usage { view: stream, version: 2, bytes: 300, keys: Some(5), first_ms: Some(5), last_ms: Some(NOW) };
        let leased = Leased { deliveries: vec![Delivery { count: 2, sequence: 302 }], unread: 98, dead: vec![5] };
        variants!(golden, Outcome {
            Stream: Outcome::Stream(stream);
            Page: Outcome::Page(page());
            Woken: Outcome::Woken(true);
            Changed: Outcome::Changed(300);
            Cursors: Outcome::Cursors(Report(vec![cursor()])), Outcome::Cursors(Report(vec![cursor_with_leases()]));
            Consumers: Outcome::Consumers(vec![ConsumerView { name: name(), pending: 2, seen_ms: NOW, active_ms: None }]);
            Pending: Outcome::Pending(vec![Pending { position: AT, consumer: name(), delivered_ms: NOW, deliveries: 2 }]);
            Claimed: Outcome::Claimed(Claimed { messages: vec![AT], dropped: vec![ID] }, Some(ID));
            Usage: Outcome::Usage(Report(usage));
            Pulled: Outcome::Pulled(page(), leased.clone());
        });
        variants!(golden, Unserved {
            Again: Unserved::Again;
            Refused: Unserved::Refused(Refusal::Exists);
            CursorsMax: Unserved::CursorsMax(50_000);
            NotPulled: Unserved::NotPulled(NotPulled::Reconfigured), Unserved::NotPulled(NotPulled::TooLarge);
        });
        variants!(golden, Refusal {
            NoCursor: Refusal::NoCursor;
            Exists: Refusal::Exists;
            TooManyCursors: Refusal::TooManyCursors;
            LongName: Refusal::LongName;
            CursorFull: Refusal::CursorFull;
            LogFull: Refusal::LogFull;
            StreamFull: Refusal::StreamFull;
            NotOwnTopic: Refusal::NotOwnTopic;
            Id: Refusal::Id(IdRefusal::Exhausted);
            Invalid: Refusal::Invalid(model::cursor::ackset::Refusal::OutOfRange);
        });
        variants!(golden, IdRefusal {
            NotGreater: IdRefusal::NotGreater;
            Exhausted: IdRefusal::Exhausted;
            NotOwnTopic: IdRefusal::NotOwnTopic;
            StreamFull: IdRefusal::StreamFull;
            Unmet: IdRefusal::Unmet(Unmet::Sealed);
        });
        variants!(golden, Unmet {
            Duplicate: Unmet::Duplicate(300);
            Unexpected: Unmet::Unexpected(300);
            UnexpectedOnce: Unmet::UnexpectedOnce;
            Unchecked: Unmet::Unchecked;
            MessagesMax: Unmet::MessagesMax;
            BytesMax: Unmet::BytesMax;
            PerKeyMax: Unmet::PerKeyMax;
            KeysMax: Unmet::KeysMax;
            NeedsKey: Unmet::NeedsKey;
            Sealed: Unmet::Sealed;
        });
    });
}
