//! Settings and arguments from flags, read by the parsers that the console uses too. Their notes go to standard error.

use node_base::config::units::kafka_setting;
use node_queues::{ArgumentsOf, Values};

use crate::output::note;

/// Kafka's settings with their units resolved.
pub fn kafka_settings(mut settings: Vec<(String, String)>) -> anyhow::Result<Vec<(String, String)>> {
    for (key, value) in &mut settings {
        *value = kafka_setting(key, value, note)?;
    }
    Ok(settings)
}

pub fn arguments(owner: ArgumentsOf, typed: Vec<(String, String)>) -> anyhow::Result<Values> {
    Ok(owner.read(typed, note)?)
}

/// Splits `key=value`.
pub fn argument(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("KEY=VALUE is expected")?;
    Ok((key.to_owned(), value.to_owned()))
}
