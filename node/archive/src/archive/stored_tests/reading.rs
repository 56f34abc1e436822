//! Points are written, chosen, joined, fetched and verified.

use std::path::Path;
use std::sync::Arc;

use model::command::Payload;
use model::controller::internal::CONSUMER_OFFSETS;
use model::controller::{Command, ControllerMachine, CreateTopics, NewTopic, Registration};
use model::{At, GroupId, NodeId, Out, StoreId, TopicId};
use node_base::platform::{DirectoryStore, ObjectStore};
use raft::backup::Frame;

use super::{A, B, CLUSTER, Place, adds, is_point, noise, pack_of, replaces, unconfirmed};
use crate::archive::{Archive, ChoiceError, FetchOptions, FormatError};
use crate::backup::{self, BackupDirectory, Copied, CopiedGroup, Manifest, Sink};

const SHARD: GroupId = GroupId(1026);

/// The metadata of a cluster whose topics `a`, `b` and the shards have the groups `A`, `B` and `SHARD`.
fn metadata() -> Vec<u8> {
    let node = Registration { id: NodeId(1), store: StoreId(1), listeners: Default::default(), rack: None };
    let topic =
        |name: &str, id: u8| NewTopic { partitions: 1, replication: 1, ..NewTopic::named(name, TopicId([id; 16])) };
    let topics = vec![topic("a", 1), topic("b", 2), topic(CONSUMER_OFFSETS, 3)];
    let mut machine = ControllerMachine::new();
    for command in
        [Command::RegisterNode(node), Command::CreateTopics(CreateTopics { topics, validate_only: false, auto: false })]
    {
        machine.apply(At { index: 1, term: 1, leader_ts: 0 }, command, &mut Out::default());
    }
    assert!(machine.image().partition_of_group(SHARD).unwrap().0.is_internal());

    let mut bytes = Vec::new();
    Frame::of_empty_log(1).with_image(&machine.snapshot()).write(&mut bytes);
    bytes
}

fn entry(index: u64) -> Vec<u8> {
    let data = Payload::blank(0).parts().cloned().collect::<Vec<_>>().concat().into();
    let mut bytes = Vec::new();
    Frame { is_snapshot: false, term: 1, index, data }.write(&mut bytes);
    bytes
}

#[tokio::test]
async fn pieces_are_joined_replaced_and_never_built_on_if_unconfirmed() {
    let place = Place::new();
    let mut chain = place.begin().await;
    let steps = [
        (vec![replaces(A, "1"), replaces(B, "x"), adds(A, "2")], "12 x"),
        (vec![adds(A, "3"), replaces(B, "y")], "123 y"),
        (vec![adds(A, "4"), unconfirmed(adds(A, "?")), unconfirmed(replaces(B, "!"))], "1234? !"),
        (vec![], "1234 y"),
        (vec![adds(B, "z")], "1234 yz"),
    ];
    let mut points = Vec::new();
    for (pieces, text) in steps {
        points.push((place.point(&mut chain, 1, pieces).await, text));
    }
    let listing = place.list().await;
    for (point, text) in &points {
        assert_eq!(place.text(point).await, *text);

        let directory = tempfile::tempdir().unwrap();
        let manifest =
            place.archive.fetch(&listing, point, directory.path(), FetchOptions::default(), &|_| ()).await.unwrap();
        let file = |group: GroupId| std::fs::read_to_string(directory.path().join(format!("{group}.frames"))).unwrap();
        assert_eq!(format!("{} {}", file(A), file(B)), *text);
        assert_eq!(manifest.format == Manifest::FORMAT_PARTIAL, text.contains('?'));
    }

    let before = place.names().await;
    assert!(place.copy(&chain, 2, vec![]).await.unwrap().is_none());
    assert_eq!(place.names().await, before);

    // Another archiver goes on. It finds that `A` has ended, and takes back what it has copied of `B`.
    let resumed = place.archive.resume(&listing, &points[4].0).await.unwrap();
    let mut writer = place.archive.writer(&resumed).unwrap();
    assert_eq!(writer.held(), place.archive.writer(&chain).unwrap().held());
    writer.write(replaces(B, "lost")).await.unwrap();
    writer.discard(B).unwrap();
    let groups = [(B, CopiedGroup { name: "b".to_owned(), held: Some(writer.held()[&B]) })].into();
    let ended = writer.store(&Copied { groups, ..Copied::default() }).await.unwrap().unwrap();
    assert_eq!(place.text(&ended.last.unwrap()).await, "yz");
}

