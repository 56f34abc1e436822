//! Reads the operations of a client, carries out those that take no time, and begins a job for each of the others.
//! Bounded: a job holds its bytes of the node's budget, and reading waits for that. A publish waits for its
//! quota before it takes any.
//! Invariant: a request sees what the client has published and acknowledged before, unless that takes `EARLIER`.
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture, join};
use node_base::memory::{Charge, Share};
use node_cluster::RegisteredConnection;
use node_cluster::access::Rate;
use node_cluster::listening::Upload;
use node_queues::subjects::{ReplyInbox, SubjectError, SubjectSubscription};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use wire::nats::{self, Message, Next, Operation, error_line};

use super::acks::{self, Acks};
use super::allowance::{Allowance, Held};
use super::client::Client;
use super::ping::Pings;
use super::subscriber::{Event, Subscriber};
use super::{api, publish, pull, push, trace};

/// The buffer of a busy client, and the first of an idle one.
const BUFFER_BYTES: usize = 64 << 10;
const FIRST_BYTES: usize = 4 << 10;
/// The largest buffer that is not charged.
const FREE_BYTES: usize = 16 << 10;
/// A client that sends nothing for this long gives its charged buffer back.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an operation that exceeds the buffer may take to arrive. It takes budget before it is read.
const ARRIVES_WITHIN: Duration = Duration::from_secs(30);
const EARLIER: Duration = Duration::from_secs(1);
const CONGESTED: Duration = Duration::from_millis(2);
const SUBSCRIPTIONS_MAX: usize = 10_000;
const SID_BYTES_MAX: usize = 64;
const STALE: &str = "Stale Connection";

pub type Subscriptions = BTreeMap<String, (Arc<Subscriber>, SubjectSubscription)>;

pub struct Input<'a> {
    client: &'a Client,
    jobs: mpsc::UnboundedSender<BoxFuture<'a, ()>>,
    allowance: Allowance<'a>,
    /// Covers the buffer of a busy client.
    buffer: Charge,
    /// The budget of the long operation that is being read.
    held: Option<Held>,
    subscriptions: Subscriptions,
    /// A subscription is newer than the last PING.
    has_subscribed: bool,
    events: mpsc::UnboundedSender<Event>,
    happened: mpsc::UnboundedReceiver<Event>,
    acks: Acks,
    /// Each job that later requests wait for has a receiver.
    earlier: watch::Sender<()>,
    /// Dropped with the first PONG.
    has_answered: Option<oneshot::Sender<()>>,
    is_congested: bool,
    /// What a client that has gone has sent is carried out at once, and charged.
    has_gone: bool,
}

impl<'a> Input<'a> {
    pub fn new(
        client: &'a Client,
        registered: &RegisteredConnection,
        jobs: mpsc::UnboundedSender<BoxFuture<'a, ()>>,
        has_answered: oneshot::Sender<()>,
    ) -> Self {
        let (events, happened) = mpsc::unbounded_channel();
        Self {
            client,
            jobs,
            allowance: Allowance::new(client, registered),
            buffer: registered.account(Share::Requests).charge(0),
            held: None,
            subscriptions: BTreeMap::new(),
            has_subscribed: false,
            events,
            happened,
            acks: Acks::default(),
            earlier: watch::Sender::new(()),
            has_answered: Some(has_answered),
            is_congested: false,
            has_gone: false,
        }
    }

    pub fn into_subscriptions(self) -> Subscriptions {
        self.subscriptions
    }

