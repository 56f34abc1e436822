//! Routes each dead letter once, then sends it until its targets have it. The replicated outbox records both steps, and
//! targets ignore numbers that they have seen. A round reads the outbox once and yields cursor commands. Bounded by
//! `ROUND_MAX`.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use model::controller::topology::Queue;
use model::cursor::CursorCommand;
use model::cursor::ackset::{Command, CursorId, Sending};
use model::exchange::Routed;
use model::limits::DEAD_TARGETS_MAX;
use model::planted::{self, Bug};
use tokio::time::{Instant, sleep};

use super::timers::LETTERS_PAUSES;
use super::{CURSOR, Handle, Leader, TURN_MAX};
use crate::access::Permit;
use crate::base::message::{Content, Death, key_text};
use crate::peer::queues::{DeadLetter, PublishOptions, Request, Response};
use crate::queues::headers::MessageHeaders;
use crate::queues::{Message, PublishError, Queues, STRAY};

/// Messages that a round routes, and dead letters that it sends to one target.
const ROUND_MAX: usize = 256;
/// Bytes of letters in one go.
const ROUND_BYTES: usize = 4 << 20;
/// How often sources of dead letters are checked, and how long a deleted one is remembered, so that its last letters
/// arrive first.
const FORGET: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Round {
    commands: Vec<Command>,
    /// Part of the round failed and must be retried.
    failed: bool,
}

impl Leader {
    /// A round of dead letters waits until the last round's commands are committed; it would otherwise repeat them.
    pub(super) fn may_send_letters(&self) -> bool {
        let idle = self.letters.is_none() && self.in_flight.is_none() && self.pending.is_empty();
        idle && self.handle.cursor(|cursor| cursor.counts(0).dead_pending > 0) == Some(true)
    }

    pub(super) fn send_letters(&mut self) {
        if self.timers.letters_at <= Instant::now() && self.may_send_letters() {
            self.letters = Some(Box::pin(round(self.queues.clone(), self.handle.clone())));
        }
    }

    pub(super) fn letters_sent(&mut self, round: Round) {
        self.letters = None;
        if round.failed {
            self.timers.letters_at = Instant::now() + self.timers.letters_pauses.take();
        } else {
            self.timers.letters_pauses.reset();
        }

        for command in round.commands {
            self.pending.add(CursorCommand::Run { cursor: CURSOR, command });
        }
    }

    /// Forgets deleted sources of dead letters. That is safe because group ids are never reused.
    pub(super) fn forget_sources(&mut self) {
        if self.timers.sources_checked.elapsed() < FORGET {
            return;
        }
        self.timers.sources_checked = Instant::now();

        let image = self.queues.image();
        let raft = self.handle.local.raft();
        let sources = raft.partition(|machine| Vec::from_iter(machine.inbox().sources().map(|(source, _)| source)));
        let mut gone = Vec::new();
        for source in sources.unwrap_or_default() {
            let is_missing = source.group < image.next_group && image.partition_of_group(source.group).is_none();
            if self.handle.is_missing_for(FORGET, source, is_missing) {
                gone.push(source);
            }
        }

        for source in gone.into_iter().take(TURN_MAX) {
            self.pending.add(CursorCommand::ForgetSource(source));
        }
    }
}

/// Waits for the round that is under way.
pub(super) async fn ended(round: &mut Option<BoxFuture<'static, Round>>) -> Round {
    match round {
        Some(round) => round.await,
        None => std::future::pending().await,
    }
}

async fn round(queues: Queues, handle: Arc<Handle>) -> Round {
    let mut round = Round::default();
    let unresolved = handle.cursor(|cursor| cursor.unresolved().take(ROUND_MAX).collect()).unwrap_or_default();
    queues.resolve(&handle, unresolved, &mut round).await;
    let targets: Vec<CursorId> = handle.cursor(|cursor| cursor.targets().collect()).unwrap_or_default();
    for target in targets {
        if queues.is_gone(&handle, target) {
            round.commands.push(Command::ForgetTarget(target));
            continue;
        }
        let sendings = |cursor: &model::cursor::ackset::AckSet| cursor.sendings(target).take(ROUND_MAX).collect();
        let sendings: Vec<Sending> = handle.cursor(sendings).unwrap_or_default();
        if !sendings.is_empty() {
            queues.send_letters(&handle, target, &sendings, &mut round).await;
        }
    }
    round
}

impl Queues {
    /// Decides where these dead messages go.
    async fn resolve(&self, handle: &Handle, offsets: Vec<i64>, round: &mut Round) {
        let Ok(found) = self.records(&handle.local, &offsets, ROUND_BYTES).await else {
            round.failed = true;
            return;
        };
        // A stale image may lack a binding that the message needs, so nothing is dropped before it is up to date.
        let mut is_current = false;
        for offset in offsets.into_iter().filter(|offset| *offset < found.upto) {
            let content = found.batches.get(&offset);
            let content = content.and_then(|(_, batch)| Content::from_batch(batch, offset, &handle.queue.name));
            let Some(death) = death(handle, offset, self.clock().wall_ms()) else { continue };
            let route = || content.as_ref().map(|content| self.targets(handle, &death, content)).unwrap_or_default();

            let mut targets = route();
            if targets.is_empty() && !is_current {
                if self.refresh_topology().await.is_err() {
                    round.failed = true;
                    return;
                }
                is_current = true;
                targets = route();
            }

            let further = targets.split_off(targets.len().min(DEAD_TARGETS_MAX));
            if let Some(content) = content.as_ref().filter(|_| !further.is_empty()) {
                self.publish_letter(handle, content, offset, &further).await;
            }
            let targets = targets.iter().map(|target| CursorId { group: target.partition_group, queue: CURSOR });
            round.commands.push(Command::Resolve { offset, targets: targets.collect() });
        }
    }

