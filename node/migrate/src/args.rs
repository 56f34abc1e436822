//! The verbs and flags of `flotilla migrate`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use node_base::config::units::{ByteSize, parse_duration};
use node_tools::{Admin, Output};
use wire::resp::Glob;

use crate::endpoint::SourceOptions;

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    pub(crate) admin: Admin,
    #[command(flatten)]
    pub(crate) output: Output,
    /// Flotilla's addresses for the protocol of the source, comma-separated [default: the advertised addresses]
    #[arg(long, value_name = "ADDRESSES", global = true)]
    pub(crate) target: Option<String>,
    /// Virtual host in Flotilla for the streams of NATS or the queues of RabbitMQ
    #[arg(long, default_value = "/", global = true)]
    pub(crate) vhost: String,
    /// Maximum bytes to read from the source per second, such as 20MiB
    #[arg(long, value_name = "SIZE", global = true)]
    pub(crate) rate: Option<ByteSize>,
    /// Give the topic, stream or queue OLD the name NEW in Flotilla. Can be repeated. The migration remembers it
    #[arg(long, value_name = "OLD=NEW", global = true)]
    pub(crate) rename: Vec<String>,
    #[command(flatten)]
    pub(crate) source: SourceOptions,
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

impl Options {
    pub fn is_dry_run(&self) -> bool {
        matches!(&self.verb, Verb::Run(run) if run.dry_run)
    }
}

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Assess a source, or start or resume its migration. For Kafka and NATS, keeps copying until it is stopped
    #[command(after_help = "Examples:
  flotilla migrate run kafka://old:9092 --dry-run
  flotilla migrate run kafka://old:9092 --only 'orders*'
  flotilla migrate run redis://old:6379 --rename orders=mail-orders")]
    Run(Run),
    /// Show the side, the lag and the problems of each log and group
    #[command(after_help = "Examples:\n  flotilla migrate status")]
    Status,
    /// Read both sides, and compare offsets, times, keys, headers and bodies
    #[command(after_help = "Examples:\n  flotilla migrate verify --topic orders")]
    Verify(Logs),
    /// Make Flotilla the active side of an application's logs and groups. Stop the application first
    #[command(after_help = "Examples:
  flotilla migrate cutover --topic orders --group billing
  flotilla migrate cutover --stream ORDERS --no-rollback
  flotilla migrate cutover --topic orders --late --dry-run")]
    Cutover(Cutover),
    /// Make the source the active side again. Stop the application first
    #[command(after_help = "Examples:
  flotilla migrate rollback --topic orders --group billing
  flotilla migrate rollback --topic orders --late")]
    Rollback(Move),
    /// Delete mirrors. Without --topic, also end the migration
    #[command(after_help = "Examples:\n  flotilla migrate abort\n  flotilla migrate abort --topic orders")]
    Abort(Logs),
    /// End the migration and give up the way back. Does not need the source
    #[command(after_help = "Examples:\n  flotilla migrate finish")]
    Finish {
        /// Also make mirrors writable as they are, and abandon the records that only the source has
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub struct Run {
    /// The source: kafka://, nats://, redis:// or amqp://, then HOST:PORT. Separate several hosts with commas
    #[arg(id = "run_url", value_name = "URL")]
    pub url: String,
    /// Change nothing, and report what fits, changes or blocks. Needs a cluster only to find name clashes
    #[arg(long)]
    pub dry_run: bool,
    /// Only the topics, streams or queues that match this pattern, such as 'orders*'. Can be repeated
    #[arg(long, value_name = "PATTERN")]
    pub only: Vec<String>,
    /// Delete and shorten nothing at the source, which is the default. The migration remembers --append-only=false
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub append_only: Option<bool>,
    /// URL of RabbitMQ's management API, or of the monitoring port of NATS
    #[arg(long, value_name = "URL")]
    pub source_http: Option<String>,
    /// Write Kafka's ACLs and quotas to this new file, for `flotilla apply`
    #[arg(long, value_name = "FILE", requires = "dry_run")]
    pub acl_file: Option<PathBuf>,
}

/// Whether `name` matches one of `patterns`. No patterns select everything.
pub fn is_selected(patterns: &[String], name: &str) -> bool {
    patterns.is_empty() || patterns.iter().any(|pattern| pattern == name || Glob(pattern.as_bytes()).is_match(name))
}

#[derive(Debug, Args)]
pub struct Logs {
    /// Name or pattern of a topic or stream. Can be repeated [default: all]
    #[arg(long = "topic", visible_alias = "stream", value_name = "NAME")]
    pub topics: Vec<String>,
}

/// The logs and groups that change sides together.
#[derive(Debug, Args)]
pub struct Move {
    /// Name or pattern of a topic, stream or queue. Can be repeated
    #[arg(long = "topic", visible_aliases = ["stream", "queue"], value_name = "NAME")]
    pub topics: Vec<String>,
    /// Name of a Kafka consumer group or share group. Can be repeated
    #[arg(long = "group", value_name = "NAME")]
    pub groups: Vec<String>,
    /// Also copy the Redis strings that match this pattern, such as locks. Can be repeated
    #[arg(long, value_name = "PATTERN")]
    pub strings: Vec<String>,
    /// Choose this side after both sides were written: append the other side's new records, out of order
    #[arg(long)]
    pub late: bool,
    /// With --late, only print the records that would be appended
    #[arg(long, requires = "late")]
    pub dry_run: bool,
    /// For a group that committed on both sides, whose positions to keep
    #[arg(long, value_enum, value_name = "SIDE")]
    pub keep_positions: Option<super::source::Side>,
    /// For Redis strings that changed on both sides, whose values to keep
    #[arg(long, value_enum, value_name = "SIDE", requires = "strings")]
    pub keep_strings: Option<super::source::Side>,
    /// Maximum time to wait for the application to stop, and for a copy that makes no progress
    #[arg(long, default_value = "60s", value_parser = parse_duration)]
    pub timeout: Duration,
}

#[derive(Debug, Args)]
pub struct Cutover {
    #[command(flatten)]
    pub set: Move,
    /// Do not copy new records back to the source. Required for NATS
    #[arg(long)]
    pub no_rollback: bool,
    /// Continue although the source deleted records before they were copied
    #[arg(long)]
    pub accept_gaps: bool,
}
