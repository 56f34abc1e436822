//! The commands and rows of streams and named cursors.

use model::cursor::Once;
use model::cursor::ackset::{self, Chunk, Ranges};
use model::machine::Write;
use model::mirror::{MirrorPhase, MirrorRejection};
use model::named::Named;
use model::stream::{Account, LedgerCommand, LedgerHead, LedgerKey, LedgerValue};
use model::stream::{
    Acknowledge, Acknowledgement, DeletePolicy, DeleteScope, Deletion, Replacement, ShareRules, TrimStep,
};
use model::stream::{
    Batch, Block, Change, Claim, Command, Consumer, Contents, Count, CursorRef, Deadline, DeadlineCommand, Delivered,
    Discard, Expiring, Head, Id, IdRange, Identity, Indexed, Key, Lease, LeaseVerdict, Leases, OrderedBy, Outline,
    OwnedRun, Owner, Part, Position, PositionRange, Progress, RangedTake, Reader, ReaderCommand, ReaderRef, Receipt,
    RecordSize, Renewal, RetentionPolicy, Row, Rules, Run, RunMember, Start, StreamLimits, Take, Terms, Unsent,
    Upgraded, Value, When,
};

use super::cursors::PLACE;
use super::{Golden, check, pin, variants};

const NOW: i64 = 1_700_000_000_000;
const TOKEN: u64 = u64::MAX / 3;
const ID: Id = Id { ms: NOW as u64, seq: 301 };
const AT: Position = Position { offset: 300, id: ID };
const HEAD: Head = Head { last: ID, last_removed: Id { ms: 5, seq: 0 }, added_before: -2 };
const START: Start = Start { offset: 300, after: ID, read: Some(299) };
const REJECTED: Acknowledgement = Acknowledgement { first: 5, last: 300, verdict: LeaseVerdict::Reject };

fn name() -> String {
    "workers".to_owned()
}

fn rules(ordered_by: OrderedBy) -> Rules {
    Rules {
        delivery_limit: Some(5),
        dead_letter_topic: Some("dead".to_owned()),
        ordered_by: Some(ordered_by),
        pins: true,
        leases: None,
        share: None,
    }
}

fn with_leases() -> Rules {
    let leases = Leases {
        ack_wait_ms: vec![1_000, 30_000],
        pending_max: 300,
        subjects: vec!["orders.>".to_owned()],
        is_cumulative: true,
        expires_ms: Some(5_000),
        pushes_to: Some("inbox.7".to_owned()),
        protocol_config: "note".to_owned(),
        consumers_max: None,
        paused_until_ms: None,
        adjusts_pending: false,
    };
    Rules { leases: Some(Box::new(leases)), ..Rules::default() }
}

fn shared() -> Rules {
    let share = ShareRules {
        group_index: 70_000,
        reads_uncommitted: true,
        can_renew: true,
        letters_have_value: true,
        backoff: None,
    };
    Rules { share: Some(Box::new(share)), ..with_leases() }
}

pub(super) fn limits(discard: Discard, retention: RetentionPolicy) -> StreamLimits {
    StreamLimits {
        version: 2,
        messages: Some(300),
        bytes: Some(1 << 40),
        per_key: Some(5),
        age_ms: Some(60_000),
        window_ms: 120_000,
        discard,
        retention,
        is_indexed: true,
        is_sealed: true,
        ..StreamLimits::default()
    }
}

fn claim(delivered: When, count: Count) -> Change {
    let terms = Terms { min_idle_ms: 60_000, delivered, count, force: true, own_only: false };
    Change::Claim(Claim { consumer: name(), token: TOKEN, messages: vec![AT], terms })
}

#[test]
fn rules_that_adjust_pending_messages() {
    let leases = Leases { adjusts_pending: true, ..Leases::default() };
    let change = Change::Configure(Named(Rules { leases: Some(Box::new(leases)), ..Rules::default() }));
    check("6/adjusted-leases", |golden| {
        pin(golden, "Configure", &change);
    });
}

