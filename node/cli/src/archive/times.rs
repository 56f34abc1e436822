//! The times of points, as `--at` reads them and as the commands print them.

use std::time::Duration;

use node_archive::PointName;
use node_base::config::units::{TimeError, parse_time, rounded_duration};
use node_base::platform::{Clock, SystemClock};

/// Reads `--at` as milliseconds since 1970.
pub fn moment(text: &str) -> Result<i64, TimeError> {
    let expected = "expected an age such as 2h, or a time such as 2026-01-31T12:00:00Z";
    parse_time(text.trim(), SystemClock::new().wall_ms(), expected)
}

/// With its milliseconds, so that `--at` finds this point by it.
pub fn exact_time(point: &PointName) -> String {
    format!("{:.3}", point.time())
}

pub fn age(point: &PointName) -> String {
    match u64::try_from(SystemClock::new().wall_ms() - point.time_ms) {
        Ok(ms) => format!("{} ago", rounded_duration(Duration::from_millis(ms))),
        Err(_) => "ahead of this machine's clock".to_owned(),
    }
}
