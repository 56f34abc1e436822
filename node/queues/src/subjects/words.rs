//! How NATS' clients and tools get to see a node and a time, at the NATS port and at the admin port alike.
use model::NodeId;

/// The release of NATS whose protocol is served. Clients choose their requests by it.
pub const NATS_VERSION: &str = "2.11.0+flotilla";

pub fn server_name(node: NodeId) -> String {
    format!("flotilla-{node}")
}

/// A time in ms since 1970 as RFC 3339, or Go's zero time.
pub fn time_text(ms: Option<i64>) -> String {
    let known = ms.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    known.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), |time| format!("{time:.3}"))
}
