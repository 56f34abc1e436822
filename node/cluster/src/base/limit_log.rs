//! Logs the requests and messages that a limit stops, for the limits that a client does not learn of, or that client
//! libraries hide behind retries (ADR 048). Each limit gets at most one line a minute.
use std::fmt::Display;

use super::Base;

impl Base {
    /// Logs that a limit has stopped a request or a message. `limit` names the limit and its effect. Lines are limited
    /// by that text, so whatever depends on the request, such as its client or its log, belongs in `detail`.
    pub fn note_limit(&self, limit: &str, detail: impl Display) {
        if let Some(times) = self.conditions.limits_logged.count(limit) {
            tracing::warn!(%detail, times, "a limit was reached: {limit}");
        }
    }
}
