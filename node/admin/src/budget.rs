//! Bounds the memory of many requests at once: large bodies are charged to the node's budget, and the routes with large
//! responses take turns. A request waits before its body is read, and keeps its turn until the client has taken the
//! response.
//! Invariant: a small request to any other route, such as a probe, never waits.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{MatchedPath, Request};
use axum::http::{Method, header};
use axum::middleware::Next;
use axum::response::Response;
use futures::stream;
use node_base::memory::{Account, Holder, Memory, Share};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::listener::Peer;

/// A body up to this size needs no budget.
const SMALL_BYTES: u64 = 16 << 10;
/// A body counts this many times for its parsed form.
const BODY_WEIGHT: u64 = 16;
/// A body counts at most this fraction of the memory for requests. A second such body then needs the overdraft, so two
/// are read at a time, and clients can still read ahead.
const BODY_PARTS: usize = 3;
/// A response counts at most this fraction of the memory for responses. The turns bound the rest, and a client that
/// does not read is never displaced, so its response must not stop those of the other protocols.
const RESPONSE_PARTS: usize = 8;
/// Responses of each large kind that exist at a time.
const TURNS: usize = 2;
/// The connection copies what it sends, so it gets a response in pieces.
const PIECE_BYTES: usize = 64 << 10;

pub struct Budget {
    bodies: Account,
    responses: Account,
    /// The turns of responses with the bodies of messages.
    messages: Arc<Semaphore>,
    /// The turns of responses with all bindings, or with other large parts of the metadata.
    bindings: Arc<Semaphore>,
    /// The turns of responses with all of JetStream's consumers.
    jetstream: Arc<Semaphore>,
}

impl Budget {
    pub fn new(memory: &Memory) -> Self {
        let account = |share| memory.account(share, Holder::Task("admin API"));
        let turns = || Arc::new(Semaphore::new(TURNS));
        Self {
            bodies: account(Share::Requests),
            responses: account(Share::Responses),
            messages: turns(),
            bindings: turns(),
            jetstream: turns(),
        }
    }

    fn turns_of(&self, request: &Request) -> Option<Arc<Semaphore>> {
        match request.extensions().get::<MatchedPath>()?.as_str() {
            "/v1/queues/{queue}/messages" | "/api/queues/{vhost}/{name}/get" => Some(self.messages.clone()),
            "/jsz" => Some(self.jetstream.clone()),
            _ if request.method() != Method::GET => None,
            "/v1/bindings" | "/api/bindings" | "/api/bindings/{vhost}" => Some(self.bindings.clone()),
            "/v1/migrations" | "/v1/manifest" | "/api/definitions" | "/api/definitions/{vhost}" => {
                Some(self.bindings.clone())
            }
            _ => None,
        }
    }
}

pub async fn take_turn(budget: &Budget, peer: &Peer, request: Request, next: Next) -> Response {
    let mut turn = None;
    if let Some(turns) = budget.turns_of(&request) {
        turn = peer.without_deadline(turns.acquire_owned()).await.ok();
    }

    let length = declared_length(&request);
    let mut charge = budget.bodies.charge(0);
    if length > SMALL_BYTES {
        let bytes_max = budget.bodies.capacity() / BODY_PARTS;
        let bytes = length.saturating_mul(BODY_WEIGHT).min(bytes_max as u64) as usize;
        peer.without_deadline(charge.grow(bytes)).await;
    }

    let response = next.run(request).await;
    drop(charge);
    match turn {
        Some(turn) => in_pieces(response, turn, &budget.responses).await,
        None => response,
    }
}

/// The length of a request's body. Its `size_hint` does not survive the layers that wrap it.
fn declared_length(request: &Request) -> u64 {
    if request.headers().contains_key(header::TRANSFER_ENCODING) {
        return u64::MAX;
    }
    let length = request.headers().get(header::CONTENT_LENGTH);
    length.and_then(|length| length.to_str().ok()?.parse().ok()).unwrap_or(0)
}

/// Makes a response that keeps `turn` until its last piece is sent, or its connection ends.
async fn in_pieces(response: Response, turn: OwnedSemaphorePermit, account: &Account) -> Response {
    let (mut head, body) = response.into_parts();
    let mut rest = to_bytes(body, usize::MAX).await.unwrap_or_default();
    head.headers.insert(header::CONTENT_LENGTH, rest.len().into());
    let charge = account.charge(rest.len().min(account.capacity() / RESPONSE_PARTS));

    let pieces = std::iter::from_fn(move || {
        let _owned_by_the_body = (&turn, &charge);
        let piece = rest.split_to(rest.len().min(PIECE_BYTES));
        if piece.is_empty() { None } else { Some(std::io::Result::Ok(piece)) }
    });
    Response::from_parts(head, Body::from_stream(stream::iter(pieces)))
}
