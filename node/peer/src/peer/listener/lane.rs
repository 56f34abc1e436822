//! Serves one lane of one node after its handshake. A single task serves the lane's main and bulk connections, which
//! keeps the requests of each group in order (`bulk`).
//!
//! Each connection has its own account in the memory budget (ADR 083). The bulk connection therefore leaves room for
//! the main connection, which carries acknowledgements, markers and the small entries of all groups.
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use node_base::memory::{Account, Charge, Holder, Share};
use node_base::platform::Stream;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::{BulkConnection, Job, Server};
use crate::peer::bulk::{Placeholders, SMALL_RESPONSE_BYTES_MAX};
use crate::peer::frame::{BOOTSTRAP_FRAME_BYTES_MAX, FRAME_BYTES_MAX, Frame, Service, Slices, read_length, read_rest};
use crate::peer::hello::{Hello, Lane};
use crate::peer::keepalive::{self, Activity};

/// How often a connection checks whether the disk can take entries again.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A frame, and the memory that it holds until it is answered.
struct Received {
    frame: Frame,
    charge: Option<Charge>,
}

/// An encoded response or keepalive.
struct Answer {
    slices: Vec<Bytes>,
    charge: Option<Charge>,
}

/// The listener's side of one lane of one node.
struct IncomingLane {
    server: Arc<Server>,
    hello: Hello,
    has_keepalives: bool,
    has_bulk: bool,
    jobs: mpsc::UnboundedSender<Job>,
    main: IncomingConnection,
    bulk: IncomingConnection,
    placeholders: Placeholders<Received>,
    /// The responses that are not written yet. A lane with a share reads no request while these exceed their share.
    responses: Account,
}

struct IncomingConnection {
    requests: Option<Account>,
    output: mpsc::UnboundedSender<Answer>,
    activity: Activity,
}

/// Reads, works and writes at the same time, in one task.
pub(super) async fn converse(
    server: Arc<Server>,
    hello: Hello,
    stream: Stream,
    bulk: Option<oneshot::Receiver<BulkConnection>>,
) -> io::Result<()> {
    let (reader, mut writer) = tokio::io::split(stream);
    let (to_main, mut main_output) = mpsc::unbounded_channel();
    let (to_bulk, mut bulk_output) = mpsc::unbounded_channel();
    let (jobs, mut begun) = mpsc::unbounded_channel::<Job>();
    let account = |share| server.memory.account(share, Holder::Node(hello.node));
    let requests = || share_of(hello.lane).map(account);
    let lane = IncomingLane {
        has_keepalives: hello.lane != Lane::Bootstrap,
        has_bulk: bulk.is_some(),
        main: IncomingConnection { requests: requests(), output: to_main, activity: Activity::default() },
        bulk: IncomingConnection { requests: requests(), output: to_bulk, activity: Activity::default() },
        responses: account(Share::Outgoing),
        placeholders: Placeholders::new(),
        server,
        hello,
        jobs,
    };

    let serve_bulk = async {
        let Some(expected) = bulk else { return pending::<io::Result<()>>().await };
        let BulkConnection { stream, in_use: _in_use } = expected.await.map_err(io::Error::other)?;
        let (reader, mut writer) = tokio::io::split(stream);
        tokio::select! {
            ended = lane.read_bulk(reader) => ended,
            ended = write_answers(&mut bulk_output, &mut writer) => ended,
            () = lane.bulk.send_keepalives() => Ok(()),
        }
    };
    let work = async {
        let mut running = FuturesUnordered::<Job>::new();
        loop {
            tokio::select! {
                Some(frame) = running.next() => lane.respond(frame),
                job = begun.recv() => match job {
                    Some(job) => running.push(job),
                    None => return,
                },
            }
        }
    };
    tokio::select! {
        ended = lane.read_main(reader) => ended,
        () = work => Ok(()),
        ended = write_answers(&mut main_output, &mut writer) => ended,
        () = lane.main.send_keepalives(), if lane.has_keepalives => Ok(()),
        ended = serve_bulk => ended,
        reason = lane.server.directory.outgrown(&lane.hello) => Err(io::Error::other(reason)),
    }
}

impl IncomingConnection {
    /// Never returns.
    async fn send_keepalives(&self) {
        loop {
            if self.activity.next_interval().await {
                let _closing = self.output.send(Answer { slices: keepalive::encode(), charge: None });
            }
        }
    }
}

impl IncomingLane {
    async fn read_main(&self, reader: impl AsyncRead + Unpin) -> io::Result<()> {
        let (max, buffer) = match self.hello.lane {
            Lane::Bootstrap => (BOOTSTRAP_FRAME_BYTES_MAX, 4 << 10),
            _ => (FRAME_BYTES_MAX, 64 << 10),
        };
        let mut reader = BufReader::with_capacity(buffer, self.main.activity.observe(reader));
        while let Some(length) = read_length(&mut reader, max).await? {
            if length == 0 && self.has_keepalives {
                continue;
            }
            let received = self.receive(&self.main, &mut reader, length).await?;
            let Frame { service, id, group, .. } = received.frame;
            if service == Service::Placeholder && self.has_bulk {
                self.placeholders.push(id, group);
            } else if self.placeholders.blocks(group) {
                self.hold(received).await?;
            } else {
                self.start(received).await?;
            }
        }
        Ok(())
    }

