//! Lists, counts and flushes Redis' strings, by walking their log in pages.
//! A string that is set meanwhile moves to the log's end, so a walk may meet it twice.
use model::controller::security::{Authorization, Operation};

use super::{Keys, resource};
use crate::access::{Caller, Permit, Read, Write};
use crate::delivery::{RangeBound, ReadRange, StreamError, StreamHandle, TrimRequest, TrimStrategy};
use crate::queues::KeyError;

/// Enough records for a walk to catch up with the writers.
const PAGE_RECORDS: usize = 1_024;

#[derive(Debug, Default)]
pub struct KeyPage {
    pub keys: Vec<String>,
    /// The offset at which the next page begins, which is never 0; `None` after the last.
    pub next: Option<i64>,
}

impl Keys {
    /// The strings from an offset on that the caller may describe.
    pub async fn list_strings(&self, caller: &Caller, from: i64) -> Result<KeyPage, KeyError> {
        let Some(log) = self.queues.strings_log() else { return Ok(KeyPage::default()) };
        let mut page = Box::pin(self.key_page(&log, from)).await?;
        page.keys.retain(|key| self.access.may(caller, Operation::Describe, &resource(key)));
        Ok(page)
    }

    /// The number of strings that the caller may describe.
    pub async fn count_strings(&self, caller: &Caller) -> Result<usize, KeyError> {
        let Some(log) = self.queues.strings_log() else { return Ok(0) };
        if self.access.switches().authorization != Authorization::Closed {
            return Ok(self.streams.describe(&Permit::node(log)).await?.length as usize);
        }

        let mut count = 0;
        let mut next = Some(0);
        while let Some(from) = next {
            let page = self.list_strings(caller, from).await?;
            count += page.keys.len();
            next = page.next;
        }
        Ok(count)
    }

    /// Deletes all strings that were set before the call, or none if the caller may not write one of them.
    pub async fn flush_strings(&self, caller: &Caller) -> Result<(), KeyError> {
        let Some(log) = self.queues.strings_log() else { return Ok(()) };
        let end = self.streams.describe(&Permit::node(log.clone())).await?.next;
        let mut next = Some(0);
        while let Some(from) = next.filter(|from| *from < end) {
            let page = Box::pin(self.key_page(&log, from)).await?;
            for key in &page.keys {
                self.authorize_key(caller, Write, key)?;
            }
            next = page.next;
        }

        let all = TrimRequest { keep: TrimStrategy::Newest(0), as_of: Some(end), block: 1, limit: None };
        self.streams.erase_oldest(&Permit::node(log), all).await?;
        Ok(())
    }

    async fn key_page(&self, log: &StreamHandle, from: i64) -> Result<KeyPage, StreamError> {
        let log = Permit::<Read, _>::node(log.clone());
        let span = |from| ReadRange { confirmed: true, ..ReadRange::tail(RangeBound::Offset(from), PAGE_RECORDS) };
        let mut page = self.streams.read(&log, span(from)).await?;
        let mut entries = std::mem::take(&mut page.entries);
        // A string that was set during the read of the last page lies behind it.
        if page.left == 0 {
            page = self.streams.read(&log, span(page.rest.end)).await?;
            entries.append(&mut page.entries);
        }

        let keys = entries.iter().filter_map(|entry| str::from_utf8(entry.record.key.as_deref()?).ok());
        Ok(KeyPage { keys: keys.map(str::to_owned).collect(), next: (page.left > 0).then_some(page.rest.start) })
    }
}
