//! Routes a published message to its queues and direct reply-to clients, sends a copy to each, and combines their
//! responses into one outcome for the publisher.
//!
//! Invariant: `send` hands over every copy before it returns its future, so a publisher's messages keep their order
//! even if the futures are awaited in a different order. A caller that publishes without waiting for the outcome first
//! awaits `send_copies`, which hands each copy over only once its queue has memory for it.
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, join, join_all, ready};
use model::controller::Image;
use model::controller::security::{self, Permission, Resource};
use model::controller::topology::{Queue, Route};
use model::exchange::Routed;
use model::planted::{self, Bug};
use node_base::memory::Charge;
use node_base::message::{Content, key_text};
use node_cluster::DiskQuotaReached;
use node_cluster::access::{Guarded, Permit, Write, beyond_grant, has_topic_keys, on_topic_of};
use node_cluster::trace::{Traced, TracedOperation};
use tokio::time::Instant;

use super::{InvalidMessage, Publication, delay};
use crate::queues::replies::{ReplyAddress, ReplyOutcome};
use crate::queues::{Message, PublishError, PublishOptions, Queues};

/// A published message together with the queues and direct reply-to clients that will receive it.
#[must_use]
pub struct Routing {
    publication: Publication,
    copies: Vec<Copies>,
    /// The outcomes of the copies that have been handed to their queues, in the order of [`Self::queues`].
    outcomes: Vec<BoxFuture<'static, Result<(), PublishError>>>,
    /// The wait for the memory of the next copy. It is kept here so that it does not lose its turn.
    reserving: Option<BoxFuture<'static, Result<Charge, PublishError>>>,
    mailboxes: BTreeSet<ReplyAddress>,
    /// The message, encoded as a record batch, if it is an RPC response that is addressed to a client through
    /// RabbitMQ's direct reply-to.
    reply: Option<Bytes>,
    /// Set if the message matched no binding at first, and this node could not check with the controller that it knows
    /// all bindings. If the message still matches none, the publish fails instead of being reported as unroutable.
    is_doubtful: bool,
}

/// One encoding of a message, and the queues that receive it. There is at least one queue.
struct Copies {
    queues: Vec<Arc<Queue>>,
    message: Message,
}

/// The result of a publish that did not fail: the message was either accepted by all its queues, or unroutable.
#[derive(Debug)]
pub enum PublishOutcome {
    /// Every target queue has committed the message on a majority of its replicas. As in RabbitMQ, a queue that was
    /// deleted in the meantime counts as a success.
    Routed,
    /// The message reached no queue and no direct reply-to client. Holds the message, so that it can be returned to the
    /// publisher with `basic.return`.
    Unroutable(Box<Content>),
}

/// The reason why a published message cannot be confirmed to its publisher. Some of its target queues may have stored
/// it anyway, so a retry can create duplicates.
#[derive(Debug, thiserror::Error)]
pub enum NotConfirmed {
    /// At least one target queue did not confirm the message. `queue` and `error` describe the first failure, `all` is
    /// the number of target queues, and `taken` is the number that accepted the message.
    #[error("queue '{}' did not confirm the message ({taken} of {all} queues accepted it): {error}", .queue.name)]
    Queue { queue: Arc<Queue>, error: PublishError, taken: usize, all: usize },
    #[error("the requester has too many unread replies")]
    MailboxFull,
    #[error(
        "this node found no queue to route the message to, and cannot reach the controller to check for new bindings"
    )]
    Doubtful,
}

impl NotConfirmed {
    /// Returns whether the publish failed because part of the cluster is unavailable, so that a retry may succeed.
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Self::Queue { error: PublishError::Unavailable(_), .. } | Self::Doubtful)
    }

    /// Returns whether the message had exactly one target queue, and that queue is full or has reached its disk quota.
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Queue { error: PublishError::Rejected | PublishError::DiskQuota(_), all: 1, .. })
    }
}

