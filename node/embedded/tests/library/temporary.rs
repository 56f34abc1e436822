//! The throw-away broker, and what only a client on a socket meets: URLs, logins, TLS and operators.

use std::process::Command;

use flotilla::{Error, Flotilla, Message, Reject, Temporary};

use crate::suite;
use crate::support::{MOMENT, Pool, command, drain, soon, text};

const USERS: &str = "amqp.users = ['ann:p@ss']";
const TOKEN: &str = "the token of this test, long enough";

#[tokio::test]
#[ignore = "test-long: slow"]
async fn the_suite_passes_on_a_temporary_broker() {
    let broker = Temporary::start().await.unwrap();
    let flotilla = Flotilla::connect(broker.amqp()).await.unwrap();
    assert_eq!(suite::failures(&flotilla, 0, true).await, [""; 0]);
    flotilla.close().await.unwrap();
}

#[tokio::test]
async fn a_pool_that_stops_costs_no_attempt_under_a_delivery_limit() {
    let broker = Temporary::start().await.unwrap();
    let jobs = Flotilla::connect(broker.amqp()).await.unwrap().queue("jobs").await.unwrap();
    command(broker.admin(), &["policy", "set", "limit", "^jobs$", "delivery-limit=5"]);
    jobs.publish_all(["running", "waiting"]).await.unwrap();

    let mut pool = Pool::start(jobs.workers(1).grace(MOMENT), |_| std::future::pending());
    pool.next().await;
    pool.stop().await;

    let mut pool = Pool::accepting(jobs.workers(1));
    assert_eq!([pool.next().await.attempt(), pool.next().await.attempt()], [1, 1]);
    pool.stop().await;
}

/// The test's only thread is blocked while kcat runs.
#[tokio::test]
async fn a_temporary_broker_serves_kafka_clients_until_it_is_dropped() {
    let broker = Temporary::start().await.unwrap();
    let jobs = Flotilla::connect(broker.amqp()).await.unwrap().queue("jobs").await.unwrap();
    let kcat = |words: &[&str], input| {
        let output =
            harness::feed(Command::new("timeout").args(["60", "kcat", "-b", broker.kafka()]).args(words), input);
        String::from_utf8(output.stdout).unwrap()
    };
    kcat(&["-P", "-t", "jobs"], "from kafka\n");
    assert_eq!(
        kcat(&["-G", "readers", "-X", "auto.offset.reset=earliest", "-c", "1", "-q", "jobs"], ""),
        "from kafka\n"
    );
    assert_eq!(drain(&jobs, &["from kafka"]).await, ["from kafka"]);
    assert_eq!(harness::http::ask(broker.admin().parse().unwrap(), "/readyz").0, 200);

    let pool = Pool::accepting(jobs.workers(1));
    drop(broker);
    let late = jobs.publish_within("late", std::time::Duration::ZERO).await;
    assert!(matches!(late, Err(Error::Unconfirmed(_))), "{late:?}");
    pool.stop().await;
}

#[tokio::test]
async fn a_cluster_that_goes_away_ends_the_handlers_of_an_ordered_queue_and_is_waited_for() {
    let directory = tempfile::tempdir().unwrap();
    let address = format!("127.0.0.1:{}", harness::free_ports(1));
    let settings = format!("listeners.amqp = '{address}'");
    let cluster = Flotilla::open_with(&directory, &settings).await.unwrap();
    let flotilla = Flotilla::connect(&format!("amqp://{address}")).await.unwrap();
    let jobs = flotilla.queue("jobs").ordered().await.unwrap();
    let of_ann = |step: &str| Message::from(step).with_key("ann");
    jobs.publish_all(["order", "pay"].map(of_ann)).await.unwrap();

    // The first call of the handler never returns.
    let (alive, cancelled) = tokio::sync::oneshot::channel::<()>();
    let alive = parking_lot::Mutex::new(Some(alive));
    let mut pool = Pool::start(jobs.workers(2), move |_| {
        let alive = alive.lock().take();
        async move {
            if let Some(mut alive) = alive {
                alive.closed().await;
            }
            Ok(())
        }
    });
    pool.next().await;
    drop(cluster);
    assert!(soon(cancelled).await.is_err());

    let patient = jobs.clone();
    let publishing = tokio::spawn(async move { patient.publish(of_ann("ship")).await });
    let hasty = jobs.publish_within(of_ann("cancel"), MOMENT).await;
    assert!(matches!(hasty, Err(Error::Unconfirmed(_))), "{hasty:?}");

    let _cluster = Flotilla::open_with(&directory, &settings).await.unwrap();
    assert_eq!(soon(publishing).await.unwrap(), Ok(()));
    let calls = pool.until_all(&["ship"]).await;
    assert_eq!(calls.iter().map(text).collect::<Vec<_>>(), ["order", "pay", "ship"]);
    assert_eq!(calls[0].attempt(), 1);
    pool.stop().await;
}

