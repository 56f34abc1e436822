//! One pipelined connection to a broker, with at most `INFLIGHT_MAX` requests in flight. Invariant: responses arrive in
//! request order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use node_base::platform::Stream;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::{Mutex as AsyncMutex, Semaphore, oneshot};
use tokio::task::AbortHandle;
use wire::kafka::ApiKey;
use wire::kafka::messages::{self, RequestBody, ResponseBody};

use crate::Error;
use crate::login::{CLIENT_ID, Opened, Versions};

const ANSWER_DEADLINE: Duration = Duration::from_secs(30);
const INFLIGHT_MAX: usize = 256;
const FRAME_BYTES_MAX: u32 = 256 << 20;

/// The requests in flight; `None` once the connection is gone.
type Pipeline = Mutex<Option<VecDeque<(i32, oneshot::Sender<Bytes>)>>>;

/// A connection; share it as `Arc`.
pub struct Connection {
    address: String,
    writer: AsyncMutex<WriteHalf<Stream>>,
    pipeline: Arc<Pipeline>,
    room: Semaphore,
    next: AtomicI32,
    versions: Versions,
    reader: AbortHandle,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

/// Closes the connection if a call fails or is dropped in the middle of its request.
struct PartialWrite<'a>(Option<&'a Arc<Pipeline>>);

impl Drop for PartialWrite<'_> {
    fn drop(&mut self) {
        if let Some(pipeline) = self.0 {
            pipeline.lock().take();
        }
    }
}

/// The highest version of an API this client sends: those that name a topic, and do not need its id.
fn newest(api: ApiKey) -> i16 {
    match api {
        ApiKey::Produce | ApiKey::Fetch => 12,
        ApiKey::OffsetCommit | ApiKey::OffsetFetch => 9,
        _ => api.api().max,
    }
}

/// The newest version of an API that both sides speak.
pub fn common_version(offered: &Versions, key: ApiKey) -> Result<i16, Error> {
    let api = key.api();
    offered
        .get(&(key as i16))
        .map(|(low, high)| (*low.max(&api.min), *high.min(&newest(key))))
        .and_then(|(low, high)| (low <= high).then_some(high))
        .ok_or(Error::Unsupported(api.name))
}

impl Connection {
    pub fn new(opened: Opened) -> Self {
        let Opened { stream, versions, address } = opened;
        let (read, write) = tokio::io::split(stream);
        let pipeline: Arc<Pipeline> = Arc::new(Mutex::new(Some(VecDeque::new())));
        let reader = tokio::spawn(read_answers(read, pipeline.clone())).abort_handle();
        let room = Semaphore::new(INFLIGHT_MAX);
        Self { address, writer: AsyncMutex::new(write), pipeline, room, next: AtomicI32::new(1), versions, reader }
    }

    /// Whether requests can still be sent.
    pub fn is_open(&self) -> bool {
        self.pipeline.lock().is_some()
    }

    /// What the broker offers.
    pub fn versions(&self) -> &Versions {
        &self.versions
    }

    /// The newest version of a request that both sides speak.
    pub fn version<R: RequestBody>(&self) -> Result<i16, Error> {
        common_version(&self.versions, R::API)
    }

    /// Sends a request in the newest version both sides speak, and waits for its answer.
    pub async fn call<R: RequestBody>(&self, request: &R) -> Result<R::Response, Error> {
        self.send(self.version::<R>()?, request).await
    }

    async fn send<R: RequestBody>(&self, version: i16, request: &R) -> Result<R::Response, Error> {
        let gone = || Error::Disconnected { address: self.address.clone() };
        let _room = self.room.acquire().await.map_err(|_| gone())?;
        let correlation = self.next.fetch_add(1, Ordering::Relaxed);
        let bytes = messages::encode_request(version, correlation, Some(CLIENT_ID), request)?;
        let (sender, answer) = oneshot::channel();
        {
            let mut writer = self.writer.lock().await;
            match self.pipeline.lock().as_mut() {
                Some(pipeline) => pipeline.push_back((correlation, sender)),
                None => return Err(gone()),
            }
            let mut unfinished = PartialWrite(Some(&self.pipeline));
            if writer.write_all(&bytes).await.is_err() || writer.flush().await.is_err() {
                return Err(gone());
            }
            unfinished.0.take();
        }
        let Ok(frame) = tokio::time::timeout(ANSWER_DEADLINE, answer).await else {
            // Later responses would wait behind the missing one, so the next request needs a new connection.
            self.pipeline.lock().take();
            return Err(Error::Timeout);
        };
        let (_, response) = messages::decode_response::<R::Response>(version, frame.map_err(|_| gone())?)?;
        debug_assert_eq!(<R::Response as ResponseBody>::API, R::API);
        Ok(response)
    }
}

/// Reads responses until the connection ends, then fails all requests in flight.
async fn read_answers(read: ReadHalf<Stream>, pipeline: Arc<Pipeline>) {
    let mut read = BufReader::new(read);
    let take = || pipeline.lock().as_mut().and_then(VecDeque::pop_front);
    while let Some(frame) = read_frame(&mut read).await {
        let correlation = frame.first_chunk().map(|id| i32::from_be_bytes(*id));
        match take() {
            Some((expected, waiter)) if Some(expected) == correlation => drop(waiter.send(frame)),
            _ => break,
        }
    }
    pipeline.lock().take();
}

/// The next frame without its length, in memory of its own size; `None` if the connection ends or the frame is too
/// large.
async fn read_frame(read: &mut (impl AsyncRead + Unpin)) -> Option<Bytes> {
    let bytes = read.read_u32().await.ok().filter(|bytes| *bytes <= FRAME_BYTES_MAX)?;
    let mut frame = BytesMut::with_capacity(bytes as usize);
    let mut body = read.take(u64::from(bytes));
    while body.limit() > 0 {
        body.read_buf(&mut frame).await.ok().filter(|count| *count > 0)?;
    }
    Some(frame.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_frame_is_read_whole_and_alone_or_not_at_all() {
        let mut parts = AsyncReadExt::chain(&b"\0\0\0\x03a"[..], &b"bc\0\0\0\x02d"[..]);
        assert_eq!(read_frame(&mut parts).await, Some(Bytes::from_static(b"abc")));
        assert_eq!(read_frame(&mut parts).await, None, "the connection ends within the frame");

        let mut too_large = &b"\xff\xff\xff\xffa"[..];
        assert_eq!(read_frame(&mut too_large).await, None);
        assert_eq!(too_large, b"a", "its body is not waited for");
    }
}
