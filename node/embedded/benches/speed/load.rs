//! The load of `make bench-embedded`, which tests/bench/peers/embedded shares: publishers fill a queue, each waiting
//! for its confirm before its next message, and then as many workers empty it.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The numbers of publishers, and of workers.
pub const IN_FLIGHT: [usize; 2] = [1, 192];
/// Each half of a load ends after this time or this many messages.
const TIME_MAX: Duration = Duration::from_secs(5);
pub const MESSAGES_MAX: usize = 384_000;
const PAYLOAD_BYTES: usize = 256;
/// apalis sees a job only from the next whole second on.
const REST: Duration = Duration::from_secs(1);

pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Each publisher has a payload of its own, because Flotilla compresses the messages that it stores together.
fn random_payload() -> String {
    let random = RandomState::new();
    (0..PAYLOAD_BYTES).map(|position| char::from(b'a' + (random.hash_one(position) % 26) as u8)).collect()
}

/// Prints a row of the table. `work` runs workers until it is dropped, and they add a permit for each message.
pub async fn measure<F>(
    name: &str,
    in_flight: usize,
    publish: impl Fn(String) -> F + Clone + Send + 'static,
    work: impl AsyncFnOnce(Arc<Semaphore>) -> Result<()>,
) -> Result<()>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let began = Instant::now();
    let mut publishers = JoinSet::new();
    for _ in 0..in_flight {
        let publish = publish.clone();
        let payload = random_payload();
        publishers.spawn(async move {
            let mut latencies = Vec::new();
            while began.elapsed() < TIME_MAX && latencies.len() < MESSAGES_MAX / in_flight {
                let sent = Instant::now();
                let confirmed = publish(payload.clone());
                confirmed.await?;
                latencies.push(sent.elapsed());
            }
            Result::Ok(latencies)
        });
    }
    let mut latencies = publishers.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat();
    let confirmed = latencies.len() as f64 / began.elapsed().as_secs_f64();
    latencies.sort_unstable();
    let p99_ms = latencies[latencies.len() * 99 / 100].as_secs_f64() * 1e3;

    sleep(REST).await;
    let began = Instant::now();
    let done = Arc::new(Semaphore::new(0));
    tokio::select! {
        ended = work(done.clone()) => return Err(format!("the workers have ended: {ended:?}").into()),
        all = timeout(TIME_MAX, done.acquire_many(latencies.len() as u32)) => drop(all),
    }
    let handled = done.available_permits() as f64 / began.elapsed().as_secs_f64();

    println!("| {name} | {in_flight} | {confirmed:.0} | {p99_ms:.2} | {handled:.0} |");
    Ok(())
}
