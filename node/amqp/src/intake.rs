//! Decides when a connection's next frame is handled: once the output has room, and a publish or a get once its rate
//! allows. Invariant: a frame waits before its message takes memory or leaves its queue, and no frame overtakes it.

use std::time::Duration;

use node_cluster::access::Rate;
use node_delivery::AnswerDelay;
use tokio::io::AsyncRead;
use tokio::time::{Instant, sleep, timeout_at};
use wire::amqp::method::{Method, basic};
use wire::amqp::{Frame, Kind, frame};

use super::alarm::PUBLISH;
use super::input::{self, Input};
use super::output::Output;
use super::session::Session;

/// Class and method of basic.get.
const GET: (u16, u16) = (basic::CLASS, 70);
/// How often a wait looks for its client; below the shortest limit of silence. A longer debt pauses the consumers.
const WAIT_STEP: Duration = Duration::from_secs(1);
/// How often a blocked connection checks whether it may continue. A failover ends within about a second.
const BLOCK_STEP: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct Intake {
    /// The frame that waits for its rate.
    waiting: Option<Frame>,
    /// Until then, acknowledgements may still lie behind a frame that has waited.
    delayed_until: Option<Instant>,
}

impl Intake {
    pub fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// The next frame to handle; the frames of a publish are charged. Cancel safe.
    pub async fn frame<R: AsyncRead + Unpin>(
        &mut self,
        input: &mut Input<R>,
        session: &Session,
    ) -> Result<Frame, input::Error> {
        loop {
            let frame = match self.waiting.take() {
                Some(frame) => frame,
                None => self.read(input, session).await?,
            };
            let rate = match (frame.kind, Method::id_of(&frame.payload)) {
                (Kind::Method, Some(PUBLISH)) => Some(Rate::Produce),
                (Kind::Method, Some(GET)) => Some(Rate::Consume),
                _ => None,
            };
            if let Some(rate) = rate.filter(|rate| !session.throttle.debt(*rate).is_zero()) {
                self.waiting = Some(frame.clone());
                let is_here = Box::pin(self.wait(rate, input, session)).await;
                self.waiting = None;
                // A message that is taken for nobody is lost, or uses up a delivery.
                if !is_here && rate == Rate::Consume {
                    continue;
                }
            }

            if rate == Some(Rate::Produce) || matches!(frame.kind, Kind::Header | Kind::Body) {
                session.throttle.spend(Rate::Produce, frame.payload.len() + frame::OVERHEAD_BYTES);
            }
            return Ok(frame);
        }
    }

    async fn read<R: AsyncRead + Unpin>(
        &mut self,
        input: &mut Input<R>,
        session: &Session,
    ) -> Result<Frame, input::Error> {
        if let Some(until) = self.delayed_until {
            if Instant::now() < until
                && let Ok(frame) = timeout_at(until, next_frame(input, &session.output)).await
            {
                return frame;
            }
            self.delayed_until = None;
            session.acknowledgers.set_delay(AnswerDelay::None);
        }
        next_frame(input, &session.output).await
    }

    /// Handles no frames while `is_blocked`, but keeps the connection and its deliveries alive. Also returns if the
    /// client has gone, so that the publishes that were read ahead are stored.
    pub async fn block<R: AsyncRead + Unpin>(
        &mut self,
        input: &mut Input<R>,
        session: &Session,
        is_blocked: &(dyn Fn() -> bool + Sync),
    ) {
        let began = Instant::now();
        let mut probe_at = began;
        while is_blocked() {
            session.acknowledgers.set_delay(AnswerDelay::Long);
            if input.is_full() && Instant::now() >= probe_at {
                probe_at = Instant::now() + WAIT_STEP;
                input.lives();
                session.output.buffer.probe(began.elapsed(), frame::put_heartbeat);
            }
            if timeout_at(Instant::now() + BLOCK_STEP, input.end()).await.is_ok() {
                break;
            }
        }
        session.acknowledgers.set_delay(AnswerDelay::Short);
        self.delayed_until = Some(Instant::now() + 2 * WAIT_STEP);
    }

    /// Returns false if the client has gone: the publishes that were read ahead then pass, and stay as a debt.
    async fn wait<R: AsyncRead + Unpin>(&mut self, rate: Rate, input: &mut Input<R>, session: &Session) -> bool {
        loop {
            let debt = session.throttle.debt(rate);
            session.acknowledgers.set_delay(if debt > WAIT_STEP { AnswerDelay::Long } else { AnswerDelay::Short });
            self.delayed_until = Some(Instant::now() + 2 * WAIT_STEP);

            // Behind unread bytes, neither heartbeats nor a hang-up arrive.
            if input.is_full() {
                input.lives();
            }
            tokio::select! {
                biased;
                () = session.throttle.wait(rate) => break,
                () = sleep(WAIT_STEP) => if input.is_full() {
                    session.output.buffer.probe(debt, frame::put_heartbeat);
                },
                _gone = input.end() => return false,
            }
        }
        session.acknowledgers.set_delay(AnswerDelay::Short);
        true
    }
}

/// Reads the next frame once the output has room. Until then any bytes that the client sends or reads prove it alive.
/// Cancel safe.
async fn next_frame<R: AsyncRead + Unpin>(input: &mut Input<R>, output: &Output) -> Result<Frame, input::Error> {
    loop {
        tokio::select! {
            biased;
            () = output.room_for_answers() => return input.frame().await,
            () = output.buffer.progress() => input.lives(),
            error = input.end() => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use tokio::io::AsyncWriteExt;

    use super::*;

    const SILENCE_MAX: Duration = Duration::from_secs(25);

    /// No frames are handled while the output is full, but heartbeats still count.
    #[tokio::test(start_paused = true)]
    async fn a_client_that_reads_nothing_lives_for_as_long_as_it_beats() {
        let (mut client, reader) = tokio::io::duplex(64);
        let mut input = Input::new(reader, SILENCE_MAX, crate::test_account());
        let output = Output::new(crate::test_account());
        let begun = Instant::now();
        output.put_raw(&vec![0; 16 << 20]);
        let beats = async {
            let mut beat = BytesMut::new();
            frame::put_heartbeat(&mut beat);
            for _ in 0..360 {
                client.write_all(&beat).await.expect("the heartbeat is read");
                sleep(Duration::from_secs(10)).await;
            }
            std::future::pending::<()>().await;
        };
        let ended = tokio::select! {
            ended = next_frame(&mut input, &output) => ended,
            () = beats => unreachable!(),
        };
        assert!(matches!(ended, Err(input::Error::Silent(_))), "{ended:?}");
        assert_eq!(begun.elapsed(), Duration::from_secs(359 * 10) + SILENCE_MAX);
    }
}
