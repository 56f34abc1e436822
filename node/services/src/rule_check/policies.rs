//! The warnings about policies. A policy that matches nothing is normal, because clients declare their queues later.
//! The node has already rejected an invalid pattern and an unknown key.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use model::controller::Image;
use model::controller::topology::{AppliesTo, Arguments, DEFAULT_VHOST, LogKind, Origin, Policy, QueueSpec, Vhost};
use model::limits::NAME_BYTES_MAX;
use node_cluster::Pattern;
use node_queues::ArgumentsOf;

use super::{RuleCheck, expressions, routing};

/// The usual patterns that match every name.
const MATCH_ALL: [&str; 7] = ["", ".", ".*", ".+", "^", "^.*", "^.*$"];
/// Compiling a pattern takes about as long as comparing this many names.
const COMPILATION_COST: usize = 1_000;

/// The names and the policies, by virtual host and pattern. The empty pattern stands for all of [`MATCH_ALL`].
pub(super) type ByPattern<'a> = BTreeMap<(String, String), Vec<(&'a str, &'a Policy)>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    ClassicQueue,
    QuorumQueue,
    Stream,
    Exchange,
}

impl Target {
    const ALL: [Self; 4] = [Self::ClassicQueue, Self::QuorumQueue, Self::Stream, Self::Exchange];

    /// Whether the policy competes with other policies for such an object.
    fn is_taken_by(self, policy: &Policy) -> bool {
        let (queue_type, stream) = match self {
            Self::ClassicQueue => ("classic", None),
            Self::QuorumQueue => ("quorum", None),
            Self::Stream => ("stream", Some(Origin::Amqp)),
            Self::Exchange => return policy.takes_exchanges(),
        };
        let arguments = Arguments { queue_type: Some(queue_type.to_owned()), ..Arguments::default() };
        policy.takes(&QueueSpec { arguments, stream, ..QueueSpec::default() })
    }

    /// Whether the policy's definition has a key that has an effect on such an object.
    fn has_key_in(self, policy: &Policy) -> bool {
        match self {
            Self::ClassicQueue | Self::QuorumQueue => policy.definition != Arguments::default(),
            Self::Stream => has_max_age(policy) || policy.definition.max_length_bytes.is_some(),
            Self::Exchange => policy.alternate().is_some(),
        }
    }

    fn is_affected_by(self, policy: &Policy) -> bool {
        self.has_key_in(policy) && self.is_taken_by(policy)
    }
}

fn has_max_age(policy: &Policy) -> bool {
    policy.declared.as_ref().is_some_and(|declared| declared.contains_key("max-age"))
}

pub(super) fn warnings(check: &mut RuleCheck<'_>, vhost_name: &str, name: &str, policy: &Policy) -> Vec<String> {
    let image = check.image;
    let Some(vhost) = image.topology.vhost(vhost_name) else { return Vec::new() };
    let keys = policy.declared.iter().flat_map(|declared| declared.keys());
    let mut warnings = check.ignored_arguments(ArgumentsOf::Policy, keys);
    warnings.extend(routing::lost_dead_letters(check, vhost_name, &policy.definition, ""));
    warnings.extend(routing::missing_alternate(check, vhost_name, policy.alternate()));

    let pattern = &policy.pattern;
    let misread = expressions::misread_for_names(pattern).map(str::to_owned);
    let reason = misread.or_else(|| expressions::unanchored(check, vhost, pattern));
    warnings.extend(reason.map(|reason| expressions::warning("pattern", pattern, &reason)));

    let without_effect = unused_keys(policy)
        .map(str::to_owned)
        .or_else(|| outranked(check, vhost_name, name, policy))
        .or_else(|| unaffected_match(check, vhost_name, vhost, policy))
        .or_else(|| unlimited_match(check, vhost, policy));
    warnings.extend(without_effect);
    warnings
}

/// Keys of the definition that have no effect on the objects that `apply-to` selects.
fn unused_keys(policy: &Policy) -> Option<&'static str> {
    let skips_streams = !Target::Stream.is_taken_by(policy);
    if policy.alternate().is_some() && !policy.takes_exchanges() {
        Some("alternate-exchange applies only to exchanges: set apply-to to exchanges or all")
    } else if policy.applies_to == AppliesTo::Exchanges && Target::ClassicQueue.has_key_in(policy) {
        Some("alternate-exchange is the only key that applies to exchanges: set apply-to to queues or all")
    } else if policy.applies_to == AppliesTo::Streams && skips_streams {
        Some("a policy with a key for queues applies to no stream: use only max-age and max-length-bytes")
    } else if has_max_age(policy) && skips_streams {
        Some("max-age applies only to streams, in a policy without keys for queues: for a queue, use message-ttl")
    } else {
        None
    }
}

fn index_key(vhost: &str, pattern: &str) -> (String, String) {
    (vhost.to_owned(), if MATCH_ALL.contains(&pattern) { "" } else { pattern }.to_owned())
}

