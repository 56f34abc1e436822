//! The gateway's side of named cursors. Invariant: a take, a claim and an opening keep one token through all their
//! repetitions, so that a leader's death leaves no message with a consumer that never saw it.
pub(crate) mod handover;
mod pull;

use std::sync::Arc;
use std::time::Duration;

use model::controller::security::Resource;
use model::controller::topology::{DEFAULT_VHOST, LogOperation, is_topic_name};
use model::level::Level;
use model::stream::{Claimed, ConsumerView, Count, Id, NamedCursorView, Pending, Rules, RulesError, StreamRefusal};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::access::{AlterConfigs, Caller, Delete, Describe, Permit, Read, Write};
use crate::delivery::dead_letters::accepts_dead_letters;
use crate::delivery::page::PAGE_MAX;
use crate::delivery::stream::gateway::{LOOKUPS_MAX, StreamError, StreamGateway, unexpected};
use crate::delivery::{
    ClaimRequest, ClaimTarget, CursorStart, Handover, IdleClaim, NamedCursor, Page, PendingQuery, StreamHandle,
    TakeRequest, Waiter,
};
use crate::rpc::streams::{Call, CursorCall, Outcome};

/// Sends the requests of this node's consumers to the leaders of their logs. Cheap to clone.
#[derive(Clone)]
pub struct ConsumerGateway {
    streams: StreamGateway,
    /// The places for the takes that are being given back.
    release_permits: Arc<Semaphore>,
}

impl ConsumerGateway {
    pub(crate) fn new(streams: StreamGateway) -> Self {
        Self { streams, release_permits: Arc::new(Semaphore::new(handover::RELEASES_MAX)) }
    }

    /// Creates the cursor, unless one of its name exists.
    pub async fn open(&self, cursor: &Permit<Read, NamedCursor>, from: CursorStart) -> Result<(), StreamError> {
        let open = Call::Open { name: cursor.name.clone(), token: rand::random(), from };
        self.streams.change(&cursor.stream, open).await.map(drop)
    }

    /// As [`Self::open`], for a client that takes an existing cursor for its own group.
    pub async fn open_group(&self, cursor: &Permit<Read, NamedCursor>, from: CursorStart) -> Result<(), StreamError> {
        let opened = self.open(cursor, from).await;
        if opened != Err(StreamError::Refused(StreamRefusal::Exists)) {
            return opened;
        }
        match self.group_view(cursor).await {
            Ok(_) | Err(StreamError::Refused(StreamRefusal::NoCursor)) => opened,
            Err(error) => Err(error),
        }
    }

    /// Fails unless the cursor exists, and is a group.
    pub async fn check_group(&self, cursor: &Permit<Describe, NamedCursor>) -> Result<(), StreamError> {
        self.group_view(cursor).await.map(drop)
    }

    /// A group is a cursor without leases.
    async fn group_view(&self, cursor: &NamedCursor) -> Result<NamedCursorView, StreamError> {
        let view = self.view_of(cursor).await?;
        if view.rules.leases.is_some() {
            self.streams.check_kind(&cursor.stream, LogOperation::RedisUseConsumer)?;
        }
        Ok(view)
    }

    /// Removes the cursor with its pending messages.
    pub async fn close(&self, cursor: &Permit<Delete, NamedCursor>) -> Result<(), StreamError> {
        let generation = self.view_of(cursor).await?.generation;
        self.close_generation(cursor, generation).await
    }

    /// As [`Self::close`], if the cursor is a group.
    pub async fn close_group(&self, cursor: &Permit<Delete, NamedCursor>) -> Result<(), StreamError> {
        let generation = self.group_view(cursor).await?.generation;
        self.close_generation(cursor, generation).await
    }

    /// As [`Self::close`], but spares a later cursor of the same name.
    pub async fn close_generation(
        &self,
        cursor: &Permit<Delete, NamedCursor>,
        generation: u64,
    ) -> Result<(), StreamError> {
        match self.streams.change(&cursor.stream, cursor.call(CursorCall::Close { generation })).await {
            // An attempt whose response was lost may have closed it.
            Err(StreamError::Refused(StreamRefusal::NoCursor)) => Ok(()),
            closed => closed.map(drop),
        }
    }

    /// Moves the cursor forward or back. Pending messages stay pending.
    pub async fn seek_cursor(&self, cursor: &Permit<Read, NamedCursor>, to: CursorStart) -> Result<(), StreamError> {
        self.streams.change(&cursor.stream, cursor.call(CursorCall::Seek(to))).await.map(drop)
    }

    /// Sets rules by name, as [`Rules::set`] takes them. The caller must be allowed to write to a dead-letter topic.
    pub async fn configure(
        &self,
        caller: &Caller,
        cursor: &Permit<AlterConfigs, NamedCursor>,
        changes: Vec<(String, String)>,
    ) -> Result<(), StreamError> {
        self.with_changes(caller, cursor, Rules::default(), &changes)?;
        self.streams.change(&cursor.stream, cursor.call(CursorCall::Configure(changes))).await.map(drop)
    }

