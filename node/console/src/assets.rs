//! The files that pages load, compiled into the binary.

use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};

pub const SCRIPT: &str = "text/javascript; charset=utf-8";
pub const STYLE: &str = "text/css; charset=utf-8";

/// Name, media type and content, in the order in which a page loads them.
pub static ALL: [(&str, &str, &str); 6] = [
    ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
    ("uplot.css", STYLE, include_str!("assets/vendor/uPlot.min.css")),
    ("console.css", STYLE, include_str!("assets/console.css")),
    ("htmx.js", SCRIPT, include_str!("assets/vendor/htmx.min.js")),
    (
        "uplot.js",
        SCRIPT,
        concat!(
            "/*",
            include_str!("assets/vendor/uPlot.LICENSE"),
            "*/",
            include_str!("assets/vendor/uPlot.iife.min.js")
        ),
    ),
    ("console.js", SCRIPT, include_str!("assets/console.js")),
];

pub fn find(name: &str) -> Option<Response> {
    let (_, media, content) = ALL.iter().find(|asset| asset.0 == name)?;
    Some(([(CONTENT_TYPE, *media), (CACHE_CONTROL, "max-age=3600")], *content).into_response())
}
