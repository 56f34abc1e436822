//! One client connection: a read loop and a write loop in one task. Requests run and are answered in order, except that
//! consecutive produces run together, so that they are replicated at once. Only the first batch of a producer is
//! awaited (`rejections.rs`).
//! Invariants: memory is taken from the node's budget before it is filled; a stalled connection is closed at a
//! deadline, or sooner if others wait for its memory.
use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::FutureExt;
use node_base::memory::{Account, Charge};
use node_base::metrics::ApiLabel;
use node_base::platform::{Stop, Stream};
use node_cluster::RegisteredConnection;
use node_cluster::access::Rate;
use node_cluster::listening::{Intake, Upload};
use node_queues::shares::SessionEnd;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use wire::kafka::ApiKey;
use wire::kafka::frame::{self, FRAME_HEAD_BYTES, LENGTH_BYTES};
use wire::sasl::LOGIN_BYTES_MAX;

use super::answer::{Answer, Error};
use super::login::{self, Login};
use super::rejections::Rejections;
use super::response::Response;
use super::table::Request;
use super::{Client, LISTENER, Shared, oversized, throttle};

/// The most requests in flight; the budget bounds their bytes. A client that sends record by record needs many, so that
/// one fsync covers them all.
const PIPELINE_DEPTH: usize = 256;
/// The most requests that are read in a row before the first of them starts.
const READ_AHEAD: usize = 32;
/// Ready responses share one write up to this size, since a system call costs more than a small request. Only the last
/// response may exceed the size, so that large fetches do not wait for one another.
const GATHER_BYTES: usize = 64 << 10;
/// Kafka's `connections.max.idle.ms`.
const IDLE: Duration = Duration::from_secs(600);
/// The time allowed for a transfer, besides the time for its bytes.
const TRANSFER_MIN: Duration = Duration::from_secs(10);
/// Slower clients are disconnected, since they hold memory that others wait for. A request earns time by the bytes
/// received, not by its announced length.
const TRANSFER_BYTES_PER_SECOND: usize = 128 << 10;
/// A client that takes a second to read this much counts as stalled.
const WRITE_STEP_BYTES: usize = 256 << 10;
/// A response may exceed the memory that was taken for its records by this much, without a further charge.
const UNCHARGED_BYTES: usize = 4 << 10;
/// How long pending responses may take after the last request is read.
const DRAIN: Duration = Duration::from_secs(5);
/// How long a stopping node waits to answer a new connection once: a client that is reset backs off.
const FIRST_REQUEST: Duration = Duration::from_secs(1);
/// How long a client has to read why its login has failed.
const FAILURE_READ: Duration = Duration::from_secs(1);
/// Holds the length, the header and small bodies; larger bodies are read straight into their own memory.
const READ_BUFFER_BYTES: usize = 8 << 10;

/// A request that was read and is not answered.
struct Job {
    api: ApiKey,
    read_at: Instant,
    stage: Stage,
    /// The request's share of the budget, until it is answered. A login takes none, or strangers could use it up.
    _held: Option<Charge>,
}

impl Job {
    /// A request that was rejected without being read into memory.
    fn rejected(request: Request) -> Self {
        Self { api: request.api(), read_at: Instant::now(), stage: Stage::Waiting(Some(request)), _held: None }
    }
}

enum Stage {
    Waiting(Option<Request>),
    Begun(Answer),
}

/// The requests of a connection, oldest first. The first `begun` are running: one of any kind, or only produces.
#[derive(Default)]
struct Pipeline {
    jobs: VecDeque<Job>,
    begun: usize,
}

/// An answered request and its response.
type Answered = (Job, Result<Option<Response>, Error>);

impl Pipeline {
    /// Starts the requests that may run, in order.
    fn begin(&mut self, rejections: &Mutex<Rejections>) {
        let in_front = self.jobs.front().map(|job| job.api);
        while let Some(job) = self.jobs.get_mut(self.begun) {
            let are_produces = (in_front, job.api) == (Some(ApiKey::Produce), ApiKey::Produce);
            if self.begun > 0 && (!are_produces || rejections.lock().awaits_new_producer) {
                break;
            }
            self.begun += 1;
            if let Stage::Waiting(request) = &mut job.stage
                && let Some(request) = request.take()
            {
                job.stage = Stage::Begun(request.begin());
            }
        }
    }

