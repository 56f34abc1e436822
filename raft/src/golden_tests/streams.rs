//! The commands and rows of streams and named cursors.

use model::cursor::ackset::{self, Chunk, Ranges};
use model::machine::Write;
use model::named::Named;
use model::stream::{
    Batch, Change, Claim, Command, Consumer, Count, CursorRef, Head, Id, Identity, Key, OrderedBy, Owner, Part,
    Position, Progress, Row, Rules, Run, Start, Take, Terms, Value, When,
};

use super::cursors::PLACE;
use super::{Golden, check, pin, variants};

const NOW: i64 = 1_700_000_000_000;
const TOKEN: u64 = u64::MAX / 3;
const ID: Id = Id { ms: NOW as u64, seq: 301 };
const AT: Position = Position { offset: 300, id: ID };
const HEAD: Head = Head { last: ID, last_removed: Id { ms: 5, seq: 0 }, added_before: -2 };
const START: Start = Start { offset: 300, after: ID, read: Some(299) };

fn name() -> String {
    "workers".to_owned()
}

fn rules(ordered_by: OrderedBy) -> Rules {
    Rules {
        delivery_limit: Some(5),
        dead_letter_topic: Some("dead".to_owned()),
        ordered_by: Some(ordered_by),
        pins: true,
    }
}

fn claim(delivered: When, count: Count) -> Change {
    let terms = Terms { min_idle_ms: 60_000, delivered, count, force: true, own_only: false };
    Change::Claim(Claim { consumer: name(), token: TOKEN, messages: vec![AT], terms })
}

#[test]
fn commands() {
    check("4/stream-commands", |golden| {
        pin(golden, "Batch", &Batch(vec![Command::Begin, Command::Begin]));
        variants!(golden, Command {
            Begin: Command::Begin;
            SetHead: Command::SetHead { head: HEAD, checked: 300 };
            Trim: Command::Trim { before: 300 };
            Remove: Command::Remove(vec![AT]);
            Open: Command::Open { name: name(), token: TOKEN, start: START, rules: Named(Rules::default()) };
            Change: Command::Change(CursorRef { number: 2, born: 70_000 }, Change::Close);
        });

        let take = Take { consumer: name(), token: TOKEN, skipped: Ranges::of([(5, 300)]), messages: vec![AT] };
        let configure = |ordered_by| Change::Configure(Named(rules(ordered_by)));
        variants!(golden, Change {
            Close: Change::Close;
            Configure: configure(OrderedBy::Key), configure(OrderedBy::RoutingKey), configure(OrderedBy::Header(name()));
            Seek: Change::Seek(START);
            AddConsumer: Change::AddConsumer(name());
            RemoveConsumer: Change::RemoveConsumer(name());
            Take: Change::Take(take);
            Claim: claim(When::Now, Count::Add), claim(When::MsAgo(5), Count::Keep), claim(When::At(NOW), Count::Set(7));
            Accept: Change::Accept(vec![ID]);
            Revive: Change::Revive(300);
            Letters: Change::Letters(ackset::Command::Sent { target: PLACE, through: 9 });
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
                of(Part::Set(ackset::Key::Dead(300)));
        });
    });
}

#[test]
fn values() {
    check("4/stream-values", |golden| {
        let identity = Identity { name: name(), born: 70_000, token: TOKEN, rules: rules(OrderedBy::Key) };
        variants!(golden, Value {
            Head: Value::Head(HEAD);
            Run: Value::Run(Run { first: AT, is_stamped: true });
            Chunk: Value::Chunk(Chunk::Runs(vec![(0, 5)]));
            Original: Value::Original(AT);
            Bytes: Value::Bytes(1 << 20);
            Identity: Value::Identity(Box::new(Named(identity)));
            Progress: Value::Progress(Progress { after: Id::ZERO, sought: 5, last: ID, read: Some(301), acknowledged: 250, lost: 3, revived: 4 });
            Consumer: Value::Consumer(Consumer { name: name(), seen_ms: NOW, active_ms: Some(NOW - 1) });
            Owner: Value::Owner(Owner { offset: 300, consumer: 3, token: TOKEN, delivered_ms: NOW, deliveries: 2 });
            Set: Value::Set(ackset::Value::Number(300));
        });
    });
}
