//! Loads a prepared copy into a new Redis stream amid the faults, step by step as `flotilla restore --topic` does.
//! S21 RestoredWhole: a load that has begun can be ended, and then the stream has the copy's entries, ids and pending
//! entries. With an odd seed it is a JetStream stream, whose index of subjects must have them too.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use model::command::{Payload, Tag};
use model::controller::topology::{DEFAULT_VHOST, SubjectStream};
use model::cursor::ackset::Ranges;
use model::named::Named;
use model::partition::PartitionMachine;
use model::stream::{self, Change, Command, Id, Outline, Position, Rules, Start, StreamLimits, Take};
use model::{At, Out};
use node_cluster::access::Caller;
use node_delivery::LoadStep;
use node_queues::{RestoreRequest, RestoredStream, StreamDeclaration};
use node_services::handles::NodeHandles;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use storage::codec;
use tokio::time::{sleep, timeout};
use wire::compression::Compression;
use wire::kafka::batch::{Batch, BatchBuilder};

use super::client::{self, Client};
use super::{GIVE_UP, PADDING_BYTES, writing_end};
use crate::operator::ServiceCalls;
use crate::plan::{BEGIN_MS, NODES};
use crate::workload::{SharedHistory, admin, now, subjects};

const GROUP: &str = "workers";
/// The copy's records. The first two are trimmed, and the one at `REMOVED` is deleted.
const RECORDS: i64 = 24;
const REMOVED: i64 = 7;
const PENDING: [i64; 2] = [2, 3];
const TIME_MS: i64 = 1_000;

pub async fn run(seed: u64, calls: ServiceCalls, history: SharedHistory) {
    let mut client = Client::new(history.clone(), SmallRng::seed_from_u64(seed ^ 0x10AD));
    let (copy, batches) = prepare();
    let has_subjects = seed % 2 == 1;
    sleep(Duration::from_millis(BEGIN_MS).saturating_sub(now())).await;

    // An attempt with an unknown outcome may leave a stream, so each has a name of its own.
    let mut name = String::new();
    for attempt in 0.. {
        name = format!("restored-{attempt}");
        let (name, outline) = (name.clone(), copy.outline());
        if calls.succeeds(move |handles| begin(handles, name, outline, has_subjects).boxed()).await {
            break;
        }
        if now() >= writing_end() {
            return;
        }
        client.pause(1_000..3_000).await;
    }

    let loading = async {
        admin::configure_topic(NODES, &name, &[("segment.bytes", "4096".to_owned())]).await;
        let records = batches.chunks(3).map(|some| LoadStep::Records(some.to_vec()));
        for step in records.chain([LoadStep::End(copy.contents())]) {
            client.pause(if now() < writing_end() { 200..2_000 } else { 1..20 }).await;
            let sending = || {
                let (name, bytes) = (name.clone(), codec::encode(&step));
                calls.succeeds(move |handles| send(handles, name, bytes).boxed())
            };
            while !sending().await {
                client.pause(100..300).await;
            }
        }
        read(&mut client, &name).await
    };
    let found = timeout(GIVE_UP.saturating_sub(now()), Box::pin(loading)).await;

    let present = (0..RECORDS).filter(|offset| copy.stream().has(*offset, copy.extent()));
    let entries: Vec<_> = present.map(|offset| (position(&copy, offset).id, offset as usize)).collect();
    let expected = (entries, PENDING.map(|offset| position(&copy, offset).id).to_vec());
    if found.as_ref() == Ok(&expected) {
        history.borrow_mut().count("stream restored");
    } else {
        history.borrow_mut().violate(now(), format!("S21 RestoredWhole: {name} has {found:?}, not {expected:?}"));
    }

    let mut rng = SmallRng::seed_from_u64(seed);
    while has_subjects && now() < writing_end() {
        client.pause(500..1_500).await;
        subjects::compare(&calls, &history, &name, &mut rng).await;
    }
}

/// The copy's machine, and its batches from the log start on.
fn prepare() -> (PartitionMachine, Vec<Vec<u8>>) {
    let mut copy = PartitionMachine::new();
    apply(&mut copy, Command::Begin);
    let mut batches = Vec::new();
    for offset in 0..RECORDS {
        let number = offset.to_string();
        let fields: [(&[u8], Option<&[u8]>); 2] =
            [(b"number", Some(number.as_bytes())), (b"padding", Some(&[b'x'; PADDING_BYTES]))];
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push_with_headers(TIME_MS + offset, None, None, &fields);
        let mut bytes = builder.build().expect("the batch has a record");

        copy.apply(next_entry(&copy), &Payload::append(TIME_MS, vec![bytes.clone()]), &mut Out::default());
        batches.push(Batch::take(&mut bytes).expect("the batch is whole").placed(offset, 1).to_vec());
    }

    let removed = position(&copy, REMOVED);
    apply(&mut copy, Command::Trim { before: 2 });
    apply(&mut copy, Command::Remove(vec![removed]));
    let start = Start { offset: 2, after: Id::ZERO, read: None };
    apply(&mut copy, Command::Open { name: GROUP.to_owned(), token: 1, start, rules: Named(Rules::default()) });
    let (group, _) = copy.stream().cursor(GROUP).expect("the group is open");
    let messages = PENDING.map(|offset| position(&copy, offset)).to_vec();
    let take = Take { consumer: "ann".to_owned(), token: 2, skipped: Ranges::default(), messages };
    apply(&mut copy, Command::Change(group, Change::Take(take)));
    (copy, batches.split_off(2))
}

fn next_entry(copy: &PartitionMachine) -> At {
    At { index: copy.applied().0 + 1, term: 1, leader_ts: TIME_MS }
}

fn apply(copy: &mut PartitionMachine, command: Command) {
    let batch = stream::Batch(vec![command]);
    let payload = Payload::command(Tag::StreamBatch, TIME_MS, codec::encode(&batch));
    copy.apply_stream(next_entry(copy), &payload, Some(batch), &mut Out::default());
}

fn position(copy: &PartitionMachine, offset: i64) -> Position {
    Position { offset, id: copy.stream().ids.id_of(offset, TIME_MS + offset) }
}

async fn begin(handles: NodeHandles, name: String, outline: Outline, has_subjects: bool) -> bool {
    let limits = StreamLimits { window_ms: TIME_MS, ..StreamLimits::default() };
    let rules = has_subjects.then(|| SubjectStream { subjects: vec![name.clone()], limits, note: String::new() });
    let stream = RestoredStream::RedisOrNats(StreamDeclaration { vhost: DEFAULT_VHOST.to_owned(), name, rules });
    let cluster_id = handles.image().cluster_id.clone();
    let request = RestoreRequest { cluster_id, stream, outline, retention: Default::default(), dry_run: false };
    handles.queues.restore().begin(&Caller::owner(), request).await.is_ok()
}

async fn send(handles: NodeHandles, name: String, step: Bytes) -> bool {
    let Some(queue) = handles.queues.topology().queue(DEFAULT_VHOST, &name) else { return false };
    handles.queues.restore().advance(&Caller::owner(), queue.topic, step).await.is_ok()
}

/// The entries, and the ids of the pending ones.
async fn read(client: &mut Client, name: &str) -> (Vec<(Id, usize)>, Vec<Id>) {
    loop {
        let Ok(entries) = client.call(&format!("XRANGE {name} - +")).await else { continue };
        let Ok(pending) = client.call(&format!("XPENDING {name} {GROUP} - + 100")).await else { continue };
        return (entries.entries(), pending.texts().into_iter().filter_map(client::id).collect());
    }
}