    /// Waits for the first response. Cancel safe.
    async fn answered(&mut self) -> Option<Answered> {
        let answered = match &mut self.jobs.front_mut()?.stage {
            Stage::Begun(answer) => answer.await,
            Stage::Waiting(_) => std::future::pending().await,
        };
        self.begun -= 1;
        Some((self.jobs.pop_front()?, answered))
    }
}

/// Serves one connection until either side ends it.
pub async fn serve(
    stream: Stream,
    registered: RegisteredConnection,
    shared: Arc<Shared>,
    client: Arc<Client>,
    stop: Stop,
) {
    let mut sessions = shared.share_sessions.of_connection(client.connection);
    let ended = converse(stream, registered, &shared, &client, &stop).await;
    // In every other case the node has chosen to close, as it has when it drops this future.
    if matches!(ended, Ok(()) | Err(Error::Io(_) | Error::Slow { .. })) && !stop.is_stopped() {
        sessions.ended_by = SessionEnd::Client;
    }

    let Some(error) = ended.err().filter(|error| !matches!(error, Error::Idle)) else { return };
    if let Error::Wire(limit @ wire::Error::TooManyElements { .. }) = &error {
        shared.handles.note_limit(&limit.to_string(), client.peer);
    }
    shared.metrics.connections_failed.get_or_create(&LISTENER).inc();
    tracing::debug!(peer = %client.peer, %error, "kafka connection closed");
}

async fn converse(
    stream: Stream,
    registered: RegisteredConnection,
    shared: &Arc<Shared>,
    client: &Arc<Client>,
    stop: &Stop,
) -> Result<(), Error> {
    let access = &shared.handles.access;
    let mut stopped = std::pin::pin!(async {
        stop.stopped().await;
        let _or_silent = timeout(FIRST_REQUEST, client.answered.wait()).await;
        shared.handles.has_successor() && client.polls.outwait().await
    });
    let open_timeout = if access.switches().requires_login() { access.open_timeout(login::WITHIN) } else { IDLE };
    let (stream, mut caller) = tokio::select! {
        biased;
        opened = timeout(open_timeout, Box::pin(access.open(stream, LISTENER))) => match opened {
            Ok(opened) => opened?,
            Err(_idle) => return Ok(()),
        },
        _ = &mut stopped => return Ok(()),
    };
    if let Some(user) = Box::pin(access.certified(&caller)).await {
        caller = caller.as_principal(user);
    }

    let (reader, writer) = tokio::io::split(stream);
    let (jobs, queue) = mpsc::channel(READ_AHEAD);
    let reader = BufReader::with_capacity(READ_BUFFER_BYTES, reader);
    let login = Login::new(shared.clone(), client.clone(), registered, caller);
    let mut read = Box::pin(read_requests(reader, jobs, shared.clone(), client.clone(), login));
    let mut write = Box::pin(write_responses(writer, queue, shared.clone(), client.clone()));
    let revoked = access.revoked(|| client.served.lock().as_ref().map_or(Ok(()), |caller| access.admits(caller)));
    // A rejection closes without a reset, so that the client sees it as one.
    let show_rejection = |error: &Error| {
        if error.is_final() {
            let _if_not_yet = client.answered.set(());
        }
    };
    tokio::select! {
        biased;
        rejection = revoked => Err(rejection.into()),
        written = &mut write => written.inspect_err(show_rejection),
        no_more = &mut read => drain(client, &mut write, no_more.inspect_err(show_rejection)).await,
        closes_at_once = stopped => {
            if closes_at_once {
                return Ok(());
            }
            drop(read);
            drain(client, &mut write, Ok(())).await
        }
    }
}

/// Answers what was read before the requests ended.
async fn drain(
    client: &Client,
    write: impl Future<Output = Result<(), Error>>,
    ended: Result<(), Error>,
) -> Result<(), Error> {
    let _only_once = client.closed.set(());
    match timeout(DRAIN, write).await {
        Ok(written) => ended.and(written),
        Err(_elapsed) => ended,
    }
}

