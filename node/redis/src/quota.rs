//! Which commands count against a client's quotas. Of a transaction's writes only the first waits, since the queued
//! ones hold memory that others need. Never delays or counts the messages of channels.
use std::time::Duration;

use node_cluster::access::Rate;
use wire::resp::{Request, Verb};

use super::client::Client;
use super::commands::strings;

/// The most bytes of one transaction that do not wait, since its MULTI may have been rejected.
const SPARED_BYTES_MAX: usize = 16 << 20;

/// Whether the request counts against `producer_byte_rate`.
pub fn writes(verb: Verb) -> bool {
    matches!(verb, Verb::XAdd | Verb::Publish | Verb::SPublish) || strings::is_set(verb)
}

/// Whether the reply counts against `consumer_byte_rate`.
pub fn reads(verb: Verb) -> bool {
    matches!(verb, Verb::XRead | Verb::XReadGroup | Verb::XRange | Verb::XRevRange)
        || matches!(verb, Verb::XClaim | Verb::XAutoClaim | Verb::XInfoStream | Verb::Get | Verb::GetDel)
}

/// Whether the next request is read only after this one's reply. Other quotas may hold after a new login or name, and
/// the requests behind a read would hold memory while it waits.
pub fn goes_alone(client: &Client, verb: Verb) -> bool {
    matches!(verb, Verb::Auth | Verb::Hello | Verb::ClientSetName | Verb::Reset)
        || (reads(verb) && client.admit().is_ok() && client.throttle().rate(Rate::Consume).is_some())
}

/// Returns how much longer a write must wait so that it does not start just as its client times out.
///
/// A client that times out during the commit retries, and stores a duplicate. Timeouts are round numbers, and round
/// sizes at a round rate give round waits, so this would happen to one write after another. A write therefore never
/// starts from a quarter of a step before a round wait, which leaves time to commit, until a tenth of a step after it,
/// when the disconnect has arrived.
pub fn start_delay(waited: Duration) -> Option<Duration> {
    let waited_ms = waited.as_millis() as u64;
    let steps_ms: &[u64] = if waited_ms < 1_000 { &[1_000, 500, 100] } else { &[1_000, 500] };
    for step_ms in steps_ms {
        let timeout_ms = (waited_ms + step_ms / 4) / step_ms * step_ms;
        let start_ms = timeout_ms + step_ms / 10;
        if timeout_ms > 0 && waited_ms < start_ms {
            return Some(Duration::from_millis(start_ms - waited_ms));
        }
    }
    None
}

/// Counts the writes of a connection as they are read, ahead of their commands.
#[derive(Default)]
pub struct Writes {
    /// The bytes of the writes since MULTI.
    in_transaction: Option<usize>,
}

impl Writes {
    /// Whether the next write must wait.
    pub fn must_wait(&self, client: &Client) -> bool {
        // Before its first command a client has no user. If it is rejected, its command says so.
        let is_served = client.admit().is_ok();
        let is_spared = self.in_transaction.is_some_and(|bytes| (1..=SPARED_BYTES_MAX).contains(&bytes));
        is_served && !is_spared && !client.throttle().debt(Rate::Produce).is_zero()
    }

    /// Returns the bytes that were charged to the quota.
    pub fn count(&mut self, client: &Client, verb: Verb, request: &Request) -> usize {
        match verb {
            Verb::Multi => _ = self.in_transaction.get_or_insert(0),
            Verb::Exec | Verb::Discard | Verb::Reset => self.in_transaction = None,
            _ if writes(verb) => {
                let bytes = request.bytes - size_of_val(&request.words[..]);
                self.in_transaction = self.in_transaction.map(|before| before + bytes);
                client.throttle().spend(Rate::Produce, bytes);
                return bytes;
            }
            _ => {}
        }
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_write_starts_close_to_a_round_timeout() {
        assert_eq!(start_delay(Duration::from_millis(20)), None);
        for waited in (0..11_000).map(Duration::from_millis) {
            let delay = start_delay(waited).unwrap_or_default();
            assert!(delay <= Duration::from_millis(350));
            let start_ms = (waited + delay).as_millis();
            assert!(!matches!(start_ms, 175..210 | 375..550 | 750..1_100 | 2_375..2_550 | 4_750..5_100), "{waited:?}");
            assert_eq!(start_delay(waited + delay), None);
        }
    }
}
