//! The web console, which the admin port serves at `/` and `/console/NAME`. The pages render what the node's services
//! report, and those services make all decisions.
//!
//! Invariants: maud escapes all text, no script or style is inline, and no page loads anything from another address.
//! Names are passed in the query string, where any text is safe. Links are relative, so that a proxy may add a prefix.
#![forbid(unsafe_code)]

mod actions;
mod assets;
mod body;
mod decoding;
mod failure;
mod frame;
mod listing;
mod manual;
mod matching;
mod names;
mod pages;
mod pictures;
mod records;
mod references;
mod request;
mod schemas;
mod settings;
mod tail;
mod text;
mod widgets;

use std::sync::Arc;

use axum::Router;
use axum::extract::{self, State};
use axum::http::{HeaderName, HeaderValue, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use node_cluster::access::{AccessError, RequiredAccess};
use node_services::handles::NodeHandles;

use failure::Failure;
use frame::Page;
pub use manual::{Manual, ManualChapter, ManualFile};
use request::Request;
use schemas::SchemaFinder;

const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; form-action 'self'; base-uri 'self'; frame-ancestors 'none'";

const HEADERS: [(HeaderName, &str); 4] = [
    (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

/// One handler serves all pages, since each further one adds a copy of axum's generic code to the binary.
pub fn routes(manual: &'static Manual) -> Router<NodeHandles> {
    let schemas = Arc::new(SchemaFinder::default());
    let handler =
        move |State(handles): State<NodeHandles>, http: extract::Request| serve(handles, schemas, manual, http);
    Router::new().route("/", get(handler.clone())).route("/console/{page}", get(handler.clone()).post(handler))
}

async fn serve(handles: NodeHandles, schemas: Arc<SchemaFinder>, manual: &Manual, http: extract::Request) -> Response {
    let mut response = match Request::read(handles, schemas, http, need_of).await {
        Ok(request) => respond(request, manual).await,
        Err(failure) => failure.into_response(),
    };
    for (name, value) in HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

/// What a request for `page` needs; nothing for an asset.
fn need_of(page: &str) -> Option<RequiredAccess> {
    match (page, pages::find(page)) {
        _ if assets::find(page).is_some() => None,
        ("status" | "manual", _) => Some(RequiredAccess::VIEW),
        ("events", _) => Some(RequiredAccess::READ_MESSAGES),
        (_, Some(listed)) => Some(listed.need),
        _ => Some(actions::find(page).map_or(RequiredAccess::VIEW, |(_, need)| need)),
    }
}

async fn show(request: &Request) -> failure::Result<Page> {
    let listed = pages::find(&request.page).ok_or_else(|| Failure::missing("page", &request.page))?;
    (listed.render)(request).await
}

async fn respond(request: Request, manual: &Manual) -> Response {
    // A browser asks for name and password only when it is rejected.
    if request.query.contains_key("login") && request.caller.principal.lacks_login() {
        return Failure::from(AccessError::LoginRequired).into_response();
    }
    if let Some(asset) = assets::find(&request.page) {
        return asset;
    }
    let page = match (request.page.as_str(), actions::find(&request.page)) {
        ("status", _) => return Html(frame::status(&request).into_string()).into_response(),
        ("events", _) => return tail::events(request),
        ("manual", _) => manual::show(&request, manual),
        (_, Some((action, _))) => action.page(&request).await,
        (_, None) => show(&request).await.unwrap_or_else(|failure| Page::failed(&failure)),
    };
    if let Some(file) = page.file {
        return file;
    }
    (page.status, Html(page.render(&request).into_string())).into_response()
}