impl Publication {
    /// Finds the queues and direct reply-to clients that receive a message. If there are none, updates this node's copy
    /// of the bindings from the controller and tries again. Fails if the exchange has been deleted since the message
    /// was validated.
    pub async fn route(self) -> Result<Routing, InvalidMessage> {
        self.route_as_of(Instant::now()).await
    }

    /// Routes a message that arrived no later than `received`. Before reporting it as unroutable, makes sure that this
    /// node knows every binding that existed at that time. Messages that arrive together can therefore share one check
    /// with the controller.
    pub async fn route_as_of(self, received: Instant) -> Result<Routing, InvalidMessage> {
        let routing = self.route_at_once()?;
        if routing.unroutable().is_none() || planted::is(Bug::StaleRouteTrusted) {
            return Ok(routing);
        }

        let queues = &routing.publication.queues;
        let is_current = Box::pin(queues.check_image_after(received)).await;
        Ok(Routing { is_doubtful: !is_current, ..routing.publication.route_at_once()? })
    }

    /// Finds the message's receivers in this node's copy of the cluster metadata, without checking whether that copy is
    /// up to date.
    pub fn route_at_once(self) -> Result<Routing, InvalidMessage> {
        let copies = self.copies()?;

        // With RabbitMQ's direct reply-to, an RPC response is published to the default exchange, and its routing key is
        // the address of the waiting client.
        let mut mailboxes = BTreeSet::new();
        if self.content.exchange.is_empty() {
            mailboxes.extend(self.keys.iter().filter_map(ReplyAddress::in_routing_key));
        }
        let mut reply = None;
        if !mailboxes.is_empty() {
            reply = Some(self.content.to_batch(self.queues.clock().wall_ms())?);
        }

        let outcomes = Vec::new();
        let routing =
            Routing { publication: self, copies, outcomes, reserving: None, mailboxes, reply, is_doubtful: false };
        let Publication { queues, caller, .. } = &routing.publication;
        queues.access().authorize(caller, Write, &routing)?;
        Ok(routing)
    }

    /// Routes the message, and builds a copy for each target queue. A queue that is reached through a delayed-message
    /// exchange gets a copy with the delay from the header `x-delay`.
    fn copies(&self) -> Result<Vec<Copies>, InvalidMessage> {
        let Self { ref vhost, ref content, ref headers, ttl_ms, unconfirmed, allows_duplicate, .. } = *self;
        let keys: Vec<_> = self.keys.iter().map(key_text).collect();
        let keys: Vec<&str> = keys.iter().map(AsRef::as_ref).collect();
        let delay_ms = delay::read(&headers.0);
        let routed = Routed { keys: &keys, headers, waits: delay_ms != Some(0) };
        let exchange = content.exchange.to_string_lossy();
        let Ok(Route { queues, late }) = self.queues.topology().route(vhost, &exchange, &routed) else {
            return Err(InvalidMessage::NoExchange(exchange.into_owned(), vhost.to_string()));
        };

        let key = self.key_for(&queues);
        let options = PublishOptions { priority: headers.0.priority, delay_ms: None, ttl_ms, key, is_kept: false };
        let now_ms = self.queues.clock().stamp_ms();

        let mut copies = Vec::with_capacity(1);
        if !queues.is_empty() {
            let message = Message { batch: content.to_batch(now_ms)?, options, unconfirmed, allows_duplicate };
            copies.push(Copies { queues, message });
        }
        if !late.is_empty() {
            let delay_ms = delay_ms.ok_or(InvalidMessage::Header {
                name: "x-delay",
                expected: "a number of milliseconds, such as 2000",
            })?;
            let content = Content { properties: delay::over(&headers.0, delay_ms).to_raw(), ..content.clone() };
            let options = PublishOptions { delay_ms: Some(delay_ms), key: self.key_for(&late), ..options };
            let message = Message { batch: content.to_batch(now_ms)?, options, unconfirmed, allows_duplicate };
            copies.push(Copies { queues: late, message });
        }
        Ok(copies)
    }
}

