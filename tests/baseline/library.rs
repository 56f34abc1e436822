//! Writes a folder with the library of a release; make-library builds it as an example of that release.
//! node/embedded/tests/library/folder.rs opens the folder with the real clock, so no message may end by its age.

use std::sync::Arc;
use std::time::Duration;

use flotilla::{Flotilla, Message, Outcome, Reject};
use tokio::sync::Notify;

const MOMENT: Duration = Duration::from_millis(10);
const DECADE: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

#[tokio::main]
async fn main() -> flotilla::Result<()> {
    let flotilla = Flotilla::open(std::env::args().nth(1).expect("the argument names the folder")).await?;

    let mails = flotilla.queue("mails").capacity(2).dedup(DECADE).await?;
    mails.publish(Message::from("welcome").with_id("ann").with_header("language", "en")).await?;

    // From storage level 6 on, the entry is compressed, and a message without an id has a key for resends.
    let reports = flotilla.queue("reports").dedup(DECADE).await?;
    reports.publish("a line of a report\n".repeat(100)).await?;

    // All have one key, so each job is settled before the next one starts.
    let jobs = flotilla.queue("jobs").ordered().backoff(MOMENT, MOMENT).await?;
    jobs.publish_all(["done", "rejected", "retried", "waiting"].map(|job| Message::from(job).with_key("a"))).await?;
    let retried = Arc::new(Notify::new());
    let pool = jobs.workers(1).grace(MOMENT).until(retried.clone().notified_owned());
    pool.run(move |job| handle(job, retried.clone())).await?;

    let dead = flotilla.queue("jobs.dead").await?;
    while dead.depth().await? == 0 {
        tokio::time::sleep(MOMENT).await;
    }
    flotilla.close().await
}

/// Stops the pool in the middle of the first retry.
async fn handle(job: Message, retried: Arc<Notify>) -> Outcome {
    match job.text()? {
        "done" => Ok(()),
        "rejected" => Err(Reject::new("it can never succeed").into()),
        _ if job.attempt() == 1 => Err("the first attempt fails".into()),
        _ => {
            retried.notify_one();
            std::future::pending().await
        }
    }
}
