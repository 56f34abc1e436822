//! The audit log: who was rejected, and who changed the cluster. Repeated rejections are counted; changes never are.
//! Never: logs a password, a key, a token or a message.
use std::fmt::Display;

use node_base::log_limit::LogLimit;
use node_base::telemetry::AUDIT;

use super::{Access, AccessError, Caller};

#[derive(Default)]
pub(super) struct Audit {
    of_strangers: LogLimit,
    of_users: LogLimit,
}

impl Access {
    /// Records that `caller` is rejected, and returns `rejection`.
    pub fn reject(&self, caller: &Caller, rejection: AccessError) -> AccessError {
        self.note_rejection(caller, rejection, "");
        rejection
    }

    /// A client can choose `detail`. Strangers are counted apart, so that many of them do not crowd out the lines
    /// about users.
    pub(super) fn note_rejection(&self, caller: &Caller, reason: impl Display, detail: impl Display) {
        let Caller { principal, protocol, address, .. } = caller;
        self.metrics().health.refused.get_or_create(protocol).inc();

        let subject = format!("{} {} {principal} {reason}", protocol.listener, address.ip());
        let lines = if principal.lacks_login() { &self.0.audit.of_strangers } else { &self.0.audit.of_users };
        if let Some(times) = lines.count_by_detail(&subject, &detail.to_string()) {
            let reason = format!("{reason}{detail}");
            tracing::warn!(target: AUDIT, %principal, %address, door = protocol.listener, %reason, times, "refused");
        }
    }

    /// Records that `caller` has asked for a change.
    pub fn note_change(&self, caller: &Caller, action: impl Display) {
        let Caller { principal, protocol, address, .. } = caller;
        tracing::info!(target: AUDIT, %principal, %address, door = protocol.listener, %action, "change");
    }
}
