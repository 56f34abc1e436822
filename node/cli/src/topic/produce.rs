//! `flotilla topic produce NAME [FILE|-]`: each line is a record, written as soon as no further line waits.
//! Owns what a line means: key, value, null, blank. Lines that are skipped or look wrong are counted on standard error.

mod input;
mod writer;

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use indicatif::{ProgressBar, ProgressStyle};
use node_base::config::units::{ByteSize, parse_duration};
use node_client::Client;
use node_tools::output::{Format, counted, print};
use tokio::sync::mpsc::Receiver;
use wire::compression::Compression;

use self::input::{Lines, Splitter};
use self::writer::{Record, Writer};
use super::escape::unescape;

/// Options of `topic produce`.
#[derive(Debug, Args)]
#[command(after_help = r"Examples:
  echo hello | flotilla topic produce orders
  flotilla topic produce orders orders.tsv -K '\t' -H source=import
  flotilla topic produce images logo.png --whole -k logo
  echo 'ann:' | flotilla topic produce users -K : -Z")]
pub struct Produce {
    /// Topic name. A missing topic is created if the cluster allows it
    name: String,
    /// File with one record per line, or - for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Separator between key and value, such as : or '\t'
    #[arg(long, short = 'K', value_name = "SEPARATOR")]
    key_separator: Option<String>,
    /// Key for records that have no key in the input
    #[arg(long, short)]
    key: Option<String>,
    /// Add this header to every record. Can be repeated
    #[arg(long, short = 'H', value_name = "NAME=VALUE")]
    header: Vec<String>,
    /// Write empty keys and values as null. In a compacted topic, a tombstone goes to every partition unless -p
    /// is given
    #[arg(long, short = 'Z')]
    null: bool,
    #[command(flatten)]
    framing: Framing,
    /// Write to this partition [default: chosen by key, or round-robin for records without a key]
    #[arg(long, short)]
    partition: Option<i32>,
    /// Compression codec
    #[arg(long, short = 'z', default_value = "none", value_parser = compression())]
    compression: Compression,
    /// Maximum total size of the records that are sent together
    #[arg(long, default_value = "512KiB", value_name = "SIZE")]
    batch: ByteSize,
    /// How long to retry a batch
    #[arg(long, default_value = "60s", value_parser = parse_duration)]
    timeout: Duration,
    /// Print the line number, partition and offset of each record once it is acknowledged
    #[arg(long)]
    offsets: bool,
}

#[derive(Debug, Args)]
struct Framing {
    /// Record delimiter
    #[arg(long, short = 'D', default_value = r"\n", value_parser = NonEmptyStringValueParser::new())]
    delimiter: String,
    /// Write blank lines as records instead of skipping them
    #[arg(long)]
    keep_blank: bool,
    /// Treat the input as binary: split it at the delimiter, without changing any bytes
    #[arg(long)]
    raw: bool,
    /// Write the entire input, unchanged, as one record
    #[arg(long, conflicts_with = "delimiter")]
    whole: bool,
}

fn compression() -> impl clap::builder::TypedValueParser<Value = Compression> {
    use clap::builder::{PossibleValuesParser, TypedValueParser};
    let names = PossibleValuesParser::new(["none", "gzip", "snappy", "lz4", "zstd"]);
    names.try_map(|name| Compression::from_name(&name).ok_or("unknown compression codec"))
}

pub async fn run(client: Client, format: Format, options: Produce) -> anyhow::Result<()> {
    let Produce { name: topic, framing, .. } = &options;
    let input = input::open(&options.file, topic)?;
    let mut session = Session {
        options: &options,
        separator: unescape(options.key_separator.as_deref().unwrap_or_default()),
        is_text: !framing.raw && !framing.whole,
        writer: Writer::new(client, format, &options).await?,
        counts: Counts::default(),
    };
    let delimiter = if framing.whole { Bytes::new() } else { unescape(&framing.delimiter) };
    let progress = progress(&options.file)?;
    let lines = Splitter { delimiter, is_text: session.is_text }.spawn(progress.wrap_read(input));
    let result = session.write_all(lines, &progress).await;
    progress.finish_and_clear();
    let written = session.writer.written;
    print(format, &serde_json::json!({ "topic": topic, "records": written }), |_| {
        format!("{} written to {topic}\n", counted(written, "record"))
    })?;
    session.warn();
    if result.is_ok() {
        session.writer.report_tombstones();
    }
    result
}

