//! One connection of the load: ready-made Produce requests, pipelined, written together and answered in order.
//! Owns the socket and the pipeline of answers awaited. Invariant: a job that enters leaves exactly once, by its
//! `Sink`. Its queue is bounded by the slots of its client.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use node_base::platform::Stream;
use node_client::{Error, Opened, common_version};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use wire::kafka::messages::produce::{PartitionProduceData, TopicProduceData};
use wire::kafka::messages::{self, ProduceRequest, ProduceResponse};
use wire::kafka::{ApiKey, Str, frame};

use crate::meter::Meter;
use crate::payload::Payload;

/// Counts of retries, by reason.
pub type Retries = BTreeMap<String, u64>;

const CLIENT_ID: &str = "flotilla-bench";
const TIMEOUT_MS: i32 = 30_000;
/// The most bytes in one write to the socket.
const WRITE_BYTES: usize = 256 << 10;
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// The reason for a retry after a disconnect.
pub const CLOSED: &str = "the connection ended";
/// Where a request has its correlation id: behind length, API key and version.
const CORRELATION: std::ops::Range<usize> = 8..12;

/// One request to send.
#[derive(Clone, Copy, Debug)]
pub struct Job {
    /// Number of the partition in the run's list.
    pub place: usize,
    /// The intended send time.
    pub intended: Instant,
}

/// Takes the outcome of each job of one client.
pub struct Sink {
    pub meter: Arc<Meter>,
    /// Requests that may still be sent; closed at the end and after a failure.
    pub slots: Semaphore,
    /// Jobs to retry; at most as many as slots.
    pub again: mpsc::UnboundedSender<Job>,
    pub retries: Mutex<Retries>,
    /// Why the client stopped.
    pub failure: Mutex<Option<Error>>,
    pub records_per_job: u64,
    pub value_bytes_per_job: u64,
}

impl Sink {
    fn settle(&self, job: Job, outcome: Result<(), Error>, now: Instant) {
        match outcome {
            Ok(()) => {
                self.meter.acknowledge(self.records_per_job, self.value_bytes_per_job, job, now);
                self.slots.add_permits(1);
            }
            Err(error) if error.is_retriable() => self.redo(job, &error.to_string()),
            Err(error) => self.fail(error),
        }
    }

    /// Queues a job for a retry.
    pub fn redo(&self, job: Job, why: &str) {
        *self.retries.lock().entry(why.to_owned()).or_default() += 1;
        // The receiver is dropped only at the end of the run, when no retry is needed.
        self.again.send(job).ok();
    }

    /// Ends the client.
    pub fn fail(&self, error: Error) {
        self.failure.lock().get_or_insert(error);
        self.slots.close();
    }
}

/// What the requests of a run have in common.
pub struct Form {
    /// Topic and partition of each place.
    pub places: Vec<(String, i32)>,
    /// The acks field.
    pub acks: i16,
    pub payload: Payload,
}

/// A connection; its tasks end when it is dropped.
pub struct Lane {
    pipeline: Arc<Pipeline>,
    tasks: [AbortHandle; 2],
}

struct Pipeline {
    state: Mutex<State>,
    wake: Notify,
}

#[derive(Default)]
struct State {
    closed: bool,
    to_send: VecDeque<Job>,
    awaited: VecDeque<(i32, Job)>,
    correlation: i32,
}

impl Drop for Lane {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
    }
}

impl Lane {
    pub fn new(opened: Opened, form: Arc<Form>, sink: Arc<Sink>) -> Result<Self, Error> {
        let version = common_version(&opened.versions, ApiKey::Produce)?;
        let (read_half, write_half) = tokio::io::split(opened.stream);
        let pipeline = Arc::new(Pipeline { state: Default::default(), wake: Notify::new() });
        let frames = Frames { form, version, made: BTreeMap::new() };
        let writer = tokio::spawn(write(pipeline.clone(), write_half, frames, sink.clone())).abort_handle();
        let reader = tokio::spawn(read(pipeline.clone(), read_half, version, sink)).abort_handle();
        Ok(Self { pipeline, tasks: [writer, reader] })
    }

    /// Takes a job, or gives it back if the connection is gone.
    pub fn push(&self, job: Job) -> Result<(), Job> {
        let mut state = self.pipeline.state.lock();
        if state.closed {
            return Err(job);
        }
        state.to_send.push_back(job);
        drop(state);
        self.pipeline.wake.notify_one();
        Ok(())
    }
}

impl Pipeline {
    /// Puts waiting requests into the buffer; returns whether there are any.
    fn fill(&self, buffer: &mut BytesMut, frames: &mut Frames) -> Result<bool, Error> {
        buffer.clear();
        let mut state = self.state.lock();
        while buffer.len() < WRITE_BYTES {
            let Some(job) = state.to_send.pop_front() else { break };
            state.correlation = state.correlation.wrapping_add(1);
            let correlation = state.correlation;
            state.awaited.push_back((correlation, job));
            frames.put(buffer, job, correlation)?;
        }
        Ok(!buffer.is_empty())
    }

    /// Completes the jobs whose responses are in the buffer.
    fn settle(&self, buffer: &mut BytesMut, version: i16, sink: &Sink) -> Result<(), Error> {
        let now = Instant::now();
        while let Some(frame) = frame::next_response(buffer, ANSWER_BYTES_MAX)? {
            let (correlation, answer) = messages::decode_response::<ProduceResponse>(version, frame)?;
            let Some((expected, job)) = self.state.lock().awaited.pop_front() else { return Err(Error::NoLeader) };
            sink.settle(job, if expected == correlation { outcome(answer) } else { Err(Error::NoLeader) }, now);
        }
        Ok(())
    }