#[test]
fn rejections_of_a_mirror() {
    check("6/mirror-refusals", |golden| {
        variants!(golden, MirrorRejection as MirrorRefusal {
            NotMirror: MirrorRejection::NotMirror;
            Used: MirrorRejection::Used;
            Fenced: MirrorRejection::Fenced { epoch: 300 };
            WrongPhase: MirrorRejection::WrongPhase(MirrorPhase::Copying), MirrorRejection::WrongPhase(MirrorPhase::Open),
                MirrorRejection::WrongPhase(MirrorPhase::Frozen), MirrorRejection::WrongPhase(MirrorPhase::Released);
            WrongEnd: MirrorRejection::WrongEnd { end: 300 };
            Misplaced: MirrorRejection::Misplaced { offset: 300 };
            Full: MirrorRejection::Full;
        });
    });
}

#[test]
fn commands() {
    check("4/stream-commands", |golden| {
        pin(golden, "Batch", &Batch(vec![Command::Begin, Command::Begin]));
        let keep = |discard, retention| Command::Keep(Named(limits(discard, retention)));
        let outline = Outline { start: 5, next: 301, max_timestamp: NOW, max_timestamp_offset: 300 };
        let rows = vec![Row { key: Key::Head, value: Some(Value::Head(HEAD)) }];
        let delete = |scope, policy| Command::Delete(Deletion { ids: vec![ID], scope, policy });
        let pending = DeleteScope::Pending(CursorRef { number: 2, generation: 70_000 });
        let step = TrimStep { ranges: Ranges::of([(5, 300)]), policy: DeletePolicy::DropPending, keep: 7, end: 301 };
        variants!(golden, Command {
            Begin: Command::Begin;
            SetHead: Command::SetHead { head: HEAD, checked: 300 };
            Trim: Command::Trim { before: 300 };
            Remove: Command::Remove(vec![AT]);
            Open: Command::Open { name: name(), token: TOKEN, start: START, rules: Named(Rules::default()) };
            Change: Command::Change(CursorRef { number: 2, generation: 70_000 }, Change::Close);
            Keep: keep(Discard::Old, RetentionPolicy::Limits), keep(Discard::New, RetentionPolicy::WorkQueue), keep(Discard::NewPerKey, RetentionPolicy::Interest);
            Upgrade: Command::Upgrade;
            Evict: Command::Evict(Ranges::of([(5, 300)]));
            BeginLoad: Command::BeginLoad(Named(outline));
            EndLoad: Command::EndLoad(Contents { rows, recent: vec![Once { until: NOW, key: 3 }] });
            Reader: Command::Reader(ReaderCommand::Close(Vec::new()));
            Deadline: Command::Deadline(DeadlineCommand::Lift);
            Delete: delete(DeleteScope::Records(vec![AT]), DeletePolicy::KeepPending),
                delete(pending, DeletePolicy::OnlyAcknowledged);
            TrimStep: Command::TrimStep(step);
            Ledger: Command::Ledger(LedgerCommand::Start), Command::Ledger(LedgerCommand::Purge { before: Some(300) });
            Mirror: Command::Mirror(2, Named(model::mirror::MirrorChange::Begin));
            ExpireProducers: Command::ExpireProducers(300);
        });

        let take = Take { consumer: name(), token: TOKEN, skipped: Ranges::of([(5, 300)]), messages: vec![AT] };
        let messages = vec![PositionRange { first: AT, more: 9 }];
        let ranged = RangedTake { consumer: name(), token: TOKEN, skipped: Ranges::of([(5, 300)]), messages };
        let configure = |ordered_by| Change::Configure(Named(rules(ordered_by)));
        let verdicts = [
            LeaseVerdict::Accept,
            LeaseVerdict::Reject,
            LeaseVerdict::Release { delay_ms: 300 },
            LeaseVerdict::Renew,
            LeaseVerdict::Retire,
        ];
        variants!(golden, Change {
            Close: Change::Close;
            Configure: configure(OrderedBy::Key), configure(OrderedBy::RoutingKey), configure(OrderedBy::Header(name())),
                Change::Configure(Named(with_leases()));
            Seek: Change::Seek(START);
            AddConsumer: Change::AddConsumer(name());
            RemoveConsumer: Change::RemoveConsumer(name());
            Take: Change::Take(take);
            Claim: claim(When::Now, Count::Add), claim(When::MsAgo(5), Count::Keep), claim(When::At(NOW), Count::Set(7));
            Accept: Change::Accept(vec![ID]);
            Revive: Change::Revive(300);
            Letters: Change::Letters(ackset::Command::Sent { target: PLACE, through: 9 });
            Settle: Change::Settle(verdicts.map(|verdict| Receipt { offset: 300, deliveries: 2, verdict }).to_vec());
            Skip: Change::Skip(Ranges::of([(5, 300)]));
            GiveBack: Change::GiveBack(Named(Unsent { token: TOKEN, from: 300 }));
            TakeRanges: Change::TakeRanges(ranged);
            AcceptIds: Change::AcceptIds(vec![IdRange { first: ID, more: 300 }]);
            AcceptOffsets: Change::AcceptOffsets(Ranges::of([(5, 300)]));
            Pause: Change::Pause(Some(NOW));
            Acknowledge: Change::Acknowledge(Acknowledge { consumer: name(), ranges: vec![REJECTED] });
            Dismiss: Change::Dismiss(name());
            Recall: Change::Recall;
            Replace: Change::Replace(Named(Replacement { start: START, rules: shared() }));
        });
    });
}

