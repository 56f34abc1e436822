//! S10: a queue stores the confirmed messages of a channel once each, in the order in which they were published.

use crate::history::History;

pub fn check(history: &History) -> Vec<String> {
    let probes = &history.queues.probes;
    let confirmed = probes.bursts_read.iter().filter(|(burst, _)| probes.confirmed_bursts.contains(*burst));
    let disordered = confirmed.filter(|(_, tags)| !tags.is_sorted_by(|earlier, later| earlier < later));
    disordered.map(|(burst, tags)| format!("the messages of burst {burst} arrived as {tags:?}")).collect()
}
