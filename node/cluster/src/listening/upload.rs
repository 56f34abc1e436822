//! Reads a request whose length is known. A fast client is charged for the whole request once its first step has
//! arrived, so that large requests take turns instead of all stopping halfway. A slow client is charged as it sends.
//! Invariant: an announced length costs memory only briefly, so clients that send slowly, or not at all, hold little.
use std::io;
use std::time::Duration;

use node_base::memory::Charge;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, sleep_until};

use super::intake::STEP_BYTES;

/// A client that takes longer to send `STEP_BYTES` is slow, and is charged in steps of `SLOW_STEP_BYTES`.
const SLOW_TIMEOUT: Duration = Duration::from_millis(100);
const SLOW_STEP_BYTES: usize = 64 << 10;

/// A request that is partly read.
pub struct Upload {
    bytes: usize,
    /// Moves forward by each wait for memory, which is not the client's fault.
    began: Instant,
    waiting_since: Option<Instant>,
    /// The bytes that had arrived when the current step began.
    step_start: usize,
    /// The time that the request had taken by then.
    before_step: Duration,
    is_slow: bool,
}

impl Upload {
    /// The size of the buffer until this much has arrived.
    pub const FIRST_BYTES: usize = 64 << 10;

    pub fn new(bytes: usize) -> Self {
        Self {
            bytes,
            began: Instant::now(),
            waiting_since: None,
            step_start: 0,
            before_step: Duration::ZERO,
            is_slow: false,
        }
    }

    /// Reads more of the request into `buffer`, which holds its beginning, and returns the count. Cancel safe.
    ///
    /// # Errors
    /// [`io::ErrorKind::TimedOut`] if the client has used up the time that is `allowed` for the request, or has stalled
    /// while others wait for its memory.
    pub async fn read(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        buffer: &mut Vec<u8>,
        charge: &mut Charge,
        allowed: Duration,
    ) -> io::Result<usize> {
        let received = buffer.len();
        if received >= self.step_start + STEP_BYTES {
            self.is_slow &= self.began.elapsed() > self.before_step + SLOW_TIMEOUT;
            self.step_start = received;
            self.before_step = self.began.elapsed();
        }
        if charge.bytes() <= received {
            let wanted = if self.is_slow { self.bytes.min(received + SLOW_STEP_BYTES) } else { self.bytes };
            let missing = wanted - charge.bytes();
            let since = *self.waiting_since.get_or_insert_with(Instant::now);
            charge.grow(missing).await;
            self.began += since.elapsed();
            self.waiting_since = None;
        }
        if received == buffer.capacity() {
            let capacity =
                if received < Self::FIRST_BYTES { Self::FIRST_BYTES } else { charge.bytes().max(2 * received) };
            buffer.reserve_exact(capacity.min(self.bytes) - received);
        }

        loop {
            let mut covered = (&mut *reader).take((charge.bytes().min(self.bytes) - received) as u64);
            tokio::select! {
                biased;
                read = covered.read_buf(buffer) => return read,
                () = sleep_until(self.began + self.before_step + SLOW_TIMEOUT), if !self.is_slow => {}
                () = sleep_until(self.began + allowed) => return Err(io::ErrorKind::TimedOut.into()),
                () = charge.account().displaced() => return Err(io::ErrorKind::TimedOut.into()),
            }
            self.is_slow = true;
            charge.shrink_to(received + SLOW_STEP_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use node_base::config::Limits;
    use node_base::memory::{Account, Holder, Memory, Share};
    use tokio::io::{AsyncWriteExt, duplex, repeat};
    use tokio::time::timeout;

    use super::*;

    const MIB: usize = 1 << 20;
    const MINUTE: Duration = Duration::from_secs(60);

    fn clients() -> [Account; 3] {
        let memory = Memory::new(&Limits { request_memory_bytes: 4 * MIB, ..Limits::default() });
        [1, 2, 3].map(|id| memory.account(Share::Requests, Holder::Connection(id)))
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_above_the_share_is_read_and_charged_exactly() {
        let [account, ..] = clients();
        let bytes = 5 * MIB + 1;
        let mut charge = account.take(STEP_BYTES).await;
        let mut upload = Upload::new(bytes);
        let mut buffer = Vec::new();
        while buffer.len() < bytes {
            upload.read(&mut repeat(7), &mut buffer, &mut charge, MINUTE).await.unwrap();
            assert!(account.held() >= buffer.len());
        }
        assert_eq!([buffer.len(), buffer.capacity(), account.held()], [bytes; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_client_holds_little_and_gives_way_to_one_that_waits() {
        let [stalled, oversized, waiting] = clients();
        let (mut client, mut socket) = duplex(1 << 10);
        let mut charge = stalled.take(STEP_BYTES).await;
        let mut upload = Upload::new(2 * MIB);
        let mut buffer = Vec::new();
        client.write_all(b"head").await.unwrap();
        assert_eq!(upload.read(&mut socket, &mut buffer, &mut charge, MINUTE).await.unwrap(), 4);
        assert!(timeout(MINUTE / 6, upload.read(&mut socket, &mut buffer, &mut charge, MINUTE)).await.is_err());
        assert_eq!(stalled.held(), 4 + SLOW_STEP_BYTES);

        let _overdraft = oversized.take(8 * MIB).await;
        let began = Instant::now();
        tokio::select! {
            biased;
            _ = waiting.take(8 * MIB) => panic!("the overdraft is in use"),
            read = upload.read(&mut socket, &mut buffer, &mut charge, MINUTE) => assert!(read.is_err()),
        }
        assert_eq!(began.elapsed().as_secs(), 1);
    }
}
