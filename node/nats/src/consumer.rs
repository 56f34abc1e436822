//! The configuration of a consumer as JetStream's clients write it, and the rules of the cursor that it stands for.
//! Invariant: a field that is not honoured is rejected by name, unless it has no effect on deliveries.
use model::named::is_default;
use model::stream::{Ephemeral, Leases, NamedCursorView};
use model::subject;
use node_delivery::{KnownReader, digest};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::failure::{Failure, Result};
use super::json;
use super::stream::{Echoed, sort_out};

const NOT_SUPPORTED: [&str; 4] = ["priority_groups", "priority_policy", "priority_timeout", "rate_limit_bps"];
const ECHOED: [&str; 5] = ["description", "mem_storage", "metadata", "num_replicas", "sample_freq"];
const SECOND: i64 = 1_000 * json::NANOS_PER_MS;
/// The pending messages of a consumer that sets no limit; more would fill its cursor.
const PENDING_MAX: u64 = 100_000;
const CONFIG_BYTES_MAX: usize = 64 << 10;
/// The checks for overlapping filters compare every pair.
const FILTERS_MAX: usize = 1_024;

/// What a cursor's note holds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Consumer {
    pub config: Config,
    pub created_ms: i64,
    /// The user that has made an ephemeral consumer.
    #[serde(default, skip_serializing_if = "is_default")]
    pub maker: Option<String>,
    /// As [`Ephemeral::yields_name`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub yields_name: bool,
    /// The pause with which a new consumer begins. The cursor keeps it, so no configuration and no note has it.
    #[serde(skip)]
    pub paused_until_ms: Option<i64>,
    #[serde(skip)]
    pub ephemeral: Option<Ephemeral>,
    /// The digest of the note.
    #[serde(skip)]
    pub digest: u128,
    #[serde(skip)]
    pub generation: u64,
    /// Set if the consumer is no named cursor.
    #[serde(skip)]
    pub reader: Option<KnownReader>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Config {
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub durable_name: String,
    #[serde(flatten)]
    pub start: Start,
    #[serde(skip_serializing_if = "is_default")]
    pub filter_subject: String,
    #[serde(skip_serializing_if = "is_default")]
    filter_subjects: Vec<String>,
    replay_policy: Replay,
    #[serde(skip_serializing_if = "is_default")]
    pub headers_only: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub inactive_threshold: i64,
    #[serde(flatten)]
    pub acks: Acks,
    #[serde(flatten)]
    pub push: Push,
    #[serde(flatten)]
    pub pulls: Pulls,
    #[serde(flatten)]
    others: Map<String, Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Start {
    pub deliver_policy: Deliver,
    #[serde(skip_serializing_if = "is_default")]
    pub opt_start_seq: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub opt_start_time: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Acks {
    pub ack_policy: AckPolicy,
    #[serde(skip_serializing_if = "is_default")]
    ack_wait: i64,
    #[serde(skip_serializing_if = "is_default")]
    backoff: Vec<i64>,
    pub max_deliver: i64,
    #[serde(skip_serializing_if = "is_default")]
    max_ack_pending: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Push {
    #[serde(skip_serializing_if = "is_default")]
    pub deliver_subject: String,
    #[serde(skip_serializing_if = "is_default")]
    pub deliver_group: String,
    #[serde(skip_serializing_if = "is_default")]
    pub idle_heartbeat: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub flow_control: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pulls {
    #[serde(skip_serializing_if = "is_default")]
    pub max_waiting: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub max_batch: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub max_expires: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub max_bytes: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Deliver {
    #[default]
    All,
    Last,
    New,
    ByStartSequence,
    ByStartTime,
    LastPerSubject,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AckPolicy {
    #[default]
    None,
    All,
    Explicit,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Replay {
    #[default]
    Instant,
    Original,
}

impl Consumer {
    /// Fails for a cursor that is no consumer, such as a group of Redis.
    pub fn of(view: &NamedCursorView) -> Result<Self> {
        let note = &view.rules.leases.as_ref().ok_or_else(Failure::no_consumer)?.protocol_config;
        let consumer: Self = serde_json::from_str(note).map_err(|_| Failure::no_consumer())?;
        let ephemeral = Ephemeral::of(&view.rules);
        let reader = KnownReader::of(view);
        Ok(Self { digest: digest(&[note.as_bytes()]), generation: view.generation, ephemeral, reader, ..consumer })
    }

    /// A durable consumer has no maker, or an update back to an ephemeral one would let that user delete it.
    pub fn with(self, config: Config) -> Self {
        Self { maker: self.maker.filter(|_| config.durable_name.is_empty()), config, ..self }
    }

    /// Whether a consumer with `config` takes this one's place, rather than updates it.
    pub fn yields_to(&self, config: &Config) -> bool {
        self.yields_name && !config.durable_name.is_empty()
    }

    pub fn leases(&self) -> Result<Leases> {
        let Config { acks, push, inactive_threshold, .. } = &self.config;
        // The node acknowledges for a client that does not, so that lease covers only a failure of the node.
        let times = match acks.ack_policy {
            AckPolicy::None => &[30 * SECOND],
            _ if acks.backoff.is_empty() => std::slice::from_ref(&acks.ack_wait),
            _ => &acks.backoff,
        };

        let fits = serde_json::to_string(&self.config).is_ok_and(|config| config.len() <= CONFIG_BYTES_MAX);
        let note = serde_json::to_string(self).ok().filter(|_| fits);
        Ok(Leases {
            ack_wait_ms: times.iter().filter_map(|nanos| json::ms(*nanos)).collect(),
            pending_max: json::limit(acks.max_ack_pending).unwrap_or(PENDING_MAX).min(PENDING_MAX),
            subjects: self.config.filter(),
            is_cumulative: acks.ack_policy == AckPolicy::All,
            expires_ms: json::ms(*inactive_threshold),
            pushes_to: Some(push.deliver_subject.clone()).filter(|subject| !subject.is_empty()),
            protocol_config: note.ok_or_else(|| {
                Failure::consumer_config(format!(
                    "consumer configuration exceeds the limit of {CONFIG_BYTES_MAX} bytes"
                ))
            })?,
            consumers_max: None,
            paused_until_ms: self.paused_until_ms,
            adjusts_pending: false,
        })
    }
}

impl Config {
    /// Checks the configuration, and fills in its defaults. `name` is the one in the request's subject, and wins over
    /// the field of that name.
    pub fn complete(mut self, name: Option<&str>) -> Result<Self> {
        let given = [name.unwrap_or(&self.name), &self.durable_name].into_iter().filter(|name| !name.is_empty());
        self.name = match given.collect::<Vec<_>>()[..] {
            [] => format!("{:016x}", rand::random::<u64>()),
            [first, ref others @ ..] if others.iter().all(|other| *other == first) => first.to_owned(),
            _ => {
                return Err(Failure::new(
                    400,
                    10017,
                    "consumer name in subject does not match durable name in request",
                ));
            }
        };
        if let Some(field) = sort_out(&mut self.others, &ECHOED, &NOT_SUPPORTED) {
            return Err(Failure::consumer_config(format!("the field {field} is not supported")));
        }
        self.echoed()?;

        self.fill_in();
        self.objection().map_or(Ok(self), |(code, why)| Err(Failure::new(400, code, why)))
    }

    /// The field `pause_until`, until [`Self::complete`] drops it.
    pub fn pause_until(&self) -> Option<&Value> {
        self.others.get("pause_until")
    }

    fn echoed(&self) -> Result<Echoed> {
        serde_json::from_value(self.others.clone().into()).map_err(Failure::consumer_config)
    }

    fn fill_in(&mut self) {
        let or = |field: &mut i64, default| *field = if *field == 0 { default } else { *field };
        if self.durable_name.is_empty() {
            or(&mut self.inactive_threshold, 5 * SECOND);
        }
        if self.push.deliver_subject.is_empty() {
            or(&mut self.pulls.max_waiting, 512);
        }
        self.others.entry("num_replicas").or_insert(0.into());

        let acks = &mut self.acks;
        acks.ack_wait = acks.backoff.first().copied().unwrap_or(acks.ack_wait);
        or(&mut acks.max_deliver, -1);
        if acks.ack_policy != AckPolicy::None {
            or(&mut acks.ack_wait, 30 * SECOND);
            or(&mut acks.max_ack_pending, 1_000);
        }
    }

    fn objection(&self) -> Option<(u32, &'static str)> {
        let Self { start, acks, push, pulls, .. } = self;
        let is_push = !push.deliver_subject.is_empty();
        let mut numbers = [self.inactive_threshold, acks.ack_wait, push.idle_heartbeat, pulls.max_waiting].into_iter();
        let objections = [
            (
                !subject::is_name(&self.name),
                10103,
                "consumer name must be 1 to 255 bytes long, without whitespace, '.', '*', '>', '/' or '\\'",
            ),
            (self.replay_policy == Replay::Original, 10012, "replay_policy original is not supported: use instant"),
            (
                numbers.any(i64::is_negative) || acks.backoff.iter().any(|it| *it <= 0),
                10012,
                "inactive_threshold, ack_wait, idle_heartbeat and max_waiting must not be negative, \
                 and backoff values must be positive",
            ),
            (
                !self.filter_subject.is_empty() && !self.filter_subjects.is_empty(),
                10136,
                "consumer cannot have both FilterSubject and FilterSubjects specified",
            ),
            (self.filter_subjects.contains(&String::new()), 10139, "consumer filter in FilterSubjects cannot be empty"),
            (!self.filter().iter().all(|pattern| subject::is_valid(pattern)), 10012, "a filter subject is invalid"),
            (
                (start.deliver_policy == Deliver::ByStartSequence) != (start.opt_start_seq > 0),
                10094,
                "opt_start_seq and the deliver policy by_start_sequence must be set together",
            ),
            (
                (start.deliver_policy == Deliver::ByStartTime) == start.opt_start_time.is_empty(),
                10094,
                "opt_start_time and the deliver policy by_start_time must be set together",
            ),
            (is_push && subject::has_wildcard(&push.deliver_subject), 10079, "consumer deliver subject has wildcards"),
            (is_push && pulls.max_waiting != 0, 10080, "consumer in push mode can not set max waiting"),
            (!is_push && push.idle_heartbeat > 0, 10088, "consumer idle heartbeat requires a push based consumer"),
            (!is_push && push.flow_control, 10089, "consumer flow control requires a push based consumer"),
            (push.flow_control && push.idle_heartbeat == 0, 10108, "consumer with flow control also needs heartbeats"),
            ((1..SECOND / 10).contains(&push.idle_heartbeat), 10083, "consumer idle heartbeat needs to be >= 100ms"),
        ];
        objections.into_iter().find(|(holds, ..)| *holds).map(|(_, code, why)| (code, why))
    }

    /// Rejects a filter, a time or a limit that can have no effect.
    pub fn check_effect(&self) -> Result<()> {
        let filters = &self.filter_subjects;
        if filters.len() > FILTERS_MAX {
            return Err(Failure::consumer_config(format!("a consumer can have at most {FILTERS_MAX} filter subjects")));
        }
        if filters.iter().any(|one| filters.iter().filter(|other| subject::matches(other, one)).count() > 1) {
            return Err(Failure::new(400, 10138, "consumer subject filters cannot overlap"));
        }
        if json::limit(self.acks.max_deliver).is_some_and(|limit| self.acks.backoff.len() as u64 > limit) {
            return Err(Failure::new(400, 10116, "max deliver is required to be > length of backoff values"));
        }
        let is_push = !self.push.deliver_subject.is_empty();
        if is_push && self.acks.ack_policy == AckPolicy::None && self.acks.max_ack_pending > 0 {
            return Err(Failure::new(400, 10082, "consumer requires ack policy for max ack pending"));
        }
        Ok(())
    }

    /// Checks that the consumer may go from the `known` configuration to this one.
    pub fn check_update(&self, known: &Self) -> Result<()> {
        // A consumer of 0.2.0 may have such settings, and its program must still be able to update it.
        if known.check_effect().is_ok() {
            self.check_effect()?;
        }
        let objections = [
            (self.start != known.start, "deliver policy"),
            (self.acks.ack_policy != known.acks.ack_policy, "ack policy"),
            (
                self.push.deliver_subject.is_empty() != known.push.deliver_subject.is_empty(),
                "consumer type (push or pull)",
            ),
            (self.push.idle_heartbeat != known.push.idle_heartbeat, "heart beats"),
            (self.push.flow_control != known.push.flow_control, "flow control"),
        ];
        let objection = objections.into_iter().find(|(holds, _)| *holds);
        objection.map_or(Ok(()), |(_, what)| Err(Failure::new(500, 10012, format!("{what} can not be updated"))))
    }

    /// Whether this update lets the `known` durable consumer end sooner. One without its durable name is ephemeral, so
    /// a second update could shorten its time freely.
    pub fn hastens_end_of(&self, known: &Self) -> bool {
        let lifetime = |config: &Self| json::ms(config.inactive_threshold).unwrap_or(i64::MAX);
        !known.durable_name.is_empty() && (self.durable_name.is_empty() || lifetime(self) < lifetime(known))
    }

    /// Whether nothing but the consumer's own client depends on how far it has come.
    pub fn only_reads(&self) -> bool {
        self.durable_name.is_empty()
            && self.acks.ack_policy == AckPolicy::None
            && self.push.deliver_group.is_empty()
            && self.rules().is_empty()
    }

    /// The patterns of which a message must match one; none if all messages do.
    pub fn filter(&self) -> Vec<String> {
        let single = Some(&self.filter_subject).filter(|pattern| !pattern.is_empty());
        let all: Vec<String> = single.into_iter().chain(&self.filter_subjects).cloned().collect();
        if all.iter().any(|pattern| pattern == subject::REST) { Vec::new() } else { all }
    }

    /// The rules of the cursor that the metadata sets, by their names.
    pub fn rules(&self) -> Vec<(String, String)> {
        let metadata = self.echoed().unwrap_or_default().metadata;
        let rule = |(key, value): (String, String)| match key.strip_prefix("flotilla.")? {
            name @ "ordered.by" if value == "subject" => Some((name.to_owned(), "key".to_owned())),
            name => Some((name.to_owned(), value)),
        };
        metadata.into_iter().filter_map(rule).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_push_consumer_needs_acknowledgements_for_a_limit_of_pending_messages() {
        for (deliver_subject, code) in [("out", Some(10082)), ("", None)] {
            let config = serde_json::json!({"deliver_subject": deliver_subject, "max_ack_pending": 5});
            let config: Config = serde_json::from_value(config).unwrap();
            assert_eq!(config.check_effect().err().map(|failure| failure.err_code), code);
        }
    }

    #[test]
    fn a_consumer_can_have_hundreds_of_long_filters() {
        let config = |count: usize, width: usize| {
            let filter_subjects = (0..count).map(|number| format!("orders.{number:0width$}.>")).collect();
            Config { filter_subjects, ..Config::default() }
        };
        assert!(config(200, 100).check_effect().is_ok());
        assert!(Consumer::default().with(config(200, 100)).leases().is_ok());

        assert!(config(FILTERS_MAX + 1, 4).check_effect().is_err());
        assert!(Consumer::default().with(config(200, 400)).leases().is_err());
    }

    #[test]
    fn the_leases_tell_an_ephemeral_consumer_from_a_durable_one_that_expires() {
        for (durable_name, is_ephemeral) in [("", true), ("billing", false)] {
            let config =
                Config { durable_name: durable_name.to_owned(), inactive_threshold: SECOND, ..Config::default() };
            let leases = Consumer::default().with(config).leases();
            assert_eq!(leases.ok().map(|leases| leases.is_ephemeral()), Some(is_ephemeral));
        }
    }
}
