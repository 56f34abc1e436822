//! Golden bytes of entries, and the digests of a log: replicas compare those (`tests/golden.rs`).
//! Each directory of golden files is named after a format of the data directory.
//! Commands in entries are pinned where they are encoded (`raft/golden`).

#[path = "../../tests/golden.rs"]
mod golden;

use bytes::Bytes;

use crate::apply::At;
use crate::command::{Flags, Payload, Tag};
use crate::cursor::ackset::{Config, CursorId};
use crate::cursor::{Batch, CursorCommand, DeadLetterMeta, MessageMeta, Once};
use crate::ids::GroupId;
use crate::partition::{MovedBatch, Out, PartitionMachine, Relocation};
use crate::record::{NO_HORIZON, sample_batch, sample_facts, thinned_batch};
use crate::stream::{Condition, Id, KeyEnd, Replaces, TrimStrategy, Ttl, WantedId};
use golden::{Golden, variants};

const NOW: i64 = 1_700_000_000_000;

fn batch(records: i32) -> Bytes {
    sample_batch(&sample_facts(records, NOW), 3)
}

/// Metadata with every field set.
fn meta() -> MessageMeta {
    let source = CursorId { group: GroupId(1030), queue: 7 };
    MessageMeta {
        ordinal: 1,
        priority: Some(9),
        not_before: Some(NOW),
        expires_at: Some(-1),
        letter: Some(DeadLetterMeta { source, number: 9, lowest: 8 }),
        once: Some(Once { until: NOW, key: 1 << 127 | 2 }),
        surplus: true,
        id: None,
        transaction: None,
        whole_batch: None,
    }
}

/// A relocation of the first two offsets that keeps only the first record.
fn relocation() -> Relocation {
    let bytes = thinned_batch(&sample_facts(1, NOW), 0, 7, 3);
    Relocation { after: 0, from: 0, to: 2, batches: vec![MovedBatch { bytes, horizon_ms: NO_HORIZON }] }
}

fn entry(tag: Tag) -> Payload {
    let command = || Payload::command(tag, NOW, Bytes::from_static(b"an encoded command"));
    match tag {
        Tag::Blank => Payload::blank(-5),
        Tag::Append => Payload::append(NOW, vec![batch(2), batch(1)]),
        Tag::LogStart => Payload::log_start(NOW, 1),
        Tag::Relocate => relocation().payload(NOW),
        Tag::Membership | Tag::Controller | Tag::CursorBatch | Tag::Coordinator | Tag::StreamBatch => command(),
    }
}

fn queue_entry() -> Payload {
    Payload::append_queue(NOW, Flags::AMQP, vec![batch(1), batch(1)], &[meta()])
}

fn pin_payload(golden: &mut Golden, name: &str, payload: &Payload) -> Payload {
    let stored = golden.bytes(name, &[&payload.head[..], &payload.body.concat()].concat());
    let read = Payload::from_bytes(stored.into()).expect("an entry");
    assert_eq!(&read, payload, "{name}");
    read
}

