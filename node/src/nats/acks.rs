//! Acknowledgements. The subject of one is its receipt, so any node takes it. Those that arrive together for one
//! consumer are settled together. Invariant: one with a reply subject is confirmed only after its commit.
use std::collections::BTreeMap;

use model::stream::{Receipt, Verdict};
use serde::Deserialize;

use super::client::Client;
use super::failure::Result;
use super::{json, pull};
use crate::access::Read;
use crate::cursors::{Delivery, Entry, NamedCursor};
use crate::subjects::Inbox;

/// The acknowledgements that are read and not sent, by stream and consumer.
#[derive(Default)]
pub struct Acks(BTreeMap<String, Batch>);

#[derive(Default)]
pub struct Batch {
    /// The names of the stream and of the consumer, with a dot between them.
    names: String,
    receipts: Vec<Receipt>,
    confirmed_to: Vec<Inbox>,
}

#[derive(Deserialize)]
struct Delay {
    delay: i64,
}

/// The reply subject of a delivery, from which clients also read what they know of it.
pub fn subject(cursor: &NamedCursor, entry: &Entry, delivery: Delivery, unread: u64) -> String {
    let NamedCursor { stream, name } = cursor;
    let Delivery { count, sequence } = delivery;
    let nanos = entry.record.timestamp_ms.max(0).saturating_mul(json::NANOS_PER_MS);
    format!("$JS.ACK.{}.{name}.{count}.{}.{sequence}.{nanos}.{unread}", stream.name(), entry.position.offset + 1)
}

/// The names of the stream and the consumer, and the receipt.
fn read<'a>(subject: &'a str, body: &[u8]) -> Option<(&'a str, Receipt)> {
    let mut words = subject.strip_prefix("$JS.ACK.")?.rsplitn(6, '.').skip(3);
    let offset = words.next()?.parse::<i64>().ok()?.checked_sub(1).filter(|offset| *offset >= 0)?;
    let deliveries = words.next()?.parse().ok()?;

    let verdict = match body.split_at_checked(4).unwrap_or((body, b"")) {
        (b"" | b"+OK" | b"+ACK" | b"+NXT", _) => Verdict::Accept,
        (b"+WPI", _) => Verdict::Renew,
        (b"+TER", _) => Verdict::Reject,
        (b"-NAK", rest) => {
            let delay = json::parse::<Delay>(rest).ok().and_then(|given| json::ms(given.delay));
            Verdict::Release { delay_ms: delay.unwrap_or(0) }
        }
        _ => return None,
    };
    Some((words.next()?, Receipt { offset, deliveries, verdict }))
}

impl Acks {
    /// Takes an acknowledgement, unless it is malformed. Returns the pull that `+NXT` asks for.
    pub fn add(&mut self, subject: &str, body: &[u8], inbox: Option<Inbox>) -> Option<pull::Asked> {
        let (names, receipt) = read(subject, body)?;
        let (stream, consumer) = names.split_once('.')?;
        if !self.0.contains_key(names) {
            self.0.insert(names.to_owned(), Batch { names: names.to_owned(), ..Batch::default() });
        }
        let batch = self.0.get_mut(names)?;
        batch.receipts.push(receipt);

        match body.strip_prefix(b"+NXT") {
            Some(request) => return Some(pull::Asked::new(stream, consumer, request, inbox?)),
            None => batch.confirmed_to.extend(inbox),
        }
        None
    }

    pub fn pop(&mut self) -> Option<Batch> {
        self.0.pop_first().map(|(_, batch)| batch)
    }
}

impl Batch {
    pub fn bytes(&self) -> usize {
        size_of_val(&self.receipts[..]) + self.confirmed_to.iter().map(|inbox| inbox.subject().len()).sum::<usize>()
    }
}

/// A failure leaves the messages pending, and a client that wants a confirmation without one.
pub async fn send(client: &Client, batch: Batch) {
    let Batch { names, receipts, confirmed_to } = batch;
    let (stream, name) = names.split_once('.').unwrap_or_default();
    let settling = async {
        let cursor = client.cursor_for(Read, stream, name).await?;
        Result::Ok(client.settle_leases(&cursor, &receipts).await?)
    };

    match settling.await {
        Ok(()) => confirmed_to.iter().for_each(|inbox| client.answer(inbox, &[], &[])),
        Err(failure) if failure.is_gone() => {
            confirmed_to.iter().for_each(|inbox| client.no_responders(inbox, "$JS.ACK"))
        }
        Err(failure) if failure.code == 403 => client.violate(&format!("$JS.ACK.{names}")),
        Err(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_is_read_from_the_subject_and_its_verdict_from_the_body() {
        let verdict = |body: &str| {
            read("$JS.ACK.S.c.2.7.9.1000.0", body.as_bytes()).map(|(names, receipt)| {
                assert_eq!((names, receipt.offset, receipt.deliveries), ("S.c", 6, 2));
                receipt.verdict
            })
        };
        assert_eq!(["", "+ACK", "+NXT 5"].map(verdict), [Some(Verdict::Accept); 3]);
        assert_eq!(
            ["+TERM too old", "+WPI", "hello"].map(verdict),
            [Some(Verdict::Reject), Some(Verdict::Renew), None]
        );
        assert_eq!(verdict(r#"-NAK {"delay": 1500000}"#), Some(Verdict::Release { delay_ms: 2 }));
        assert_eq!(verdict("-NAK"), Some(Verdict::Release { delay_ms: 0 }));

        for malformed in ["$JS.ACK.S.c.1.0.1.1.0", "$JS.ACK.S.c.1.x.1.1.0", "$JS.ACK.1.1.1.1.0"] {
            assert_eq!(read(malformed, b""), None, "{malformed}");
        }
    }
}
