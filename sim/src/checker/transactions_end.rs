//! L13: no transaction hangs. After healing each producer commits, every last stable offset reaches its high watermark,
//! and the copier's offset is stable and covers all inputs. Nobody helps, and the clients wait 20 s: too short for a
//! partition to ask about a transaction that stays open.

use crate::history::History;

pub fn check(history: &History) -> Vec<String> {
    history.groups.transactions.awaited.iter().map(|goal| format!("the clients wait in vain until {goal}")).collect()
}
