//! Logs that skip offsets after a recovery.

use model::command::{Payload, Tag};
use model::cursor::{Batch, CursorCommand, ackset};
use model::named::Named;
use model::record::{BatchFacts, CONTROL_BIT, sample_facts, thinned_batch};
use model::stream::{Command, Id, LedgerCommand, Rules, Start};
use storage::codec;

use super::replay::Log;

/// Skips 300 offsets.
fn skip(log: &mut Log<'_>) {
    let marker = BatchFacts { attributes: CONTROL_BIT, last_offset_delta: 299, ..sample_facts(1, 0) };
    log.apply(Payload::offset_gap(thinned_batch(&marker, 0, 0, 7)));
}

fn run(log: &mut Log<'_>, command: CursorCommand) {
    log.apply(Payload::command(Tag::CursorBatch, log.now_ms, codec::encode(&Batch(vec![command]))));
}

/// A topic with a gap becomes a queue, which gets another gap and seeks back across both.
pub(super) fn queue(log: &mut Log<'_>) {
    log.produce(2);
    skip(log);
    log.produce(1);
    run(log, CursorCommand::Open { cursor: 0, config: ackset::Config::default() });
    skip(log);
    run(log, CursorCommand::Run { cursor: 0, command: ackset::Command::Seek { to: 1 } });
    assert_eq!(log.partition().needed_in(0, 603), 2);
}

/// A stream with a named cursor gets a gap while it is empty, and another one after a record.
pub(super) fn stream(log: &mut Log<'_>) {
    let start = Start { offset: 0, after: Id::ZERO, read: None };
    let open = Command::Open { name: "workers".to_owned(), token: 1, start, rules: Named(Rules::default()) };
    log.commands([Command::Begin, Command::Upgrade, Command::Ledger(LedgerCommand::Start), open]);
    for _ in 0..2 {
        skip(log);
        log.produce(1);
    }
    assert_eq!(log.partition().stream().view(log.partition().extent()).length, 2);
}
