//! A process in Jepsen's sense: it has one operation at a time, and takes a new number after an unknown outcome.
//! Producers start at 0 to 99, readers from 100 and admins from 200; each new number adds a thousand.

use super::{SharedHistory, now};
use crate::history::operation::{Action, Kind};

/// Distance between the numbers of one process.
const STEP: u32 = 1_000;

pub struct Process {
    number: u32,
    history: SharedHistory,
}

impl Process {
    /// The process that begins as `number`.
    pub fn new(number: u32, history: SharedHistory) -> Self {
        Self { number, history }
    }

    /// Records the start of an operation.
    pub fn invoke(&self, action: Action) {
        self.record(Kind::Invoke, action, None);
    }

    /// Records that the operation took effect.
    pub fn ok(&self, action: Action) {
        self.record(Kind::Ok, action, None);
    }

    /// Records that the operation was rejected.
    pub fn fail(&self, action: Action, error: impl ToString) {
        self.record(Kind::Fail, action, Some(error.to_string()));
    }

    /// Records an unknown outcome, and takes a new number.
    pub fn info(&mut self, action: Action, error: impl ToString) {
        self.record(Kind::Info, action, Some(error.to_string()));
        self.number += STEP;
    }

    fn record(&self, kind: Kind, action: Action, error: Option<String>) {
        self.history.borrow_mut().record(now(), self.number, kind, action, error);
    }
}
