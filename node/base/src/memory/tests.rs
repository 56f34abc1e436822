//! The rules of a share, as its holders see them.
use std::pin::pin;
use std::time::Duration;

use futures::{FutureExt, poll};
use tokio::task::unconstrained;
use tokio::time::{advance, timeout};

use super::*;

const MIB: usize = 1 << 20;

/// A budget with 64 MiB for requests.
fn memory() -> Memory {
    Memory::new(&Limits { request_memory_bytes: 64 * MIB, ..Limits::default() })
}

fn client(memory: &Memory) -> Account {
    memory.account(Share::Requests, Holder::Connection(1))
}

fn at_once<T>(future: impl Future<Output = T>) -> Option<T> {
    unconstrained(future).now_or_never()
}

/// Lets `clients` connections in turn take messages of `bytes` until each has to wait.
fn flood(memory: &Memory, clients: usize, bytes: usize) -> Vec<Charge> {
    let mut held = Vec::new();
    for _ in 0..clients {
        let account = client(memory);
        held.extend(std::iter::from_fn(|| at_once(account.take(bytes))));
    }
    held
}

fn used(memory: &Memory) -> usize {
    memory.usage(Share::Requests).used
}

#[tokio::test]
async fn one_connection_reads_ahead_into_a_part_of_the_share() {
    let memory = memory();
    let held = flood(&memory, 1, 10_000);
    assert!((3 * MIB..4 * MIB).contains(&used(&memory)));
    drop(held);
    assert_eq!(used(&memory), 0);
}

#[tokio::test]
async fn a_thousand_stalled_connections_leave_room_for_a_large_message() {
    let memory = memory();
    let _held = flood(&memory, 1_000, 10_000);
    assert!(client(&memory).try_take(4 * MIB).is_some());
}

#[tokio::test]
async fn small_requests_pass_large_ones_which_keep_their_order() {
    let memory = memory();
    let mut held = flood(&memory, 100, 4 * MIB);
    assert_eq!(used(&memory), 60 * MIB, "seven eighths, and the overdraft");

    let [first, second] = [client(&memory), client(&memory)];
    let mut first = pin!(first.take(4 * MIB));
    let mut second = pin!(second.take(4 * MIB));
    assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
    assert!(at_once(client(&memory).take(1_000)).is_some());

    held.remove(0);
    assert!(client(&memory).try_take(4 * MIB).is_none());
    assert!(poll!(&mut second).is_pending());
    assert!(poll!(&mut first).is_ready());
}

#[tokio::test]
async fn one_message_above_the_share_passes_and_delays_nobody() {
    let memory = memory();
    let oversized = at_once(client(&memory).take(100 * MIB)).unwrap();
    assert!(client(&memory).try_take(16 * MIB).is_some());

    let next = client(&memory);
    let mut next = pin!(next.take(100 * MIB));
    assert!(poll!(&mut next).is_pending());
    drop(oversized);
    assert!(poll!(&mut next).is_ready());
}

#[tokio::test]
async fn a_cancelled_wait_gives_its_grant_back() {
    let memory = memory();
    let oversized = at_once(client(&memory).take(100 * MIB)).unwrap();
    let account = client(&memory);
    let mut waiting = Box::pin(account.take(100 * MIB));
    assert!(poll!(&mut waiting).is_pending());

    drop(oversized);
    assert_eq!(account.held(), 100 * MIB);
    drop(waiting);
    assert_eq!(used(&memory), 0);
}

#[tokio::test]
async fn a_connection_beyond_its_part_continues_after_its_own_response() {
    let memory = memory();
    let account = client(&memory);
    let first = account.take(8 * MIB).await;
    let mut second = pin!(account.take(8 * MIB));
    assert!(poll!(&mut second).is_pending());
    drop(first);
    assert!(poll!(&mut second).is_ready());
}

