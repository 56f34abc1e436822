//! The web console on the admin port: `/` and `/console/NAME`. Renders what the rooms report and decides nothing.
//! Invariants: maud escapes all text, nothing is inline, and no page asks another address. Names travel in the query, where
//! any text is safe, and links are relative, so that a proxy may add a prefix.

mod actions;
mod assets;
mod frame;
mod pages;
mod pictures;
mod records;
mod tail;
mod text;
mod visit;
mod widgets;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;

use crate::rooms::Rooms;
use frame::Page;
use visit::Visit;

const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; form-action 'self'; base-uri 'self'; frame-ancestors 'none'";

const HEADERS: [(HeaderName, &str); 4] = [
    (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

/// One handler serves all pages, since each further one adds a copy of axum's generic code to the binary.
pub fn routes() -> Router<Rooms> {
    Router::new().route("/", get(serve)).route("/console/{page}", get(serve).post(serve))
}

async fn serve(State(rooms): State<Rooms>, request: Request) -> Response {
    let mut response = match Visit::read(rooms, request).await {
        Ok(visit) => respond(visit).await,
        Err(failure) => (failure.status, failure.words).into_response(),
    };
    for (name, value) in HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

async fn respond(visit: Visit) -> Response {
    if let Some(asset) = assets::find(&visit.page) {
        return asset;
    }
    let page = match (visit.page.as_str(), actions::find(&visit.page)) {
        ("status", _) => return Html(frame::status(&visit).0).into_response(),
        ("events", _) => return tail::events(visit),
        (_, Some(action)) => Ok(action.page(&visit).await),
        (_, None) => pages::render(&visit).await,
    };
    let (status, page) = match page {
        Ok(page) => (StatusCode::OK, page),
        Err(failure) => (failure.status, Page::failed(&failure)),
    };
    (status, Html(page.render(&visit).0)).into_response()
}