fn index(image: &Image) -> ByPattern<'_> {
    let mut index = ByPattern::new();
    for (vhost, contents) in &image.topology.vhosts {
        for (name, policy) in &contents.policies {
            index.entry(index_key(vhost, &policy.pattern)).or_default().push((&**name, &**policy));
        }
    }
    index
}

/// Policies are not merged, so a policy has no effect if another one wins for every name that it matches.
fn outranked(check: &mut RuleCheck<'_>, vhost: &str, name: &str, policy: &Policy) -> Option<String> {
    let image = check.image;
    let targets: Vec<Target> = Target::ALL.into_iter().filter(|target| target.is_affected_by(policy)).collect();
    if targets.is_empty() {
        return None;
    }

    let by_pattern = &*check.policies_by_pattern.get_or_insert_with(|| index(image));
    let keys = [index_key(vhost, &policy.pattern), index_key(vhost, "")];
    let mut rivals = keys.iter().filter_map(|key| by_pattern.get(key)).flatten();
    let (winner, _) = rivals.find(|(other_name, other)| {
        *other_name != name
            && (Reverse(other.priority), *other_name) < (Reverse(policy.priority), name)
            && targets.iter().all(|target| target.is_taken_by(other))
    })?;
    Some(format!(
        "the policy \"{winner}\" matches the same names and takes precedence, and only one policy applies: merge the \
         two definitions, or raise the priority"
    ))
}

/// A policy whose pattern selects existing logs, although it has no effect on any of them.
fn unaffected_match(check: &mut RuleCheck<'_>, vhost_name: &str, vhost: &Vhost, policy: &Policy) -> Option<String> {
    let is_for_logs = Target::ClassicQueue.has_key_in(policy) || Target::Stream.has_key_in(policy);
    let is_selective = !MATCH_ALL.contains(&policy.pattern.as_str());
    if !(check.is_change() && is_for_logs && is_selective && check.may_compare(COMPILATION_COST + vhost.queues.len())) {
        return None;
    }

    let pattern = Pattern::new(&policy.pattern, NAME_BYTES_MAX).ok()?;
    let mut unaffected = None;
    for log in vhost.queues.values().filter(|log| pattern.is_match(&log.name)) {
        let target = if log.is_stream() { Target::Stream } else { Target::ClassicQueue };
        if target.has_key_in(policy) && policy.takes(&log.spec) && policy.reaches(log.kind()) {
            return None;
        }
        unaffected = unaffected.or(Some((log.name.as_str(), log.kind())));
    }

    let literal = policy.pattern.trim_matches(['^', '$']).replace(r"\.", ".");
    let topic = check.image.topic(&literal).filter(|_| vhost_name == DEFAULT_VHOST);
    let (name, kind) = unaffected.or(topic.map(|topic| (topic.name.as_str(), LogKind::Topic)))?;
    let advice = match kind {
        LogKind::Topic | LogKind::RedisStrings => "a topic has no policy, so use `flotilla topic alter`",
        LogKind::Queue => "a queue needs an apply-to that includes its type, and message-ttl instead of max-age",
        LogKind::RabbitStream => "a stream needs apply-to streams, and only the keys max-age and max-length-bytes",
        LogKind::RedisStream => "a Redis stream has no policy, so set its retention with `flotilla topic alter`",
        LogKind::JetStream | LogKind::Bucket => {
            "a stream of NATS has no policy, so set the limits in its configuration"
        }
    };
    Some(format!("the pattern matches \"{name}\", but the policy has no effect on it: {advice}"))
}

/// A policy whose `delivery-limit` has no effect on an existing queue that the policy selects.
fn unlimited_match(check: &mut RuleCheck<'_>, vhost: &Vhost, policy: &Policy) -> Option<String> {
    let has_limit = policy.definition.delivery_limit.is_some_and(|limit| limit >= 0);
    if !(check.is_change() && has_limit && check.may_compare(COMPILATION_COST + vhost.queues.len())) {
        return None;
    }

    let pattern = Pattern::new(&policy.pattern, NAME_BYTES_MAX).ok()?;
    let is_unlimited = |spec: &QueueSpec| {
        let own = &spec.arguments;
        let has_exchange = own.dead_letter_exchange.is_some() || policy.definition.dead_letter_exchange.is_some();
        spec.is_classic() && own.delivery_limit.is_none() && (own.queue_type.is_some() || !has_exchange)
    };
    let mut selected = vhost.queues.values().filter(|queue| policy.takes(&queue.spec) && pattern.is_match(&queue.name));
    let name = &selected.find(|queue| is_unlimited(&queue.spec))?.name;
    Some(format!(
        "delivery-limit has no effect on \"{name}\", which is classic, or has no type and no dead-letter exchange: \
         declare the queue with x-delivery-limit, or with the type quorum"
    ))
}
