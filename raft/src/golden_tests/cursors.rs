//! Cursor commands, as a partition's log stores them.

use model::GroupId;
use model::cursor::ackset::{Backoff, Command, Config, CursorId, Fact, Ranges, Reason, Settlement, Verdict};
use model::cursor::{Batch, CursorCommand};

use super::{Golden, check, pin, variants};

pub(super) const PLACE: CursorId = CursorId { group: GroupId(1030), queue: 7 };

pub(super) fn config() -> Config {
    let backoff = Some(Backoff { first_ms: 100, max_ms: 10_000 });
    Config { priority: 4, failures_max: 20, backoff, dead_letters: true }
}

fn ranges() -> Ranges {
    Ranges::of([(5, 300), (301, 70_000)])
}

#[test]
fn batches() {
    /// Pins the command inside a batch, as it is proposed.
    fn pin(golden: &mut Golden, name: &str, command: &CursorCommand) {
        super::pin(golden, name, &Batch(vec![command.clone()]));
    }
    check("1/cursors", |golden| {
        variants!(golden, CursorCommand {
            Open: CursorCommand::Open { cursor: 0, config: config() },
                CursorCommand::Open { cursor: 300, config: Config::default() };
            Close: CursorCommand::Close { cursor: 300 };
            Run: CursorCommand::Run { cursor: 0, command: Command::LogStart(300) };
            ForgetSource: CursorCommand::ForgetSource(PLACE);
        });
    });
}

#[test]
fn commands_of_one_cursor() {
    check("1/cursors-run", |golden| {
        let fact = Fact {
            offset: 300,
            priority: Some(9),
            not_before: Some(1_700_000_000_000),
            expires_at: Some(1_700_000_060_000),
        };
        let settlement = |verdict| Settlement { verdict, ranges: ranges() };
        variants!(golden, Command {
            Publish: Command::Publish { next: 301, facts: vec![fact, Fact { offset: 301, ..Fact::default() }] };
            Settle: Command::Settle(vec![settlement(Verdict::Accept), settlement(Verdict::Expire)]);
            Resolve: Command::Resolve { offset: 300, targets: vec![PLACE] };
            Sent: Command::Sent { target: PLACE, through: 300 };
            ForgetTarget: Command::ForgetTarget(PLACE);
            Purge: Command::Purge { to: 300, keep: ranges() };
            Seek: Command::Seek { to: -1 };
            LogStart: Command::LogStart(300);
            Configure: Command::Configure(config());
            Delivered: Command::Delivered(Some(ranges())), Command::Delivered(None);
        });
        variants!(golden, Verdict {
            Accept: Verdict::Accept;
            Release: Verdict::Release { counted: true, delay_ms: Some(1_000) },
                Verdict::Release { counted: false, delay_ms: None };
            Reject: Verdict::Reject(Reason::Rejected);
            Expire: Verdict::Expire;
        });
        variants!(golden, Reason {
            Rejected: Reason::Rejected;
            Expired: Reason::Expired;
            Failed: Reason::Failed;
            Overflow: Reason::Overflow;
        });
    });
}
