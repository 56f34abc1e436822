//! S9: a message without a confirm is in its queue once its channel is closed in order, however long a disk alarm or
//! an election has held it up.

use crate::history::History;

pub fn check(history: &History) -> Vec<String> {
    let lost = history.queues.probes.closed_over.difference(&history.queues.probes.arrived);
    lost.map(|number| format!("message {number} was published before close-ok, and no consumer got it")).collect()
}
