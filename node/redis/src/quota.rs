//! Which commands count against a client's quotas. Of a transaction's writes only the first waits, since the queued
//! ones hold memory that others need. Never delays or counts the messages of channels.
use node_core::access::Rate;
use wire::resp::{Request, Verb};

use super::client::Client;
use super::commands::strings;

/// The most bytes of one transaction that do not wait, since its MULTI may have been refused.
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

/// Counts the writes of a connection as they are read, ahead of their commands.
#[derive(Default)]
pub struct Writes {
    /// The bytes of the writes since MULTI.
    in_transaction: Option<usize>,
}

impl Writes {
    /// Whether the next write must wait.
    pub fn must_wait(&self, client: &Client) -> bool {
        // Before its first command a client has no user. If it is refused, its command says so.
        let is_served = client.admit().is_ok();
        let is_spared = self.in_transaction.is_some_and(|bytes| (1..=SPARED_BYTES_MAX).contains(&bytes));
        is_served && !is_spared && !client.throttle().debt(Rate::Produce).is_zero()
    }

    pub fn count(&mut self, client: &Client, verb: Verb, request: &Request) {
        match verb {
            Verb::Multi => _ = self.in_transaction.get_or_insert(0),
            Verb::Exec | Verb::Discard | Verb::Reset => self.in_transaction = None,
            _ if writes(verb) => {
                let bytes = request.bytes - size_of_val(&request.words[..]);
                self.in_transaction = self.in_transaction.map(|before| before + bytes);
                client.throttle().spend(Rate::Produce, bytes);
            }
            _ => {}
        }
    }
}