#[test]
fn entries() {
    fn pin(golden: &mut Golden, name: &str, tag: &Tag) {
        let read = pin_payload(golden, name, &entry(*tag));
        assert_eq!(read.header().expect("a header").tag, *tag);
    }
    golden::check(env!("CARGO_MANIFEST_DIR"), "1/entries", |golden| {
        variants!(golden, Tag {
            Blank: Tag::Blank;
            Membership: Tag::Membership;
            Append: Tag::Append;
            LogStart: Tag::LogStart;
            Controller: Tag::Controller;
            CursorBatch: Tag::CursorBatch;
            Relocate: Tag::Relocate;
            Coordinator: Tag::Coordinator;
            StreamBatch: Tag::StreamBatch;
        });
        let queue = pin_payload(golden, "Append with notes", &queue_entry());
        let appended = queue.appended(&queue.header().unwrap()).unwrap();
        assert_eq!((appended.batches, appended.metas), (&[batch(1), batch(1)][..], vec![meta()]));
        let ids = [WantedId::Next, WantedId::InMs(300), WantedId::Exactly(Id { ms: 300, seq: 2 })];
        let metas = Vec::from_iter((0..).zip(ids).map(|(ordinal, id)| MessageMeta { ordinal, id: Some(id), ..meta() }));
        let with_ids = Payload::append_queue(NOW, Flags::AMQP, vec![batch(1); 3], &metas);
        let with_ids = pin_payload(golden, "Append with ids", &with_ids);
        assert_eq!(with_ids.appended(&with_ids.header().unwrap()).unwrap().metas, metas);
        let of_key = Some(KeyEnd { next: 300, checked: 301 });
        let all = Condition {
            key: Some(1 << 127 | 2),
            replaces: Replaces::Key,
            expected_offset: Some(5),
            expected_last_message_id: Some(7),
            of_key,
            ttl: None,
        };
        let ids = [Condition::default(), all, Condition { replaces: Replaces::All, ..all }].map(WantedId::NextIf);
        let metas = Vec::from_iter((0..).zip(ids).map(|(ordinal, id)| MessageMeta { ordinal, id: Some(id), ..meta() }));
        let with_conditions = Payload::append_queue(NOW, Flags::AMQP, vec![batch(1); 3], &metas);
        let with_conditions = pin_payload(golden, "Append with conditions", &with_conditions);
        assert_eq!(with_conditions.appended(&with_conditions.header().unwrap()).unwrap().metas, metas);
        let from = Id { ms: 300, seq: 2 };
        let ids = [
            WantedId::InMs(300).with_trim(TrimStrategy::Newest(5)),
            WantedId::Exactly(from).with_trim(TrimStrategy::From(from)),
        ];
        let metas = Vec::from_iter((0..).zip(ids).map(|(ordinal, id)| MessageMeta { ordinal, id: Some(id), ..meta() }));
        let with_trims = Payload::append_queue(NOW, Flags::AMQP, vec![batch(1); 2], &metas);
        let with_trims = pin_payload(golden, "Append with trims", &with_trims);
        assert_eq!(with_trims.appended(&with_trims.header().unwrap()).unwrap().metas, metas);
        let ids =
            [Ttl::Ms(300), Ttl::Never, Ttl::Keep].map(|ttl| WantedId::NextIf(Condition { ttl: Some(ttl), ..all }));
        let metas = Vec::from_iter((0..).zip(ids).map(|(ordinal, id)| MessageMeta { ordinal, id: Some(id), ..meta() }));
        let with_ttls = Payload::append_queue(NOW, Flags::AMQP, vec![batch(1); 3], &metas);
        let with_ttls = pin_payload(golden, "Append with TTLs", &with_ttls);
        assert_eq!(with_ttls.header().unwrap().version, 3);
        assert_eq!(with_ttls.appended(&with_ttls.header().unwrap()).unwrap().metas, metas);
        let moved = pin_payload(golden, "Relocate of a compacted range", &relocation().payload(NOW));
        assert_eq!(Relocation::read(&moved), Some(relocation()));
    });
}

#[test]
fn an_append_with_a_resend_key() {
    golden::check(env!("CARGO_MANIFEST_DIR"), "6/resend-keys", |golden| {
        let metas = [MessageMeta { once: Some(Once::for_resend(7, NOW)), ..MessageMeta::default() }];
        let entry = pin_payload(golden, "Append", &Payload::append_queue(NOW, Flags::AMQP, vec![batch(1)], &metas));
        let header = entry.header().unwrap();
        assert_eq!(header.version, 4);
        assert_eq!(entry.appended(&header).unwrap().metas, metas);
    });
}

/// Nodes of different builds compare digests: a different digest for the same log would quarantine healthy replicas.
#[test]
fn digests_of_a_log() {
    let (mut machine, mut out) = (PartitionMachine::default(), Out::default());
    let open = Batch(vec![CursorCommand::Open { cursor: 0, config: Config::default() }]);
    let tags = [Tag::Blank, Tag::Membership, Tag::Append, Tag::Relocate, Tag::CursorBatch, Tag::LogStart];
    let entries = tags.map(|tag| (format!("{tag:?}"), entry(tag)));
    let entries = entries.into_iter().chain([("Append with notes".to_owned(), queue_entry())]);
    golden::check(env!("CARGO_MANIFEST_DIR"), "1/digests", |golden| {
        for (index, (name, payload)) in (1..).zip(entries) {
            let batch = (name == "CursorBatch").then(|| open.clone());
            machine.apply_decoded(At { index, term: 7, leader_ts: NOW }, &payload, batch, &mut out);
            golden.bytes(&name, &machine.state().digest.to_be_bytes());
        }
    });
    assert_eq!(machine.next_offset(), 4, "two messages behind the three records: all was applied");
}