#[tokio::test]
async fn a_wrong_url_is_rejected_without_its_password() {
    for url in [
        "",
        "127.0.0.1:0",
        "http://ann:s3cret@127.0.0.1:0",
        "amqp://",
        "amqp://ann:s3cret@127.0.0.1:0,",
        "amqp://ann:s3cret@127.0.0.1:port",
        "amqp://ann:s3cret/x@127.0.0.1:0",
        "amqp://s3cret@127.0.0.1:0",
        "amqp://127.0.0.1:0,amqp://127.0.0.1:0",
        "amqp://ann:s3cret@127.0.0.1:0?heartbeat=5",
        "amqps://ann:s3cret@127.0.0.1:0",
    ] {
        let refused = Flotilla::connect(url).await;
        assert!(matches!(&refused, Err(Error::Invalid(why)) if !why.contains("s3cret")), "{url}: {refused:?}");
    }
}

#[tokio::test]
async fn a_login_and_a_certificate_are_checked() {
    let home = tempfile::tempdir().unwrap();
    let ca = home.path().join("ca.pem");
    let other_ca = home.path().join("other.pem");
    let port = harness::free_ports(2);
    let [admin, address] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
    let settings = format!("admin.token = '{TOKEN}'\n{USERS}\n[listeners]\nadmin = '{admin}'\namqp = '{address}'");
    let host = Flotilla::open_with(home.path().join("data"), &settings).await.unwrap();

    let token = home.path().join("token");
    std::fs::write(&token, TOKEN).unwrap();
    let tls = |verb| command(&admin, &["tls", verb, "--token-file", token.to_str().unwrap()]);
    tls("init");
    std::fs::write(&ca, tls("ca")).unwrap();
    let mut openssl = Command::new("openssl");
    openssl.args(["req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=other", "-keyout", "key", "-out"]);
    assert!(openssl.arg(&other_ca).current_dir(&home).output().unwrap().status.success());

    for url in [
        format!("amqp://{address}"),
        format!("amqp://ann:p%40ss@{address}/elsewhere"),
        format!("amqps://ann:p%40ss@{address}?cacertfile={}", other_ca.display()),
    ] {
        let refused = Flotilla::connect(&url).await;
        assert!(matches!(refused, Err(Error::Refused(_))), "{url}: {refused:?}");
    }

    let flotilla = Flotilla::connect(&format!("amqps://ann:p%40ss@{address}?cacertfile={}", ca.display())).await;
    let long = "long ".repeat(30_000);
    flotilla.unwrap().queue("jobs").await.unwrap().publish(long.clone()).await.unwrap();
    // The host of the node needs no login.
    drain(&host.queue("jobs").await.unwrap(), &[long]).await;
}

#[tokio::test]
async fn a_deleted_queue_is_missing_and_a_deleted_dead_letter_queue_returns() {
    let broker = Temporary::start().await.unwrap();
    let flotilla = Flotilla::connect(broker.amqp()).await.unwrap();
    let jobs = flotilla.queue("jobs").await.unwrap();
    let mut pool = Pool::start(jobs.workers(1), async |_| Err(Reject::new("nonsense").into()));

    command(broker.admin(), &["queue", "delete", "jobs.dead"]);
    jobs.publish("poison").await.unwrap();
    pool.next().await;
    soon(async {
        while !flotilla.metrics().await.contains("{queue=\"jobs\",outcome=\"dead\"} 1") {
            tokio::time::sleep(MOMENT).await;
        }
    })
    .await;
    drain(&flotilla.queue("jobs.dead").await.unwrap(), &["poison"]).await;

    command(broker.admin(), &["queue", "delete", "jobs"]);
    let missing = Err(Error::Missing("jobs".to_owned()));
    assert_eq!(jobs.publish("lost").await, missing);
    assert_eq!(jobs.depth().await.map(drop), missing);
    assert_eq!(pool.ended().await, missing);

    flotilla.queue("jobs").await.unwrap();
    assert_eq!(jobs.publish("found").await, Ok(()));
}
