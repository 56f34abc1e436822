//! What holds for every `Flotilla`, whatever stands behind it. Where nodes are killed, a message may come twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use flotilla::{Declaration, Error, Flotilla, Message, Reject};
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{MOMENT, Pool, WAIT_TIMEOUT, drain, numbers, soon, text};

/// The surroundings of one scenario.
pub struct Place {
    flotilla: Flotilla,
    /// The scenario's own queue.
    name: String,
    /// No node is killed, so that counts are exact.
    is_calm: bool,
}

impl Place {
    fn queue(&self) -> Declaration {
        self.flotilla.queue(&self.name)
    }
}

macro_rules! scenarios {
    ($($scenario:ident),*) => {
        [$((stringify!($scenario), (|place| $scenario(place).boxed()) as fn(Place) -> _)),*]
    };
}

/// Runs all scenarios side by side, and returns the names of those that fail.
pub async fn failures(flotilla: &Flotilla, round: usize, is_calm: bool) -> Vec<&'static str> {
    let scenarios = scenarios![
        messages_arrive_whole,
        failures_are_retried_and_end_as_dead_letters,
        a_full_queue_makes_publishers_wait,
        an_id_is_stored_once,
        a_key_runs_in_turn,
        batches_fill_or_linger,
        a_rate_slows_a_pool,
        a_stop_waits_for_its_grace_only,
        bad_input_is_named
    ];
    let running = scenarios.map(|(scenario, run)| {
        let place = Place { flotilla: flotilla.clone(), name: format!("{scenario}-{round}"), is_calm };
        (scenario, tokio::spawn(soon(run(place))))
    });

    let mut failed = Vec::new();
    for (scenario, task) in running {
        failed.extend(task.await.err().map(|_| scenario));
    }
    failed
}

async fn messages_arrive_whole(place: Place) {
    let queue = place.queue().await.unwrap();
    let mut sent = numbers(harness::count(20, 300));
    sent.extend([String::new(), "long ".repeat(60_000)]);
    queue.publish_all(sent.clone()).await.unwrap();
    queue.publish(Message::from("last").with_id("7").with_key("ann").with_header("tenant", "eu")).await.unwrap();
    sent.push("last".to_owned());

    let mut pool = Pool::accepting(queue.workers(1));
    let calls = pool.until_all(&sent).await;
    let rest = pool.stop().await;
    let last = calls.iter().find(|message| message.payload() == b"last").unwrap();
    assert_eq!((last.id(), last.key(), last.header("tenant")), (Some("7"), Some("ann"), Some("eu")));
    assert_eq!((last.queue(), last.attempt()), (Some(queue.name()), 1));
    assert!(last.time().is_some_and(|time| time > UNIX_EPOCH + Duration::from_secs(1_700_000_000)));

    if place.is_calm {
        assert!(calls.iter().map(text).eq(sent) && rest.is_empty(), "each message comes once, in order");
        let metrics = place.flotilla.metrics().await;
        let name = queue.name();
        let count = calls.len();
        for line in [
            format!("flotilla_client_depth{{queue={name:?}}} 0"),
            format!("flotilla_client_published_total{{queue={name:?}}} {count}"),
            format!("flotilla_client_handled_total{{queue={name:?},outcome=\"done\"}} {count}"),
            format!("flotilla_client_age_seconds_count{{queue={name:?}}} {count}"),
        ] {
            assert!(metrics.lines().any(|shown| shown == line), "{line} in {metrics}");
        }
    }
}

async fn failures_are_retried_and_end_as_dead_letters(place: Place) {
    let queue = place.queue().backoff(MOMENT, MOMENT * 2).await.unwrap();
    let mut pool = Pool::start(queue.workers(2).attempts(3).timeout(MOMENT * 3), |job| async move {
        match job.text()? {
            "blocks" => std::thread::sleep(MOMENT * 6),
            "fails" => return Err("no luck".into()),
            "hangs" => std::future::pending().await,
            "mends" if job.attempt() == 1 => return Err("not yet".into()),
            "panics" => std::panic::resume_unwind(Box::new("a bug")),
            "rejects" => return Err(Reject::new("nonsense").into()),
            _ => {}
        }
        Ok(())
    });
    queue.publish_all(["blocks", "fails", "hangs", "panics", "rejects"]).await.unwrap();
    // With the count of its failures, these headers exceed a frame.
    queue.publish(Message::from("mends").with_header("h", "v".repeat((128 << 10) - 70))).await.unwrap();

    let dead = place.flotilla.queue(&format!("{}.dead", place.name)).await.unwrap();
    let doomed = ["fails", "hangs", "panics", "rejects"];
    let letters: BTreeSet<String> = drain(&dead, &doomed).await.into_iter().collect();
    assert!(letters.iter().eq(doomed), "{letters:?}");

    let mut attempts = BTreeMap::<String, Vec<u32>>::new();
    while !attempts.get("mends").is_some_and(|attempts| attempts.contains(&2)) {
        let call = pool.next().await;
        attempts.entry(text(&call)).or_default().push(call.attempt());
    }
    for call in pool.stop().await {
        attempts.entry(text(&call)).or_default().push(call.attempt());
    }
    assert!(attempts["fails"].contains(&3), "{attempts:?}");
    if place.is_calm {
        let counts = [&[1][..], &[1, 2, 3], &[1, 2, 3], &[1, 2], &[1, 2, 3], &[1]];
        assert!(attempts.values().eq(counts), "{attempts:?}");
        assert_eq!(queue.depth().await, Ok(0));
    }
}