#[test]
fn limits_with_ttls() {
    check("5/limits-with-ttls", |golden| {
        let before = limits(Discard::Old, RetentionPolicy::Limits);
        pin(
            golden,
            "Keep",
            &Command::Keep(Named(StreamLimits { allows_ttl: true, marker_ttl_ms: Some(1_000), ..before })),
        );
    });
}

fn reader() -> Reader {
    Reader { name: name(), generation: 70_000, token: TOKEN, rules: with_leases(), lasts_below: 300 }
}

#[test]
fn commands_of_readers() {
    check("5/reader-commands", |golden| {
        let which = || ReaderRef { name: name(), generation: 70_000 };
        let delivered = Delivered { sequence: 301, next: 300 };
        variants!(golden, ReaderCommand {
            Open: ReaderCommand::Open { reader: Box::new(Named(reader())), from: 5 };
            Advance: ReaderCommand::Advance(vec![(which(), delivered)]);
            Close: ReaderCommand::Close(vec![which()]);
            Promote: ReaderCommand::Promote { which: which(), delivered, skipped: Ranges::of([(5, 300)]) };
        });
    });
}

#[test]
fn commands_of_deadlines() {
    check("5/deadline-commands", |golden| {
        let renew = |of, ttl_ms| DeadlineCommand::Renew(Renewal { of, seen: 301, token: TOKEN, ttl_ms });
        variants!(golden, DeadlineCommand {
            Renew: renew(Expiring::Record(300), Some(60_000)), renew(Expiring::Log, None);
            Expire: DeadlineCommand::Expire(vec![301, TOKEN]);
            Lift: DeadlineCommand::Lift;
        });
    });
}

