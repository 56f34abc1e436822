//! Lists, counts and flushes Redis strings (SCAN, DBSIZE, FLUSHDB) by reading their log page by page.
//!
//! A string that is set during a listing moves to the end of the log, so the listing may return its key twice.
use model::controller::security::{Authorization, Operation};
use node_cluster::access::{Caller, Permit, Read, Write};
use node_delivery::{RangeBound, ReadRange, StreamError, StreamHandle, TrimRequest, TrimStrategy, without_count};

use super::{Keys, StringKey};
use crate::queues::KeyError;

/// The number of records per read, large enough for a listing to catch up with concurrent writers.
const PAGE_RECORDS: usize = 1_024;

#[derive(Debug, Default)]
pub struct KeyPage {
    pub keys: Vec<String>,
    /// The offset at which the next page begins, or `None` on the last page. It is never 0, which ends a SCAN.
    pub next: Option<i64>,
}

impl Keys {
    /// Returns one page of string keys, starting at the log offset `from`. Omits keys that the caller may not describe.
    pub async fn list_strings(&self, caller: &Caller, from: i64) -> Result<KeyPage, KeyError> {
        let Some(log) = self.queues.streams().strings_log() else { return Ok(KeyPage::default()) };
        let mut page = Box::pin(self.key_page(&log, from)).await?;
        page.keys.retain(|key| self.access.may(caller, Operation::Describe, &StringKey(key)));
        Ok(page)
    }

    /// The number of strings that the caller may describe.
    pub async fn count_strings(&self, caller: &Caller) -> Result<usize, KeyError> {
        let Some(log) = self.queues.streams().strings_log() else { return Ok(0) };
        // Unless authorization is enforced, every key is visible, and the log has exactly one record per key.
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

    /// Deletes all strings that were set before this call (FLUSHDB). If the caller may not write one of the strings,
    /// none is deleted.
    pub async fn flush_strings(&self, caller: &Caller) -> Result<(), KeyError> {
        let Some(log) = self.queues.streams().strings_log() else { return Ok(()) };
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
        Ok(without_count(self.streams.erase_oldest(&Permit::node(log), all).await)?)
    }

    async fn key_page(&self, log: &StreamHandle, from: i64) -> Result<KeyPage, StreamError> {
        let log = Permit::<Read, _>::node(log.clone());
        let span = |from| ReadRange { confirmed: true, ..ReadRange::tail(RangeBound::Offset(from), PAGE_RECORDS) };
        let mut page = self.streams.read(&log, span(from)).await?;
        let mut entries = std::mem::take(&mut page.entries);
        // A string that was set while the last page was being read has moved beyond that page, so read once more.
        if page.left == 0 {
            page = self.streams.read(&log, span(page.rest.end)).await?;
            entries.append(&mut page.entries);
        }

        let keys = entries.iter().filter_map(|entry| str::from_utf8(entry.record.key.as_deref()?).ok());
        Ok(KeyPage { keys: keys.map(str::to_owned).collect(), next: (page.left > 0).then_some(page.rest.start) })
    }
}
