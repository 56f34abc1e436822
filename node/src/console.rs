//! The web console on the admin port: `/` and `/console/NAME`. Renders what the rooms report and decides nothing.
//! Invariants: maud escapes all text, nothing is inline, and no page asks another address. Names travel in the query,
//! where any text is safe, and links are relative, so that a proxy may add a prefix.

mod actions;
mod assets;
mod body;
mod failure;
mod frame;
mod listing;
mod pages;
mod pictures;
mod records;
mod request;
mod settings;
mod tail;
mod text;
mod widgets;

use axum::Router;
use axum::extract::{self, State};
use axum::http::{HeaderName, HeaderValue, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;

use crate::rooms::Rooms;
use frame::Page;
use request::Request;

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

async fn serve(State(rooms): State<Rooms>, http: extract::Request) -> Response {
    let mut response = match Request::read(rooms, http).await {
        Ok(request) => respond(request).await,
        Err(failure) => failure.into_response(),
    };
    for (name, value) in HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

async fn respond(request: Request) -> Response {
    if let Some(asset) = assets::find(&request.page) {
        return asset;
    }
    let page = match (request.page.as_str(), actions::find(&request.page)) {
        ("status", _) => return Html(frame::status(&request).0).into_response(),
        ("events", _) => return tail::events(request),
        (_, Some(action)) => action.page(&request).await,
        (_, None) => pages::render(&request).await.unwrap_or_else(|failure| Page::failed(&failure)),
    };
    if let Some(file) = page.file {
        return file;
    }
    (page.status, Html(page.render(&request).0)).into_response()
}
