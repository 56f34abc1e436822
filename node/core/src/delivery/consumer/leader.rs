//! Answers the calls for one named cursor of a log that is led here. Invariant: a call that would change nothing
//! writes nothing, so a polled log can sleep; a majority confirms the leader instead.
pub(crate) mod acknowledge;
pub(crate) mod allotment;
pub(crate) mod claim;
pub(crate) mod delivery_limit;
pub(crate) mod plan;
pub(crate) mod pull;

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use model::named::{Named, Report};
use model::partition::PartitionMachine;
use model::planted::{self, Bug};
use model::stream::{
    self, Change, Claimed, Command, ConsumerView, Cursor, CursorRef, Id, Position, Receipt, Replacement, Reply,
    StreamRefusal,
};

use crate::delivery::dispatch::stream_calls::{Result, WAIT, packed};
use crate::delivery::page::PAGE_MAX;
use crate::delivery::{ByteLimit, ClaimRequest, ClaimTarget, Cursors, Handle, Page, PendingQuery, TakeRequest};
use crate::rpc::streams::{CallError, CursorCall, Outcome, Ticket};

/// The pause of a take that is to be repeated because other consumers have yet to take their shares.
const SHARES_DELAY: Duration = Duration::from_millis(2);

impl Handle {
    async fn find(&self, name: &str) -> Result<CursorRef> {
        let find = |machine: &PartitionMachine| machine.stream().cursor(name).map(|(which, _)| which);
        match self.machine(find)? {
            Some(which) => Ok(which),
            None => self.confirmed(find).await?.ok_or(StreamRefusal::NoCursor.into()),
        }
    }

    /// Finds the cursor that a call is for. A group's call does not reach a cursor with leases, and a JetStream
    /// consumer's not that of a share group.
    async fn cursor_for(&self, name: &str, call: &CursorCall) -> Result<CursorRef> {
        if matches!(call, CursorCall::Describe | CursorCall::Consumers { .. } | CursorCall::Pending(_)) {
            self.confirm().await?;
        }
        let which = self.find(name).await?;
        // Each command names this generation, so none reaches a cursor that gets the name meanwhile.
        if call.is_for_group() && self.named(which, |cursor, _| cursor.leases().is_some())? {
            self.confirm().await?;
            return Err(StreamRefusal::Exists.into());
        }
        if is_closed_to_share_groups(call) && self.named(which, |cursor, _| cursor.share().is_some())? {
            self.confirm().await?;
            return Err(StreamRefusal::NoCursor.into());
        }
        Ok(which)
    }

    /// If the cursor has just been closed, the next attempt says so, or finds its successor.
    pub(crate) fn named<R>(&self, which: CursorRef, read: impl FnOnce(&Cursor, &PartitionMachine) -> R) -> Result<R> {
        self.machine(|machine| Some(read(machine.stream().cursor_at(which)?, machine)))?.ok_or(CallError::Retry)
    }

    pub(crate) fn see(&self, which: CursorRef, consumer: String, now_ms: i64) {
        self.of_named.cache().bound_seen();
        self.of_named.cache().seen_ms.insert((which, consumer), now_ms);
        self.of_named.has_seen.notify_one();
    }

    /// The confirmation of an empty take is awaited here, so that it holds up no turn.
    pub(crate) async fn take(
        &self,
        which: CursorRef,
        take: TakeRequest,
        fit: Option<ByteLimit>,
        token: u64,
        ticket: Option<Ticket>,
    ) -> Result<Page> {
        let page = self.of_named.turns.take(which, take, fit, token, ticket, true).await?.page;
        if page.entries.is_empty() && page.left == 0 {
            self.confirm_idle().await?;
        } else if page.entries.is_empty()
            && ticket.is_none()
            && !self.of_named.lines.with(which, |line| line.is_empty())
        {
            tokio::time::sleep(SHARES_DELAY).await;
        }
        Ok(page)
    }

    pub(crate) async fn close(&self, which: CursorRef) -> Result<Outcome> {
        let closed = self.change(Command::Change(which, Change::Close)).await;
        self.of_named.cache().seen_ms.retain(|(of, _), _| *of != which);
        closed
    }

    /// For a change that may make messages unread which the cursor's filter has not seen.
    async fn start_anew(&self, which: CursorRef, change: Change) -> Result<Outcome> {
        let changed = self.change(Command::Change(which, change)).await;
        self.of_named.cache().filtered.remove(&which);
        changed
    }

