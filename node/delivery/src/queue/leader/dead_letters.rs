//! Schedules the rounds in which a queue's leader sends its dead letters, and cleans up after deleted source queues.
//!
//! Dead-lettering happens exactly once: a *source* numbers its dead letters for each target queue, and the target
//! ignores numbers that it has seen. The target keeps those numbers until the source has been deleted.
use std::time::Duration;

use futures::future::BoxFuture;
use model::cursor::CursorCommand;
use tokio::time::Instant;

use super::{CURSOR, Leader, TURN_MAX};
use crate::dead_letters::{self, QueueOutbox, Round};

/// How often the leader checks for deleted sources of dead letters. A deleted source is also remembered for this long,
/// so that its last dead letters arrive before its deduplication state is dropped.
const FORGET: Duration = Duration::from_secs(60);

impl Leader {
    /// Whether dead letters are waiting and a round of sending may start. The previous round's cursor commands must be
    /// committed first, or the new round would repeat them.
    pub(super) fn may_send_dead_letters(&self) -> bool {
        let idle = self.background.dead_letters.is_none() && self.in_flight.is_none() && self.pending.is_empty();
        idle && self.log.cursor(|cursor| cursor.counts(0).dead_pending > 0) == Some(true)
    }

    pub(super) fn send_dead_letters(&mut self) {
        if self.timers.dead_letters_at <= Instant::now() && self.may_send_dead_letters() {
            let gateway = self.services.gateway.clone();
            let topology = self.services.topology.clone();
            let log = self.log.clone();
            self.background.dead_letters = Some(Box::pin(async move {
                let outbox = QueueOutbox { gateway: &gateway, log: &log, topology: &*topology, is_current: false };
                dead_letters::round(&log, outbox).await
            }));
        }
    }

    pub(super) fn dead_letters_sent(&mut self, round: Round) {
        self.background.dead_letters = None;
        if round.failed {
            self.timers.dead_letters_at = Instant::now() + self.timers.dead_letter_backoff.take();
        } else {
            self.timers.dead_letter_backoff.reset();
        }

        for command in round.commands {
            self.pending.add(CursorCommand::Run { cursor: CURSOR, command });
        }
    }

    /// Periodically drops the deduplication state of deleted queues that have sent dead letters to this queue. This is
    /// safe because Raft group ids are never reused.
    pub(super) fn forget_sources(&mut self) {
        if self.timers.sources_checked.elapsed() < FORGET {
            return;
        }
        self.timers.sources_checked = Instant::now();

        let image = self.log.context.image();
        let raft = self.log.local.raft();
        let sources = raft.partition(|machine| Vec::from_iter(machine.inbox().sources().map(|(source, _)| source)));
        let mut gone = Vec::new();
        for source in sources.unwrap_or_default() {
            let is_missing = source.group < image.next_group && image.partition_of_group(source.group).is_none();
            if self.log.is_missing_for(FORGET, source, is_missing) {
                gone.push(source);
            }
        }

        for source in gone.into_iter().take(TURN_MAX) {
            self.pending.add(CursorCommand::ForgetSource(source));
        }
    }
}

/// Waits for the running round of sending dead letters, or forever if there is none.
pub(super) async fn ended(round: &mut Option<BoxFuture<'static, Round>>) -> Round {
    match round {
        Some(round) => round.await,
        None => std::future::pending().await,
    }
}
