//! The header `x-death` and its companions, as RabbitMQ writes them. Invariant: cycle detection counts only deaths that
//! the cluster recorded since the publish, never those that the publisher sent.

use std::collections::BTreeSet;

use model::cursor::ackset::Reason;
use wire::amqp::{Array, ShortStr, Table, TableBuilder, Value};

use super::{Content, as_key};

const DEATHS: &str = "x-death";

/// Why a message is dead, for its headers.
#[derive(Clone, Copy, Debug)]
pub struct Death<'a> {
    pub queue: &'a str,
    pub reason: Reason,
    /// Milliseconds since 1970.
    pub at_ms: i64,
}

impl Death<'_> {
    /// RabbitMQ's word.
    fn reason(&self) -> &'static str {
        match self.reason {
            Reason::Rejected => "rejected",
            Reason::Expired => "expired",
            Reason::Failed => "delivery_limit",
            Reason::Overflow => "maxlen",
        }
    }

    /// Whether this entry of `x-death` counts deaths in the same queue by the same rule.
    fn is_counted_by(&self, entry: &Table) -> bool {
        has(entry, "queue", self.queue) && has(entry, "reason", self.reason())
    }
}

impl Content {
    /// The dead letter of this message for `exchange`, with `routing_key` or its own keys. The death is recorded in
    /// `x-death`, and the expiration is removed so that the message does not expire again at once.
    #[must_use]
    pub fn dead(&self, death: &Death<'_>, exchange: &str, routing_key: Option<&str>) -> Self {
        let mut properties = self.properties.read();
        let headers = properties.headers.take().unwrap_or_default();
        let expiration = properties.expiration.take();
        let (deaths, known) = self.with_death(&headers, death, expiration.as_ref());
        let new_deaths = self.new_deaths.map(|new| if known.is_some_and(|at| at < new) { new } else { new + 1 });
        let changed = deaths.and_then(|deaths| noted(&headers, &deaths, death, &self.exchange));
        let ignores_cc = self.ignores_cc || (routing_key.is_some() && headers.get("CC").is_some());
        // If the new headers exceed the limits of a table, the old ones stay.
        properties.headers = Some(changed.unwrap_or(headers));
        Self {
            exchange: ShortStr::shortened(exchange),
            routing_key: routing_key.map_or_else(|| self.routing_key.clone(), ShortStr::shortened),
            properties: properties.to_raw(),
            key: self.key.clone(),
            body: self.body.clone(),
            new_deaths,
            blind_keys: if routing_key.is_some() { Vec::new() } else { self.blind_keys.clone() },
            other_headers: self.other_headers.clone(),
            is_converted: self.is_converted,
            ignores_cc,
        }
    }

    /// Adds a death at the front of `x-death`, and returns the entry's former index too. Deaths with the same queue and
    /// reason share one entry, which describes the first of them.
    fn with_death(
        &self,
        headers: &Table,
        death: &Death<'_>,
        expiration: Option<&ShortStr>,
    ) -> (Option<Array>, Option<usize>) {
        let mut deaths = entries(headers);
        // A broker writes one entry for a queue and a reason, with a count.
        // Any other entry was made up by the publisher.
        let mut seen = BTreeSet::new();
        deaths.retain(|entry| {
            let key = ["queue", "reason"].map(|name| entry.get(name).and_then(as_key));
            entry.get("count").is_some() && seen.insert(key)
        });
        let known = deaths.iter().position(|entry| death.is_counted_by(entry));
        let entry = match known.map(|at| deaths.remove(at)) {
            Some(entry) => {
                let count = entry.get("count").and_then(|count| count.as_integer()).unwrap_or(0);
                let others = entry.iter().filter(|(name, _)| **name != *b"count");
                others
                    .fold(TableBuilder::default(), |table, (name, value)| table.put(&*name, &value))
                    .put("count", &Value::I64(count.saturating_add(1)))
            }
            None => self.first_death(death, expiration).put("count", &Value::I64(1)),
        };
        let all =
            entry.build().ok().map(|entry| std::iter::once(entry).chain(deaths).map(Value::Table).collect::<Vec<_>>());
        (all.and_then(|all| Array::new(&all).ok()), known)
    }