    /// Checks changes of rules as [`Self::configure`] does, and makes them to `rules` alone.
    pub fn with_changes(
        &self,
        caller: &Caller,
        cursor: &Permit<AlterConfigs, NamedCursor>,
        mut rules: Rules,
        changes: &[(String, String)],
    ) -> Result<Rules, StreamError> {
        let before = rules.dead_letter_topic.clone();
        changes.iter().try_for_each(|(name, value)| rules.set(name, value))?;
        if let Some(target) = rules.dead_letter_topic.clone().filter(|target| before.as_ref() != Some(target)) {
            self.streams.context().cluster().access().authorize(caller, Write, Resource::topic(&target))?;
            let image = self.streams.context().image();
            let own = cursor.stream.queue().topic;
            let is_unfit =
                image.topic(&target).is_some_and(|topic| topic.id == own || !accepts_dead_letters(&image, topic));
            if is_unfit || !is_topic_name(DEFAULT_VHOST, &target) {
                let expected =
                    "the name of a topic that is not the cursor's own topic, and is neither internal nor compacted";
                return Err(RulesError::Value { name: "dead.letter.topic".to_owned(), value: target, expected }.into());
            }
        }
        Ok(rules)
    }

    /// Hands unread messages to a consumer, which is added if it is new. Never waits; the page is empty only if no
    /// message can be handed out.
    pub async fn take(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        take: TakeRequest,
        handover: &Handover,
    ) -> Result<Page, StreamError> {
        self.take_as_waiter(cursor, take, None, handover).await
    }

    /// As [`Self::take`]. With a place, the page is also empty if the messages are dealt to those ahead in the line.
    pub async fn take_as_waiter(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        take: TakeRequest,
        waiter: Option<&Waiter>,
        handover: &Handover,
    ) -> Result<Page, StreamError> {
        let token = rand::random();
        loop {
            let call = match waiter.and_then(|waiter| waiter.begin_take(take.count)) {
                Some(waiter_id) => CursorCall::TakeOrWait { take: take.clone(), token, waiter_id },
                None => CursorCall::Take { take: take.clone(), token },
            };
            let page = match handover.call(cursor, token, call).await? {
                (Outcome::Page(packed), parts) => Page::unpack(packed, &parts),
                (other, _) => return Err(unexpected(&other)),
            };
            if !page.entries.is_empty() || page.left == 0 {
                if let Some(waiter) = waiter {
                    waiter.end_take(page.entries.len());
                }
                return Ok(page);
            }
        }
    }

    /// Acknowledges messages, whoever owns them, and returns how many were pending.
    pub async fn accept(&self, cursor: &Permit<Read, NamedCursor>, ids: &[Id]) -> Result<u64, StreamError> {
        let mut accepted = 0;
        for some in ids.chunks(PAGE_MAX) {
            accepted += self.streams.change(&cursor.stream, cursor.call(CursorCall::Accept(some.to_vec()))).await?;
        }
        Ok(accepted)
    }

    /// Gives pending messages to a consumer; [`StreamGateway::fetch`] has their records. Also returns the id at which
    /// a scan goes on, unless it has reached the last pending message.
    pub async fn claim(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        claim: ClaimRequest,
        handover: &Handover,
    ) -> Result<(Claimed, Option<Id>), StreamError> {
        let parts = match &claim.of {
            ClaimTarget::Ids(ids) if ids.len() > LOOKUPS_MAX => {
                ids.chunks(LOOKUPS_MAX).map(|some| ClaimTarget::Ids(some.to_vec())).collect()
            }
            whole => vec![whole.clone()],
        };

        let mut all = Claimed::default();
        let mut goes_on = None;
        for of in parts {
            let token = rand::random();
            let part = ClaimRequest { consumer: claim.consumer.clone(), of, terms: claim.terms };
            let call = CursorCall::Claim { claim: part, token };
            let (outcome, _) = match claim.terms.count {
                Count::Add => handover.call(cursor, token, call).await?,
                Count::Keep | Count::Set(_) => self.streams.call(&cursor.stream, cursor.call(call)).await?,
            };
            match outcome {
                Outcome::Claimed(claimed, next) => {
                    all.messages.extend(claimed.messages);
                    all.dropped.extend(claimed.dropped);
                    goes_on = next;
                }
                other => return Err(unexpected(&other)),
            }
        }
        Ok((all, goes_on))
    }

