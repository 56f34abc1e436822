//! A node that has evicted transactional ids and expired an idempotent producer. An eviction needs 50,000 ids, which
//! every test would have to read if the three nodes had them. An expiry needs a cluster-wide setting and a later clock.

use std::sync::PoisonError;

use harness::{Servers, clock};

use crate::set::{Open, SETTINGS, Set, today};
use crate::{ONE_AT_A_TIME, READY_WITHIN};

/// More than the lowest `producer.id.expiration.ms`, which is 15 minutes.
const EXPIRED_SECONDS: i64 = 1_000;
const FREQUENT_CHECKS: &str = "storage.retention_check=200ms";

#[test]
fn evicted_ids_and_expired_producers_stay_forgotten() {
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let sets = Set::all("expiry");
    assert!(!sets.is_empty(), "no node is stored");
    for set in sets {
        Open::unpack(Servers::new(1, SETTINGS), &set.archive(), set.day()).run("expiry.py", &["go_on"]);
    }
}

/// Returns the killed node.
pub fn fill() -> Servers {
    let servers = Servers::new(1, &[SETTINGS, &[FREQUENT_CHECKS]].concat());
    let mut open = Open::start(servers, today() - EXPIRED_SECONDS);
    open.run("expiry.py", &["begin"]);
    open.servers.node(1).terminate();

    clock::turn(&mut open.servers, &[1], 0);
    open.servers.start(1);
    open.servers.ready_within(READY_WITHIN);
    open.run("expiry.py", &["later"]);
    open.servers.node(1).kill();
    open.servers
}