    fn first_death(&self, death: &Death<'_>, expiration: Option<&ShortStr>) -> TableBuilder {
        let keys: Vec<Value> = self.visible_keys().iter().map(|key| Value::Str(key.as_bytes().clone())).collect();
        let mut entry = TableBuilder::default()
            .put("reason", &Value::text(death.reason()))
            .put("queue", &Value::text(death.queue))
            .put("time", &Value::Timestamp(u64::try_from(death.at_ms / 1_000).unwrap_or(0)))
            .put("exchange", &Value::Str(self.exchange.as_bytes().clone()));
        if let Ok(keys) = Array::new(&keys) {
            entry = entry.put("routing-keys", &Value::Array(keys));
        }
        match expiration {
            Some(text) => entry.put("original-expiration", &Value::Str(text.as_bytes().clone())),
            None => entry,
        }
    }

    /// Whether the message would return to `target` without a rejection since it was there: RabbitMQ's rule against
    /// dead-letter cycles.
    pub fn goes_in_a_circle(&self, death: &Death<'_>, target: &str) -> bool {
        if death.reason == Reason::Rejected || death.queue == target {
            return death.reason != Reason::Rejected;
        }
        let deaths = entries(&self.properties.read().headers.unwrap_or_default());
        let deaths = &deaths[..deaths.len().min(self.new_deaths.unwrap_or(usize::MAX))];
        let Some(last_there) = deaths.iter().position(|entry| has(entry, "queue", target)) else { return false };
        !deaths[..=last_there].iter().any(|entry| has(entry, "reason", "rejected"))
    }

    /// The queue and the reason of the newest death.
    pub fn last_death(&self) -> Option<[String; 2]> {
        let death = entries(&self.properties.read().headers?).into_iter().next()?;
        let text = |name: &str| Some(death.get(name).and_then(as_key)?.to_string_lossy().into_owned());
        Some([text("queue")?, text("reason")?])
    }

    /// Restores the exchange and routing key from the newest death, and returns the queue of that death.
    /// `x-death` stays.
    #[must_use]
    pub fn revived(mut self) -> (Self, Option<String>) {
        let deaths = entries(&self.properties.read().headers.unwrap_or_default());
        let Some(death) = deaths.first() else { return (self, None) };
        let text = |name: &str| death.get(name).and_then(as_key);
        let keys = match death.get("routing-keys") {
            Some(Value::Array(keys)) => keys.iter().next(),
            _ => None,
        };
        self.exchange = text("exchange").unwrap_or(self.exchange);
        self.routing_key = keys.and_then(as_key).unwrap_or(self.routing_key);
        self.new_deaths = Some(0);
        let queue = text("queue").and_then(|name| name.to_str().map(str::to_owned));
        (self, queue)
    }
}

fn entries(headers: &Table) -> Vec<Table> {
    let Some(Value::Array(entries)) = headers.get(DEATHS) else { return Vec::new() };
    let table = |entry| if let Value::Table(table) = entry { Some(table) } else { None };
    entries.iter().filter_map(table).collect()
}

fn has(entry: &Table, name: &str, text: &str) -> bool {
    matches!(entry.get(name), Some(Value::Str(found)) if found == text)
}