async fn read_requests(
    mut reader: BufReader<ReadHalf<Stream>>,
    jobs: mpsc::Sender<Job>,
    shared: Arc<Shared>,
    client: Arc<Client>,
    mut login: Login,
) -> Result<(), Error> {
    let intake = Intake::new(client.requests.clone(), shared.handles.fairness.clone());
    loop {
        if let Some(failure) = login.failure() {
            // kafka-python drops a response that arrives together with the end of the stream.
            drop(timeout(FAILURE_READ, reader.fill_buf()).await);
            return Err(failure);
        }
        let read = match login.deadline()? {
            Some(deadline) => {
                let read = timeout_at(deadline, read_login_frame(&mut reader, &login)).await;
                read.map_err(|_| Error::Slow { bytes: 0 })??.map(|frame| (frame, None))
            }
            None => {
                let Some(head) = read_head(&mut reader).await? else { return Ok(()) };
                let bytes = match frame::request_bytes(head, shared.limits.request_bytes_max) {
                    Ok(bytes) => bytes,
                    Err(error) => {
                        let rejecting = oversized::reject(&mut reader, head, error, &mut login, &shared, &client);
                        let _or_closed = jobs.send(Job::rejected(Box::pin(rejecting).await?)).await;
                        continue;
                    }
                };
                let key = &head[LENGTH_BYTES..];
                if key == (ApiKey::Produce as i16).to_be_bytes() {
                    let begun = [key, reader.buffer()];
                    login.begin_visit(begun)?;
                    throttle::before_produce(&client.throttle, begun).await?;
                }
                let mut held = intake.admit(bytes).await;
                Some((read_frame(&mut reader, key, bytes, &mut held).await?, Some(held)))
            }
        };
        let Some((frame, mut held)) = read else { return Ok(()) };

        let mut read_at = Instant::now();
        let bytes = LENGTH_BYTES + frame.len();
        let request = login.take(frame).await?;
        // Not sooner, or a length without its bytes would make a debt for all that share the meter.
        if request.api() == ApiKey::Produce {
            client.throttle.spend(Rate::Produce, bytes);
        }

        let mut blocking_topic = request.blocking_topic();
        if let Some(topic) = blocking_topic
            && let Some(_blocked) = throttle::charge_blocked(&shared.blocked, bytes)
        {
            drop(held.take());
            throttle::wait_for_disk_quota(&shared.handles, topic).await?;
            held = Some(client.requests.take(bytes).await);
            read_at = Instant::now();
            blocking_topic = None;
        }

        let job = Job { api: request.api(), read_at, stage: Stage::Waiting(Some(request)), _held: held };
        if jobs.send(job).await.is_err() {
            return Ok(());
        }
        // A request that has found no memory to wait in is stored beyond the quota, and the next one stays unread.
        if let Some(topic) = blocking_topic {
            throttle::wait_for_disk_quota(&shared.handles, topic).await?;
        }
    }
}

/// The next frame of a login, without its length; `None` at the end of the stream. An oversized frame is cut off one
/// byte beyond the limit, which is enough to recognize and answer it.
async fn read_login_frame(reader: &mut BufReader<ReadHalf<Stream>>, login: &Login) -> Result<Option<Bytes>, Error> {
    if reader.fill_buf().await?.is_empty() {
        return Ok(None);
    }
    let bytes = reader.read_u32().await? as usize;
    if bytes > login.frame_bytes_max() {
        login.admit()?;
        return Err(Error::Refused("the request exceeds the size limit for authentication"));
    }
    let mut frame = vec![0; bytes.min(LOGIN_BYTES_MAX + 1)];
    reader.read_exact(&mut frame).await?;
    if bytes > frame.len() {
        let mut excess = reader.take((bytes - frame.len()) as u64);
        tokio::io::copy_buf(&mut excess, &mut tokio::io::sink()).await?;
    }
    Ok(Some(frame.into()))
}

