//! Searches streams by subject amid the faults, at whichever replica leads.
//! S21 IndexAsScan: a search finds each message that a scan finds after it, and none that a scan missed before it.

use std::sync::{Arc, OnceLock};

use futures::FutureExt;
use model::controller::topology::DEFAULT_VHOST;
use model::subject;
use node_cluster::access::{Permit, Read};
use node_delivery::{RangeBound, ReadRange, StreamEntry, StreamGateway, StreamHandle};
use node_services::handles::NodeHandles;
use rand::RngExt;
use rand::rngs::SmallRng;

use super::{SharedHistory, now};
use crate::operator::ServiceCalls;

/// The pages of a search end inside the stretches of the index.
const FOUND_MAX: usize = 20;
const SCANNED_MAX: usize = 4_096;

#[derive(Clone, Copy)]
struct Search {
    /// For every subject of the workloads, or else for that of the oldest message.
    is_wide: bool,
    backwards: bool,
}

/// Compares one search with two scans.
pub async fn compare(calls: &ServiceCalls, history: &SharedHistory, stream: &str, rng: &mut SmallRng) {
    let search = Search { is_wide: rng.random(), backwards: rng.random() };
    let difference = Arc::new(OnceLock::new());
    let (name, noted) = (stream.to_owned(), difference.clone());
    let comparing =
        move |handles: NodeHandles| async move { note_difference(&handles, &name, search, &noted).await.is_some() };
    let has_answered = calls.succeeds(move |handles| comparing(handles).boxed()).await;

    if let Some(words) = difference.get() {
        history.borrow_mut().violate(now(), format!("S21 IndexAsScan: in {stream}, {words}"));
    } else if has_answered {
        history.borrow_mut().count("searches compared with a scan");
    }
}

async fn note_difference(
    handles: &NodeHandles,
    name: &str,
    search: Search,
    difference: &OnceLock<String>,
) -> Option<()> {
    let streams = handles.queues.delivery().streams();
    let stream = Permit::node(StreamHandle::from_queue(handles.queues.topology().queue(DEFAULT_VHOST, name)?));
    let scan = ReadRange::tail(RangeBound::START, SCANNED_MAX);

    let before = read_all(streams, &stream, scan, None).await?;
    let span = 0..before.last()?.position.offset + 1;
    let pattern = if search.is_wide { "*.>".to_owned() } else { before[0].subject(name).into_owned() };
    let searched = ReadRange { count: FOUND_MAX, backwards: search.backwards, ..scan.within(&span) };
    let found = read_all(streams, &stream, searched, Some(pattern.as_str())).await?;
    let after = read_all(streams, &stream, scan.within(&span), None).await?;

    let [before, after] = [before, after].map(|entries| {
        let matching = entries.iter().filter(|entry| subject::matches(&pattern, &entry.subject(name)));
        matching.map(|entry| entry.position.offset).collect::<Vec<i64>>()
    });
    let found: Vec<i64> = found.iter().map(|entry| entry.position.offset).collect();
    let is_in_order = found.is_sorted_by(|one, next| if search.backwards { one > next } else { one < next });
    if !is_in_order || after.iter().any(|at| !found.contains(at)) || found.iter().any(|at| !before.contains(at)) {
        difference.get_or_init(|| format!("{pattern} finds {found:?}, between scans with {before:?} and {after:?}"));
    }
    Some(())
}

/// Without a pattern, the leader reads the log and no index.
pub async fn read_all(
    streams: &StreamGateway,
    stream: &Permit<Read, StreamHandle>,
    mut span: ReadRange,
    pattern: Option<&str>,
) -> Option<Vec<StreamEntry>> {
    let mut entries = Vec::new();
    loop {
        span.confirmed = true;
        let page = match pattern {
            Some(pattern) => Box::pin(streams.search(stream, span, pattern)).await.ok()?,
            None => Box::pin(streams.read(stream, span)).await.ok()?,
        };
        entries.extend(page.entries);
        if page.left == 0 {
            return Some(entries);
        }
        span = span.within(&page.rest);
    }
}