/// A bar for a file, a counter for a pipe, a hint for a person who types. Only a terminal shows them.
fn progress(file: &Path) -> anyhow::Result<ProgressBar> {
    if file == Path::new("-") && std::io::stdin().is_terminal() {
        eprintln!("Type one record per line. Press Ctrl-D to finish.");
        return Ok(ProgressBar::hidden());
    }
    let (bar, template) = match file.metadata() {
        Ok(file) if file.is_file() => (ProgressBar::new(file.len()), "{wide_bar} {msg}, {bytes_per_sec}, {eta} left"),
        _ => (ProgressBar::no_length(), "{msg}, {bytes}, {bytes_per_sec}"),
    };
    Ok(bar.with_style(ProgressStyle::with_template(template)?).with_message("0 records"))
}

/// The lines read, and those that need a warning.
#[derive(Default)]
struct Counts {
    lines: u64,
    blank: u64,
    keyless: u64,
    not_utf8: u64,
}

struct Session<'a> {
    options: &'a Produce,
    /// Empty: lines have no keys.
    separator: Bytes,
    is_text: bool,
    writer: Writer<'a>,
    counts: Counts,
}

impl Session<'_> {
    async fn write_all(
        &mut self,
        mut input: Receiver<anyhow::Result<Lines>>,
        progress: &ProgressBar,
    ) -> anyhow::Result<()> {
        while let Some(lines) = input.recv().await {
            for line in lines.iter().flatten() {
                self.write(line).await?;
            }
            if input.is_empty() || lines.is_err() {
                self.writer.flush().await?;
            }
            lines?;
            progress.set_message(counted(self.writer.written, "record"));
        }
        self.writer.flush().await
    }

    async fn write(&mut self, line: &[u8]) -> anyhow::Result<()> {
        let options = self.options;
        self.counts.lines += 1;
        let is_tombstone = options.null && options.key.is_some() && line.is_empty();
        if self.is_text && !options.framing.keep_blank && !is_tombstone && line.trim_ascii().is_empty() {
            self.counts.blank += 1;
            return Ok(());
        }
        let (key, value) = self.split(line);
        let is_present = |bytes: &&[u8]| !(options.null && bytes.is_empty());
        let fixed_key = options.key.as_deref().map(str::as_bytes);
        self.counts.keyless += u64::from(key.or(fixed_key).is_none());
        self.counts.not_utf8 += u64::from(self.is_text && str::from_utf8(line).is_err());
        let key = key.filter(is_present).or(fixed_key);
        self.writer.push(Record { line: self.counts.lines, key, value: Some(value).filter(is_present) }).await
    }

    fn split<'a>(&self, line: &'a [u8]) -> (Option<&'a [u8]>, &'a [u8]) {
        if !self.separator.is_empty()
            && let Some(at) = line.windows(self.separator.len()).position(|window| window == self.separator)
        {
            return (Some(&line[..at]), &line[at + self.separator.len()..]);
        }
        (None, line)
    }

    fn warn(&self) {
        let Counts { lines, blank, keyless, not_utf8 } = self.counts;
        let lines = counted(lines - blank, "line");
        if blank > 0 {
            eprintln!("skipped {}; --keep-blank writes them", counted(blank, "blank line"));
        }
        if keyless > 0 && !self.separator.is_empty() {
            eprintln!(
                "warning: {keyless} of {lines} had no key: the separator '{}' was not found",
                self.separator.escape_ascii()
            );
        }
        if not_utf8 > 0 {
            eprintln!("warning: {not_utf8} of {lines} had bytes that are not UTF-8, which were written unchanged");
            eprintln!("  For binary input, use --whole or --raw; convert Latin-1 with iconv.");
        }
    }
}
