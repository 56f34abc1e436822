//! The takes of one connection that are under way. They run side by side, so that they can share a commit.
//! Invariant: the pages of one consumer are sent in the order in which its leader has handed them out.
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use model::GroupId;
use tokio::sync::watch;

/// The consumers whose last page a connection remembers.
const SENT_MAX: usize = 128;

/// A consumer's log and name.
type Key = (GroupId, String);

#[derive(Default)]
pub struct SendOrder(watch::Sender<State>);

#[derive(Default)]
struct State {
    begun: u64,
    /// By number. An answered take has the consumer's sequence of its first delivery.
    takes: BTreeMap<u64, (Key, Option<u64>)>,
    /// The sequence that follows a consumer's last page.
    next: BTreeMap<Key, u64>,
}

/// A take, from before its call until its page is sent.
pub struct OrderedTake<'a> {
    order: &'a SendOrder,
    number: u64,
    key: Key,
    last: Option<u64>,
}

impl SendOrder {
    pub fn begin(&self, log: GroupId, consumer: &str) -> OrderedTake<'_> {
        let key = (log, consumer.to_owned());
        let mut number = 0;
        self.0.send_modify(|state| {
            state.begun += 1;
            number = state.begun;
            state.takes.insert(number, (key.clone(), None));
        });
        OrderedTake { order: self, number, key, last: None }
    }
}

impl OrderedTake<'_> {
    /// Waits until no other take of the consumer can have deliveries before these.
    pub async fn wait(&mut self, sequences: RangeInclusive<u64>) {
        let first = *sequences.start();
        self.last = Some(*sequences.end());
        let mut begun = 0;
        self.order.0.send_modify(|state| {
            begun = state.begun;
            state.takes.entry(self.number).and_modify(|(_, sequence)| *sequence = Some(first));
        });

        let is_next = |state: &State| {
            // A take that begins after this answer gets later deliveries, and so does any if no sequence is missing.
            let has_gap = state.next.get(&self.key) != Some(&first);
            !state.takes.iter().any(|(number, (key, sequence))| {
                *key == self.key && sequence.map_or(has_gap && *number <= begun, |sequence| sequence < first)
            })
        };
        let mut changes = self.order.0.subscribe();
        let _the_client_has_the_sender = changes.wait_for(is_next).await.is_ok();
    }
}

impl Drop for OrderedTake<'_> {
    fn drop(&mut self) {
        self.order.0.send_modify(|state| {
            state.takes.remove(&self.number);
            if let Some(last) = self.last {
                state.next.insert(self.key.clone(), last + 1);
            }
            if state.next.len() > SENT_MAX {
                state.next.pop_first();
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_page_waits_only_for_takes_of_its_consumer_that_may_be_earlier() {
        let order = SendOrder::default();
        let begin = |consumer: &str| order.begin(GroupId(7), consumer);
        let _of_another = begin("audit");
        let mut overtaking = begin("crew");
        let mut overtaken = begin("crew");

        let mut second = Box::pin(overtaking.wait(11..=20));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(overtaken.wait(1..=10).now_or_never().is_some());
        assert!(second.as_mut().now_or_never().is_none(), "the first page is being sent");
        drop(overtaken);
        let _later = begin("crew");
        assert!(second.now_or_never().is_some());
        drop(overtaking);

        assert!(begin("crew").wait(21..=30).now_or_never().is_some(), "no sequence is missing");
        assert!(begin("crew").wait(41..=50).now_or_never().is_none());
    }
}