    async fn settle_receipts(&self, name: &str, which: CursorRef, receipts: Vec<Receipt>) -> Result<Outcome> {
        self.note_use(name, Duration::ZERO);
        self.acknowledge(which, receipts).await.map(|()| Outcome::Changed(0))
    }

    /// Until the commit, an empty take notes its consumer again.
    async fn remove_consumer(&self, which: CursorRef, consumer: String) -> Result<Outcome> {
        let removed = self.change(Command::Change(which, Change::RemoveConsumer(consumer.clone()))).await;
        self.of_named.cache().seen_ms.remove(&(which, consumer));
        removed
    }

    fn consumers(&self, which: CursorRef, after: Option<String>) -> Result<Vec<ConsumerView>> {
        let mut page: Vec<ConsumerView> = self.named(which, |cursor, _| {
            cursor
                .consumers()
                .skip_while(|one| after.as_ref().is_some_and(|after| one.name <= *after))
                .take(PAGE_MAX)
                .collect()
        })?;
        let cache = self.of_named.cache();
        for consumer in &mut page {
            let asked = cache.seen_ms.get(&(which, consumer.name.clone()));
            consumer.seen_ms = consumer.seen_ms.max(asked.copied().unwrap_or(i64::MIN));
        }
        Ok(page)
    }
}

impl Cursors {
    pub(crate) async fn serve_cursor(
        &self,
        handle: &Handle,
        name: &str,
        call: CursorCall,
    ) -> Result<(Outcome, Vec<Bytes>)> {
        let which = handle.cursor_for(name, &call).await?;
        let change = |change| handle.change(Command::Change(which, change));

        let ticket = call.ticket();
        let outcome = match call {
            CursorCall::Take { take, token } | CursorCall::TakeInLine { take, token, .. } => {
                return handle.take(which, take, None, token, ticket).await.map(packed);
            }
            CursorCall::Pull { pull, token } | CursorCall::PullInLine { pull, token, .. } => {
                handle.note_use(name, Duration::ZERO);
                return self.pull_here(handle, which, pull, token, ticket).await;
            }
            CursorCall::AwaitTurns { gateway, places } => {
                handle.note_use(name, WAIT);
                self.await_turns(handle, which, gateway, places).await?
            }
            CursorCall::Leave { gateway, numbers } => handle.leave_line(which, gateway, &numbers),
            CursorCall::Settle(receipts) => handle.settle_receipts(name, which, receipts).await?,
            CursorCall::SettleGeneration { generation, receipts } => {
                handle.settle_receipts(name, CursorRef { generation, ..which }, receipts).await?
            }
            CursorCall::GiveBack(unsent) => change(Change::GiveBack(unsent)).await?,
            CursorCall::Skip(ranges) => change(Change::Skip(ranges)).await?,
            CursorCall::Claim { claim, token } => self.claim_here(handle, which, claim, token).await?,
            CursorCall::Accept(ids) if planted::is(Bug::AcceptedBeforeCommit) => {
                change(Change::Accept(ids)).now_or_never().unwrap_or(Ok(Outcome::Changed(1)))?
            }
            CursorCall::Accept(ids) => change(Change::Accept(ids)).await?,
            CursorCall::AcceptAndDelete(ids, policy) => self.delete_here(handle, Some(which), ids, policy).await?,
            CursorCall::ClaimIdle { take, min_idle_ms, token } => {
                Box::pin(self.claim_idle_here(handle, which, take, min_idle_ms, token)).await?
            }

            CursorCall::Describe => Outcome::Cursors(Report(vec![self.view_here(handle, which).await?])),
            CursorCall::Consumers { after } => Outcome::Consumers(handle.consumers(which, after)?),
            CursorCall::Pending(query) => {
                Outcome::Pending(handle.named(which, |cursor, _| pending(cursor, &query, self.clock().wall_ms()))?)
            }

            CursorCall::Seek(to) => {
                let has_leases = handle.named(which, |cursor, _| cursor.leases().is_some())?;
                handle.start_anew(which, Change::Seek(self.start_at(handle, to, has_leases).await?)).await?
            }
            CursorCall::SetRules { generation, rules } => {
                handle.start_anew(CursorRef { generation, ..which }, Change::Configure(rules)).await?
            }
            CursorCall::Replace { generation, from, rules: Named(rules) } => {
                let replacement = Replacement { start: self.start_at(handle, from, true).await?, rules };
                handle.start_anew(CursorRef { generation, ..which }, Change::Replace(Named(replacement))).await?
            }
            CursorCall::Pause { generation, until_ms } => {
                handle.change(Command::Change(CursorRef { generation, ..which }, Change::Pause(until_ms))).await?
            }
            CursorCall::Revive(count) => change(Change::Revive(count)).await?,
            CursorCall::Configure(changes) => {
                handle.of_named.turns.configure(which, changes).await?;
                Outcome::Changed(0)
            }
            CursorCall::AddConsumer(consumer) => change(Change::AddConsumer(consumer)).await?,
            CursorCall::RemoveConsumer(consumer) => handle.remove_consumer(which, consumer).await?,
            CursorCall::Close { generation } => handle.close(CursorRef { generation, ..which }).await?,
        };
        Ok((outcome, Vec::new()))
    }

