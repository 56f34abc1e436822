//! Acknowledgements. Those that arrive together for one consumer are settled together.
//! Invariant: one with a reply subject is confirmed only after its commit.
use std::collections::BTreeMap;
use std::time::Duration;

use model::stream::{LeaseVerdict, Receipt};
use node_delivery::{Advisory, ConsumerEvent, Termination};
use node_queues::subjects::ReplyInbox;
use tokio::time::Instant;

use super::carried::{Carried, CarriedCommit};
use super::client::Client;
use super::failure::Failure;
use super::{pull, receipt};

/// A worker's acknowledgements and its next pull arrive within this time, but in several reads.
const LINGER: Duration = Duration::from_millis(1);

/// The acknowledgements that are read and not sent, by stream and consumer.
#[derive(Default)]
pub struct Acks(BTreeMap<String, Batch>);

#[derive(Default)]
pub struct Batch {
    /// The names of the stream and of the consumer, with a dot between them.
    names: String,
    receipts: Vec<Receipt>,
    terminations: Vec<Termination>,
    confirmed_to: Vec<ReplyInbox>,
    /// When the batch leaves at the latest.
    due: Option<Instant>,
    /// Set if a pull carries the receipts.
    carried: Option<CarriedCommit>,
}

impl Acks {
    /// Takes an acknowledgement, unless it is malformed. Returns the pull that `+NXT` asks for.
    pub fn add(&mut self, subject: &str, body: &[u8], inbox: Option<ReplyInbox>) -> Option<pull::Asked> {
        let (names, receipt) = receipt::read(subject, body)?;
        let (stream, consumer) = names.split_once('.')?;
        if !self.0.contains_key(names) {
            self.0.insert(names.to_owned(), Batch { names: names.to_owned(), ..Batch::default() });
        }
        let batch = self.0.get_mut(names)?;
        batch.receipts.push(receipt);
        batch.terminations.extend(receipt::termination(subject, body, receipt));
        batch.due.get_or_insert_with(|| Instant::now() + LINGER);

        match body.strip_prefix(b"+NXT") {
            Some(request) => return Some(pull::Asked::new(stream, consumer, request, inbox?)),
            None => batch.confirmed_to.extend(inbox),
        }
        None
    }

    pub fn due(&self) -> Option<Instant> {
        self.0.values().filter_map(|batch| batch.due).min()
    }

    /// Whether the batches may wait for a pull to carry them. A pull that waits may need the room that they make.
    pub fn may_linger(&self, client: &Client) -> bool {
        self.due().is_some_and(|due| Instant::now() < due)
            && client.waiting_pulls.receiver_count() == 0
            && self.0.values().all(|batch| batch.confirmed_to.is_empty() && batch.can_be_carried(client))
    }

    /// Takes out the batch that this pull can carry.
    pub fn carried_by(&mut self, client: &Client, pull: &pull::Asked) -> Option<(Batch, Carried)> {
        let names =
            self.0.values().find(|batch| pull.is_for(&batch.names) && batch.can_be_carried(client))?.names.clone();
        let batch = self.0.remove(&names)?;
        let (carried, commit) = Carried::new(batch.receipts.clone());
        Some((Batch { carried: Some(commit), ..batch }, carried))
    }

    pub fn pop(&mut self) -> Option<Batch> {
        self.0.pop_first().map(|(_, batch)| batch)
    }
}

impl Batch {
    /// Any verdict but an acceptance must be committed before a pull's plan, which would not see it. A pull from an
    /// ephemeral consumer may need less than the permission to acknowledge.
    fn can_be_carried(&self, client: &Client) -> bool {
        let (stream, name) = self.names.split_once('.').unwrap_or_default();
        let key = (stream.to_owned(), name.to_owned());
        self.receipts.iter().all(|receipt| receipt.verdict == LeaseVerdict::Accept)
            && client.consumers.lock().get(&key).is_some_and(|known| known.ephemeral.is_none())
    }

    /// The client has settled these messages, so the gateway stops renewing them.
    pub fn note_read(&self, client: &Client) {
        if client.quota.limits_writes() {
            client.quota.leases.note_receipts(&self.names, &self.receipts);
        }
    }

    pub fn bytes(&self) -> usize {
        let inboxes = self.confirmed_to.iter().map(|inbox| inbox.subject().len());
        let terminations = self.terminations.iter().map(|one| size_of_val(one) + one.reason.len());
        size_of_val(&self.receipts[..]) + inboxes.chain(terminations).sum::<usize>()
    }
}

/// A failure leaves the messages pending, and a client that wants a confirmation without one. Returns the advisory
/// for the messages that were terminated.
pub async fn send(client: &Client, batch: Batch) -> Option<Advisory> {
    let Batch { names, receipts, terminations, confirmed_to, carried, .. } = batch;
    let (stream, name) = names.split_once('.').unwrap_or_default();

    let began = Instant::now();
    let is_committed = if let Some(commit) = carried { commit.wait().await } else { false };
    let settled = match is_committed {
        true => Ok(None),
        false => client.session.acknowledge(stream, name, &receipts).await.map_err(Failure::from),
    };
    client.shared.apis.ack.observe(began.elapsed(), settled.is_err());

    match &settled {
        Ok(_) => confirmed_to.iter().for_each(|inbox| client.answer(inbox, &[], &[])),
        Err(failure) if failure.is_gone() => {
            confirmed_to.iter().for_each(|inbox| client.no_responders(inbox, "$JS.ACK"))
        }
        Err(failure) if failure.code == 403 => client.violate(&format!("$JS.ACK.{names}")),
        Err(_) => {}
    }
    let cursor = settled.ok()?.filter(|_| !terminations.is_empty())?;
    Some(Advisory { cursor, event: ConsumerEvent::Terminated(terminations) })
}