/// A frame of `bytes` without its length. Its API `key` is already read.
async fn read_frame(
    reader: &mut BufReader<ReadHalf<Stream>>,
    key: &[u8],
    bytes: usize,
    held: &mut Charge,
) -> Result<Bytes, Error> {
    let mut buf = Vec::with_capacity(bytes.clamp(FRAME_HEAD_BYTES, Upload::FIRST_BYTES));
    buf.extend_from_slice(key);
    let missing = bytes.saturating_sub(buf.len());
    if reader.buffer().len() >= missing {
        buf.extend_from_slice(&reader.buffer()[..missing]);
        reader.consume(missing);
    } else {
        let mut upload = Upload::new(bytes);
        while buf.len() < bytes {
            let allowed = time_for(buf.len());
            match upload.read(reader, &mut buf, held, allowed).await {
                Ok(0) => return Err(Error::Io(ErrorKind::UnexpectedEof.into())),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::TimedOut => return Err(Error::Slow { bytes }),
                Err(error) => return Err(error.into()),
            }
        }
    }
    buf.truncate(bytes);
    Ok(buf.into())
}

/// Reads the first bytes of the next frame. Buffered bytes need no timer, which saves one for each small request.
async fn read_head(reader: &mut BufReader<ReadHalf<Stream>>) -> Result<Option<[u8; FRAME_HEAD_BYTES]>, Error> {
    if let Some(head) = reader.buffer().first_chunk().copied() {
        reader.consume(FRAME_HEAD_BYTES);
        return Ok(Some(head));
    }
    match timeout(IDLE, reader.fill_buf()).await {
        Err(_elapsed) => return Err(Error::Idle),
        Ok(Ok([])) => return Ok(None),
        Ok(Ok(_)) => {}
        Ok(Err(error)) => return Err(error.into()),
    }
    let mut head = [0; FRAME_HEAD_BYTES];
    in_time(head.len(), reader.read_exact(&mut head)).await?;
    Ok(Some(head))
}

async fn write_responses(
    mut writer: WriteHalf<Stream>,
    mut queue: mpsc::Receiver<Job>,
    shared: Arc<Shared>,
    client: Arc<Client>,
) -> Result<(), Error> {
    let mut pipeline = Pipeline::default();
    loop {
        pipeline.begin(&client.rejections);
        let has_room = pipeline.jobs.len() < PIPELINE_DEPTH;
        let is_empty = pipeline.jobs.is_empty();
        tokio::select! {
            biased;
            Some(job) = queue.recv(), if has_room => pipeline.jobs.push_back(job),
            Some(first) = pipeline.answered(), if !is_empty => {
                let only_greeted = login::is_greeting(first.0.api);
                write(&mut writer, first, &mut pipeline, &shared, &client.responses).await?;
                if !only_greeted {
                    // Only the first response sets the flag.
                    if client.answered.set(()).is_ok() {
                        writer.flush().await?;
                    }
                }
            }
            else => break,
        }
    }
    match client.answered.initialized() {
        true => in_time(0, writer.shutdown()).await,
        false => Ok(()),
    }
}

/// Writes a response, and with it those behind it that are ready too.
async fn write(
    writer: &mut WriteHalf<Stream>,
    first: Answered,
    pipeline: &mut Pipeline,
    shared: &Shared,
    account: &Account,
) -> Result<(), Error> {
    let mut response = Response::default();
    let mut next = Some(first);
    let mut outcome = Ok(());
    while let Some((job, answered)) = next.take() {
        let label = ApiLabel { protocol: LISTENER.listener, api: job.api.name().into() };
        shared.metrics.requests.get_or_create(&label).observe(job.read_at.elapsed().as_secs_f64());
        drop(job);
        match answered {
            Ok(answer) => response.append(answer.unwrap_or_default()),
            Err(error) => {
                shared.metrics.request_errors.get_or_create(&label).inc();
                outcome = Err(error);
                break;
            }
        }
        if response.remaining() < GATHER_BYTES {
            // The caller's loop polls a pending response again, with a real waker.
            next = pipeline.answered().now_or_never().flatten();
        }
    }
    let bytes = response.remaining();
    if bytes > 0 {
        // Only a fetch has taken memory for its response.
        let _rest = account.charge(bytes.saturating_sub(account.held() + UNCHARGED_BYTES));
        in_time(bytes, send(writer, &mut response, account)).await?;
        response.note_sent();
    }
    outcome
}