    /// Gives a consumer the pending messages that have been idle longest, and for `min_idle_ms` at least.
    /// [`StreamGateway::fetch`] has their records.
    pub async fn claim_idle(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        take: TakeRequest,
        min_idle_ms: i64,
        handover: &Handover,
    ) -> Result<IdleClaim, StreamError> {
        self.streams.context().image.borrow().require(Level::V5)?;
        let token = rand::random();
        loop {
            match handover
                .call(cursor, token, CursorCall::ClaimIdle { take: take.clone(), min_idle_ms, token })
                .await?
                .0
            {
                // Another consumer has won these messages, and further ones may be idle.
                Outcome::IdleClaimed(claim) if claim.messages.is_empty() && claim.wait_ms == 0 => {}
                Outcome::IdleClaimed(claim) => return Ok(claim),
                other => return Err(unexpected(&other)),
            }
        }
    }

    /// Waits until a claim may find more than the `last`, and the log has a leader. Writes nothing; cancel safe.
    pub async fn wait_idle(&self, cursor: &Permit<Read, NamedCursor>, last: &IdleClaim) -> Result<(), StreamError> {
        sleep(Duration::from_millis(last.wait_ms)).await;
        Box::pin(self.streams.wait_for(&cursor.stream, Call::Describe)).await
    }

    /// Makes up to `count` dead messages unread again, in this cursor alone, and returns their number.
    pub async fn revive(&self, cursor: &Permit<Read, NamedCursor>, count: u64) -> Result<u64, StreamError> {
        self.streams.change(&cursor.stream, cursor.call(CursorCall::Revive(count))).await
    }

    /// Returns whether the consumer is new.
    pub async fn add_consumer(&self, cursor: &Permit<Read, NamedCursor>, name: &str) -> Result<bool, StreamError> {
        Ok(self.streams.change(&cursor.stream, cursor.call(CursorCall::AddConsumer(name.to_owned()))).await? > 0)
    }

    /// Returns how many messages the consumer owned. They are pending no more.
    pub async fn remove_consumer(&self, cursor: &Permit<Read, NamedCursor>, name: &str) -> Result<u64, StreamError> {
        self.streams.change(&cursor.stream, cursor.call(CursorCall::RemoveConsumer(name.to_owned()))).await
    }

    /// All cursors and readers of a log, by name. The caller shows those that its client may see.
    pub async fn cursors_of(
        &self,
        stream: &Permit<Describe, StreamHandle>,
    ) -> Result<Vec<NamedCursorView>, StreamError> {
        let (mut views, parts) = match self.streams.call(stream, Call::Cursors).await? {
            (Outcome::Cursors(views), parts) => (views.0, parts),
            (other, _) => return Err(unexpected(&other)),
        };
        for part in parts {
            let readers = serde_json::from_slice::<Vec<NamedCursorView>>(&part);
            views.extend(readers.map_err(|error| StreamError::Unavailable(error.to_string()))?);
        }
        views.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(views)
    }

    pub async fn describe_cursor(
        &self,
        cursor: &Permit<Describe, NamedCursor>,
    ) -> Result<NamedCursorView, StreamError> {
        self.view_of(cursor).await
    }

    async fn view_of(&self, cursor: &NamedCursor) -> Result<NamedCursorView, StreamError> {
        let mut views = self.views(&cursor.stream, cursor.call(CursorCall::Describe)).await?;
        views.pop().ok_or(StreamRefusal::NoCursor.into())
    }

    async fn views(&self, stream: &StreamHandle, call: Call) -> Result<Vec<NamedCursorView>, StreamError> {
        match self.streams.call(stream, call).await?.0 {
            Outcome::Cursors(views) => Ok(views.0),
            other => Err(unexpected(&other)),
        }
    }

    /// By name.
    pub async fn consumers_of(&self, cursor: &Permit<Describe, NamedCursor>) -> Result<Vec<ConsumerView>, StreamError> {
        let mut all: Vec<ConsumerView> = Vec::new();
        loop {
            let after = all.last().map(|last| last.name.clone());
            let outcome = self.streams.call(&cursor.stream, cursor.call(CursorCall::Consumers { after })).await?.0;
            let Outcome::Consumers(some) = outcome else { return Err(unexpected(&outcome)) };
            let is_last = some.len() < PAGE_MAX;
            all.extend(some);
            if is_last {
                return Ok(all);
            }
        }
    }

    /// The pending messages that match, by id.
    pub async fn pending(
        &self,
        cursor: &Permit<Describe, NamedCursor>,
        mut query: PendingQuery,
    ) -> Result<Vec<Pending>, StreamError> {
        let mut all = Vec::new();
        loop {
            let outcome = self.streams.call(&cursor.stream, cursor.call(CursorCall::Pending(query.clone()))).await?.0;
            let Outcome::Pending(some) = outcome else { return Err(unexpected(&outcome)) };
            let next = some.last().filter(|_| some.len() == PAGE_MAX).and_then(|last| last.position.id.next());
            query.count = query.count.saturating_sub(some.len());
            all.extend(some);
            match next {
                Some(next) => query.from = next,
                None => return Ok(all),
            }
        }
    }
}