    /// Reads a frame of `length` bytes once the memory budget has room for it. Compressed entries are charged with
    /// their uncompressed size.
    async fn receive(
        &self,
        connection: &IncomingConnection,
        reader: &mut (impl AsyncRead + Unpin),
        length: usize,
    ) -> io::Result<Received> {
        let mut charge = self.reserve(connection, length).await;
        let frame = read_rest(reader, length).await?;
        let saved = compression_saved_bytes(&frame);
        if saved > 0 {
            // Connections that kept their charges while they wait for more could deadlock.
            drop(charge);
            charge = self.reserve(connection, length + saved).await;
        }
        Ok(Received { frame, charge })
    }

    async fn reserve(&self, connection: &IncomingConnection, bytes: usize) -> Option<Charge> {
        let account = connection.requests.as_ref()?;
        connection.activity.set_paused(true);
        while matches!(self.hello.lane, Lane::Append | Lane::Snapshot) && self.server.services.is_disk_backlogged() {
            sleep(DISK_CHECK_INTERVAL).await;
        }
        self.responses.until_at_most(self.responses.capacity()).await;
        let charge = account.take(bytes).await;
        connection.activity.set_paused(false);
        Some(charge)
    }

    /// Holds a request back until the earlier requests of its group have arrived on the bulk connection.
    async fn hold(&self, mut request: Received) -> io::Result<()> {
        // A new charge is never the share's overdraft, which those earlier requests may need.
        if let (Some(charge), Some(account)) = (&mut request.charge, &self.main.requests) {
            *charge = account.charge(charge.bytes());
        }

        match self.placeholders.hold(request.frame.group, request) {
            Some(unblocked) => self.start(unblocked).await,
            None => Ok(()),
        }
    }

    async fn read_bulk(&self, reader: impl AsyncRead + Unpin) -> io::Result<()> {
        let activity = &self.bulk.activity;
        let mut reader = BufReader::with_capacity(64 << 10, activity.observe(reader));
        while let Some(length) = read_length(&mut reader, FRAME_BYTES_MAX).await? {
            if length == 0 {
                continue;
            }
            // The placeholder comes first, because the main connection needs memory to read up to it.
            activity.set_paused(true);
            self.placeholders.wait_for_one().await;
            activity.set_paused(false);

            let received = self.receive(&self.bulk, &mut reader, length).await?;
            let held = self.placeholders.release(received.frame.id)?;
            if received.frame.service != Service::Placeholder {
                self.start(received).await?;
            }
            for request in held {
                self.start(request).await?;
            }
        }
        Ok(())
    }

    /// Polls the request's job once, so that work starts in the order of the calls. Never yields, so a request of the
    /// lane's other connection cannot start between two calls.
    async fn start(&self, request: Received) -> io::Result<()> {
        let Some(mut job) = self.server.begin(&self.hello, request.frame, request.charge)? else { return Ok(()) };
        match futures::poll!(&mut job) {
            std::task::Poll::Ready(frame) => self.respond(frame),
            std::task::Poll::Pending => drop(self.jobs.send(job)),
        }
        Ok(())
    }

    fn respond(&self, frame: Frame) {
        let is_bulk = self.has_bulk && frame.length() > SMALL_RESPONSE_BYTES_MAX;
        let connection = if is_bulk { &self.bulk } else { &self.main };
        let charge = Some(self.responses.charge(frame.length()));
        let _closing = connection.output.send(Answer { slices: frame.encode(), charge });
    }
}

fn compression_saved_bytes(frame: &Frame) -> usize {
    if frame.service == Service::Raft { raft::compression_saved_bytes(&frame.head, &frame.body) } else { 0 }
}

/// The share of a lane's requests. The lanes without one never wait for memory.
fn share_of(lane: Lane) -> Option<Share> {
    match lane {
        Lane::Append | Lane::AppendBulk => Some(Share::Replication),
        Lane::Queue | Lane::QueueBulk => Some(Share::Forwarded),
        Lane::Snapshot => Some(Share::Snapshots),
        Lane::Control | Lane::Bootstrap | Lane::Subjects | Lane::Probe | Lane::Inquiry => None,
    }
}

async fn write_answers(
    answers: &mut mpsc::UnboundedReceiver<Answer>,
    writer: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut slices = Slices::default();
    let mut charges = Vec::new();
    while let Some(first) = answers.recv().await {
        let waiting = std::iter::from_fn(|| answers.try_recv().ok()).take(63);
        for answer in std::iter::once(first).chain(waiting) {
            slices.push(answer.slices);
            charges.extend(answer.charge);
        }
        slices.write_to(writer).await?;
        charges.clear();
    }
    Ok(())
}
