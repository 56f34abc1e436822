//! The first part of `make bench-embedded`: the time of `open` beside that of `flotilla dev`, and the rows of the
//! library and of a tokio channel, which is the ceiling.

mod load;

use std::path::Path;
use std::sync::Arc;

use flotilla::Flotilla;
use harness::{Cluster, Options};
use load::{IN_FLIGHT, MESSAGES_MAX, Result, measure};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;

const STARTS: usize = 5;

#[tokio::main]
async fn main() -> Result<()> {
    // On the disk of the checkout, since /tmp may be in memory.
    let home = tempfile::tempdir_in(".")?;
    let home = home.path();
    starts(home).await?;

    println!("| queue | in flight | confirmed a second | p99 of a confirm, ms | handled a second |");
    println!("| --- | --- | --- | --- | --- |");
    for in_flight in IN_FLIGHT {
        channel(in_flight).await?;
    }
    for in_flight in IN_FLIGHT {
        library(&home.join(format!("load-{in_flight}")), in_flight).await?;
    }
    Ok(())
}

/// Each start is on a new directory.
async fn starts(home: &Path) -> Result<()> {
    let mut of_open = Vec::new();
    let mut of_dev = Vec::new();
    for start in 0..STARTS {
        let began = Instant::now();
        let flotilla = Flotilla::open(home.join(format!("open-{start}"))).await?;
        of_open.push(began.elapsed());
        flotilla.close().await?;

        let began = Instant::now();
        let cluster = Cluster::start(Options { data: Some(home.join(format!("dev-{start}"))), ..Options::default() });
        of_dev.push(began.elapsed());
        cluster.stop();
    }

    let [open, dev] = [of_open, of_dev].map(|mut times| *times.select_nth_unstable(STARTS / 2).1);
    let ratio = open.div_duration_f64(dev);
    println!("`open` takes {open:.0?}: {ratio:.2} of the {dev:.0?} until `flotilla dev` is ready.\n");
    Ok(())
}

async fn channel(in_flight: usize) -> Result<()> {
    let (sender, mut receiver) = mpsc::channel::<String>(MESSAGES_MAX);
    let publish = {
        let sender = sender.clone();
        move |payload: String| {
            let sender = sender.clone();
            async move { Ok(sender.send(payload).await?) }
        }
    };
    let work = async |done: Arc<Semaphore>| {
        while receiver.recv().await.is_some() {
            done.add_permits(1);
        }
        Ok(())
    };
    measure("a tokio channel, no disk", in_flight, publish, work).await
}

async fn library(directory: &Path, in_flight: usize) -> Result<()> {
    let flotilla = Flotilla::open(directory).await?;
    let jobs = flotilla.queue("jobs").await?;
    let workers = jobs.workers(in_flight);
    let publish = move |payload: String| {
        let jobs = jobs.clone();
        async move { Ok(jobs.publish(payload).await?) }
    };
    let work = async |done: Arc<Semaphore>| {
        let handler = move |_| {
            done.add_permits(1);
            async { Ok(()) }
        };
        Ok(workers.run(handler).await?)
    };
    measure("Flotilla", in_flight, publish, work).await?;
    Ok(flotilla.close().await?)
}
