//! What may happen to a record while a member holds it: it leaves the log, its leader goes, or an operator seeks.
use model::partition::{MovedBatch, Relocation};
use model::record::NO_HORIZON;
use model::stream::WantedId;
use node_delivery::{NewEntry, TrimRequest, TrimStrategy};
use wire::kafka::batch::Batch;

use super::*;

async fn release(session: &ShareSession, partition: PartitionRef, first: i64, last: i64) {
    let acknowledgements = vec![Acknowledgement { first, last, verdict: LeaseVerdict::Release { delay_ms: 0 } }];
    let request = PartitionRequest { partition, acknowledgements, is_fetched: false };
    assert_eq!(respond(session, vec![request]).await.acknowledged, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn what_compaction_drops_is_not_delivered_again_and_the_rest_keeps_its_count() {
    let scene = Scene::new().await;
    let session = scene.started().await;
    let now_ms = scene.handles.clock().wall_ms();
    let mut batch = BatchBuilder::new(Compression::None);
    for _ in 0..4 {
        batch.push(now_ms, Some(b"key"), Some(b"job"));
    }
    let mut batch = batch.build().unwrap();
    let append = AppendRequest { partition: JOBS, batches: vec![batch.clone()], begin: None, timeout: WAIT_TIMEOUT };
    scene.handles.log.append(append).await.unwrap();
    assert_eq!(acquire(&session, JOBS).await.len(), 4);
    for _ in 4..6 {
        scene.append(JOBS).await;
    }

    let bytes = Batch::take(&mut batch).unwrap().thin(0, 1, 1 << 20, |record| record.offset % 2 == 0).unwrap().unwrap();
    let relocation =
        Relocation { after: 0, from: 0, to: 5, batches: vec![MovedBatch { bytes, horizon_ms: NO_HORIZON }] };
    let raft = scene.handles.router.raft(scene.cursor().stream.group()).unwrap();
    let proposed = raft.propose(vec![relocation.payload(now_ms)]).await.remove(0).unwrap();
    assert!(matches!(proposed.reply, model::Reply::Relocated(true)));

    release(&session, JOBS, 0, 3).await;
    assert_eq!(acquire(&session, JOBS).await, [(0, 2), (2, 2), (5, 1)]);
    assert_eq!(scene.offsets().await, [ShareOffset { start: 0, lag: 3 }]);
    scene.node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn removed_and_trimmed_records_are_not_delivered_and_keep_no_lock() {
    let scene = Scene::new().await;
    let (queues, owner) = (&scene.handles.queues, Caller::owner());
    scene.configure("share.auto.offset.reset", "earliest").await;
    queues.streams().create(&owner, "events").await.unwrap();
    let stream = queues.streams().get("events").unwrap().unwrap();
    let events = PartitionRef { topic: stream.queue().topic, ..JOBS };
    let delivery = queues.delivery();
    let streams = delivery.streams();

    let entry =
        NewEntry { writer: &owner, key: None, value: Some(b"job"), headers: &[], id: WantedId::Next, once: None };
    let mut ids = Vec::new();
    for _ in 0..5 {
        ids.push(streams.append(&Permit::node(stream.clone()), &entry).unwrap().await.unwrap().id);
    }
    assert_eq!(streams.remove(&Permit::node(stream.clone()), &[ids[2]]).await, Ok(1));
    let session = scene.session();
    assert_eq!(acquire(&session, events).await, [(0, 1), (1, 1), (3, 1), (4, 1)]);

    assert_eq!(streams.remove(&Permit::node(stream.clone()), &[ids[3]]).await, Ok(1));
    let trim = TrimRequest { keep: TrimStrategy::From(ids[1]), as_of: None, block: 1, limit: None };
    assert_eq!(streams.trim(&Permit::node(stream.clone()), trim).await, Ok(1));
    release(&session, events, 0, 4).await;
    assert_eq!(acquire(&session, events).await, [(1, 2), (4, 2)]);
    assert_eq!(delivery.consumers().describe_cursor(&Permit::node(stream.cursor(GROUP))).await.unwrap().pending, 2);
    scene.node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_recalls_a_last_delivery_although_no_member_returns() {
    let disk = SimDisk::new(1);
    let scene = Scene::on(disk.clone()).await;
    scene.configure("share.delivery.count.limit", "2").await;
    let session = scene.started().await;
    scene.append(JOBS).await;
    assert_eq!(acquire(&session, JOBS).await, [(0, 1)]);
    release(&session, JOBS, 0, 0).await;
    assert_eq!(acquire(&session, JOBS).await, [(0, 2)]);
    let lock = Duration::from_millis(session.lock_ms().unsigned_abs());
    let Scene { node, handles } = scene;
    drop((session, handles));
    node.stop().await;

    let scene = Scene::of(serving(disk).await);
    settle().await;
    assert_eq!(scene.view().await.unwrap().consumers, 0);
    sleep(2 * lock).await;
    assert_eq!(acquire(&scene.session(), JOBS).await, [(0, 2)]);
    scene.node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_seek_gives_a_held_record_to_a_second_member() {
    let scene = Scene::new().await;
    let session = scene.started().await;
    scene.append(JOBS).await;
    assert_eq!(acquire(&session, JOBS).await, [(0, 1)]);

    let cursor = Permit::node(scene.cursor());
    assert!(scene.handles.queues.delivery().consumers().seek_cursor(&cursor, CursorStart::Offset(0)).await.is_err());
    assert_eq!(acquire(&scene.session(), JOBS).await, []);
    scene.node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_last_delivery_shares_no_response_with_another_partition() {
    let scene = Scene::new().await;
    let other = PartitionRef { topic: TopicId([8; 16]), ..JOBS };
    scene.create_topic("refunds", other.topic).await;
    scene.configure("share.delivery.count.limit", "2").await;
    let session = scene.started().await;
    assert_eq!(acquire(&session, other).await, []);
    scene.append(JOBS).await;
    assert_eq!(acquire(&session, JOBS).await, [(0, 1)]);
    release(&session, JOBS, 0, 0).await;

    let caller = Caller::owner();
    for order in [[other, JOBS], [JOBS, other]] {
        scene.append(other).await;
        let mut fetch = session.fetch(&caller, order.map(fetched).concat());
        fetch.acquire(LIMIT).await;
        let (responses, handover) = fetch.finish();
        handover.note_sent();
        let counts: Vec<usize> = responses.into_iter().map(|response| response.acquired.unwrap().count()).collect();
        assert_eq!(counts, [1, 0], "only the first of {order:?}");
        settle().await;
    }
    assert_eq!(acquire(&session, other).await, [(1, 1)]);
    scene.node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn while_a_partition_opens_another_acknowledges_but_locks_nothing() {
    let scene = Scene::new().await;
    let other = PartitionRef { topic: TopicId([8; 16]), ..JOBS };
    scene.create_topic("refunds", other.topic).await;
    let session = scene.started().await;
    scene.append(JOBS).await;
    assert_eq!(acquire(&session, JOBS).await, [(0, 1)]);
    scene.append(JOBS).await;

    scene.handles.router.remove(scene.handles.groups.shard(GROUP).unwrap());
    let mut partitions = [JOBS, other].map(fetched).concat();
    partitions[0].acknowledgements.push(Acknowledgement { first: 0, last: 0, verdict: LeaseVerdict::Accept });
    let meanwhile = async {
        sleep(Duration::from_secs(1)).await;
        scene.view().await.unwrap()
    };
    let (response, view) = tokio::join!(respond(&session, partitions), meanwhile);
    assert_eq!((view.pending, view.unread), (0, 1));
    assert_eq!((response.acknowledged, response.acquired.unwrap().count()), (Ok(()), 1));
    scene.node.kill().await;
}