#[tokio::test]
async fn pieces_that_are_discarded_or_replaced_during_sealing_are_not_restored() {
    let place = Place::new();
    let mut writer = place.archive.writer(&place.begin().await).unwrap();
    writer.write(adds(A, "discarded")).await.unwrap();
    writer.discard(A).unwrap();
    for piece in [adds(A, "a"), adds(B, "replaced"), replaces(B, "b")] {
        writer.write(piece).await.unwrap();
    }

    let groups = [A, B].map(|id| (id, CopiedGroup { name: id.to_string(), held: None })).into();
    let chain = writer.store(&Copied { groups, ..Copied::default() }).await.unwrap().unwrap();
    assert_eq!(place.text(&chain.last.unwrap()).await, "a b");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_copy_spans_pieces_and_packs() {
    let place = Place::new();
    let frames = noise(1 << 20).repeat(9);
    let random = noise(8 << 20);
    let pieces = vec![replaces(A, &frames), replaces(B, &random), adds(B, &random)];
    let point = place.point(&mut place.begin().await, 1, pieces).await;
    assert_eq!(place.names().await.len(), 3);
    assert!(place.read(&point).await.unwrap().into_values().eq([frames, random.repeat(2)]));
}

#[tokio::test]
async fn a_point_is_listed_only_with_its_packs() {
    let place = Place::new();
    let chain = place.generation(&[1]).await;
    for writes in 0..2 {
        place.store.fail_after(Some(writes));
        assert!(matches!(place.copy(&chain, 2, vec![adds(A, "b")]).await, Err(FormatError::Store(_))));
        assert_eq!(place.list().await.points().count(), 1);
    }

    place.store.fail_after(None);
    let before = place.names().await;
    place.store.delete(&chain.last.as_ref().unwrap().to_string()).await.unwrap();
    for pieces in [vec![], vec![adds(A, "b")]] {
        assert!(matches!(place.copy(&chain, 2, pieces).await, Err(FormatError::Damaged { .. })));
    }
    assert_eq!(place.names().await.len(), before.len() - 1, "the pack is deleted again");
}

#[tokio::test]
async fn a_place_that_is_unmounted_during_a_copy_gets_no_point_and_is_not_damaged() {
    let place = Place::new();
    let chains = [place.generation(&[1]).await, place.begin().await];
    for object in place.store.list("").await.unwrap() {
        place.store.delete(&object.name).await.unwrap();
    }
    for chain in chains {
        assert!(matches!(place.copy(&chain, 2, vec![adds(A, "b")]).await, Err(FormatError::Unmarked)));
    }
    assert_eq!(place.store.list("").await.unwrap(), []);
}

#[tokio::test]
async fn a_pack_that_the_listing_has_missed_is_no_damage() {
    let place = Place::new();
    let point = place.generation(&[1]).await.last.unwrap();
    let mut listing = place.list().await;
    listing.generations[0].objects.remove(&pack_of(&point));
    place.archive.read_back(&listing, &point, &mut |_, _| Ok(()), &|_| ()).await.unwrap();
}

#[tokio::test]
async fn small_points_cost_three_reads_whatever_their_groups() {
    let place = Place::new();
    let mut chain = place.begin().await;
    for wall_ms in 0..20 {
        place.point(&mut chain, wall_ms, Vec::from_iter((0..30).map(|group| adds(GroupId(group), "x")))).await;
    }
    let before = place.store.requests();
    assert_eq!(place.read(&chain.last.unwrap()).await.unwrap()[&GroupId(29)], [b'x'; 20]);
    assert_eq!(place.store.requests() - before, 1 + 3 * 20);
}

#[tokio::test]
async fn the_chain_orders_points_and_a_clock_only_branches() {
    let place = Place::new();
    assert!(matches!(place.list().await.choose(None, true), Err(ChoiceError::Empty)));
    let mut chain = place.begin().await;
    place.point(&mut chain, 5, vec![unconfirmed(replaces(A, "?"))]).await;
    for wall_ms in [10, 9000, 30] {
        place.point(&mut chain, wall_ms, vec![adds(A, "a")]).await;
    }
    let listing = place.list().await;
    let time = |at_ms, takes_partial| listing.choose(at_ms, takes_partial).map(|point| point.time_ms);
    assert_eq!([None, Some(9001), Some(29)].map(|at_ms| time(at_ms, false).unwrap()), [30, 30, 10]);
    assert_eq!(time(Some(9000), false).unwrap(), 9000, "each point is found by its own time");
    assert_eq!(time(Some(9), true).unwrap(), 5);
    assert!(matches!(time(Some(9), false), Err(ChoiceError::OnlyPartial)));
    assert!(time(Some(4), true).unwrap_err().to_string().ends_with("1970-01-01T00:00:00.005Z"));

    let newest = async || place.list().await.choose(None, false).unwrap().time_ms;
    let mut branch = chain.clone();
    for wall_ms in [31, 32] {
        place.point(&mut branch, wall_ms, vec![adds(A, "b")]).await;
    }
    place.point(&mut chain, 40, vec![adds(A, "c")]).await;
    assert_eq!(newest().await, 40, "the longer branch has ended");
    let mut renewed = place.generation(&[41]).await;
    place.point(&mut chain, 42, vec![adds(A, "c")]).await;
    assert_eq!(newest().await, 42, "a point with a lower number came while the new generation was copied");
    place.point(&mut renewed, 20, vec![adds(A, "a")]).await;
    assert_eq!(newest().await, 20, "a generation follows all that it has found");
    place.point(&mut branch, 50, vec![adds(A, "b")]).await;
    assert_eq!(newest().await, 50, "another archiver goes on in the old generation");
}

#[tokio::test]
async fn a_reader_is_told_which_clusters_there_are() {
    let place = Place::new();
    assert!(matches!(place.archive.check_marker().await, Err(FormatError::Unmarked)));
    place.archive.mark().await.unwrap();
    place.archive.check_marker().await.unwrap();
    place.generation(&[1]).await;
    assert_eq!(place.archive.find(None).await.unwrap().cluster_id, CLUSTER);

    let mut other = place.archive.begin(&place.archive.list("../ä").await.unwrap());
    assert!(place.point(&mut other, 1, vec![adds(A, "a")]).await.to_string().starts_with(".2e.2e.2f.c3.a4/"));
    assert_eq!(place.archive.find(Some("../ä")).await.unwrap().points().count(), 1);
    for cluster_id in [None, Some("unknown"), Some("")] {
        let error = place.archive.find(cluster_id).await.err().unwrap();
        let words = ["--cluster: ../ä (last recovery point ", "Z), cluster (last recovery point "];
        assert!(words.iter().all(|words| error.to_string().contains(words)), "{error}");
    }
}

#[tokio::test]
async fn damage_is_named_with_the_newest_intact_point() {
    for (is_pack, fault) in [false, true].into_iter().flat_map(|is_pack| [0, 1, 2].map(|fault| (is_pack, fault))) {
        let place = Place::new();
        let mut chain = place.begin().await;
        let first =
            place.point(&mut chain, 9, vec![replaces(GroupId::CONTROLLER, metadata()), replaces(A, entry(0))]).await;
        // The clock is set back.
        let second = place.point(&mut chain, 2, vec![adds(A, entry(1))]).await;
        let last = place.point(&mut chain, 3, vec![adds(A, entry(2))]).await;
        place.archive.verify(&place.list().await, &last, &|_| ()).await.unwrap();

        let name = if is_pack { pack_of(&second) } else { second.to_string() };
        match fault {
            0 => place.store.delete(&name).await.unwrap(),
            1 => place.damage(&name, |bytes| bytes.truncate(9)).await,
            _ => place.damage(&name, |bytes| bytes[8] ^= 2).await,
        }
        let listing = place.list().await;
        let directory = tempfile::tempdir().unwrap();
        let fetched = place.archive.fetch(&listing, &last, directory.path(), FetchOptions::default(), &|_| ()).await;
        for result in [fetched, place.archive.verify(&listing, &last, &|_| ()).await] {
            let Err(FormatError::Damaged { object, intact, .. }) = result else { panic!("{name}: {result:?}") };
            assert_eq!((&object, intact.as_deref()), (&name, Some(&first)));
        }
        match BackupDirectory(directory.path().to_owned()).manifest() {
            Err(backup::Error::Unfinished(_)) => assert!(is_pack),
            _ => BackupDirectory::check_empty(directory.path()).unwrap(),
        }
        assert_eq!(place.archive.resume(&listing, &last).await.is_ok(), is_pack && fault == 2);
    }
}

#[tokio::test]
async fn verify_replays_frames_across_pieces_and_finds_a_gap() {
    let place = Place::new();
    let mut chain = place.begin().await;
    let frame = entry(0);
    let pieces = vec![replaces(GroupId::CONTROLLER, metadata()), replaces(A, &frame[..9]), adds(A, &frame[9..])];
    let whole = place.point(&mut chain, 1, pieces).await;
    for bad in [entry(2), entry(1)[..30].to_vec()] {
        let point = place.point(&mut chain.clone(), 2, vec![adds(A, bad)]).await;
        let listing = place.list().await;
        place.archive.verify(&listing, &whole, &|_| ()).await.unwrap();
        let error = place.archive.verify(&listing, &point, &|_| ()).await.unwrap_err();
        assert!(matches!(error, FormatError::Unreplayable { .. }), "{error}");
    }
}

#[tokio::test]
async fn one_topic_is_fetched_without_the_others_and_is_no_whole_backup() {
    let place = Place::new();
    let mut chain = place.begin().await;
    let pieces = vec![replaces(GroupId::CONTROLLER, metadata()), replaces(A, "1"), replaces(SHARD, "s")];
    place.point(&mut chain, 1, pieces).await;
    let other = place.point(&mut chain, 2, vec![replaces(B, "x")]).await;
    let last = place.point(&mut chain, 3, vec![adds(A, "2")]).await;
    place.store.delete(&pack_of(&other)).await.unwrap();

    let listing = place.list().await;
    let path = tempfile::tempdir().unwrap();
    let only = |topic| FetchOptions { topic: Some(topic), ..FetchOptions::default() };
    let unknown = place.archive.fetch(&listing, &last, path.path(), only("c"), &|_| ()).await;
    assert!(matches!(unknown, Err(FormatError::Choice(ChoiceError::NoTopic(_)))));
    place.archive.fetch(&listing, &last, path.path(), only("a"), &|_| ()).await.unwrap();

    let directory = BackupDirectory(path.path().to_owned());
    let manifest = directory.manifest().unwrap();
    directory.verify(&Vec::from_iter(manifest.parts.iter().filter(|(group, _)| **group != B)), &|_| ()).unwrap();
    assert_eq!((manifest.parts[&A].bytes, manifest.parts[&SHARD].bytes), (2, 1));
    assert!(matches!(directory.verify(&Vec::from_iter(&manifest.parts), &|_| ()), Err(backup::Error::NotFetched(_))));
}

/// The files of a backup, which must be complete and intact.
fn files_of(path: &Path) -> Vec<Vec<u8>> {
    let directory = BackupDirectory(path.to_owned());
    let manifest = directory.manifest().unwrap();
    directory.verify(&Vec::from_iter(&manifest.parts), &|_| ()).unwrap();
    manifest.parts.keys().map(|group| std::fs::read(path.join(format!("{group}.frames"))).unwrap()).collect()
}

#[tokio::test]
async fn a_failed_fetch_continues_with_the_files_that_are_intact_and_current() {
    let place = Place::new();
    let mut chain = place.begin().await;
    let first = place.point(&mut chain, 1, vec![replaces(A, "1")]).await;
    place.point(&mut chain, 2, vec![replaces(B, "x"), replaces(SHARD, "s")]).await;
    let third = place.point(&mut chain, 3, vec![adds(A, "2")]).await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let options = FetchOptions::default();
    place.damage(&pack_of(&third), |bytes| bytes[8] ^= 2).await;
    place.archive.fetch(&place.list().await, &third, path, options, &|_| ()).await.unwrap_err();
    place.damage(&pack_of(&third), |bytes| bytes[8] ^= 2).await;

    // The first pack cannot be downloaded again, and a power failure has changed two files.
    place.store.delete(&pack_of(&first)).await.unwrap();
    std::fs::write(path.join(format!("{A}.frames")), "1???").unwrap();
    std::fs::write(path.join(format!("{B}.frames")), "?").unwrap();
    let last = place.point(&mut chain, 4, vec![adds(A, "3"), replaces(SHARD, "t")]).await;
    place.archive.fetch(&place.list().await, &last, path, options, &|_| ()).await.unwrap();
    assert_eq!(files_of(path).join(&b' '), b"123 x t");

    let again = place.archive.fetch(&place.list().await, &last, path, options, &|_| ()).await;
    assert!(matches!(again, Err(FormatError::Directory(backup::Error::NotEmpty(_)))));
}

#[tokio::test]
async fn a_fetch_keeps_nothing_of_a_later_point_or_another_generation_and_spares_other_files() {
    let place = Place::new();
    let mut chain = place.begin().await;
    let earlier = place.point(&mut chain, 1, vec![replaces(A, "1")]).await;
    place.point(&mut chain, 2, vec![adds(A, "2")]).await;
    let damaged = place.point(&mut chain, 3, vec![adds(A, "3")]).await;
    place.damage(&pack_of(&damaged), |bytes| bytes[8] ^= 2).await;
    let mut other_chain = place.begin().await;
    let other = place.point(&mut other_chain, 4, vec![replaces(A, "other")]).await;
    let listing = place.list().await;

    for (point, text) in [(earlier, "1"), (other, "other")] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        place.archive.fetch(&listing, &damaged, path, FetchOptions::default(), &|_| ()).await.unwrap_err();
        std::fs::write(path.join("notes.frames"), "").unwrap();
        place.archive.fetch(&listing, &point, path, FetchOptions::default(), &|_| ()).await.unwrap();
        assert_eq!(files_of(path).concat(), text.as_bytes());
        assert!(path.join("notes.frames").exists());
    }
}

