//! A durable queue inside a Rust program, which grows into a Flotilla cluster by a change of one line.
//!
//! ```
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let home = tempfile::tempdir()?;
//! # let directory = home.path();
//! # let shutdown = tokio::time::sleep(std::time::Duration::from_millis(100));
//! # async fn resize(_: &[u8]) -> flotilla::Outcome { Ok(()) }
//! let flotilla = flotilla::Flotilla::open(directory).await?; // opens no port
//! let jobs = flotilla.queue("jobs").await?;
//! jobs.publish("resize 7").await?; // on disk when it returns
//! jobs.workers(8).until(shutdown).run(|job| async move { resize(job.payload()).await }).await?;
//! flotilla.close().await?;
//! # Ok(()) }
//! ```
//!
//! For a cluster, the first line becomes [`Flotilla::connect`]. Delivery is at least once. docs/develop/embedded.md has
//! the guarantees, the features and the way from one process to three nodes.
//!
//! The library installs nothing in its host: no allocator, signal handler, subscriber, panic hook or crypto provider.
#![forbid(unsafe_code)]
#![deny(missing_docs)]

mod client;
mod declaration;
mod dialer;
#[cfg(feature = "lean")]
mod directory;
#[cfg(feature = "temporary")]
mod encrypted;
mod error;
mod handle;
#[cfg(any(feature = "lean", feature = "temporary"))]
mod host;
mod limits;
mod link;
mod message;
mod metrics;
#[cfg(feature = "lean")]
mod pipe;
mod pool;
mod publisher;
mod queue;
#[cfg(feature = "temporary")]
mod temporary;
mod url;
mod workers;

pub use declaration::Declaration;
pub use error::{Error, Outcome, Reject, Result};
pub use handle::Flotilla;
pub use message::Message;
pub use queue::Queue;
#[cfg(feature = "temporary")]
pub use temporary::Temporary;
pub use workers::Workers;