    /// Reads until the client has gone. The error is the line that it gets.
    pub async fn read_all(&mut self, socket: &mut (impl AsyncRead + Unpin)) -> Result<(), String> {
        let mut bytes = Vec::with_capacity(FIRST_BYTES);
        let mut upload = None;
        let mut pings = Pings::start();
        loop {
            let may_shrink = bytes.is_empty() && self.buffer.bytes() > 0;
            let count = tokio::select! {
                biased;
                Some(event) = self.happened.recv() => {
                    self.follow(event);
                    continue;
                }
                count = read(socket, &mut bytes, upload.as_mut().zip(self.held.as_mut())) => count.ok_or(STALE)?,
                () = sleep_until_or_never(self.acks.due()) => {
                    self.send_acks().await;
                    continue;
                }
                ping = pings.due() => {
                    self.client.output.put_line(ping.ok_or(STALE)?);
                    continue;
                }
                () = sleep(IDLE_TIMEOUT), if may_shrink => {
                    bytes.shrink_to(FIRST_BYTES);
                    self.buffer.shrink_to(0);
                    continue;
                }
            };
            if count == 0 {
                return Ok(());
            }
            pings.note_input();

            let is_busy = bytes.len() == bytes.capacity();
            let (taken, needs) = self.take_all(&bytes).await?;
            bytes.drain(..taken);
            if is_busy || needs > FREE_BYTES {
                self.charge_buffer();
            }
            let bytes_max = self.buffer.bytes().max(FREE_BYTES);
            if needs > bytes_max && self.held.is_none() {
                self.wait_for_quota().await;
                self.held = Some(self.allowance.take(needs).await);
                upload = Some(Upload::new(needs));
            } else if self.held.is_none() {
                bytes.shrink_to(bytes_max);
                bytes.reserve_exact(needs.max(if is_busy { bytes_max } else { 0 }).saturating_sub(bytes.len()));
            }

            if std::mem::take(&mut self.is_congested) {
                sleep(CONGESTED).await;
            } else if is_busy {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Charges the buffer of a busy client, if that leaves three quarters of the share free for requests.
    fn charge_buffer(&mut self) {
        let account = self.buffer.account();
        if self.buffer.bytes() == 0 && account.free() >= account.capacity() / 4 * 3 + BUFFER_BYTES {
            self.buffer.add(BUFFER_BYTES);
        }
    }

    /// Returns the bytes of the whole operations, and how many the next one needs.
    async fn take_all(&mut self, bytes: &[u8]) -> Result<(usize, usize), String> {
        let mut taken = 0;
        let ended = loop {
            match nats::next(&bytes[taken..], self.client.shared.config.payload_bytes_max) {
                Ok(Next::Whole(operation, length)) => {
                    self.take(operation).await;
                    self.held = None;
                    taken += length;
                }
                Ok(Next::Needs(more)) => break Ok((taken, more)),
                Err(error) => {
                    // A client that is still sending its message may see only a broken connection.
                    if matches!(error, nats::Error::LongPayload) {
                        self.note_limit("a NATS message exceeds nats.payload_bytes_max");
                    }
                    break Err(error.to_string());
                }
            }
        };
        if taken < bytes.len() || !self.acks.may_linger(self.client) {
            self.send_acks().await;
        }
        ended
    }

    async fn take(&mut self, operation: Operation<'_>) {
        let output = &self.client.output;
        let taken = match operation {
            Operation::Ping => {
                if std::mem::take(&mut self.has_subscribed) {
                    self.client.subjects().spread().await;
                }
                self.has_answered = None;
                return output.put_line("PONG\r\n");
            }
            Operation::Pong => return,
            Operation::Connect(_) => Ok(()),
            Operation::Publish(message) if trace::ends_here(self.client, message) => Ok(()),
            Operation::Publish(message) => self.publish(message).await,
            Operation::Subscribe { subject, group, sid } => self.subscribe(subject, group, sid),
            Operation::Unsubscribe { sid, after } => {
                self.subscriptions.get(sid).inspect(|(subscriber, _)| subscriber.counts.end_after(after.unwrap_or(0)));
                self.end_if_over(sid);
                Ok(())
            }
        };
        match taken {
            Ok(()) if self.client.options.verbose => output.put_line("+OK\r\n"),
            Ok(()) => {}
            Err(why) => output.put_line(&error_line(&why)),
        }
    }

    fn subscribe(&mut self, subject: &str, group: Option<&str>, sid: &str) -> Result<(), String> {
        const TOO_MANY: &str = "Maximum Subscriptions Exceeded";
        self.end_if_over(sid);
        if self.subscriptions.contains_key(sid) {
            return Ok(());
        }
        if self.subscriptions.len() >= SUBSCRIPTIONS_MAX || sid.len() > SID_BYTES_MAX {
            return Err(TOO_MANY.to_owned());
        }

        let subscriber = Arc::new(Subscriber {
            sid: sid.to_owned(),
            subject: subject.to_owned(),
            group: group.map(str::to_owned),
            takes_headers: self.client.options.headers,
            output: self.client.output.clone(),
            events: self.events.clone(),
            flows: self.client.flows.clone(),
            counts: Default::default(),
            sources: Default::default(),
            caught_up: Notify::new(),
        });
        let subscription =
            self.client.session.subscribe(subject, group, subscriber.clone()).map_err(|refused| match refused {
                SubjectError::Invalid => "Invalid Subject".to_owned(),
                SubjectError::TooMany => TOO_MANY.to_owned(),
                SubjectError::System | SubjectError::Forbidden(_) => {
                    let group = group.map(|group| format!(" using queue \"{group}\"")).unwrap_or_default();
                    format!("Permissions Violation for Subscription to \"{subject}\"{group}")
                }
            })?;
        self.subscriptions.insert(sid.to_owned(), (subscriber, subscription));
        self.has_subscribed = true;
        Ok(())
    }

    fn note_limit(&self, limit: &str) {
        self.client.shared.note_limit(limit, self.client.session.caller.address);
    }

    fn end_if_over(&mut self, sid: &str) {
        if self.subscriptions.get(sid).is_some_and(|(subscriber, _)| subscriber.counts.is_over()) {
            self.subscriptions.remove(sid);
            self.client.is_here.send_modify(|_| {});
        }
    }

    fn follow(&mut self, event: Event) {
        match event {
            Event::Ended(sid) => self.end_if_over(&sid),
            Event::NoPlace => {
                self.note_limit("a NATS connection has too many pulls and push consumers, so a push consumer waits");
            }
            Event::Offered(sid, source, place) => {
                if let Some((subscriber, subscription)) = self.subscriptions.get(&sid)
                    && self.client.outage.note_log_use().is_ok()
                {
                    let pushing = push::run(self.client, subscriber.clone(), subscription.id, source);
                    self.begin(pushing.map(move |()| drop(place)));
                }
            }
        }
    }

    async fn publish(&mut self, message: Message<'_>) -> Result<(), String> {
        let Message { subject, reply, .. } = message;
        let violation = || match reply {
            "" => format!("Permissions Violation for Publish to \"{subject}\""),
            reply => format!("Permissions Violation for Publish to \"{subject}\" with Reply of \"{reply}\""),
        };
        let client = self.client;
        let inbox =
            || Some(reply).filter(|reply| !reply.is_empty()).map(|reply| client.session.inbox(reply)).transpose();
        if ["$JS.API.", "$JS.ACK.", "$JS.FC."].iter().any(|own| subject.starts_with(own)) {
            self.request(message, inbox().map_err(|_| violation())?).await;
            return Ok(());
        }

        // A long publish has waited before it took its budget.
        if self.held.is_none() {
            self.wait_for_quota().await;
        }
        if !self.has_gone && publish::is_blocked(client, message) {
            Box::pin(self.wait_for_disk_quota(message)).await;
        }
        client.quota.throttle.spend(Rate::Produce, message.bytes());

        let published = match client.session.publish(message, client.options.echo) {
            Ok(published) => published,
            Err(SubjectError::Invalid) if client.options.pedantic => return Err("Invalid Publish Subject".to_owned()),
            // Clients close for good at an error that they do not know, so such a message only reaches nobody.
            Err(SubjectError::Invalid) => Default::default(),
            Err(_) => return Err(violation()),
        };
        self.is_congested |= published.heard.is_congested;
        if !published.heard.has_receivers
            && let Ok(Some(inbox)) = inbox()
        {
            client.no_responders(&inbox, subject);
        }

        // A publisher that expects no PubAck is a core NATS client, even if a stream stores its subject.
        if published.stream.is_some() && !reply.is_empty() && client.outage.note_log_use().is_err() {
            return Ok(());
        }
        if published.stream.is_some() || published.copies.is_some() {
            let held = self.hold(message.bytes()).await;
            let stored =
                published.stream.map(|stream| publish::store(client, stream, message, inbox().ok().flatten(), &held));
            self.begin_earlier(held, join(OptionFuture::from(stored), OptionFuture::from(published.copies)));
        }
        if let Some(pause) = published.heard.pause {
            sleep(pause).await;
        }
        Ok(())
    }

    async fn wait_for_disk_quota(&mut self, message: Message<'_>) {
        let client = self.client;
        // The wait may never end, so it must not hold budget that other tenants need.
        self.held = None;
        self.send_acks().await;
        let is_blocked = || publish::is_blocked(client, message);
        self.has_gone = !client.quota.pause(client.delivery().consumers(), &client.output, &is_blocked).await;
    }

    async fn wait_for_quota(&mut self) {
        let client = self.client;
        if !self.has_gone && client.quota.is_in_debt(Rate::Produce) {
            self.send_acks().await;
            self.has_gone =
                !Box::pin(client.quota.pause(client.delivery().consumers(), &client.output, &|| false)).await;
        }
    }

    /// Takes a message for the node itself.
    async fn request(&mut self, message: Message<'_>, inbox: Option<ReplyInbox>) {
        let client = self.client;
        if client.outage.note_log_use().is_err() {
            return;
        }

        let Message { subject, payload, .. } = message;
        client.session.show(message);
        if let Some(names) = subject.strip_prefix("$JS.FC.") {
            let subscription = names.splitn(3, '.').nth(2).and_then(|sid| self.subscriptions.get(sid));
            return subscription.into_iter().for_each(|(subscriber, _)| subscriber.caught_up.notify_one());
        }
        let Some(asked) = subject.strip_prefix("$JS.API.") else {
            if let Some(next) = self.acks.add(subject, payload, inbox) {
                self.begin_pull(next).await;
            }
            return;
        };
        if let Some(names) = asked.strip_prefix("CONSUMER.MSG.NEXT.") {
            let Some(((stream, name), inbox)) = names.split_once('.').zip(inbox) else { return };
            return self.begin_pull(pull::Asked::new(stream, name, payload, inbox)).await;
        }

        let earlier = self.after_earlier().await;
        let held = self.hold(message.bytes()).await;
        let (asked, payload) = (asked.to_owned(), payload.to_vec());
        self.begin(async move {
            earlier.await;
            api::serve(client, &asked, &payload, inbox).await;
            drop(held);
        });
    }

    async fn begin_pull(&mut self, asked: pull::Asked) {
        let client = self.client;
        let (batch, carried) = self.acks.carried_by(client, &asked).unzip();
        let earlier = self.after_earlier().await;
        if let Some(batch) = batch {
            self.begin_acks(batch).await;
        }
        if let Some(places) = pull::admit(client, &asked) {
            self.begin(async move {
                earlier.await;
                Box::pin(pull::run(client, asked, carried.unwrap_or_default())).await;
                drop(places);
            });
        }
    }

    pub async fn send_acks(&mut self) {
        while let Some(batch) = self.acks.pop() {
            self.begin_acks(batch).await;
        }
    }

    async fn begin_acks(&mut self, batch: acks::Batch) {
        batch.note_read(self.client);
        let held = self.hold(batch.bytes()).await;
        let client = self.client;
        let awaited = self.earlier.subscribe();
        self.begin(async move {
            let advisory = acks::send(client, batch).await;
            // Later requests do not wait for a stream that stores advisories.
            drop(awaited);
            if let Some(advisory) = advisory {
                Box::pin(client.session.advise(advisory)).await;
            }
            drop(held);
        });
    }

    async fn hold(&mut self, bytes: usize) -> Held {
        if let Some(held) = self.held.take() {
            return held;
        }
        let mut held = self.allowance.take(bytes).await;
        let uncharged = bytes.saturating_sub(held.charge.bytes());
        held.charge.add(uncharged);
        held
    }

    fn begin(&self, job: impl Future<Output = ()> + Send + 'a) {
        let _the_connection_has_the_receiver = self.jobs.send(Box::pin(job));
    }

    /// Begins a job that later requests wait for.
    fn begin_earlier(&self, held: Held, job: impl Future + Send + 'a) {
        let awaited = self.earlier.subscribe();
        self.begin(async move {
            job.await;
            drop((held, awaited));
        });
    }

    /// The inner future ends once the jobs so far that requests wait for are done.
    async fn after_earlier(&mut self) -> impl Future<Output = ()> + Send + use<> {
        self.send_acks().await;
        let before = std::mem::replace(&mut self.earlier, watch::Sender::new(()));
        let awaited = self.earlier.subscribe();
        async move {
            drop(timeout(EARLIER, before.closed()).await);
            drop(awaited);
        }
    }
}

/// Reads from the socket, and no further than the end of a `long` operation. Returns 0 if the client has gone, and
/// `None` if it is too slow. Cancel safe.
async fn read(
    socket: &mut (impl AsyncRead + Unpin),
    bytes: &mut Vec<u8>,
    long: Option<(&mut Upload, &mut Held)>,
) -> Option<usize> {
    let Some((upload, held)) = long else { return Some(socket.read_buf(bytes).await.unwrap_or(0)) };
    match upload.read(socket, bytes, &mut held.charge, ARRIVES_WITHIN).await {
        Err(error) if error.kind() == ErrorKind::TimedOut => None,
        read => Some(read.unwrap_or(0)),
    }
}

async fn sleep_until_or_never(until: Option<Instant>) {
    match until {
        Some(until) => sleep_until(until).await,
        None => std::future::pending().await,
    }
}
