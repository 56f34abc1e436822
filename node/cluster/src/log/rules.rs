//! What a topic's configs ask of a batch, worked out once per topic and version of the image.
//! Bounded by the topics of the cluster; emptied whenever the image changes.
use std::collections::BTreeMap;

use model::controller::{Image, Topic};
use model::{NodeId, TopicId};
use parking_lot::Mutex;

/// The configs that admission reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rules {
    /// `max.message.bytes`.
    pub(super) bytes_max: usize,
    /// `message.timestamp.before.max.ms` and `after`: how far a timestamp may be from the clock. None where the
    /// broker stamps.
    pub(super) clock_ms: Option<(i64, i64)>,
    /// Whether every record must have a key: `cleanup.policy` has `compact`.
    pub(super) keyed: bool,
}

impl Rules {
    /// The rules on `node`, whose own configs replace those of the cluster.
    pub(super) fn of(image: &Image, topic: &Topic, node: Option<NodeId>) -> Self {
        let number = |name| image.configs().topic_value(topic, name, node).parse().unwrap_or(i64::MAX);
        let limits = || (number("message.timestamp.before.max.ms"), number("message.timestamp.after.max.ms"));
        Self {
            bytes_max: image.configs().max_message_bytes(topic, node),
            clock_ms: (!image.configs().is_log_append_time(topic, node)).then(limits),
            keyed: image.configs().cleans_up_by("compact", topic, node),
        }
    }

    /// Whether a record of the time `time_ms` may be appended at `now_ms`.
    pub(super) fn allows_time(&self, time_ms: i64, now_ms: i64) -> bool {
        self.clock_ms.is_none_or(|(before, after)| {
            now_ms.saturating_sub(time_ms) <= before && time_ms.saturating_sub(now_ms) <= after
        })
    }
}

/// The rules of the topics that were produced to lately.
#[derive(Default)]
pub(super) struct Known(Mutex<(u64, BTreeMap<TopicId, Rules>)>);

impl Known {
    /// The rules of a topic of this image.
    pub(super) fn rules(&self, image: &Image, topic: &Topic, node: NodeId) -> Rules {
        let mut known = self.0.lock();
        if known.0 != image.version {
            *known = (image.version, BTreeMap::new());
        }
        *known.1.entry(topic.id).or_insert_with(|| Rules::of(image, topic, Some(node)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::controller::image::Configs;

    fn topic(configs: &[(&str, &str)]) -> Topic {
        let configs: Configs = configs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        Topic { id: TopicId([1; 16]), name: "t".into(), configs, partitions: Vec::new() }
    }

    #[test]
    fn defaults_are_kafkas() {
        let rules = Rules::of(&Image::default(), &topic(&[]), None);
        assert_eq!(rules, Rules { bytes_max: 1_048_588, clock_ms: Some((i64::MAX, 3_600_000)), keyed: false });
        assert!(rules.allows_time(3_600_000, 0) && !rules.allows_time(3_600_001, 0));
        assert!(rules.allows_time(0, i64::MAX), "however old");
    }

    #[test]
    fn the_past_is_limited_when_it_is_said_so_and_stamping_needs_no_limit() {
        let past = [("message.timestamp.before.max.ms", "1000")];
        let rules = Rules::of(&Image::default(), &topic(&past), None);
        assert!(rules.allows_time(9_000, 10_000) && !rules.allows_time(8_999, 10_000));
        assert!(Rules::of(&Image::default(), &topic(&[("cleanup.policy", "delete,compact")]), None).keyed);
        let stamped = [past[0], ("message.timestamp.type", "LogAppendTime")];
        assert!(Rules::of(&Image::default(), &topic(&stamped), None).allows_time(i64::MAX, 10_000));
    }

    #[test]
    fn cached_rules_are_dropped_when_the_image_version_changes() {
        let known = Known::default();
        let mut image = Image::default();
        assert_eq!(known.rules(&image, &topic(&[]), NodeId(1)).bytes_max, 1_048_588);
        let changed = topic(&[("max.message.bytes", "7")]);
        assert_eq!(known.rules(&image, &changed, NodeId(1)).bytes_max, 1_048_588, "the same version, the same topic");
        image.version += 1;
        assert_eq!(known.rules(&image, &changed, NodeId(1)).bytes_max, 7);
    }
}
