//! The rows of `make bench-embedded` for apalis on SQLite, with a sync for each commit.

#![forbid(unsafe_code)]

#[path = "../../../../../node/embedded/benches/speed/load.rs"]
mod load;

use std::path::Path;
use std::sync::Arc;

use apalis::prelude::{TaskSink, WorkerBuilder, WorkerBuilderExt};
use apalis_sqlite::{Config, SqliteStorage};
use sqlx::sqlite::{SqliteConnectOptions, SqlitePoolOptions};
use tokio::sync::Semaphore;

/// The jobs that one poll fetches. With the default of 10, a worker would get at most 100 a second.
const POLL_JOBS: usize = 1000;

#[tokio::main]
async fn main() -> load::Result<()> {
    // On the disk of the checkout, since /tmp may be in memory.
    let home = tempfile::tempdir_in(".")?;
    for in_flight in load::IN_FLIGHT {
        let storage = open(&home.path().join(format!("{in_flight}.db"))).await?;
        let backend = storage.clone();
        let publish = move |payload| {
            let mut storage = storage.clone();
            async move { Ok(storage.push(payload).await?) }
        };
        let work = async |done: Arc<Semaphore>| {
            let handler = move |_: String| {
                done.add_permits(1);
                async {}
            };
            WorkerBuilder::new("workers").backend(backend).concurrency(in_flight).build(handler).run().await?;
            Ok(())
        };
        load::measure("apalis 1.0.0 on SQLite", in_flight, publish, work).await?;
    }
    Ok(())
}

async fn open(file: &Path) -> load::Result<SqliteStorage<String>> {
    // SQLite has one writer, and further connections would only sleep on its lock.
    let options = SqliteConnectOptions::new().filename(file).create_if_missing(true);
    let pool = SqlitePoolOptions::new().max_connections(1).connect_with(options).await?;
    SqliteStorage::setup(&pool).await?;

    // `setup` enables the write-ahead log, and disables the sync after each commit.
    sqlx::query("PRAGMA synchronous = FULL").execute(&pool).await?;
    Ok(SqliteStorage::new(&pool).with_config(Config::default().queue("jobs").batch_size(POLL_JOBS)))
}
