//! Concurrent transfers, whose results are taken in the order of their start. Each transfer is a task, so that its
//! socket is served while the owner compresses or writes other data.
//! Invariant: dropping the owner cancels its transfers, and a transfer's panic reaches the owner.

use std::collections::VecDeque;

use node_base::platform::ObjectError;
use tokio::task::JoinHandle;

use super::error::FormatError;

pub(super) struct InFlight<T>(VecDeque<JoinHandle<Result<T, FormatError>>>);

impl<T: Send + 'static> InFlight<T> {
    pub fn new() -> Self {
        Self(VecDeque::new())
    }

    pub fn start(&mut self, transfer: impl Future<Output = Result<T, FormatError>> + Send + 'static) {
        self.0.push_back(tokio::spawn(transfer));
    }

    /// Waits for the oldest transfer, unless at most `limit` transfers remain. Cancel safe.
    pub async fn next_above(&mut self, limit: usize) -> Option<Result<T, FormatError>> {
        if self.0.len() <= limit {
            return None;
        }
        let joined = self.0.front_mut()?.await;
        self.0.pop_front();
        Some(joined.unwrap_or_else(|error| match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(ObjectError::Failed("the process is shutting down".to_owned()).into()),
        }))
    }
}

impl<T> Drop for InFlight<T> {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}
