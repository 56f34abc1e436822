//! Writes the lines of the log to standard error, each with the public path of its module.
use std::io::{self, Write};

use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

use crate::config::log_targets;

/// The subscriber asks for one writer for each line, and writes that line in one call.
#[derive(Default)]
pub(super) struct LogWriter {
    target: String,
}

impl MakeWriter<'_> for LogWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        Self::default()
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self { target: event.target().to_owned() }
    }
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // The target is a field of a JSON line, and precedes the message in a line for people.
        let field = if line.starts_with(b"{") { r#""target":""# } else { "" };
        let internal = format!("{field}{}", self.target);
        let public = format!("{field}{}", log_targets::public(&self.target));

        let shown = String::from_utf8_lossy(line).replacen(&internal, &public, 1);
        io::stderr().write_all(shown.as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}