    /// Publishes a dead letter to the targets that the outbox has no room for. A new leader may do so again.
    async fn publish_letter(&self, handle: &Handle, content: &Content, offset: i64, targets: &[Arc<Queue>]) {
        let Some(batch) = dead(handle, content, offset, self.clock().wall_ms()) else { return };
        let message = Message { batch, options: letter_options(content), unconfirmed: true };
        let sent = targets.iter().map(async |target| {
            while self
                .publish_to(Permit::node(target.clone()), message.clone())
                .await
                .is_err_and(|error| error != PublishError::NotFound)
            {
                sleep(LETTERS_PAUSES.longest()).await;
            }
        });
        join_all(sent).await;
    }

    /// The target queues of a dead message, without those that would close a cycle. Empty if the exchange is missing.
    fn targets(&self, handle: &Handle, death: &Death<'_>, content: &Content) -> Vec<Arc<Queue>> {
        let arguments = handle.rules();
        let Some(exchange) = &arguments.dead_letter_exchange else { return Vec::new() };
        let own = content.routing_keys();
        let own: Vec<_> = own.iter().map(key_text).collect();
        let keys: Vec<&str> = match &arguments.dead_letter_routing_key {
            Some(key) => vec![key],
            None => own.iter().map(AsRef::as_ref).collect(),
        };
        let headers = MessageHeaders(content.properties.read());
        let route = self.route(&handle.queue.vhost, exchange, &Routed { keys: &keys, headers: &headers, waits: false });
        let mut targets = route.unwrap_or_default().queues;
        targets.sort_by_key(|target| target.partition_group);
        targets.retain(|target| !content.goes_in_a_circle(death, &target.name));
        targets
    }

    /// Sends letters to one target, in order.
    async fn send_letters(&self, handle: &Handle, target: CursorId, sendings: &[Sending], round: &mut Round) {
        let Some((letters, batches)) = self.letters(handle, sendings).await else {
            round.failed = true;
            return;
        };
        if let (true, Some(first)) = (letters.is_empty(), sendings.first()) {
            tracing::warn!(
                queue = handle.queue.name,
                offset = first.offset,
                "a dead message is not in the log any more"
            );
            round.commands.push(Command::Sent { target, through: first.number });
            return;
        }
        let numbers: Vec<u64> = letters.iter().map(|letter| letter.number).collect();
        let leader = self.router.leader(target.group).node;
        let answer = match leader {
            Some(leader) => self.send_request(leader, target.group, Request::Letters(letters), batches).await,
            None => Ok((Response::NotHere, Vec::new())),
        };
        let arrived = match answer {
            Ok((Response::Published(each), _)) => each.iter().take_while(|outcome| outcome.is_ok()).count(),
            _ if planted::is(Bug::DeadLetterOnce) => numbers.len(),
            _ => 0,
        };
        round.failed |= arrived < numbers.len();
        let through = arrived.checked_sub(1).and_then(|last| numbers.get(last).copied());
        round.commands.extend(through.map(|through| Command::Sent { target, through }));
    }

    /// Whether the target queue is deleted. A topic without its queue may only mean a stale image, so that must last
    /// for `STRAY`.
    fn is_gone(&self, handle: &Handle, target: CursorId) -> bool {
        let image = self.image();
        let Some((topic, _)) = image.partition_of_group(target.group) else { return target.group < image.next_group };
        handle.is_missing_for(STRAY, target, image.queue_of_topic(topic.id).is_none())
    }

    /// The letters as they are sent, up to one whose message cannot be read.
    async fn letters(&self, handle: &Handle, sendings: &[Sending]) -> Option<(Vec<DeadLetter>, Vec<Bytes>)> {
        let mut offsets: Vec<i64> = sendings.iter().map(|sending| sending.offset).collect();
        offsets.sort_unstable();
        let found = self.records(&handle.local, &offsets, ROUND_BYTES).await.ok()?;
        let source = CursorId { group: handle.local.group(), queue: CURSOR };
        let at_ms = self.clock().wall_ms();
        let mut letters = Vec::new();
        let mut batches = Vec::new();
        for sending in sendings {
            // A later letter is not sent before an earlier one.
            if sending.offset >= found.upto {
                break;
            }
            let content = found.batches.get(&sending.offset);
            let content = content.and_then(|(_, batch)| Content::from_batch(batch, sending.offset, &handle.queue.name));
            let Some(content) = content else { break };
            let Some(batch) = dead(handle, &content, sending.offset, at_ms) else { break };
            let options = letter_options(&content);
            letters.push(DeadLetter { source, number: sending.number, lowest: sending.lowest, options });
            batches.push(batch);
        }
        let is_later = sendings.first().is_some_and(|first| first.offset >= found.upto);
        (!is_later).then_some((letters, batches))
    }
}

fn letter_options(content: &Content) -> PublishOptions {
    PublishOptions { priority: content.properties.read().priority, ..PublishOptions::default() }
}

fn death(handle: &Handle, offset: i64, at_ms: i64) -> Option<Death<'_>> {
    let reason = handle.cursor(|cursor| cursor.exception(offset).dead.map(|dead| dead.reason)).flatten()?;
    Some(Death { queue: &handle.queue.name, reason, at_ms })
}

/// The dead message as its target gets it.
fn dead(handle: &Handle, content: &Content, offset: i64, at_ms: i64) -> Option<Bytes> {
    let arguments = handle.rules();
    let death = death(handle, offset, at_ms)?;
    let exchange = arguments.dead_letter_exchange.as_deref().unwrap_or_default();
    content.dead(&death, exchange, arguments.dead_letter_routing_key.as_deref()).to_batch(at_ms).ok()
}