/// Builds the headers with `x-death` and the companion headers for the first and the last death.
fn noted(before: &Table, deaths: &Array, death: &Death<'_>, exchange: &ShortStr) -> Option<Table> {
    let mut added = TableBuilder::default().put(DEATHS, &Value::Array(deaths.clone()));
    let is_first = before.get("x-first-death-queue").is_none();
    for moment in ["last", "first"].into_iter().filter(|moment| *moment == "last" || is_first) {
        added = added
            .put(format!("x-{moment}-death-queue"), &Value::text(death.queue))
            .put(format!("x-{moment}-death-reason"), &Value::text(death.reason()))
            .put(format!("x-{moment}-death-exchange"), &Value::Str(exchange.as_bytes().clone()));
    }
    let added = added.build().ok()?;

    let replaced: Vec<ShortStr> = added.iter().map(|(name, _)| name).collect();
    let kept = before.iter().filter(|(name, _)| !replaced.contains(name));
    let kept = kept.fold(TableBuilder::default(), |table, (name, value)| table.put(&*name, &value));
    kept.put_all(&added).build().ok()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{NOW_MS, with_headers};
    use super::*;

    #[test]
    fn deaths_are_counted_by_queue_and_reason_with_the_newest_first() {
        let alive = with_headers(TableBuilder::default().put("mine", &Value::I32(1)));
        let death = |queue, reason| Death { queue, reason, at_ms: NOW_MS };
        let later = |queue, reason| Death { queue, reason, at_ms: NOW_MS + 60_000 };
        let once = alive.dead(&death("work", Reason::Rejected), "dlx", Some("dead"));
        assert_eq!(
            (&*once.exchange, &*once.routing_key, once.properties.read().expiration),
            (&b"dlx"[..], &b"dead"[..], None)
        );
        let twice = once.dead(&death("retry", Reason::Expired), "", Some("work"));
        let thrice = twice.dead(&later("work", Reason::Rejected), "dlx", None);
        let headers = thrice.properties.read().headers.expect("headers");
        assert_eq!(headers.get("mine"), Some(Value::I32(1)));
        assert_eq!(headers.get("x-first-death-queue"), Some(Value::text("work")));
        assert_eq!(headers.get("x-first-death-exchange"), Some(Value::text("orders")));
        assert_eq!(headers.get("x-last-death-exchange"), Some(Value::text("")));
        let Some(Value::Array(deaths)) = headers.get("x-death") else { panic!("no x-death in {headers:?}") };
        let deaths: Vec<_> = deaths
            .iter()
            .map(|death| match death {
                Value::Table(death) => (death.get("queue"), death.get("reason"), death.get("count")),
                other => panic!("{other:?} is no death"),
            })
            .collect();
        let expected =
            |queue, reason, count| (Some(Value::text(queue)), Some(Value::text(reason)), Some(Value::I64(count)));
        assert_eq!(deaths, [expected("work", "rejected", 2), expected("retry", "expired", 1)]);
        let counted = &entries(&headers)[0];
        assert_eq!(counted.get("exchange"), Some(Value::text("orders")), "how the first of them came about");
        assert_eq!(counted.get("time"), Some(Value::Timestamp(1_700_000_000)));
        assert_eq!(&*thrice.routing_key, b"work");
    }

    #[test]
    fn a_dead_letter_goes_back_as_it_was_before_its_newest_death() {
        let alive = with_headers(TableBuilder::default());
        let death = |queue, reason| Death { queue, reason, at_ms: NOW_MS };
        let (same, nowhere) = alive.clone().revived();
        assert_eq!((same, nowhere), (alive.clone(), None), "the message is no dead letter");
        let once = alive.dead(&death("work", Reason::Rejected), "dlx", Some("dead"));
        let (revived, queue) = once.dead(&death("retry", Reason::Expired), "", Some("work")).revived();
        assert_eq!((&*revived.exchange, &*revived.routing_key), (&b"dlx"[..], &b"dead"[..]));
        assert_eq!(queue.as_deref(), Some("retry"));
        let (revived, queue) = once.revived();
        assert_eq!(
            (revived.exchange, revived.routing_key, revived.body),
            (alive.exchange, alive.routing_key, alive.body)
        );
        assert_eq!(queue.as_deref(), Some("work"));
        assert!(
            revived.properties.read().headers.is_some_and(|headers| headers.get("x-death").is_some()),
            "its history"
        );
    }

    #[test]
    fn the_first_death_keeps_the_expiration_that_it_takes_off() {
        let dead = with_headers(TableBuilder::default()).dead(
            &Death { queue: "q", reason: Reason::Expired, at_ms: NOW_MS },
            "dlx",
            None,
        );
        let headers = dead.properties.read().headers.expect("headers");
        let Some(Value::Array(deaths)) = headers.get("x-death") else { panic!("no x-death") };
        let Some(Value::Table(death)) = deaths.iter().next() else { panic!("no death") };
        assert_eq!(death.get("original-expiration"), Some(Value::text("500")));
        assert_eq!(death.get("time"), Some(Value::Timestamp(1_700_000_000)));
        assert_eq!((&*dead.exchange, &*dead.routing_key), (&b"dlx"[..], &b"eu.new"[..]));
    }

    fn after(message: &Content, deaths: &[(&str, Reason)]) -> Content {
        let dead = |message: Content, (queue, reason): &(&str, Reason)| {
            message.dead(&Death { queue, reason: *reason, at_ms: NOW_MS }, "", None)
        };
        deaths.iter().fold(message.clone(), dead)
    }

    fn is_circle(message: &Content, queue: &str, reason: Reason, target: &str) -> bool {
        message.goes_in_a_circle(&Death { queue, reason, at_ms: NOW_MS }, target)
    }

    #[test]
    fn a_circle_is_one_lap_without_a_rejection() {
        let new = with_headers(TableBuilder::default());
        let rejected = after(&new, &[("work", Reason::Rejected)]);
        assert!(!is_circle(&rejected, "retry", Reason::Expired, "work"), "a consumer rejected the message there");
        let again = after(&rejected, &[("retry", Reason::Expired)]);
        assert!(!is_circle(&again, "work", Reason::Rejected, "retry"), "and does again");
        assert!(is_circle(&again, "work", Reason::Expired, "retry"), "no rejection since the message was there");
        assert!(!is_circle(&new, "work", Reason::Expired, "retry"));
        assert!(is_circle(&new, "work", Reason::Expired, "work"), "the message would die there for ever");
    }

    #[test]
    fn deaths_that_a_publisher_sends_are_no_circle() {
        let old = after(&with_headers(TableBuilder::default()), &[("work", Reason::Failed), ("dlq", Reason::Expired)]);
        assert!(is_circle(&old, "wait", Reason::Expired, "work"));
        let again = Content { new_deaths: Some(0), ..old };
        assert!(!is_circle(&again, "wait", Reason::Expired, "work"), "the message was published anew");
        let back = after(&again, &[("wait", Reason::Expired)]);
        let back = Content::from_batch(&back.to_batch(NOW_MS).expect("small"), 0, "work").expect("a message");
        assert!(!is_circle(&back, "work", Reason::Failed, "dlq"));
        let lap = after(&back, &[("work", Reason::Failed)]);
        assert_eq!(lap.new_deaths, Some(2), "one of them is counted by an old entry");
        assert!(is_circle(&lap, "dlq", Reason::Expired, "work"));
    }

    #[test]
    fn entries_that_no_broker_wrote_are_dropped_at_the_next_death() {
        let entry =
            |queue| TableBuilder::default().put("queue", &Value::text(queue)).put("reason", &Value::text("expired"));
        let counted = || entry("real").put("count", &Value::I64(3));
        let sent = [entry("made up"), counted(), counted()].map(|entry| Value::Table(entry.build().expect("flat")));
        let message =
            with_headers(TableBuilder::default().put(DEATHS, &Value::Array(Array::new(&sent).expect("flat"))));
        let headers = after(&message, &[("work", Reason::Rejected)]).properties.read().headers.expect("headers");
        let queues: Vec<_> = entries(&headers).iter().filter_map(|entry| entry.get("queue")).collect();
        assert_eq!(queues, ["work", "real"].map(Value::text));
    }

    #[test]
    fn a_death_replaces_only_the_headers_that_it_sets() {
        let sent = ["x-last-death-note", "x-first-death-reason"];
        let headers = sent.iter().fold(TableBuilder::default(), |table, name| table.put(name, &Value::text("mine")));
        let dead = after(&with_headers(headers), &[("work", Reason::Rejected)]);
        let headers = dead.properties.read().headers.expect("headers");
        assert_eq!(sent.map(|name| headers.get(name)), ["mine", "rejected"].map(|text| Some(Value::text(text))));
    }

    #[test]
    fn a_letter_with_a_key_of_its_own_keeps_the_header_cc_but_not_its_routes() {
        let copies = Value::Array(Array::new(&[Value::text("copy")]).expect("flat"));
        let message = with_headers(TableBuilder::default().put("CC", &copies));
        let death = Death { queue: "work", reason: Reason::Rejected, at_ms: NOW_MS };
        assert_eq!(message.dead(&death, "dlx", None).routing_keys(), ["eu.new", "copy"].map(ShortStr::shortened));

        let stored = message.dead(&death, "dlx", Some("dead")).to_batch(NOW_MS).expect("small");
        let letter = Content::from_batch(&stored, 0, "q").expect("a message");
        assert_eq!(letter.properties.read().headers.expect("headers").get("CC"), Some(copies));
        assert_eq!(letter.routing_keys(), ["dead"].map(ShortStr::shortened));
        assert_eq!(letter.dead(&death, "dlx", None).routing_keys(), ["dead"].map(ShortStr::shortened));
    }
}