async fn a_full_queue_makes_publishers_wait(place: Place) {
    let queue = place.queue().capacity(2).await.unwrap();
    queue.publish("first").await.unwrap();
    // After a kill, a second copy of the first message may have taken the place of this one.
    while queue.depth().await.unwrap() < 2 {
        queue.publish_within("second", Duration::ZERO).await.ok();
    }
    // Neither a publish that is dropped nor one that gives up leaves a retry behind.
    assert!(timeout(MOMENT * 3, queue.publish("refused")).await.is_err());
    loop {
        match queue.publish_within("refused", MOMENT).await {
            Err(Error::Full) => break,
            Err(Error::Unconfirmed(_)) => {}
            other => panic!("a full queue answers {other:?}"),
        }
    }

    let jobs = numbers(harness::count(8, 100));
    let publishing = tokio::spawn({
        let queue = queue.clone();
        let jobs = jobs.clone();
        async move { queue.publish_all(jobs).await }
    });
    sleep(MOMENT * 5).await;
    assert!(!publishing.is_finished());
    let delivered = drain(&queue, &jobs).await;
    assert!(!delivered.contains(&"refused".to_owned()));

    // A copy that is sent again after a kill needs room, too.
    let pool = Pool::accepting(queue.workers(1));
    assert_eq!(publishing.await.unwrap(), Ok(()));
    pool.stop().await;
}

async fn an_id_is_stored_once(place: Place) {
    let queue = place.queue().dedup(WAIT_TIMEOUT * 10).await.unwrap();
    for payload in ["first", "second"] {
        queue.publish(Message::from(payload).with_id("the same")).await.unwrap();
    }
    queue.publish(Message::from("third").with_id("another")).await.unwrap();
    assert_eq!(queue.depth().await, Ok(2));
    assert!(!drain(&queue, &["first", "third"]).await.contains(&"second".to_owned()));
}

async fn a_key_runs_in_turn(place: Place) {
    let queue = place.queue().ordered().backoff(MOMENT, MOMENT).await.unwrap();
    let steps = numbers(harness::count(3, 6));
    let keys = ["ann", "bob", "cy"];
    let messages = keys.iter().flat_map(|key| steps.iter().map(|step| Message::from(step.clone()).with_key(*key)));
    queue.publish_all(messages.collect::<Vec<_>>()).await.unwrap();

    // No first step ends before those of all keys have begun, and each second step fails once.
    let begun = Arc::new(Mutex::new(BTreeSet::new()));
    let (done, mut finished) = mpsc::unbounded_channel();
    let handler = move |job: Message| {
        let begun = begun.clone();
        let done = done.clone();
        async move {
            let key = job.key().unwrap_or_default().to_owned();
            begun.lock().insert(key.clone());
            while begun.lock().len() < keys.len() {
                sleep(MOMENT).await;
            }
            if job.payload() == b"00001" && job.attempt() == 1 {
                return Err("not yet".into());
            }
            Ok(done.send((key, text(&job)))?)
        }
    };
    let pools = [Pool::start(queue.workers(4), handler.clone()), Pool::start(queue.workers(4), handler)];

    let mut seen = BTreeMap::<String, Vec<String>>::new();
    while seen.values().map(Vec::len).sum::<usize>() < keys.len() * steps.len() {
        let (key, step) = finished.recv().await.unwrap();
        let of_key = seen.entry(key).or_default();
        if place.is_calm || !of_key.contains(&step) {
            of_key.push(step);
        }
    }
    assert!(seen.values().all(|of_key| *of_key == steps), "{seen:?}");
    for pool in pools {
        pool.stop().await;
    }
}

