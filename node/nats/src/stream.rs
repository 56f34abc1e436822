//! Reads the configuration of a stream from a client's request. `node_queues` validates it.
pub use node_queues::subjects::jetstream::{Config, Echoed, Retention, StreamConfig, sort_out};

use super::failure::{Failure, Result};
use super::json;

/// Reads the configuration of the stream `name`, checks it, and fills in its defaults.
pub fn read_config(name: &str, request: &[u8]) -> Result<Config> {
    let config: Config = json::parse(request)?;
    if !config.name.is_empty() && config.name != name {
        return Err(Failure::new(400, 10056, "stream name in subject does not match request"));
    }
    Ok(config.checked(name)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_lose_or_misplace_messages_is_rejected_by_name() {
        for (request, words) in [
            (r#"{"mirror": {"name": "other"}}"#, "mirror"),
            (r#"{"republish": {"dest": "x"}}"#, "republish"),
            (r#"{"first_seq": 7}"#, "first_seq"),
            (r#"{"subject_delete_marker_ttl": 999999999}"#, "marker TTL"),
            (r#"{"subject_delete_marker_ttl": -1}"#, "marker TTL"),
            (r#"{"retention": "for ever"}"#, "for ever"),
            (r#"{"storage": "tape"}"#, "tape"),
            (r#"{"name": "T"}"#, "does not match"),
        ] {
            let failure = read_config("S", request.as_bytes()).unwrap_err();
            assert!(failure.description.contains(words), "{request}: {failure:?}");
        }
    }
}
