//! Connections that share meters, in paused time.
use std::net::IpAddr;

use futures::future::join_all;
use model::controller::quotas::{QuotaChange, QuotaEntity, QuotaName};
use model::controller::{Command, ControllerMachine};
use model::machine::{At, Out};
use model::named::Named;
use tokio::time::{sleep, timeout_at};

use super::Rate::Produce;
use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Makes this the only entry of the table.
fn put(meters: &Meters, entity: QuotaEntity, key: &str, value: Option<f64>) {
    let mut machine = ControllerMachine::new();
    let command = Command::SetQuotas(Named(vec![QuotaChange::new(entity, [(key, value)]).unwrap()]));
    machine.apply(At { index: 1, term: 1, leader_ts: 0 }, command, &mut Out::default());
    meters.follow(machine.image().quotas());
}

fn limit_ann(meters: &Meters, rate: Option<f64>) {
    put(meters, QuotaEntity::of_user("ann"), "producer_byte_rate", rate);
}

fn connect(meters: &Arc<Meters>, user: &str, client_id: &str) -> Throttle {
    let throttle = Throttle::new(meters.clone());
    throttle.set_user(Some(user));
    throttle.set_client_id(client_id);
    throttle
}

#[tokio::test(start_paused = true)]
async fn many_connections_share_the_rate_in_turns_beside_idle_ones() {
    let meters = Arc::<Meters>::default();
    limit_ann(&meters, Some(1_000.0));
    let start = Instant::now();
    let total = Mutex::new(0);
    let run = async |is_idle: bool| {
        let (throttle, mut turns) = (connect(&meters, "ann", ""), 0);
        let work = async {
            loop {
                // Protocols cancel their waits, and a reader learns the size of what it takes a little later.
                while timeout(SECOND / 3, throttle.wait(Produce)).await.is_err() {}
                sleep(Duration::from_millis(if is_idle { 500 } else { 2 })).await;
                if !is_idle {
                    throttle.spend(Produce, 500);
                    turns += 1;
                    *total.lock() += 500;
                    let allowed = 1_000 + start.elapsed().as_millis() + 2 * 500;
                    assert!(start.elapsed() < 15 * SECOND || *total.lock() <= allowed, "{total:?} of {allowed}");
                }
            }
        };
        let _never_ends = timeout_at(start + 100 * SECOND, work).await;
        turns
    };

    let turns: Vec<u32> = join_all((0..30).map(|number| run(number >= 20))).await;
    assert!(turns[..20].iter().all(|turns| (9..=11).contains(turns)), "{turns:?}");
    assert!(*total.lock() >= 99_000);
}

#[tokio::test(start_paused = true)]
async fn connections_that_have_stopped_asking_leave_the_burst_to_others() {
    let meters = Arc::<Meters>::default();
    limit_ann(&meters, Some(1_000.0));
    let active = connect(&meters, "ann", "");
    active.spend(Produce, 2_000);
    let idle = Vec::from_iter((0..100).map(|_| connect(&meters, "ann", "")));
    assert!(idle.iter().all(|throttle| !throttle.debt(Produce).is_zero()));

    sleep(4 * SECOND).await;
    active.spend(Produce, 900);
    assert_eq!(active.debt(Produce), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_debt_outlives_its_connection_and_follows_the_quota_at_once() {
    let meters = Arc::<Meters>::default();
    limit_ann(&meters, Some(1.0));
    assert_eq!(connect(&meters, "ann", "").spend(Produce, 3_601), 3_600 * SECOND);
    assert_eq!(connect(&meters, "bob", "").debt(Produce), Duration::ZERO);

    let again = connect(&meters, "ann", "other");
    let change_to = async |rate| {
        sleep(SECOND).await;
        limit_ann(&meters, rate);
    };
    tokio::join!(again.wait(Produce), change_to(Some(3_599.0)));
    assert_eq!(again.throttled().as_secs(), 2);

    again.spend(Produce, 1 << 30);
    tokio::join!(again.wait(Produce), again.wait(Produce), change_to(None));
    assert_eq!((again.throttled().as_secs(), again.rate(Produce)), (3, None));
}

#[tokio::test(start_paused = true)]
async fn a_default_gives_each_name_a_meter_until_there_are_too_many() {
    let meters = Arc::<Meters>::default();
    let entity = QuotaEntity { client_id: Some(QuotaName::Default), ..QuotaEntity::of_user("ann") };
    put(&meters, entity, "producer_byte_rate", Some(1.0));
    let spend = |number: usize| connect(&meters, "ann", &number.to_string()).spend(Produce, 2);
    assert!((0..=10_000).all(|number| spend(number) == SECOND));
    assert_eq!(spend(10_001), 3 * SECOND);

    sleep(10 * SECOND).await;
    assert_eq!([spend(10_002), spend(10_003)], [SECOND; 2], "rested meters make room");
}

#[tokio::test(start_paused = true)]
async fn an_address_gets_its_burst_and_few_waiting_connections() {
    let meters = Meters::default();
    let entity = QuotaEntity { ip: Some(QuotaName::Default), ..QuotaEntity::default() };
    put(&meters, entity, "connection_creation_rate", Some(10.0));
    let accept = |host: u8| meters.accept_delay(IpAddr::from([192, 0, 2, host]));

    let admitted: Vec<_> = (0..1_000).filter_map(|_| accept(1)).collect();
    assert_eq!((admitted.len(), admitted[10], admitted[20]), (21, Duration::ZERO, SECOND));
    assert_eq!(accept(2), Some(Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn a_refund_ends_the_wait_of_a_retry_and_does_not_raise_the_burst() {
    let meters = Arc::<Meters>::default();
    limit_ann(&meters, Some(1_000.0));
    let dropped = connect(&meters, "ann", "");
    let retry = connect(&meters, "ann", "");
    dropped.spend(Produce, 10_000);
    let refund = async {
        sleep(SECOND).await;
        dropped.refund(Produce, 10_000);
    };
    timeout(2 * SECOND, futures::future::join(retry.wait(Produce), refund)).await.unwrap();
    assert!(!retry.spend(Produce, 1_500).is_zero());
}