/// Writes a response. The client can ask for it again, so it is given up if the client stalls while others wait.
async fn send(
    writer: &mut (impl AsyncWrite + Unpin),
    response: &mut Response,
    account: &Account,
) -> std::io::Result<()> {
    while response.has_remaining() {
        tokio::select! {
            biased;
            written = send_step(writer, response) => written?,
            () = account.displaced() => {
                return Err(std::io::Error::new(ErrorKind::TimedOut, "the client stalls, and others need memory"));
            }
        }
    }
    writer.flush().await
}

async fn send_step(writer: &mut (impl AsyncWrite + Unpin), response: &mut Response) -> std::io::Result<()> {
    let rest = response.remaining().saturating_sub(WRITE_STEP_BYTES);
    while response.remaining() > rest {
        if writer.write_buf(response).await? == 0 {
            return Err(ErrorKind::WriteZero.into());
        }
    }
    Ok(())
}

/// Runs a transfer of `bytes` under its deadline.
async fn in_time<T>(bytes: usize, transfer: impl Future<Output = std::io::Result<T>>) -> Result<T, Error> {
    match timeout(time_for(bytes), transfer).await {
        Ok(moved) => Ok(moved?),
        Err(_elapsed) => Err(Error::Slow { bytes }),
    }
}

fn time_for(bytes: usize) -> Duration {
    TRANSFER_MIN + Duration::from_secs((bytes / TRANSFER_BYTES_PER_SECOND) as u64)
}

#[cfg(test)]
mod tests {
    use node_base::config::Limits;
    use node_base::memory::{Holder, Memory, Share};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_frozen_consumer_loses_its_place_to_one_that_waits_for_memory() {
        const BYTES: usize = 2 << 20;
        let memory = Memory::new(&Limits { request_memory_bytes: BYTES / 2, ..Limits::default() });
        let [frozen, healthy] = [1, 2].map(|id| memory.account(Share::Responses, Holder::Connection(id)));
        let mut response = Response::new(vec![Bytes::from(vec![0; BYTES])], Some(frozen.take(BYTES).await));
        let (mut socket, _unread) = tokio::io::duplex(1 << 10);
        assert!(timeout(TRANSFER_MIN, send(&mut socket, &mut response, &frozen)).await.is_err(), "nobody waits");

        let began = Instant::now();
        let sending = async {
            let sent = send(&mut socket, &mut response, &frozen).await;
            drop(response);
            sent
        };
        let (sent, _charge) = tokio::join!(sending, healthy.take(BYTES));
        assert_eq!((sent.map_err(|error| error.kind()), began.elapsed().as_secs()), (Err(ErrorKind::TimedOut), 1));
    }

    fn pipeline(apis: &[ApiKey]) -> Pipeline {
        let mut pipeline = Pipeline::default();
        for api in apis {
            let stage = Stage::Waiting(Some(Request::Answered(*api, Bytes::new())));
            pipeline.jobs.push_back(Job { api: *api, read_at: Instant::now(), stage, _held: None });
        }
        pipeline
    }

    fn begun(pipeline: &mut Pipeline) -> usize {
        pipeline.begin(&Mutex::default());
        pipeline.jobs.iter().filter(|job| matches!(job.stage, Stage::Begun(_))).count()
    }

    /// Otherwise produces behind another request would run one by one while the client keeps the pipeline full.
    #[tokio::test]
    async fn produces_begin_together_once_what_was_in_front_is_answered() {
        use ApiKey::{Metadata, Produce};
        let mut pipeline = pipeline(&[Produce, Produce, Metadata, Produce, Produce, Produce]);
        for expected in [2, 1, 1, 3, 2, 1] {
            assert_eq!(begun(&mut pipeline), expected);
            let (_, answered) = pipeline.answered().await.expect("a request waits");
            assert!(answered.is_ok());
        }
        assert!(pipeline.answered().await.is_none());
    }

    #[tokio::test]
    async fn nothing_else_overtakes_or_is_overtaken() {
        use ApiKey::{CreateTopics, Fetch, Produce};
        let mut pipeline = pipeline(&[CreateTopics, Fetch, Fetch, Produce]);
        for _ in 0..4 {
            assert_eq!(begun(&mut pipeline), 1);
            pipeline.answered().await.expect("a request waits").1.expect("an answer");
        }
    }
}
