//! The live tail of a topic, as server-sent events. An event's id holds the offsets reached, so a browser that
//! reconnects goes on from there.

use std::time::Duration;

use axum::response::sse::Event;
use axum::response::{IntoResponse, Response, Sse};
use node_cluster::log::Tail;
use tokio::time::{Instant, sleep};

use super::decoding::RecordDecoder;
use super::records;
use super::request::Request;

const INTERVAL: Duration = Duration::from_millis(400);
/// A stream ends before the admin port would cut its connection.
const LIFE: Duration = Duration::from_secs(20);

struct Events {
    request: Request,
    tail: Tail,
    decoder: RecordDecoder,
    until: Instant,
}

pub fn events(request: Request) -> Response {
    let tail = match request.tail(request.header("last-event-id")) {
        Ok(tail) => tail,
        Err(failure) => return failure.into_response(),
    };
    let events = Events { request, tail, decoder: RecordDecoder::default(), until: Instant::now() + LIFE };
    Sse::new(futures::stream::unfold(events, Events::next)).into_response()
}

impl Events {
    async fn next(mut self) -> Option<(Result<Event, !>, Self)> {
        sleep(INTERVAL).await;
        if Instant::now() >= self.until || self.request.handles.is_stopping() {
            return None;
        }

        let found = self.request.handles.log.newest(&mut self.tail).await;
        // The browser reconnects, and is told why the stream has ended.
        let topic = self.request.readable_topic().ok()?;
        self.decoder.refresh(&self.request);
        let rows = records::rows(&self.request, &mut self.decoder, &topic, &found).await.ok()?;
        // A carriage return would end a line of the event.
        let rows: String = rows.into_iter().map(|row| row.into_string().replace('\r', "&#13;")).collect();
        Some((Ok(Event::default().id(self.tail.resume_token()).retry(INTERVAL).data(rows)), self))
    }
}