    pub(crate) async fn claim_here(
        &self,
        handle: &Handle,
        which: CursorRef,
        claim: ClaimRequest,
        token: u64,
    ) -> Result<Outcome> {
        // A consumer that starts again relies on getting all that it owns.
        if claim.terms.own_only {
            handle.confirm().await?;
        }
        let now_ms = self.clock().wall_ms();
        let (messages, next) = match &claim.of {
            ClaimTarget::Ids(ids) => (self.owned(handle, which, ids, claim.terms.force).await?, None),
            ClaimTarget::Scan { .. } => {
                handle.named(which, |cursor, machine| scan(cursor, machine, &claim, token, now_ms))?
            }
        };

        let ClaimRequest { consumer, terms, .. } = claim;
        if messages.is_empty()
            && handle.named(which, |cursor, _| cursor.has_consumer(&consumer) && !cursor.knows(token))?
        {
            handle.see(which, consumer, now_ms);
            if !terms.own_only {
                handle.confirm_idle().await?;
            }
            return Ok(Outcome::Claimed(Claimed::default(), next));
        }

        let command = Command::Change(which, Change::Claim(stream::Claim { consumer, token, messages, terms }));
        let Reply::Claimed(claimed) = handle.of_named.turns.run(command).await? else { return Err(CallError::Retry) };
        handle.note_letters(which);
        Ok(Outcome::Claimed(claimed, next))
    }

    /// The positions of those ids that are pending; with `force` also of those that have a record.
    async fn owned(&self, handle: &Handle, which: CursorRef, ids: &[Id], force: bool) -> Result<Vec<Position>> {
        let mut positions = Vec::new();
        for &id in ids {
            match handle.named(which, |cursor, _| cursor.owner(id).map(|owner| owner.offset))? {
                Some(offset) => positions.push(Position { offset, id }),
                None if force => positions.extend(self.positions(handle, &[id]).await?),
                None => {}
            }
        }
        Ok(positions)
    }
}

/// These calls would deliver, settle or set rules behind the back of a share group's members.
fn is_closed_to_share_groups(call: &CursorCall) -> bool {
    use CursorCall::{Claim, Configure, Pause, Pull, PullInLine, Seek, Settle, SettleGeneration, Skip};
    matches!(call, Pull { .. } | PullInLine { .. } | Claim { .. } | Settle(_) | SettleGeneration { .. })
        || matches!(call, Seek(_) | Skip(_) | Pause { .. } | Configure(_))
}

fn pending(cursor: &Cursor, query: &PendingQuery, now_ms: i64) -> Vec<stream::Pending> {
    let within = cursor.owners(query.consumer.as_deref(), query.from).take_while(|(id, _)| *id <= query.to);
    let idle = within.filter(|(_, owner)| owner.idle_ms(now_ms) >= query.min_idle_ms);
    idle.take(query.count.min(PAGE_MAX)).map(|(id, owner)| cursor.pending(id, owner)).collect()
}

/// The messages that a scanning claim would change, and the id at which the scan goes on.
fn scan(
    cursor: &Cursor,
    machine: &PartitionMachine,
    claim: &ClaimRequest,
    token: u64,
    now_ms: i64,
) -> (Vec<Position>, Option<Id>) {
    let ClaimTarget::Scan { from, count, looks } = claim.of else { return (Vec::new(), None) };
    // A repeated claim gets the messages of its first attempt, so it must not move the scan past others.
    let looks = if cursor.knows(token) { 0 } else { looks };
    let only = claim.terms.own_only.then_some(claim.consumer.as_str());

    let mut messages = Vec::new();
    for (looked, (id, owner)) in cursor.owners(only, from).enumerate() {
        if looked >= looks || messages.len() >= count.min(PAGE_MAX) {
            return (messages, Some(id));
        }
        if owner.idle_ms(now_ms) >= claim.terms.min_idle_ms || !machine.stream().has(owner.offset, machine.extent()) {
            messages.push(Position { offset: owner.offset, id });
        }
    }
    (messages, None)
}
