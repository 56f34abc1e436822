//! The settings of a Kafka share group (KIP-932), such as its lock duration and delivery limit. They come from the
//! group's configs and the cluster-wide defaults, never from one node's configs, so they do not change when a partition
//! gets a new leader.

use crate::config::share::{
    DEAD_LETTER_PREFIX, DEAD_LETTER_TOPIC, DEAD_LETTER_VALUES, OFFSET_RESET, ORDERED_BY, OffsetReset, PINS,
    RETRY_BACKOFF, RETRY_BACKOFF_MAX, TAKES_DEAD_LETTERS,
};
use crate::controller::ConfigResource;
use crate::controller::describe::EffectiveConfigs;
use crate::controller::features::SHARE_VERSION;
use crate::controller::image::Settings;
use crate::cursor::ackset::Backoff;
use crate::ids::NodeId;
use crate::stream::OrderedBy;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareSettings {
    pub reset: OffsetReset,
    pub lock_ms: i64,
    pub delivery_limit: u32,
    /// The most records of one partition that the share group's consumers may hold unacknowledged at a time.
    pub locks_max: u64,
    pub reads_uncommitted: bool,
    pub can_renew: bool,
    /// The topic that is configured to receive the share group's dead letters. It is not checked here whether that
    /// topic exists and accepts them.
    pub dead_letter_topic: Option<String>,
    pub letters_have_value: bool,
    pub ordered_by: Option<OrderedBy>,
    pub pins: bool,
    pub backoff: Option<Backoff>,
}

impl EffectiveConfigs<'_> {
    pub fn share_settings(self, group: &str) -> ShareSettings {
        let value = |name: &str| self.group_value(group, name, None);
        let has_letters = self.image.feature(SHARE_VERSION) >= 2 && !value(DEAD_LETTER_TOPIC).is_empty();
        let backoff = Backoff {
            first_ms: value(RETRY_BACKOFF).parse().unwrap_or(0),
            max_ms: value(RETRY_BACKOFF_MAX).parse().unwrap_or(0),
        };
        ShareSettings {
            // While `storage.version` is below 5, `share.auto.offset.reset` is not fully validated, so the stored value
            // may be invalid. Then start at the earliest offset, which skips no record.
            reset: value(OFFSET_RESET).parse().unwrap_or(OffsetReset::Earliest),
            lock_ms: value("share.record.lock.duration.ms").parse().unwrap_or(i64::MAX),
            delivery_limit: value("share.delivery.count.limit").parse().unwrap_or(u32::MAX),
            locks_max: value("share.partition.max.record.locks").parse().unwrap_or(u64::MAX),
            reads_uncommitted: value("share.isolation.level") == "read_uncommitted",
            can_renew: value("share.renew.acknowledge.enable") == "true",
            dead_letter_topic: has_letters.then(|| value(DEAD_LETTER_TOPIC).to_owned()),
            letters_have_value: value(DEAD_LETTER_VALUES) == "true",
            ordered_by: value(ORDERED_BY).parse().ok(),
            pins: value(PINS) == "true",
            backoff: (backoff.first_ms > 0).then_some(backoff),
        }
    }

    /// The session timeout of a share group, in ms. If the configured timeout does not exceed the heartbeat interval,
    /// for example after a default has changed, every member would time out. Two heartbeat intervals are used instead.
    pub fn share_session_ms(self, group: &str, coordinator: NodeId) -> i64 {
        let number = |name: &str| self.group_value(group, name, Some(coordinator)).parse::<i64>().unwrap_or(0);
        let (session, heartbeat) = (number("share.session.timeout.ms"), number("share.heartbeat.interval.ms"));
        if session > heartbeat { session } else { 2 * heartbeat }
    }

    /// Whether a topic accepts the dead letters of share groups (KIP-1191): it exists, its name has the configured
    /// prefix, and its own config allows dead letters.
    pub fn takes_share_letters(self, name: &str) -> bool {
        name.starts_with(self.broker_value(DEAD_LETTER_PREFIX, None))
            && self.image.topic(name).is_some_and(|topic| self.topic_value(topic, TAKES_DEAD_LETTERS, None) == "true")
    }
}

impl Settings {
    /// The share groups that have `flotilla.pins=true`, which stops retention from deleting records that the group has
    /// not finished consuming. A listed group need not exist yet.
    pub fn pinning_groups(&self) -> impl Iterator<Item = &str> {
        self.named.iter().filter_map(|(resource, configs)| match resource {
            ConfigResource::Group(group) if configs.get(PINS).is_some_and(|pins| pins == "true") => {
                Some(group.as_str())
            }
            _ => None,
        })
    }
}
