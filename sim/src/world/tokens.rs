//! A run of its own, in which a node checks logins by token, before and after it restarts while the issuers are down.
//! The promise `tokens_checked`: exactly the valid tokens log in, and a login ends with its last token.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, ensure};
use model::controller::security::{SecurityChange, Update, UserChange};
use node_cluster::access::{Access, AccessError, Caller, PasswordSource, Principal};
use node_services::handles::NodeHandles;
use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::World;
use crate::cluster::View;
use crate::history::History;
use crate::issuers::{AUDIENCE, PEOPLE, PODS, SimIssuers, Token};
use crate::panics;
use crate::plan::NODES;
use crate::schedule::Schedule;
use crate::workload::SharedHistory;

const USER: &str = "billing";
const SUBJECT: &str = "system:serviceaccount:shop:billing";
/// How long a node accepts a token after its expiry.
const LEEWAY_MS: i64 = 30_000;

/// Runs the logins of `seed`, writes them into `history` and checks them.
pub fn run(seed: u64, history: History) -> History {
    let history: SharedHistory = Rc::new(RefCell::new(history));
    panics::watch();
    let mut world = World::new(seed, &Schedule::default(), history.clone());
    if let Err(failure) = check_across_restart(&mut world) {
        world.violate(failure);
    }
    drop(world);
    history.take()
}

fn check_across_restart(world: &mut World) -> Result<(), String> {
    let issuers = SimIssuers::default();
    for node in 1..=NODES {
        // A process reads its settings at its start.
        world.machine(node).kill();
        world.machine(node).trust(&issuers);
        world.machine(node).start();
    }
    let node = world.rng.random_range(1..=NODES);
    check_node(world, node)?;

    world.tell(format!("node {node} restarts while the issuers are down"));
    issuers.stop();
    world.machine(node).kill();
    world.pass(Duration::from_secs(1))?;
    world.machine(node).start();
    check_node(world, node)
}

fn check_node(world: &mut World, node: u32) -> Result<(), String> {
    world.wait_until("the nodes are ready", |world| {
        world.views().iter().filter(|view| view.node <= NODES).all(View::is_ready)
    })?;

    let handles = world.machine(node).view().handles.expect("a ready node runs");
    let outcome: Arc<OnceLock<Result<(), String>>> = Arc::default();
    let report = outcome.clone();
    world.machine(node).spawn(async move {
        let checked = Box::pin(check_logins(&handles)).await;
        let _set_once = report.set(checked.map_err(|error| format!("tokens_checked: node {node}: {error:#}")));
    });
    world.wait_until("the logins are checked", |_| outcome.get().is_some())?;
    outcome.get().cloned().expect("the wait has ended")
}

async fn check_logins(handles: &NodeHandles) -> anyhow::Result<()> {
    let access = &handles.access;
    let binding = Update::Set(access.tokens().binding(PODS, SUBJECT)?);
    let change = SecurityChange::PutUser(UserChange { name: USER.to_owned(), binding, ..UserChange::default() });
    while handles.cluster.security().secure_one(&Caller::owner(), change.clone()).await.is_err() {
        sleep(Duration::from_millis(100)).await;
    }

    let valid = accepted_for(access, 60_000);
    for invalid in [
        accepted_for(access, -1_000),
        Token { audience: "another service", ..valid },
        Token { signer: PEOPLE, ..valid },
        Token { subject: USER, ..valid },
    ] {
        ensure!(log_in(access, invalid).await.is_err(), "{invalid:?} is accepted");
    }

    let principal = log_in(access, accepted_for(access, 2_000)).await.context("a valid token is rejected")?;
    ensure!(principal.name() == USER, "a token logs in as {principal}");
    let caller = stranger().as_principal(principal);
    let consumer = caller.clone();
    let renewed = log_in(access, accepted_for(access, 5_000)).await.context("a renewal is rejected")?;
    access.tokens().renew(&caller, &renewed)?;

    let early = timeout(Duration::from_millis(3_500), access.revoked(|| access.admits(&consumer))).await;
    ensure!(early.is_err(), "a renewed login ends with its first token");
    let ended = timeout(Duration::from_secs(3), access.revoked(|| access.admits(&consumer))).await;
    ensure!(matches!(ended, Ok(AccessError::Expired)), "an idle login outlasts its token");
    Ok(())
}

/// The token's time is rounded down to whole seconds.
fn accepted_for(access: &Access, time_ms: i64) -> Token {
    let expires_ms = access.clock().wall_ms() + time_ms - LEEWAY_MS;
    Token { signer: PODS, audience: AUDIENCE, subject: SUBJECT, expires_ms }
}

fn stranger() -> Caller {
    let mut caller = Caller::owner().as_principal(Principal::Anonymous);
    caller.protocol.listener = "kafka";
    caller
}

async fn log_in(access: &Access, token: Token) -> Result<Principal, AccessError> {
    access.log_in(&stranger(), USER.as_bytes(), token.encode().as_bytes(), PasswordSource::Users).await
}