#[test]
fn keys() {
    /// Pins the row and its key.
    fn pin(golden: &mut Golden, name: &str, key: &Key) {
        let write = Write::Stream(Row { key: *key, value: None });
        golden.bytes(&format!("{name}, suffix"), &write.key().1);
        super::pin(golden, name, &write);
    }
    check("4/stream-keys", |golden| {
        let of = |part| Key::Cursor(2, part);
        variants!(golden, Key {
            Head: Key::Head;
            Run: Key::Run(300);
            Gone: Key::Gone(2);
            Original: Key::Original(1 << 127 | 2);
            Cost: Key::Cost;
            Sample: Key::Sample(300);
            Cursor: of(Part::Identity), of(Part::Progress), of(Part::Consumer(3)), of(Part::Owner(ID)), of(Part::Died(2)),
                of(Part::Set(ackset::Key::Dead(300))), of(Part::Delivered);
            Keeping: Key::Keeping;
            Block: Key::Block(300);
            Indexed: Key::Indexed(300);
            Upgraded: Key::Upgraded;
            Sizes: Key::Sizes(256);
            Reader: Key::Reader(300);
            ReaderAt: Key::ReaderAt(300);
            Deadline: Key::Deadline(301);
            Ledger: Key::Ledger(LedgerKey::Head), Key::Ledger(LedgerKey::Account(2)),
                Key::Ledger(LedgerKey::Marks(2, 300));
        });
    });
}

#[test]
fn values() {
    check("4/stream-values", |golden| {
        let identity = Identity { name: name(), generation: 70_000, token: TOKEN, rules: rules(OrderedBy::Key) };
        let owner = Owner { offset: 300, consumer: 3, token: TOKEN, delivered_ms: NOW, deliveries: 2 };
        let upgraded = Upgraded {
            from: 300,
            stale_below: 301,
            surplus_from: Some(302),
            unfiltered_below: 303,
            ..Upgraded::default()
        };
        let run = OwnedRun { id: ID, owner, members: vec![RunMember { place: 1, offset: 2, ms: 300, seq: 3 }] };
        variants!(golden, Value {
            Head: Value::Head(HEAD);
            Run: Value::Run(Run { first: AT, is_stamped: true });
            Chunk: Value::Chunk(Chunk::Runs(vec![(0, 5)]));
            Original: Value::Original(AT);
            Bytes: Value::Bytes(1 << 20);
            Identity: Value::Identity(Box::new(Named(identity)));
            Progress: Value::Progress(Progress { after: Id::ZERO, sought: 5, last: ID, read: Some(301), acknowledged: 250, lost: 3, revived: 4 });
            Consumer: Value::Consumer(Consumer { name: name(), seen_ms: NOW, active_ms: Some(NOW - 1) });
            Owner: Value::Owner(owner);
            Set: Value::Set(ackset::Value::Number(300));
            Keeping: Value::Keeping(Box::new(Named(limits(Discard::Old, RetentionPolicy::Limits))));
            Block: Value::Block(Block { records: 3, bytes: 300, largest: 200 });
            Indexed: Value::Indexed(Indexed { key: 1 << 127 | 2, bytes: 300 });
            Leased: Value::Leased(owner, Lease { due_ms: NOW + 1, first_sequence: 5, sequence: 301 });
            Delivered: Value::Delivered(Delivered { sequence: 301, next: 300 });
            Upgraded: upgraded_value(Upgraded { from: 300, ..Upgraded::default() }),
                upgraded_value(upgraded), upgraded_value(Upgraded { is_loading: true, ..upgraded }),
                upgraded_value(Upgraded { has_expired: true, orphans_from: Some(304), ..upgraded });
            Sizes: Value::Sizes(vec![RecordSize { place: 44, bytes: 300 }]);
            Owners: Value::Owners(run.clone(), None),
                Value::Owners(run, Some(Lease { due_ms: NOW + 1, first_sequence: 301, sequence: 301 }));
            Reader: Value::Reader(Box::new(Named(reader())));
            Deadline: Value::Deadline(Deadline { generation: 301, of: Expiring::Record(300), set_ms: NOW, ttl_ms: Some(60_000) });
            Ledger: Value::Ledger(LedgerValue::Head(Named(LedgerHead::default()))),
                Value::Ledger(LedgerValue::Account(Box::new(Named(Account::default())))),
                Value::Ledger(LedgerValue::Marks(1 << 127 | 2));
        });
    });
}

fn upgraded_value(upgraded: Upgraded) -> Value {
    Value::Upgraded(Box::new(Named(upgraded)))
}