impl Routing {
    /// Returns the queues that will receive the message.
    pub fn queues(&self) -> impl Iterator<Item = &Arc<Queue>> {
        self.copies.iter().flat_map(|copies| &copies.queues)
    }

    /// Returns the number of [`Self::queues`].
    pub fn queue_count(&self) -> usize {
        self.copies.iter().map(|copies| copies.queues.len()).sum()
    }

    /// Whether [`Self::send_copies`] has begun. It must then be awaited again, because other publishers wait behind it.
    pub fn has_begun(&self) -> bool {
        self.reserving.is_some() || !self.outcomes.is_empty()
    }

    /// Hands the copies to their queues, each as soon as its queue has memory for it. Cancel safe. A copy with a
    /// confirm fails if its queue is still offline 30 seconds after the message was `received`.
    pub async fn send_copies(&mut self, received: Instant) {
        let queues = &self.publication.queues;
        let gateway = queues.delivery().queues();
        while let Some((queue, message)) = nth_copy(&self.copies, self.outcomes.len()) {
            let at_once = if self.reserving.is_none() { gateway.try_reserve(queue, message) } else { None };
            let reserved = match at_once {
                Some(charge) => Ok(charge),
                None => self.reserving.get_or_insert_with(|| gateway.reserve(queue.clone(), message, received)).await,
            };

            self.reserving = None;
            self.outcomes.push(match reserved {
                Ok(charge) => send_copy(queues, queue, message, Some(charge)),
                Err(error) => Box::pin(ready(Err(error))),
            });
        }
    }

    /// Checks the disk quotas of all target queues, so that a transaction can fail before it sends any message.
    ///
    /// # Errors
    /// One of the message's queues has reached its disk quota.
    pub fn check_disk_quotas(&self) -> Result<(), DiskQuotaReached> {
        self.queues().try_for_each(|queue| self.publication.queues.check_disk_quota(queue.topic))
    }

    /// Returns the message if it is unroutable: it matches no queue, and is not addressed to a direct reply-to client.
    pub fn unroutable(&self) -> Option<&Content> {
        (self.copies.is_empty() && self.mailboxes.is_empty()).then_some(&self.publication.content)
    }

    /// Starts to send the message to its remaining queues, with or without memory, and to its direct reply-to clients.
    /// The returned future only waits for their responses, so dropping it does not take back a copy that has been sent.
    pub fn send(self) -> impl Future<Output = Result<PublishOutcome, NotConfirmed>> {
        if self.unroutable().is_some() {
            self.publication.queues.metrics.queues.unroutable.inc();
        }
        let mut targets = Vec::with_capacity(self.queue_count());
        let Self { publication, copies, mut outcomes, mailboxes, reply, is_doubtful, .. } = self;
        let Publication { queues, content, headers, .. } = publication;

        for queue in copies.iter().flat_map(|copies| &copies.queues) {
            let traced = queues.traced(queue, || headers.0.clone()).map(Box::new);
            targets.push(Target { queue: queue.clone(), traced });
        }
        while let Some((queue, message)) = nth_copy(&copies, outcomes.len()) {
            let charge = queues.delivery().queues().try_reserve(queue, message);
            outcomes.push(send_copy(&queues, queue, message, charge));
        }

        // Only a message without target queues can be returned as unroutable. For any other message, release the
        // content here instead of holding it until the queues confirm.
        let returnable = copies.is_empty().then_some(content);
        let sending = join_all(outcomes);
        let replying = join_all(mailboxes.iter().map(|address| queues.reply(*address, reply.clone())));

        async move {
            let (sent, replied) = join(sending, replying).await;
            queues.check_sent(&targets, &sent)?;
            if replied.contains(&ReplyOutcome::Full) {
                let limit = "the buffer for an RPC client's unread replies is full, so further replies are dropped";
                queues.note_limit(limit, "amq.rabbitmq.reply-to");
                return Err(NotConfirmed::MailboxFull);
            }

            match returnable {
                Some(_) if is_doubtful => Err(NotConfirmed::Doubtful),
                Some(content) if !replied.contains(&ReplyOutcome::Taken) => {
                    // The message was an RPC response (direct reply-to) for clients that have all disconnected. Count
                    // it in the metric of unroutable messages only now, because it appeared to have receivers when it
                    // was sent.
                    if !replied.is_empty() {
                        queues.metrics.queues.unroutable.inc();
                    }
                    Ok(PublishOutcome::Unroutable(Box::new(content)))
                }
                _ => Ok(PublishOutcome::Routed),
            }
        }
    }
}

