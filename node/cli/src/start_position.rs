//! Positions on the command line: their offsets over the Kafka protocol, and the text that says what was understood.

use std::time::Duration;

use anyhow::anyhow;
use node_base::config::units::{SECONDS, SeekTo, StartPosition, TimeError, rounded_duration, since_1970};
use node_base::platform::{Clock, SystemClock};
use node_client::{Client, Offsets};
use node_tools::output::{counted, time};

/// Reads a position; the error says what is expected.
pub fn start_position(text: &str) -> Result<StartPosition, TimeError> {
    StartPosition::parse(text, SystemClock::new().wall_ms())
}

/// The position in each of the partitions, within the records that exist.
///
/// # Errors
/// An offset lies past the end of all partitions, or a leader does not answer.
pub async fn offsets(
    client: &Client,
    topic: &str,
    partitions: &[i32],
    position: StartPosition,
) -> anyhow::Result<Offsets> {
    let mut offsets = Offsets::new();
    for &partition in partitions {
        let find = |at| client.await_offset(topic, partition, at);
        let offset = match position {
            StartPosition::At(at) => find(at).await?,
            StartPosition::Last(count) => (find(SeekTo::End).await? - i64::from(count)).max(find(SeekTo::Start).await?),
        };
        offsets.insert(partition, offset);
    }

    if let Some(&highest) = offsets.values().max() {
        position.check_end("topic", topic, highest).map_err(|error| anyhow!("{error}{}", hint(position)))?;
    }
    Ok(offsets)
}

/// A hint to append to an error, for an offset that looks like a time.
pub fn hint(position: StartPosition) -> String {
    if let StartPosition::At(SeekTo::Offset(number)) = position
        && number >= SECONDS.start
        && let Ok(ms) = since_1970(number)
    {
        return format!("; did you mean @{number}, the time {}?", time(ms));
    }
    String::new()
}

pub fn understood(position: StartPosition) -> String {
    match position {
        StartPosition::At(SeekTo::Start) => "the beginning".to_owned(),
        StartPosition::At(SeekTo::End) => "the end".to_owned(),
        StartPosition::At(SeekTo::Offset(offset)) => format!("offset {offset}"),
        StartPosition::Last(count) => format!("the last {} of each partition", counted(count.into(), "record")),
        StartPosition::At(SeekTo::TimeMs(ms)) => {
            let now_ms = SystemClock::new().wall_ms();
            let side = if ms > now_ms { "in the future" } else { "ago" };
            format!("{} (UTC; {} {side})", time(ms), rounded_duration(Duration::from_millis(now_ms.abs_diff(ms))))
        }
    }
}
