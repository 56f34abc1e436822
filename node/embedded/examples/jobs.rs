//! Publishes its arguments as jobs, and works on all jobs until Ctrl-C. What is left waits for the next start.
//!
//!     cargo run -p flotilla-embedded --example jobs -- 7 8 nine
//!
//! With `AMQP_URL` it uses that cluster instead of a directory.

use std::time::Duration;

use flotilla::{Flotilla, Message, Outcome, Reject};

#[tokio::main]
async fn main() -> flotilla::Result<()> {
    let flotilla = match std::env::var("AMQP_URL") {
        Ok(url) => Flotilla::connect(&url).await?,
        Err(_) => Flotilla::open(std::env::temp_dir().join("flotilla-jobs")).await?,
    };
    let jobs = flotilla.queue("jobs").await?;
    jobs.publish_all(std::env::args().skip(1)).await?;

    jobs.workers(8).attempts(5).until(tokio::signal::ctrl_c()).run(resize).await?;
    print!("{}", flotilla.metrics().await);
    flotilla.close().await
}

async fn resize(job: Message) -> Outcome {
    let picture: u32 = job.text()?.parse().map_err(Reject::new)?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    println!("resized picture {picture} at attempt {}", job.attempt());
    Ok(())
}
