//! A contender for a lock. It takes the lock with `SET NX PX` and a new token, renews it with `SET IFEQ` or `PEXPIRE`,
//! and then releases it with `DELEX IFEQ` or lets it expire. It does all that even if it has lost the lock meanwhile.

use rand::RngExt;

use crate::history::locks::{Lease, Lock};
use crate::plan::heal_time;
use crate::workload::now;
use crate::workload::streams::client::Client;

/// Stands for the key in a lease whose holder is not known.
const ANY_HOLDER: &str = "the lock that a PEXPIRE has renewed";

/// Ends once it has taken the lock after healing. It leaves that to expire, so the other contender needs the timer.
pub async fn contend(mut client: Client, lock: Lock) {
    let Lock { key, ttl_ms, .. } = lock;
    let history = client.history.clone();
    loop {
        client.pause(200..600).await;
        let token = history.borrow_mut().streams.locks.token();
        let sent = now();
        let Ok(reply) = client.call(&format!("SET {key} {token} NX PX {ttl_ms}")).await else { continue };
        if reply.texts() != ["OK"] {
            let _any_failure = read(&mut client, key).await;
            continue;
        }

        let place = history.borrow().streams.locks.leases.len();
        history.borrow_mut().streams.locks.leases.push(Lease::new(key, token, Some(ttl_ms), sent, now()));
        history.borrow_mut().count("lock taken");
        if now() >= heal_time() {
            return;
        }
        hold(&mut client, lock, token, place).await;
        client.vanish();
    }
}

/// `place` is that of the holder's lease in the history.
async fn hold(client: &mut Client, lock: Lock, token: usize, place: usize) {
    let Lock { key, ttl_ms, is_released } = lock;
    let history = client.history.clone();
    while now() < heal_time() && client.rng.random_bool(0.7) {
        let races_the_timer = client.rng.random_bool(0.2);
        client.pause(if races_the_timer { ttl_ms - 100..ttl_ms } else { ttl_ms / 4..ttl_ms * 3 / 4 }).await;

        let sent = now();
        match renew(client, lock, token).await {
            Ok(true) => {
                history.borrow_mut().streams.locks.leases[place].renewed = sent;
                history.borrow_mut().count("lock renewed");
            }
            Ok(false) => break,
            Err(_) => {}
        }
    }

    if is_released && client.rng.random_bool(0.6) {
        history.borrow_mut().streams.locks.leases[place].released = Some(now());
        let _released_or_not = client.call(&format!("DELEX {key} IFEQ {token}")).await;
    }
}

/// Returns whether the lock of this token is surely renewed. `PEXPIRE` renews the lock of whichever holder, so only a
/// later read can tell: a token that is gone never comes back.
async fn renew(client: &mut Client, lock: Lock, token: usize) -> Result<bool, String> {
    let Lock { key, ttl_ms, is_released } = lock;
    if client.rng.random_bool(0.5) {
        return Ok(client.call(&format!("SET {key} {token} IFEQ {token} PX {ttl_ms}")).await?.texts() == ["OK"]);
    }

    let sent = now();
    if client.call(&format!("PEXPIRE {key} {ttl_ms}")).await?.texts() != ["1"] {
        return Ok(false);
    }
    let renewed = Lease::new(ANY_HOLDER, 0, Some(ttl_ms), sent, now());
    let holder = read(client, key).await?;
    // The renewal has won over the timer, and nothing else deletes such a lock.
    if holder.is_none() && !is_released {
        client.history.borrow_mut().streams.locks.leases.push(Lease { missed: Some(now()), ..renewed });
    }
    Ok(holder == Some(token))
}

/// The token that the lock has.
async fn read(client: &mut Client, key: &'static str) -> Result<Option<usize>, String> {
    let asked = now();
    let reply = client.call(&format!("GET {key}")).await?;
    let holder: Option<usize> = reply.texts().first().map(|text| text.parse().expect("a lock's value is a token"));
    client.history.borrow_mut().streams.locks.note_read(key, asked, now(), |token| holder == Some(token));
    Ok(holder)
}
