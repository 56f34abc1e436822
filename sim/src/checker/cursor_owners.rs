//! S22: a consumer that has an answer to each of its requests has received every entry that it owns, even if a leader
//! died between the commit and its response. A pending entry outlives its record, which nobody can then receive.

use crate::history::History;
use crate::history::streams::Owned;

pub fn check(history: &History) -> Vec<String> {
    let log = &history.streams.stream;
    let is_unseen = |owned: &&Owned| {
        let is_received = log.deliveries.iter().any(|one| one.id == owned.id && one.consumer == owned.consumer);
        !is_received && log.ids().any(|(id, number)| id == owned.id && !log.may_be_gone(number, owned.at))
    };
    history.streams.owned.iter().filter(is_unseen).map(|owned| format!("{owned:?} was never received")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{at, delivery, id, stream};
    use crate::history::streams::LIMITED;

    #[test]
    fn an_owner_that_never_saw_its_entry_is_seen() {
        let mut history = stream(2);
        let received = delivery(LIMITED, 0, 3);
        let owned = |number| Owned { consumer: received.consumer.clone(), id: id(number), at: at(4) };
        history.streams.owned = vec![owned(0), owned(1)];
        history.streams.stream.deliveries.push(received);
        assert_eq!(check(&history).len(), 1);
        history.streams.stream.entries[1].removed = Some(at(2));
        assert!(check(&history).is_empty());
    }
}
