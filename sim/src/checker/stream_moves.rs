//! S22: a transaction that adds a task to a retry stream and acknowledges it never loses the task, whatever fails. A
//! task that was delivered is pending, or the retry stream has its copy by then.

use crate::history::History;
use crate::history::streams::{Audit, Delivery};

pub fn check(history: &History) -> Vec<String> {
    let streams = &history.streams;
    let violation = |task: &Delivery| {
        let lacks_task = |audit: &&Audit| {
            audit.asked > task.at && !audit.pending.contains(&task.id) && !audit.copied.contains(&task.number)
        };
        let audit = streams.audits.iter().find(lacks_task)?;
        Some(format!("at {:?} neither pending nor in the retry stream: {task:?}", audit.asked))
    };
    streams.tasks.deliveries.iter().filter_map(violation).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{at, delivery, id};

    #[test]
    fn a_task_that_is_acknowledged_without_its_copy_is_seen() {
        let mut history = History::default();
        history.streams.tasks.deliveries =
            vec![delivery("movers", 0, 1), delivery("movers", 1, 1), delivery("movers", 2, 3)];
        history.streams.audits.push(Audit { asked: at(2), pending: [id(0)].into(), copied: [1].into() });
        assert!(check(&history).is_empty());
        history.streams.audits[0].copied.clear();
        assert_eq!(check(&history).len(), 1);
    }
}