#[tokio::test(start_paused = true)]
async fn slow_uploads_hold_half_of_the_share_and_all_finish() {
    let memory = memory();
    let mut uploads: Vec<_> = (0..20).map(|_| client(&memory).charge(0)).collect();
    let mut finished = 0;
    for _ in 0..400 {
        for upload in &mut uploads {
            at_once(upload.grow(MIB));
        }
        advance(Duration::from_secs(2)).await;
        assert!(client(&memory).try_take(16 * MIB).is_some());
        finished += uploads.extract_if(.., |upload| upload.bytes() == 16 * MIB).count();
    }
    assert_eq!(finished, 20);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_holder_is_displaced_only_while_another_waits() {
    let memory = memory();
    let frozen = client(&memory);
    let _held = frozen.take(100 * MIB).await;
    let minute = Duration::from_secs(60);
    assert!(timeout(minute, frozen.displaced()).await.is_err());

    let healthy = client(&memory);
    let mut waiting = pin!(healthy.take(100 * MIB));
    assert!(poll!(&mut waiting).is_pending());
    assert!(timeout(minute, frozen.displaced()).await.is_ok());
}

#[tokio::test]
async fn reads_get_less_as_stalled_readers_fill_the_share() {
    let memory = memory();
    let held: Vec<_> = (0..1_000).map(|_| at_once(client(&memory).take_some(50 * MIB)).unwrap()).collect();
    assert_eq!(held[0].bytes(), 4 * MIB);
    assert!(held[999].bytes() < 16 << 10);
    assert!(client(&memory).charge(0).try_cover(MIB));
}

#[tokio::test]
async fn a_read_that_is_repeated_keeps_the_overdraft_until_its_last_part_ends() {
    let memory = memory();
    let mut read = client(&memory).take_some(MIB).await;
    assert!(!read.try_cover(100 * MIB));
    read.retake(100 * MIB).await;
    let part = read.split(60 * MIB);
    drop(read);
    assert_eq!(used(&memory), 60 * MIB);
    assert!(at_once(client(&memory).take(100 * MIB)).is_none());

    drop(part);
    assert!(at_once(client(&memory).take(100 * MIB)).is_some());
}

fn log(memory: &Memory) -> Account {
    memory.account(Share::Appends, Holder::Log("orders".into()))
}

fn admit_all(account: &Account) -> Vec<Charge> {
    std::iter::from_fn(|| account.admit(MIB)).collect()
}

#[tokio::test(start_paused = true)]
async fn a_log_is_rejected_at_three_times_the_setting_and_leaves_room_for_others() {
    let memory = memory();
    let busy = log(&memory);
    let mut held = admit_all(&busy);
    assert_eq!(busy.held(), 3 * Limits::default().append_bytes);
    assert_eq!(admit_all(&log(&memory)).len(), 48);

    held.pop();
    assert!(busy.admit(500 * MIB).is_some(), "the size of the last append does not matter");
}

#[tokio::test(start_paused = true)]
async fn a_log_that_commits_nothing_is_held_to_its_part_until_it_commits_again() {
    let memory = memory();
    let offline = log(&memory);
    advance(10 * STUCK_TIMEOUT).await;
    let first = offline.admit(100 * MIB).unwrap();
    assert!(offline.admit(MIB).is_some(), "an idle log is not stuck");
    drop(first);

    let first = offline.admit(MIB).unwrap();
    advance(STUCK_TIMEOUT).await;
    let _held = admit_all(&offline);
    assert_eq!(offline.held(), 43 * MIB);
    assert_eq!(memory.usage(Share::Appends).holders[0].stalled_for, STUCK_TIMEOUT);

    drop(first);
    assert!(offline.admit(100 * MIB).is_some());
}

#[tokio::test]
async fn one_peer_fills_most_of_its_share_and_small_frames_pass_it() {
    let memory = Memory::new(&Limits { peer_append_bytes: 16 * MIB, ..Limits::default() });
    let [bulk, main] = [(); 2].map(|()| memory.account(Share::Replication, Holder::Node(model::NodeId(2))));
    let fill = |account: &Account, bytes| Vec::from_iter(std::iter::from_fn(|| at_once(account.take(bytes))));
    let _entries = fill(&bulk, MIB);
    let _small_entries = fill(&main, 4 << 10);
    assert_eq!([bulk.held(), main.held()], [12 * MIB, 3 * MIB]);
}

#[test]
fn the_room_of_an_account_is_what_it_can_take_at_once() {
    for share in Share::ALL {
        let account = memory().account(share, Holder::Connection(1));
        let _first = account.charge(MIB);
        assert!(account.try_take(account.room() + 4).is_none(), "{share:?}");
        assert!(account.try_take(account.room()).is_some(), "{share:?}");
    }
}

#[test]
fn usage_names_the_largest_holder_first() {
    let memory = memory();
    let _small = client(&memory).charge(10);
    let _large = memory.account(Share::Requests, Holder::Task("admin")).charge(20);
    let holders: Vec<_> = memory.usage(Share::Requests).holders.into_iter().map(|usage| usage.holder).collect();
    assert_eq!(holders, [Holder::Task("admin"), Holder::Connection(1)]);
}

#[tokio::test]
async fn lasting_charges_leave_room_for_responsive_holders_and_never_take_the_overdraft() {
    let memory = memory();
    let account = client(&memory);
    let fill = |is_responsive| Vec::from_iter(std::iter::from_fn(|| at_once(account.take_lasting(MIB, is_responsive))));
    let doubtful = fill(false);
    let responsive = fill(true);
    assert_eq!((doubtful.len(), responsive.len()), (48, 8));

    assert!(account.sibling().try_take_lasting(1 << 10, false).is_some());
    assert!(at_once(account.sibling().take_lasting(100 * MIB, true)).is_none());

    drop((doubtful, responsive));
    let largest = at_once(account.take_lasting(100 * MIB, false)).expect("the share is empty");
    assert_eq!(largest.bytes(), 100 * MIB);
    assert!(at_once(account.sibling().take_lasting(100 * MIB, true)).is_none());
}
