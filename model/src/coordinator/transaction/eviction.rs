//! Makes room for a new transactional id in a full shard (ADR 048).
//!
//! The leader evicts the least recently used ids of the application that has the most finished ids, so an idle producer
//! of another application keeps its id. Kafka's protocol does not identify applications, so ids are grouped by the form
//! of their names. The command lists its victims, and apply does not depend on that heuristic.
//!
//! Invariant: an id with an unfinished transaction is never evicted.

use std::collections::BTreeMap;

use super::command::TransactionCommand;
use crate::coordinator::CoordinatorMachine;
use crate::limits::TRANSACTIONAL_IDS_PER_SHARD;

/// The most ids that one command evicts. Choosing them walks the whole shard, so it must not happen for each new id.
const BATCH_IDS: usize = TRANSACTIONAL_IDS_PER_SHARD / 20;
/// A form that fewer ids share may contain a random part, so those ids are grouped again by a coarser form.
const APPLICATION_IDS_MIN: usize = 100;
/// A shorter word of hexadecimal digits, such as `db`, is not part of a UUID.
const UUID_WORD_BYTES_MIN: usize = 4;

/// A finished id. The least recently used one sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate<'a> {
    updated_ms: i64,
    id: &'a str,
}

/// Whether `command` creates an id in a shard that may have reached its limit of ids. Each of the `ahead` commands that
/// precede it in the same proposal can create an id too.
pub fn needs_room(shard: &CoordinatorMachine, command: &TransactionCommand, ahead: usize) -> bool {
    shard.sections.transactions.len() + ahead >= TRANSACTIONAL_IDS_PER_SHARD && shard.is_new_id(command)
}

/// The next eviction, or `None` if too few ids are finished. It spares the newer half of the application's ids, which
/// includes those that are about to begin a transaction.
pub fn plan(shard: &CoordinatorMachine) -> Option<TransactionCommand> {
    let mut candidates = largest_application(shard);
    candidates.sort_unstable();
    candidates.truncate(BATCH_IDS.min(candidates.len() / 2));
    if candidates.is_empty() {
        return None;
    }
    let victims = candidates.iter().map(|victim| (victim.id.to_owned(), victim.updated_ms));
    Some(TransactionCommand::EvictIds(victims.collect()))
}

/// The id that would be evicted first.
pub fn next_victim(shard: &CoordinatorMachine) -> Option<&str> {
    largest_application(shard).into_iter().min().map(|victim| victim.id)
}

pub fn evicted_count(shard: &CoordinatorMachine) -> u64 {
    shard.sections.evicted_ids
}

pub(super) fn apply(shard: &mut CoordinatorMachine, victims: &[(String, i64)]) {
    for (id, updated_ms) in victims {
        if shard.transaction(id).is_some_and(|known| !known.state.is_unfinished() && known.updated_ms == *updated_ms) {
            shard.sections.transactions.remove(id);
            shard.sections.evicted_ids = shard.sections.evicted_ids.saturating_add(1);
        }
    }
}

fn largest_application(shard: &CoordinatorMachine) -> Vec<Candidate<'_>> {
    let finished = shard.transactions().filter(|(_, known)| !known.state.is_unfinished());
    let mut ungrouped: Vec<_> = finished.map(|(id, known)| Candidate { updated_ms: known.updated_ms, id }).collect();
    let mut applications = Vec::new();

    let forms: [fn(&str) -> String; 3] =
        [without_numbers, |id| leading_letters(id).to_owned(), |id| id.len().to_string()];
    for form in forms {
        let mut groups = BTreeMap::<String, Vec<Candidate<'_>>>::new();
        for candidate in std::mem::take(&mut ungrouped) {
            groups.entry(form(candidate.id)).or_default().push(candidate);
        }
        for group in groups.into_values() {
            if group.len() >= APPLICATION_IDS_MIN {
                applications.push(group);
            } else {
                ungrouped.extend(group);
            }
        }
    }
    applications.into_iter().max_by_key(Vec::len).unwrap_or(ungrouped)
}

/// Drops counters and UUIDs from an id. A first word such as `job2` in `job2-0-17` is a name, and keeps its digits.
fn without_numbers(id: &str) -> String {
    let mut form = String::with_capacity(id.len() + 1);
    for word in id.split(|letter: char| !letter.is_alphanumeric()) {
        if !word.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            let is_name = form.is_empty() && word.len() < id.len();
            form.push_str(if is_name { word } else { leading_letters(word) });
        } else if word.len() < UUID_WORD_BYTES_MIN {
            form.push_str(leading_letters(word));
        }
        form.push('-');
    }
    form
}

fn leading_letters(text: &str) -> &str {
    text.split(|letter: char| !letter.is_alphabetic()).next().unwrap_or_default()
}
