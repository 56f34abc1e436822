//! What a write buffer charges, when it makes its protocol wait, and when it cuts its client off.
use std::future::pending;

use futures::FutureExt;
use node_base::config::Limits;
use node_base::memory::{Holder, Memory, Share};
use tokio::io::{AsyncReadExt, duplex, sink};
use tokio::time::sleep;

use super::*;
use crate::SharedPool;

const MIB: usize = 1 << 20;
const STALL: Duration = Duration::from_secs(10);

/// Returns a function that opens accounts in a share of so many mebibytes.
fn share(mebibytes: usize) -> impl Fn() -> Account {
    let memory = Memory::new(&Limits { request_memory_bytes: mebibytes * MIB, ..Limits::default() });
    move || memory.account(Share::Responses, Holder::Connection(1))
}

fn buffer(account: Account) -> WriteBuffer {
    WriteBuffer::new(account)
}

/// Returns how many of the mebibytes the buffer accepts.
fn fill(buffer: &WriteBuffer, mebibytes: usize) -> usize {
    (0..mebibytes).take_while(|_| buffer.put(|bytes| bytes.extend_from_slice(&vec![0; MIB]))).count()
}

async fn waits(future: impl Future) -> bool {
    timeout(STALL, future).await.is_err()
}

/// Lets the writer run into a socket that is full.
async fn freeze(buffer: &WriteBuffer) {
    buffer.put_line("PING");
    let (_client, mut socket) = duplex(1);
    assert!(waits(buffer.write_all(&mut socket, pending, pending)).await);
}

#[tokio::test(start_paused = true)]
async fn clients_that_do_not_read_share_the_memory_and_give_it_back() {
    let account = share(16);
    let [slow, gone, reading] = [(); 3].map(|()| WriteBuffer::closing(account()));
    freeze(&slow).await;
    freeze(&gone).await;
    assert_eq!([fill(&slow, 20), fill(&gone, 20), fill(&reading, 2)], [8, 3, 2]);

    assert!(matches!(slow.write_all(&mut sink(), pending, pending).await, Err(WriteError::Slow)));
    drop(gone);
    assert!(waits(reading.write_all(&mut sink(), pending, pending)).await);
    assert_eq!(account().free(), 16 * MIB);
}

#[tokio::test(start_paused = true)]
async fn frozen_clients_leave_room_for_the_backlog_of_a_client_that_still_reads() {
    let account = share(64);
    let [frozen, reading] = [(); 2].map(|()| WriteBuffer::closing(account()));
    let _others = account().charge(48 * MIB);
    freeze(&frozen).await;

    reading.put_line("PING");
    let (_client, mut socket) = duplex(1);
    assert!(timeout(FROZEN_TIMEOUT / 2, reading.write_all(&mut socket, pending, pending)).await.is_err());
    assert_eq!([fill(&frozen, 20), fill(&reading, 20)], [1, 5]);
}

#[tokio::test(start_paused = true)]
async fn a_crowded_share_delays_messages_that_can_wait_and_does_not_cut_their_client_off() {
    let account = share(16);
    let buffer = WriteBuffer::closing(account());
    freeze(&buffer).await;
    buffer.put_line(&".".repeat(2 * FREE_BYTES));
    assert!(!waits(buffer.wait_for_space()).await);

    let _others = account().charge(14 * MIB);
    assert!(waits(buffer.wait_for_space()).await);
    fill(&buffer, 1);
    buffer.note_paced();
    assert_eq!(fill(&buffer, 2), 1);
}

#[tokio::test(start_paused = true)]
async fn the_overdraft_lasts_until_its_message_is_written() {
    let account = share(1);
    let buffer = buffer(account());
    let charge = buffer.account().take(2 * MIB).await;
    fill(&buffer, 2);
    buffer.adopt(charge);
    assert!(account().take(2 * MIB).now_or_never().is_none());
    assert!(!waits(account().take(1_000)).await);

    assert!(waits(buffer.write_all(&mut sink(), pending, pending)).await);
    assert!(!waits(account().take(2 * MIB)).await);
}

#[test]
fn only_a_long_wait_writes_to_find_its_client() {
    let buffer = buffer(share(4)());
    assert!([1_u8, 60].into_iter().all(|s| buffer.probe(Duration::from_secs(s.into()), |bytes| bytes.push(s))));
    assert_eq!(buffer.take_queued().0, [60]);
    buffer.close();
    assert!(!buffer.probe(Duration::ZERO, |_| {}));
}

