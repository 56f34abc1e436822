//! S4 ConfirmedCommitted: in a run with a lasting fault, every confirmed message is in a committed entry. Looks for the
//! message's label in the stored bytes, which works for all protocols.

use std::collections::BTreeSet;

use model::GroupId;

use super::committed_stays::CommittedStays;

pub fn check(confirmed: &BTreeSet<String>, groups: &BTreeSet<GroupId>, log: &CommittedStays) -> Vec<String> {
    let mut stored: BTreeSet<&[u8]> = BTreeSet::new();
    for (_, (_, bytes)) in groups.iter().flat_map(|group| log.entries(*group)) {
        let starts = bytes.split(|byte| *byte == b'<');
        stored.extend(starts.filter_map(|start| start.split(|byte| *byte == b'>').next()));
    }

    let lost = confirmed.iter().filter(|label| !stored.contains(label.as_bytes()));
    lost.map(|label| format!("S4 ConfirmedCommitted: no committed entry has the confirmed message {label}")).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_confirmed_message_that_no_entry_holds_is_found() {
        let mut log = CommittedStays::default();
        log.commit(GroupId(1), 0, (1, Bytes::from_static(b"<\xff<a-1>...<a-22>")));
        let confirmed = BTreeSet::from(["a-1", "a-2", "a-22"].map(str::to_owned));
        let violations = check(&confirmed, &BTreeSet::from([GroupId(1)]), &log);
        assert!(violations.len() == 1 && violations[0].ends_with("a-2"), "{violations:?}");
    }
}
