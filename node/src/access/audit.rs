//! The audit log: who was refused, and who changed the cluster. Repeated refusals are counted; changes never are.
//! Never: logs a password, a key, a token or a message.
use std::fmt::Display;

use super::{Access, Caller, Refusal};
use crate::telemetry::AUDIT;

impl Access {
    /// Records that `caller` is turned away, and returns `refusal`.
    pub fn refuse(&self, caller: &Caller, refusal: Refusal) -> Refusal {
        self.note_refusal(caller, refusal);
        refusal
    }

    pub(super) fn note_refusal(&self, caller: &Caller, reason: impl Display) {
        let Caller { principal, door, address, .. } = caller;
        self.metrics().security.refused.get_or_create(door).inc();
        if let Some(times) = self.0.refusals.count(&format!("{} {} {principal} {reason}", door.listener, address.ip()))
        {
            tracing::warn!(target: AUDIT, %principal, %address, door = door.listener, %reason, times, "refused");
        }
    }

    /// Records that `caller` has asked for a change.
    pub fn note_change(&self, caller: &Caller, action: impl Display) {
        let Caller { principal, door, address, .. } = caller;
        tracing::info!(target: AUDIT, %principal, %address, door = door.listener, %action, "change");
    }
}
