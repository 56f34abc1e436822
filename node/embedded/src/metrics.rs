//! The metrics of one `Flotilla`, by queue, in a registry of their own. Never global.

use std::time::Duration;

use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

type Labels = Vec<(&'static str, String)>;
type Histograms = Family<Labels, Histogram, fn() -> Histogram>;

pub struct Metrics {
    published: Family<Labels, Counter>,
    handled: Family<Labels, Counter>,
    ages: Histograms,
    durations: Histograms,
}

/// The metrics of one queue.
#[derive(Clone)]
pub struct QueueMetrics {
    pub published: Counter,
    pub done: Counter,
    pub retried: Counter,
    pub dead: Counter,
    ages: Histogram,
    durations: Histogram,
}

impl Default for Metrics {
    fn default() -> Self {
        // From 1 ms to 70 minutes.
        let seconds = || Histograms::new_with_constructor(|| Histogram::new(exponential_buckets(0.001, 4.0, 12)));
        Self { published: Family::default(), handled: Family::default(), ages: seconds(), durations: seconds() }
    }
}

impl Metrics {
    pub fn of(&self, queue: &str) -> QueueMetrics {
        let labels = labels(queue);
        let handled = |outcome: &str| {
            self.handled.get_or_create_owned(&[labels.clone(), vec![("outcome", outcome.to_owned())]].concat())
        };
        QueueMetrics {
            published: self.published.get_or_create_owned(&labels),
            done: handled("done"),
            retried: handled("retried"),
            dead: handled("dead"),
            ages: self.ages.get_or_create_owned(&labels),
            durations: self.durations.get_or_create_owned(&labels),
        }
    }

    /// OpenMetrics text. A queue that is missing from `depths` shows no depth.
    pub fn encode(&self, depths: &[(&str, u64)]) -> String {
        let depth = Family::<Labels, Gauge>::default();
        for (queue, count) in depths {
            depth.get_or_create(&labels(queue)).set(i64::try_from(*count).unwrap_or(i64::MAX));
        }

        let mut registry = Registry::with_prefix("flotilla_client");
        registry.register("depth", "Messages that are ready for a worker", depth);
        registry.register("published", "Messages that were confirmed", self.published.clone());
        registry.register("handled", "Attempts by their outcome", self.handled.clone());
        registry.register("age_seconds", "The age of a message when its handler starts", self.ages.clone());
        registry.register("handler_seconds", "The duration of a handler", self.durations.clone());

        let mut out = String::new();
        let _a_string_takes_all = text::encode(&mut out, &registry);
        out
    }
}

impl QueueMetrics {
    pub fn note_age(&self, age: Duration) {
        self.ages.observe(age.as_secs_f64());
    }

    pub fn note_duration(&self, duration: Duration) {
        self.durations.observe(duration.as_secs_f64());
    }
}

fn labels(queue: &str) -> Labels {
    vec![("queue", queue.to_owned())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_escaped_once() {
        let text = Metrics::default().encode(&[("a\"b\\c\n", 1)]);
        assert!(text.contains(r#"depth{queue="a\"b\\c\n"} 1"#), "{text}");
    }
}
