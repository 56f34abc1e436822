//! The permissions for a consumer: those of its cursor, but a reader, and the deletion of a user's own ephemeral
//! consumer, need no ACL for the name that a client has made up.
//! Invariant: both still need the permission to read the stream, and an ACL that denies the group rejects both.
use model::controller::security::{Authorization, Operation, Resource};
use model::stream::{Ephemeral, NamedCursorView, Receipt, RetentionPolicy, StreamRejection};
use node_cluster::access::{AccessDecision, Action, Describe, Forbidden, Permit, Read, on_stream};
use node_delivery::{Advisory, ConsumerEvent, NamedCursor, StreamError, StreamHandle};

use super::{StreamFailure, SubjectSession};

fn group_of(cursor: &NamedCursor) -> Resource<'_> {
    on_stream(Resource::group(&cursor.name), cursor.stream.queue())
}

impl SubjectSession {
    /// The name of the cluster's user that the client has logged in as.
    pub fn user(&self) -> Option<&str> {
        self.caller.principal.user()
    }

    /// A log that is no stream of subjects keeps its messages whatever its cursors do.
    fn retention(&self, stream: &StreamHandle) -> RetentionPolicy {
        let image = self.subjects.image.borrow();
        image.streams().subject_stream(stream.queue()).map_or(RetentionPolicy::Limits, |rules| rules.limits.retention)
    }

    fn is_open(&self) -> bool {
        self.access().switches().authorization == Authorization::Open
    }

    /// Asks for `action` on the consumer that the cursor is, or is to become.
    pub fn authorize_consumer<A: Action>(
        &self,
        action: A,
        cursor: &NamedCursor,
        ephemeral: Option<&Ephemeral>,
    ) -> Result<Permit<A, NamedCursor>, Forbidden> {
        let is_exempt = !self.is_open() && ephemeral.is_some_and(|it| self.needs_no_group(A::OPERATION, cursor, it));
        if !is_exempt {
            return self.access().authorize(&self.caller, action, cursor.clone());
        }

        // A cluster that watches lists the permission for the stream, and nothing of the name.
        if A::OPERATION == Operation::Describe {
            self.access().authorize(&self.caller, Describe, &cursor.stream)?;
        } else {
            self.access().authorize(&self.caller, Read, &cursor.stream)?;
        }
        Ok(Permit::node(cursor.clone()))
    }

    fn needs_no_group(&self, operation: Operation, cursor: &NamedCursor, ephemeral: &Ephemeral) -> bool {
        let is_covered = match operation {
            Operation::Read | Operation::Describe => ephemeral.is_reader(self.retention(&cursor.stream)),
            Operation::Delete => self.has_made(ephemeral),
            _ => false,
        };
        is_covered
            && self.access().may(&self.caller, Operation::Read, &cursor.stream)
            && !self.on_group(Operation::Read, cursor).is_denial()
            && !self.on_group(operation, cursor).is_denial()
    }

    fn has_made(&self, ephemeral: &Ephemeral) -> bool {
        ephemeral.maker.is_some() && ephemeral.maker.as_deref() == self.user()
    }

    fn on_group(&self, operation: Operation, cursor: &NamedCursor) -> AccessDecision {
        self.access().decision(&self.caller, &operation.on(group_of(cursor)))
    }

    /// An existing cursor as its leader describes it. The permit is for that cursor, not for a later one of its name.
    pub async fn consumer_for<A: Action>(
        &self,
        action: A,
        stream: &str,
        name: &str,
    ) -> Result<(Permit<A, NamedCursor>, NamedCursorView), StreamFailure> {
        let cursor = match A::OPERATION {
            Operation::Describe => self.stream_for(Describe, stream).await?.cursor(name),
            _ => self.stream_for(Read, stream).await?.cursor(name),
        };
        let view = self.subjects.delivery().consumers().describe_cursor(&Permit::node(cursor.clone())).await;
        let ephemeral = match &view {
            Ok(view) => Ephemeral::of(&view.rules),
            // A client must learn that its reader has expired, so that it makes another.
            Err(_) => Some(Ephemeral { has_acks: false, maker: self.user().map(str::to_owned), yields_name: false }),
        };
        Ok((self.authorize_consumer(action, &cursor, ephemeral.as_ref())?, view?))
    }

    /// Whether the caller may make this consumer only because a reader needs no permission for its name.
    pub fn borrows_name(&self, cursor: &NamedCursor, ephemeral: &Ephemeral) -> bool {
        !self.is_open()
            && self.user().is_some()
            && self.needs_no_group(Operation::Read, cursor, ephemeral)
            && !self.on_group(Operation::Read, cursor).allows()
    }

    /// Whether another user's consumer has borrowed a name that an ACL gives to the caller. Clients ask for their
    /// durable consumer before they create it, and must not take such a reader for it.
    pub fn is_namesake(&self, cursor: &NamedCursor, view: &NamedCursorView) -> bool {
        Ephemeral::of(&view.rules).is_some_and(|it| it.yields_name && !self.has_made(&it))
            && matches!(self.on_group(Operation::Read, cursor), AccessDecision::Acl(acl) if !acl.is_deny)
    }

    /// Pauses a consumer until a time in ms since 1970, or resumes it. Needs the permission for the group, as any
    /// update.
    pub async fn pause(&self, stream: &str, name: &str, until_ms: Option<i64>) -> Result<(), StreamFailure> {
        let cursor = self.stream_for(Read, stream).await?.cursor(name);
        let permit = self.authorize_consumer(Read, &cursor, None)?;
        let consumers = self.subjects.delivery().consumers();
        let view = consumers.describe_cursor(&Permit::node(cursor.clone())).await?;
        let leases = view.rules.consumer_leases().filter(|leases| !leases.is_unfinished());
        let before_ms = leases.ok_or(StreamError::Refused(StreamRejection::NoCursor))?.paused_until_ms;
        if before_ms != until_ms {
            consumers.pause(&permit, view.generation, until_ms).await?;
            self.advise(Advisory { cursor, event: ConsumerEvent::Pause { until_ms } }).await;
        }
        Ok(())
    }

    /// Returns the cursor once the receipts are committed. A receipt names no generation, so those for a reader that
    /// needs no group are dropped, with `None`: they would settle nothing, or the messages of a durable consumer that
    /// has replaced it.
    pub async fn acknowledge(
        &self,
        stream: &str,
        name: &str,
        receipts: &[Receipt],
    ) -> Result<Option<NamedCursor>, StreamFailure> {
        let cursor = self.stream_for(Read, stream).await?.cursor(name);
        if !self.is_open() && !self.on_group(Operation::Read, &cursor).allows() {
            let (_, view) = Box::pin(self.consumer_for(Read, stream, name)).await?;
            if Ephemeral::of(&view.rules).is_some_and(|it| self.needs_no_group(Operation::Read, &cursor, &it)) {
                return Ok(None);
            }
        }
        let permit = self.access().authorize(&self.caller, Read, cursor)?;
        self.subjects.delivery().consumers().settle_leases(&permit, receipts).await?;
        Ok(Some(permit.into_inner()))
    }
}