async fn batches_fill_or_linger(place: Place) {
    let queue = place.queue().backoff(MOMENT, MOMENT).await.unwrap();
    // Where copies may come, the last batch may never fill.
    let long = if place.is_calm { WAIT_TIMEOUT * 10 } else { MOMENT };
    for (count, linger) in [(20, long), (3, MOMENT)] {
        let (called, mut calls) = mpsc::unbounded_channel();
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let pool = tokio::spawn(queue.workers(1).until(stopped).run_batches(10, linger, move |batch| {
            let called = called.clone();
            async move {
                if batch.iter().any(|job| job.attempt() == 1) {
                    return Err("the whole batch comes again".into());
                }
                Ok(called.send(batch)?)
            }
        }));
        let sent: Vec<String> = numbers(count).iter().map(|number| format!("{number} of {count}")).collect();
        queue.publish_all(sent.clone()).await.unwrap();

        let mut missing: BTreeSet<String> = sent.into_iter().collect();
        while !missing.is_empty() {
            let batch = calls.recv().await.unwrap();
            assert!(batch.len() == 10 || (linger == MOMENT && batch.len() < 10), "{} messages", batch.len());
            missing.retain(|sent| batch.iter().all(|job| text(job) != *sent));
        }
        drop(stop);
        assert_eq!(pool.await.unwrap(), Ok(()));
    }
}

async fn a_rate_slows_a_pool(place: Place) {
    let queue = place.queue().await.unwrap();
    queue.publish_all(numbers(20)).await.unwrap();
    let began = Instant::now();
    let mut pool = Pool::accepting(queue.workers(20).rate(40));
    pool.until_all(&numbers(20)).await;
    // A lower bound, which a slow machine cannot break. Each new leader allows a new burst.
    assert!(!place.is_calm || began.elapsed() > Duration::from_millis(250));
    pool.stop().await;
}

async fn a_stop_waits_for_its_grace_only(place: Place) {
    let queue = place.queue().await.unwrap();
    queue.publish("slow").await.unwrap();
    let go = Arc::new(Semaphore::new(0));
    let wait = go.clone();
    let mut pool = Pool::start(queue.workers(1).grace(WAIT_TIMEOUT), move |_| {
        wait.clone().acquire_owned().map(|permit| Ok(permit.map(drop)?))
    });
    pool.next().await;
    pool.ask_to_stop();
    sleep(MOMENT * 3).await;
    go.add_permits(1);
    pool.stop().await;
    if place.is_calm {
        assert_eq!(queue.depth().await, Ok(0), "a handler that ends within the grace is acknowledged");
    }

    queue.publish("endless").await.unwrap();
    let mut pool = Pool::start(queue.workers(8).grace(MOMENT), |_| std::future::pending());
    pool.until_all(&["endless"]).await;
    pool.stop().await;
    let mut pool = Pool::start(queue.workers(8), |_| std::future::pending());
    pool.until_all(&["endless"]).await;
    pool.cancel().await;
    let mut pool = Pool::accepting(queue.workers(1));
    assert_eq!(pool.until_all(&["endless"]).await.last().map(Message::attempt), Some(1));
    pool.stop().await;
}

async fn bad_input_is_named(place: Place) {
    let is_invalid = |outcome: flotilla::Result<()>, word: &str| {
        assert!(matches!(&outcome, Err(Error::Invalid(why)) if why.contains(word)), "{word}: {outcome:?}");
    };
    for name in ["", ".dead", "two\nlines", &"n".repeat(251)] {
        is_invalid(place.flotilla.queue(name).await.map(drop), "name");
    }
    is_invalid(place.flotilla.queue("jobs.dead").ordered().await.map(drop), "without options");
    is_invalid(place.queue().capacity(0).await.map(drop), "capacity");
    is_invalid(place.queue().backoff(MOMENT * 2, MOMENT).await.map(drop), "retry-max");
    is_invalid(place.queue().dedup(Duration::ZERO).await.map(drop), "dedup");

    let queue = place.queue().await.unwrap();
    let other = place.queue().capacity(5).await;
    assert!(matches!(&other, Err(Error::Conflict(why)) if why.contains("x-max-length")), "{other:?}");

    is_invalid(queue.publish(vec![0; (16 << 20) + 1]).await, "payload");
    is_invalid(queue.publish(Message::default().with_id("i".repeat(256))).await, "id");
    is_invalid(queue.publish(Message::default().with_header("CC", "other")).await, "CC");
    is_invalid(queue.publish(Message::default().with_header("h".repeat(256), "")).await, "header");
    is_invalid(queue.publish(Message::default().with_header("h", "v".repeat(128 << 10))).await, "headers");
    is_invalid(queue.workers(0).run(async |_| Ok(())).await, "worker");
    is_invalid(queue.workers(1).rate(0).run(async |_| Ok(())).await, "rate");
    assert_eq!(queue.depth().await, Ok(0));
}
