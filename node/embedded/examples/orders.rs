//! Order by key and deduplication, on a throw-away broker: each customer's steps run in turn, and a step that is
//! published twice runs once.
//!
//!     cargo run -p flotilla-embedded --example orders

use std::sync::Arc;
use std::time::Duration;

use flotilla::{Flotilla, Message, Temporary};
use tokio::sync::Semaphore;

#[tokio::main]
async fn main() -> flotilla::Result<()> {
    let broker = Temporary::start().await?;
    let flotilla = Flotilla::connect(broker.amqp()).await?;
    let orders = flotilla.queue("orders").ordered().dedup(Duration::from_secs(600)).await?;

    for step in ["order", "pay", "pay", "ship"] {
        let of = |customer| Message::from(step).with_key(customer).with_id(format!("{customer}-{step}"));
        orders.publish_all(["ann", "bob"].map(of)).await?;
    }

    let done = Arc::new(Semaphore::new(0));
    let workers = orders.workers(4).until(done.clone().acquire_many_owned(6));
    let handler = move |step: Message| {
        let done = done.clone();
        async move {
            println!("{}: {}", step.key().unwrap_or_default(), step.text()?);
            done.add_permits(1);
            Ok(())
        }
    };
    workers.run(handler).await?;
    flotilla.close().await
}