fn nth_copy(all: &[Copies], mut index: usize) -> Option<(&Arc<Queue>, &Message)> {
    for Copies { queues, message } in all {
        match queues.get(index) {
            Some(queue) => return Some((queue, message)),
            None => index -= queues.len(),
        }
    }
    None
}

/// Sends one copy of a published message to its target queue. The queue's disk quota is checked here only if the
/// publisher uses confirms. For other publishers, the quota was checked before the message's body was read, or when
/// their transaction committed.
fn send_copy(
    queues: &Queues,
    queue: &Arc<Queue>,
    message: &Message,
    charge: Option<Charge>,
) -> BoxFuture<'static, Result<(), PublishError>> {
    if (!message.unconfirmed || planted::is(Bug::DiskQuotaDrops))
        && let Err(reached) = queues.check_disk_quota(queue.topic)
    {
        return Box::pin(ready(Err(PublishError::DiskQuota(reached))));
    }
    queues.delivery().queues().publish_charged(Permit::node(queue.clone()), message.clone(), charge)
}

/// Lists the permissions that sending a routed message requires. The permission on the exchange is checked again,
/// because it may have been revoked while a transaction held the message.
impl Guarded for Routing {
    fn permissions<'a>(&'a self, operation: security::Operation, image: &'a Image) -> Vec<Permission<'a>> {
        let Publication { vhost, content, keys, .. } = &self.publication;
        let name = content.exchange.to_str().unwrap_or_default();
        let exchange = Resource::exchange(vhost, name);

        let mut permissions = vec![operation.on(exchange.clone())];
        if has_topic_keys(image, vhost, name) {
            permissions.extend(keys.iter().map(|key| operation.on(exchange.clone().with_key(key_text(key)))));
        }
        permissions.extend(self.queues().filter_map(|queue| on_topic_of(queue, operation, image)));
        permissions.extend(self.queues().flat_map(|queue| beyond_grant(queue, operation, image)));
        permissions
    }
}

/// A queue to which a published message was sent, and the data needed to log the queue's response if message tracing is
/// enabled.
struct Target {
    queue: Arc<Queue>,
    traced: Option<Box<Traced>>,
}

impl Queues {
    /// Fails unless every target queue has confirmed the published message or has been deleted. Also logs each queue's
    /// response if message tracing is enabled for the message.
    fn check_sent(&self, targets: &[Target], sent: &[Result<(), PublishError>]) -> Result<(), NotConfirmed> {
        let mut failed = None;
        for (target, outcome) in targets.iter().zip(sent) {
            if let Some(traced) = &target.traced {
                let result = outcome.as_ref().err().map_or("ok".to_owned(), ToString::to_string);
                traced.log(TracedOperation { op: "publish", offset: None, result: &result });
            }
            match outcome {
                Ok(()) | Err(PublishError::NotFound) => {}
                Err(error) => failed = failed.or(Some((&target.queue, error))),
            }
        }
        let Some((queue, error)) = failed else { return Ok(()) };

        self.0.cluster.health().log_nack(error);
        let taken = sent.iter().flatten().count();
        Err(NotConfirmed::Queue { queue: queue.clone(), error: error.clone(), taken, all: sent.len() })
    }
}
