//! The live tail of a topic, as server-sent events. An event's id holds the offsets reached, so a browser that
//! reconnects goes on from there.

use std::convert::Infallible;
use std::time::Duration;

use axum::response::sse::Event;
use axum::response::{IntoResponse, Response, Sse};
use model::GroupId;
use tokio::time::{Instant, sleep};

use super::records;
use super::request::Request;

const INTERVAL: Duration = Duration::from_millis(400);
/// A stream ends before the admin port would cut its connection.
const LIFE: Duration = Duration::from_secs(20);

struct Tail {
    request: Request,
    logs: Vec<GroupId>,
    seen: Vec<i64>,
    until: Instant,
}

pub fn events(request: Request) -> Response {
    let logs = match request.topic().and_then(|topic| records::followed(&request, &topic)) {
        Ok(logs) => logs,
        Err(failure) => return (failure.status, failure.words).into_response(),
    };
    let mut seen: Vec<i64> = request.header("last-event-id").split(',').map(|at| at.parse().unwrap_or(0)).collect();
    seen.resize(logs.len(), 0);
    let tail = Tail { request, logs, seen, until: Instant::now() + LIFE };
    Sse::new(futures::stream::unfold(tail, Tail::next)).into_response()
}

impl Tail {
    async fn next(mut self) -> Option<(Result<Event, Infallible>, Self)> {
        sleep(INTERVAL).await;
        if Instant::now() >= self.until || self.request.is_stopping() {
            return None;
        }
        let found = self.request.tools.newest(&self.logs, &mut self.seen).await;
        let id: Vec<_> = self.seen.iter().map(i64::to_string).collect();
        // A carriage return would end a line of the event.
        let rows = records::rows(self.request.text("topic"), &found).0.replace('\r', "&#13;");
        Some((Ok(Event::default().id(id.join(",")).retry(INTERVAL).data(rows)), self))
    }
}
