//! Distinguishes a link that loses one kind of message from a link that is slow or cut (ADR 039). Does no I/O.
//!
//! Congestion, a pause and a cut delay all messages, including the pings that accompany the heartbeats. A wrong MTU
//! stops the probes, and a blocked port stops the other node's heartbeats, while the pings still return quickly. A
//! message is therefore *overdue* only if every ping has been answered since the previous such message arrived. After
//! a restart or a cut, nothing is overdue until a message has arrived again, because connections recover one by one.
use std::time::Duration;

use super::ROUND_INTERVAL;

/// A link is *stalled* once its message has been overdue for this many health checks. The first of them makes all
/// nodes send probes, and the rest leave time for their reports on whether their own links are any better.
pub(super) const STALLED_ROUNDS: u32 = 4;
/// A message becomes overdue only after this many times the duration of the slowest ping.
const PINGS_PER_MESSAGE: u32 = 8;
/// After this many health checks, the unanswered probes alone show a lasting fault, so no message counts as overdue.
const ROUNDS_MAX: u32 = 20;

/// What one health check knows of the next probe response or heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Message {
    Arrived,
    Missing,
    /// No message is due, or other traffic shows that the link works.
    NotNeeded,
}

/// The wait for the next probe response, or the next heartbeat, of one node.
#[derive(Default)]
pub(super) struct Wait {
    rounds: u32,
    /// The slowest ping since the last message arrived. `None` if a ping has failed, or no message has arrived yet.
    slowest_ping: Option<Duration>,
}

impl Wait {
    /// Records one health check. `ping` is the slowest of the recent pings, or `None` if any of them has failed.
    pub(super) fn advance(&mut self, message: Message, ping: Option<Duration>) {
        let slowest_ping = self.slowest_ping.zip(ping).map(|(slowest, latest)| slowest.max(latest));
        *self = match message {
            Message::Arrived => Self { rounds: 0, slowest_ping: ping },
            Message::NotNeeded => Self { rounds: 0, slowest_ping },
            // A late ping does not clear a stalled link, or the verdict would change back and forth.
            Message::Missing if self.overdue_rounds() >= STALLED_ROUNDS => Self { rounds: self.rounds + 1, ..*self },
            Message::Missing => Self { rounds: self.rounds.saturating_add(1), slowest_ping },
        };
    }

    /// The number of health checks for which the message has been overdue, or 0.
    pub(super) fn overdue_rounds(&self) -> u32 {
        match self.slowest_ping {
            Some(ping) if self.rounds <= ROUNDS_MAX => {
                let allowed_rounds = (ping * PINGS_PER_MESSAGE).as_millis() / ROUND_INTERVAL.as_millis();
                self.rounds.saturating_sub(allowed_rounds as u32)
            }
            _ => 0,
        }
    }
}
