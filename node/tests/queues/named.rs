//! Streams and their named cursors through `Cursors`.
use futures::future::join_all;
use model::stream::{Leases, Rules, WantedId};
use node::access::{Caller, Permit};
use node::cursors::{CursorStart, NewEntry, StreamHandle};
use node::rooms::Rooms;

use crate::support::node::{start, until};

async fn create(rooms: &Rooms, key: &str) -> StreamHandle {
    until("a stream", || async {
        rooms.queues.create_stream(&Caller::owner(), key).await.ok()?;
        rooms.queues.stream(key).ok()?
    })
    .await
}

async fn append(rooms: &Rooms, stream: &StreamHandle, subject: &str) {
    let entry = NewEntry { key: Some(subject.as_bytes()), value: None, headers: &[], id: WantedId::Next, once: None };
    let appended = rooms.queues.cursors().append(&Permit::node(stream.clone()), &entry).expect("a queued record");
    appended.await.expect("a stored record");
}

#[tokio::test]
async fn cursors_that_one_entry_creates_count_by_their_own_filters() {
    let node = start().await;
    let cursors = node.rooms().queues.cursors();
    let stream = create(node.rooms(), "orders").await;
    for _ in 0..3 {
        append(node.rooms(), &stream, "eu").await;
    }

    let subjects = ["eu", "us", "asia", "africa"];
    let openings = subjects.map(|subject| {
        let leases = Leases { subjects: vec![subject.to_owned()], pending_max: 10, ..Leases::default() };
        let rules = Rules { leases: Some(Box::new(leases)), ..Rules::default() };
        let cursor = Permit::node(stream.cursor(subject));
        async move { cursors.open_with(&cursor, CursorStart::Offset(0), rules, None).await.expect("a new cursor") }
    });
    join_all(openings).await;

    let mut views = Vec::new();
    for subject in subjects {
        views.push(cursors.describe_cursor(&Permit::node(stream.cursor(subject))).await.expect("a view"));
    }
    assert_eq!(views[2].generation, views[3].generation, "one entry creates both");
    assert_eq!(Vec::from_iter(views.iter().map(|view| view.unread)), [3, 0, 0, 0]);
}