#[tokio::test]
async fn a_partial_fetch_cuts_only_the_damaged_logs_after_their_last_whole_frame() {
    let log = |entries: u64| Vec::from_iter((0..entries).flat_map(entry));
    let cases = [
        ("flipped", vec![log(1), log(3), entry(0)], vec![A]),
        ("truncated", vec![log(3), log(3)], vec![SHARD]),
        ("missing", vec![log(1), log(1)], vec![A, B, SHARD]),
    ];
    for (fault, files, left_out) in cases {
        let place = Place::new();
        let mut chain = place.begin().await;
        place.point(&mut chain, 1, vec![replaces(A, entry(0)), adds(A, &entry(1)[..9]), replaces(B, entry(0))]).await;
        let pieces = vec![adds(A, &entry(1)[9..]), adds(B, entry(1)), replaces(SHARD, entry(0))];
        let pack = pack_of(&place.point(&mut chain, 2, pieces).await);
        let last = place.point(&mut chain, 3, vec![adds(A, entry(2)), adds(B, entry(2))]).await;
        match fault {
            "flipped" => place.damage(&pack, |bytes| bytes[8] ^= 2).await,
            "truncated" => place.damage(&pack, |bytes| bytes.truncate(bytes.len() - 1)).await,
            _ => place.store.delete(&pack).await.unwrap(),
        }

        let directory = tempfile::tempdir().unwrap();
        let options = FetchOptions { cuts_damaged_logs: true, ..FetchOptions::default() };
        let manifest =
            place.archive.fetch(&place.list().await, &last, directory.path(), options, &|_| ()).await.unwrap();
        assert_eq!(files_of(directory.path()), files, "{fault}");
        assert_eq!(manifest.format, Manifest::FORMAT_PARTIAL);
        assert_eq!(Vec::from_iter(manifest.left_out.into_keys()), left_out, "{fault}");
    }
}

#[tokio::test]
async fn a_file_that_a_killed_writer_has_left_is_no_point() {
    let place = Place::new();
    place.generation(&[1]).await;
    let name = place.names().await.into_iter().find(|name| is_point(name)).unwrap();

    let directory = tempfile::tempdir().unwrap();
    let store = Arc::new(DirectoryStore::new(directory.path()));
    store.put(&format!("{name}{}", DirectoryStore::UNFINISHED), "FLOT".into()).await.unwrap();
    let listing = Archive::new(store, None).list(CLUSTER).await.unwrap();
    assert_eq!((listing.points().count(), listing.generations[0].bytes()), (0, 4));
}