#[tokio::test(start_paused = true)]
async fn held_pushes_follow_the_reply_and_count_towards_the_backlog() {
    let buffer = buffer(share(4)());
    let push = |bytes: usize| buffer.push(|out| out.extend(vec![b'.'; bytes]), None);
    push(1);
    buffer.hold_pushes();
    buffer.put_line("begin");
    push(2);
    buffer.put_line("end");
    buffer.release_pushes();
    push(1);
    assert_eq!(buffer.take_queued().0, b".beginend...");

    buffer.hold_pushes();
    push(5 << 20);
    assert!(waits(buffer.write_all(&mut sink(), pending, pending)).await);
    push(1);
    assert!(matches!(buffer.write_all(&mut sink(), pending, pending).await, Err(WriteError::Slow)));
}

#[tokio::test(start_paused = true)]
async fn a_large_push_is_kept_once_and_only_who_leaves_the_oldest_unread_is_cut_off() {
    let account = share(8);
    let pool = SharedPool::new(account());
    let [slow, readers @ ..] = [(); 9].map(|()| buffer(account()));
    slow.push(|out| out.push(b'>'), Some(&pool.share(vec![0; 2 << 20])));

    let body = Vec::from_iter((0..3 << 20).map(|place: u32| (place % 251) as u8));
    let shared = pool.share(body.clone());
    for reader in &readers {
        reader.push(|out| out.push(b'1'), Some(&shared));
        reader.hold_pushes();
        reader.push(|out| out.push(b'2'), Some(&shared));
        reader.put_line("reply");
        reader.release_pushes();
        reader.put_line("end");
        reader.close();
    }
    assert_eq!(account().free(), 5 * MIB);

    let wanted: [&[u8]; 5] = [b"1", &body, b"reply2", &body, b"end"];
    for reader in readers {
        let mut written: Vec<u8> = Vec::new();
        reader.write_all(&mut written, pending, pending).await.unwrap();
        assert!(written == wanted.concat());
    }
    assert!(matches!(slow.write_all(&mut sink(), pending, pending).await, Err(WriteError::Slow)));
}

#[tokio::test(start_paused = true)]
async fn a_client_with_unread_replies_waits_until_another_has_caught_up() {
    let account = share(6);
    let [first, second, small] = [(); 3].map(|()| buffer(account()));
    fill(&first, 1);
    assert!(waits(first.wait_for_reader(false)).await);
    assert!(!waits(first.wait_for_reader(true)).await);
    fill(&second, 1);
    assert!(waits(second.wait_for_reader(true)).await);
    small.put_line("OK");
    assert!(!waits(small.wait_for_reader(true)).await);

    assert!(waits(first.write_all(&mut sink(), pending, pending)).await);
    assert!(!waits(second.wait_for_reader(true)).await);
}

#[tokio::test(start_paused = true)]
async fn a_message_is_sent_once_the_socket_has_its_first_byte() {
    let buffer = buffer(share(4)());
    let (_client, mut server) = duplex(4);
    let positions = ["one", "two", "three"].map(|message| {
        let position = buffer.position();
        buffer.put_line(message);
        position
    });
    assert!(waits(buffer.write_all(&mut server, pending, pending)).await);
    assert_eq!(positions.map(|position| buffer.has_sent(position)), [true, true, false]);
    assert_eq!(buffer.position(), 11);
}

#[tokio::test(start_paused = true)]
async fn each_step_that_a_client_reads_restarts_the_timeout() {
    let buffer = buffer(share(4)());
    let (mut client, mut server) = duplex(1 << 10);
    let began = Instant::now();
    fill(&buffer, 1);
    let reads_one_step = async {
        buffer.wait_for_space().await;
        sleep(STALL / 2).await;
        client.read_exact(&mut vec![0; STEP_BYTES]).await.unwrap();
        buffer.cut_off().await;
    };

    let ((), written) = tokio::join!(reads_one_step, buffer.write_all(&mut server, || sleep(STALL), pending));
    assert!(matches!(written, Err(WriteError::Slow)));
    assert_eq!((began.elapsed().as_secs(), fill(&buffer, 1)), (15, 0));
}
