//! Two clusters in one archive are told from one cluster that writes several branches or generations.

use model::GroupId;

use super::{A, Place, adds};
use crate::archive::{Branch, Chain};
use crate::backup::{Copied, CopiedGroup, Held, Sink};

/// Stores a point at which the cluster's only log is at `index` with `digest`.
async fn store(place: &Place, chain: &mut Chain, wall_ms: i64, group: GroupId, index: u64, digest: u64) {
    let mut writer = place.archive.writer(chain).unwrap();
    writer.write(adds(group, "a")).await.unwrap();
    let groups = [(group, CopiedGroup { name: "a".to_owned(), held: Some(Held { index, digest }) })].into();
    *chain = writer.store(&Copied { wall_ms, groups, ..Copied::default() }).await.unwrap().unwrap();
}

/// Includes a suspected conflict.
async fn conflict_since(place: &Place) -> Option<i64> {
    place.archive.compare_histories(&place.list().await).await.unwrap().conflict.map(|conflict| conflict.since_ms)
}

async fn has_proven_conflict(place: &Place) -> bool {
    place.archive.conflict(&place.list().await).await.unwrap().is_some()
}

#[tokio::test]
async fn a_slow_copy_with_a_fast_clock_proves_no_conflict_unless_its_successor_is_also_behind() {
    let metadata = GroupId::CONTROLLER;
    for (stored_ms, index, is_proven) in [(30, 5, false), (30, 4, true), (20, 4, false)] {
        let place = Place::new();
        let mut quick = place.begin().await;
        store(&place, &mut quick, 10, metadata, 1, 7).await;
        let mut slow = quick.clone();
        place.store.set_time(20);
        store(&place, &mut quick, 20, metadata, 5, 7).await;
        place.store.set_time(stored_ms);
        store(&place, &mut slow, 25, metadata, 3, 7).await;
        assert!(!has_proven_conflict(&place).await);

        store(&place, &mut slow, 40, metadata, index, 8).await;
        assert_eq!(has_proven_conflict(&place).await, is_proven, "index {index}, stored at {stored_ms}");
    }
}

#[tokio::test]
async fn a_slow_full_copy_with_a_fast_clock_proves_no_conflict_with_a_lagging_branch() {
    let place = Place::new();
    let mut lagging = place.generation(&[1]).await;
    let _abandoned = place.generation(&[2, 3, 4]).await;
    let mut slow = place.begin().await;
    store(&place, &mut lagging, 20, A, 20, 7).await;
    place.store.set_time(30);
    store(&place, &mut slow, 25, A, 15, 7).await;
    place.store.set_time(40);
    store(&place, &mut lagging, 40, A, 40, 7).await;
    assert_eq!(conflict_since(&place).await, Some(25));
    assert!(!has_proven_conflict(&place).await);
}

#[tokio::test]
async fn a_rollback_becomes_a_conflict_when_the_old_history_continues() {
    let place = Place::new();
    let mut production = place.generation(&[10, 20]).await;
    let mut staging = place.begin().await;
    place.store.set_time(30);
    store(&place, &mut staging, 30, A, 11, 8).await;
    store(&place, &mut staging, 40, A, 12, 8).await;
    assert_eq!(conflict_since(&place).await, None);

    let wanted = place.point(&mut production, 50, vec![adds(A, "a")]).await;
    store(&place, &mut staging, 60, A, 13, 8).await;
    let mut listing = place.list().await;
    let conflict = place.archive.conflict(&listing).await.unwrap().unwrap();
    let ids: Vec<String> = listing.histories(conflict).iter().map(Branch::id).collect();
    assert_eq!((conflict.since_ms, ids.len()), (30, 2));
    assert!(listing.select_history("unknown").is_err());
    listing.select_history(&ids[0]).unwrap();
    assert_eq!(listing.choose(None, false).unwrap(), &wanted);
}

#[tokio::test]
async fn a_fork_is_a_conflict_only_if_its_logs_contradict_each_other() {
    let metadata = GroupId::CONTROLLER;
    for (group, index, digest, since_ms) in
        [(A, 5, 7, None), (A, 6, 8, None), (A, 4, 8, None), (A, 5, 8, Some(20)), (metadata, 4, 8, Some(20))]
    {
        let place = Place::new();
        let mut one = place.begin().await;
        store(&place, &mut one, 10, group, 1, 7).await;
        let mut other = one.clone();
        store(&place, &mut one, 20, group, 5, 7).await;
        store(&place, &mut other, 30, group, index, digest).await;
        assert_eq!(conflict_since(&place).await, since_ms, "{group} at {index} with {digest}");
    }
}

#[tokio::test]
async fn a_clock_that_was_set_back_causes_no_conflict_and_leaves_the_newest_point_in_doubt() {
    let place = Place::new();
    let mut one = place.generation(&[1]).await;
    let mut other = one.clone();
    store(&place, &mut one, 900, A, 2, 7).await;
    store(&place, &mut one, 910, A, 3, 7).await;
    let fast = one.last.unwrap();
    assert_eq!(place.list().await.rival(&fast, 30), None);

    place.store.set_time(1);
    let newest = place.point(&mut other, 20, vec![adds(A, "a")]).await;
    assert_eq!(conflict_since(&place).await, None);
    assert_eq!(place.list().await.rival(&fast, 30), Some(&newest));
}

#[tokio::test]
async fn a_generation_that_catches_up_is_no_conflict_and_hides_no_newer_point() {
    let place = Place::new();
    let mut old = place.generation(&[1]).await;
    let _abandoned = place.generation(&[2, 3, 4]).await;
    let mut new = place.generation(&[5]).await;
    for wall_ms in 6..106 {
        place.store.set_time(wall_ms);
        place.point(if wall_ms % 2 == 0 { &mut new } else { &mut old }, wall_ms, vec![adds(A, "a")]).await;
        assert_eq!(place.list().await.choose(None, false).unwrap().time_ms, wall_ms);
    }
    let before = place.store.requests();
    assert_eq!(conflict_since(&place).await, None);
    assert!(place.store.requests() - before < 64);
}

#[tokio::test]
async fn the_time_in_a_manifest_selects_the_same_point() {
    let place = Place::new();
    let point = place.generation(&[900, 1_250]).await.last.unwrap();
    let listing = place.list().await;
    let manifest = place.archive.read_back(&listing, &point, &mut |_, _| Ok(()), &|_| ()).await.unwrap();
    let time: jiff::Timestamp = manifest.time.parse().unwrap();
    assert_eq!(listing.choose(Some(time.as_millisecond()), false).unwrap(), &point);
}