    fn close(&self, sink: &Sink) {
        let mut state = self.state.lock();
        state.closed = true;
        let awaited: Vec<Job> = state.awaited.drain(..).map(|(_, job)| job).collect();
        awaited.into_iter().chain(state.to_send.drain(..)).for_each(|job| sink.redo(job, CLOSED));
    }
}

fn outcome(answer: ProduceResponse) -> Result<(), Error> {
    let partition = answer.responses.into_iter().flat_map(|topic| topic.partition_responses).next();
    let partition = partition.ok_or(Error::NoLeader)?;
    Error::check_with(partition.error_code, partition.error_message.as_ref().map(|message| message.as_str()))
}

async fn write(pipeline: Arc<Pipeline>, mut socket: WriteHalf<Stream>, mut frames: Frames, sink: Arc<Sink>) {
    let mut buffer = BytesMut::new();
    loop {
        pipeline.wake.notified().await;
        loop {
            match pipeline.fill(&mut buffer, &mut frames) {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => return sink.fail(error),
            }
            if socket.write_all(&buffer).await.is_err() || socket.flush().await.is_err() {
                return pipeline.close(&sink);
            }
        }
    }
}

async fn read(pipeline: Arc<Pipeline>, mut socket: ReadHalf<Stream>, version: i16, sink: Arc<Sink>) {
    let mut buffer = BytesMut::new();
    while pipeline.settle(&mut buffer, version, &sink).is_ok() {
        buffer.reserve(frame::read_hint(&buffer));
        match socket.read_buf(&mut buffer).await {
            Ok(count) if count > 0 => {}
            _ => break,
        }
    }
    pipeline.close(&sink);
}

/// The encoded request of each partition, without its batch and correlation id.
struct Frames {
    form: Arc<Form>,
    version: i16,
    made: BTreeMap<usize, (Bytes, Bytes)>,
}

impl Frames {
    fn put(&mut self, buffer: &mut BytesMut, job: Job, correlation: i32) -> Result<(), Error> {
        let batch = self.form.payload.batch(job.intended)?;
        let (head, tail) = match self.made.entry(job.place) {
            std::collections::btree_map::Entry::Occupied(made) => made.into_mut(),
            std::collections::btree_map::Entry::Vacant(place) => {
                place.insert(around(&self.form, job.place, &batch, self.version)?)
            }
        };
        let start = buffer.len();
        buffer.reserve(head.len() + batch.len() + tail.len());
        buffer.extend_from_slice(head);
        buffer[start..][CORRELATION].copy_from_slice(&correlation.to_be_bytes());
        buffer.extend_from_slice(&batch);
        buffer.extend_from_slice(tail);
        Ok(())
    }
}

/// The bytes of a request before and after its batch; valid for every batch of the same length.
fn around(form: &Form, place: usize, batch: &Bytes, version: i16) -> Result<(Bytes, Bytes), Error> {
    let (topic, partition) = &form.places[place];
    let data = PartitionProduceData { index: *partition, records: Some(batch.clone()), ..Default::default() };
    let topic = TopicProduceData { name: Str::from(topic.clone()), partition_data: vec![data], ..Default::default() };
    let request =
        ProduceRequest { acks: form.acks, timeout_ms: TIMEOUT_MS, topic_data: vec![topic], ..Default::default() };
    let frame = messages::encode_request(version, 0, Some(CLIENT_ID), &request)?;
    let at = frame.windows(batch.len()).rposition(|window| window == batch).unwrap_or(frame.len() - batch.len());
    Ok((frame.slice(..at), frame.slice(at + batch.len()..)))
}

#[cfg(test)]
mod tests {
    use wire::kafka::messages::AnyRequest;

    use super::*;

    #[test]
    fn a_patched_request_is_the_one_that_the_codec_writes() {
        let now = Instant::now();
        let batch = Payload::stamped(now, 3, 100).batch(now).expect("a batch");
        let payload = Payload::Prepared(vec![batch]);
        let form = Arc::new(Form { places: vec![("a".to_owned(), 0), ("b".to_owned(), 7)], acks: -1, payload });
        for version in [3, 9, 12] {
            let mut frames = Frames { form: form.clone(), version, made: BTreeMap::new() };
            let mut buffer = BytesMut::new();
            let job = Job { place: 1, intended: Instant::now() };
            frames.put(&mut buffer, job, 1).expect("put");
            frames.put(&mut buffer, job, 77).expect("put");
            let mut request = None;
            while let Some(frame) = frame::next_request(&mut buffer, ANSWER_BYTES_MAX).expect("a frame") {
                request = Some(frame::parse_request(frame).expect("a request"));
            }
            let request = request.expect("two requests");
            assert_eq!((request.version, request.correlation_id), (version, 77));
            let AnyRequest::Produce(body) = AnyRequest::decode(request.api, version, request.body).expect("a body")
            else {
                panic!("not Produce");
            };
            let partition = &body.topic_data[0].partition_data[0];
            assert_eq!((body.topic_data[0].name.as_str(), partition.index), ("b", 7));
            assert_eq!(partition.records, Some(form.payload.batch(job.intended).expect("a batch")));
        }
    }
}
