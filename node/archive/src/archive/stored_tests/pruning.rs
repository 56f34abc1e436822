//! What pruning deletes, what it never deletes, and what a kill leaves.

use node_base::platform::ObjectStore;

use super::{A, CLUSTER, Place, adds, is_point, pack_of, replaces, unconfirmed};
use crate::archive::prune::Orphans;
use crate::archive::{FormatError, PointName};

const DAY_MS: i64 = 24 * 3_600_000;

/// Points before `old_ms` are old.
async fn prune(place: &Place, old_ms: i64) -> Result<u64, FormatError> {
    place.archive.prune(CLUSTER, &|point: &PointName| point.time_ms < old_ms).await
}

async fn times(place: &Place) -> Vec<i64> {
    place.list().await.points().map(|point| point.time_ms).collect()
}

#[tokio::test]
async fn a_generation_goes_once_its_successor_is_old_and_the_last_never() {
    let place = Place::new();
    place.generation(&[1, 2]).await;
    place.generation(&[10, 11]).await;
    place.generation(&[20]).await;
    let before = place.store.requests();
    assert_eq!((prune(&place, 10).await.unwrap(), place.store.requests()), (0, before + 1));

    assert_eq!(prune(&place, 11).await.unwrap(), 4);
    assert_eq!(times(&place).await, [10, 11, 20]);
    prune(&place, i64::MAX).await.unwrap();
    assert_eq!((times(&place).await, place.names().await.len()), (vec![20], 2));
}

#[tokio::test]
async fn a_partial_or_damaged_successor_lets_nothing_go() {
    let place = Place::new();
    place.generation(&[1]).await;
    let mut chain = place.begin().await;
    place.point(&mut chain, 2, vec![unconfirmed(replaces(A, "?"))]).await;
    assert_eq!(prune(&place, i64::MAX).await.unwrap(), 0);

    let whole = place.point(&mut chain, 3, vec![replaces(A, "a")]).await;
    place.damage(&pack_of(&whole), |bytes| bytes[0] ^= 1).await;
    assert!(matches!(prune(&place, i64::MAX).await, Err(FormatError::Damaged { .. })));
    assert_eq!(times(&place).await, [1, 2, 3]);
}

#[tokio::test]
async fn a_generation_that_another_archiver_continues_stays() {
    let place = Place::new();
    let mut continued = place.generation(&[1]).await;
    place.generation(&[2]).await;
    place.point(&mut continued, 30, vec![adds(A, "a")]).await;
    assert_eq!(prune(&place, i64::MAX).await.unwrap(), 0, "it has the newest point");
    place.generation(&[40]).await;
    assert_eq!(prune(&place, 20).await.unwrap(), 0, "it has a point that is not old");
}

#[tokio::test]
async fn after_a_kill_at_each_deletion_every_listed_point_is_intact() {
    for deletions in 0..=10 {
        let place = Place::new();
        let mut chain = place.generation(&[1, 2]).await;
        let mut branch = chain.clone();
        place.point(&mut branch, 3, vec![adds(A, "b")]).await;
        place.point(&mut chain, 4, vec![adds(A, "a")]).await;
        place.generation(&[5]).await;
        place.store.set_time(2 * DAY_MS);
        place.generation(&[6]).await;

        place.store.fail_after(Some(deletions));
        assert_eq!(prune(&place, i64::MAX).await.is_ok(), deletions == 10);
        for point in place.list().await.points() {
            place.read(point).await.unwrap();
        }
        place.store.fail_after(None);
        prune(&place, i64::MAX).await.unwrap();
        assert_eq!((times(&place).await, place.names().await.len()), (vec![6], 2), "after {deletions}");
    }
}

#[tokio::test]
async fn an_object_from_a_clock_that_ran_ahead_takes_no_pack_from_a_running_copy() {
    let place = Place::new();
    place.store.set_time(1000 * DAY_MS);
    let mut chain = place.generation(&[1]).await;
    place.store.set_time(0);
    place.point(&mut chain, 2, vec![adds(A, "a")]).await;
    place.store.put(&chain.generation.pack(1, 0), "pack".into()).await.unwrap();
    assert_eq!(prune(&place, 0).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn orphans_expire_without_a_newer_point_unless_their_copy_is_still_running() {
    let place = Place::new();
    let generation = place.generation(&[1]).await.generation;
    let packs = [generation.pack(1, 0), generation.pack(1, 1)];
    let mut orphans = Orphans::default();
    for pack in &packs {
        place.store.put(pack, "pack".into()).await.unwrap();
        assert!(orphans.expired(&place.list().await, 2 * DAY_MS).is_empty());
        tokio::time::advance(std::time::Duration::from_secs(3_600)).await;
    }
    assert_eq!(orphans.expired(&place.list().await, 2 * DAY_MS), packs);
    assert!(orphans.expired(&place.list().await, DAY_MS).is_empty());
}

#[tokio::test]
async fn packs_without_a_point_go_after_a_day_and_foreign_files_never() {
    let place = Place::new();
    let old = place.generation(&[1]).await.last.unwrap();
    let mut other = place.archive.begin(&place.archive.list("cluster-2").await.unwrap());
    place.point(&mut other, 1, vec![adds(A, "a")]).await;
    let directory = &old.generation;
    for name in [
        format!("{old}.bak"),
        format!("{directory}/notes.pack"),
        format!("{directory}/a-0.pack"),
        format!("{directory}/x/y.point"),
    ] {
        place.store.put(&name, "foreign".into()).await.unwrap();
    }
    let mut kept = place.names().await;
    kept.retain(|name| *name != old.to_string() && *name != pack_of(&old));

    let unfinished = place.begin().await.generation;
    for (number, written_ms) in [0, DAY_MS].into_iter().enumerate() {
        place.store.set_time(written_ms);
        place.store.put(&unfinished.pack(1, number), "pack".into()).await.unwrap();
    }
    place.store.set_time(2 * DAY_MS);
    let mut chain = place.generation(&[2]).await;
    assert_eq!(prune(&place, i64::MAX).await.unwrap(), 2);
    place.store.set_time(2 * DAY_MS + 1);
    place.point(&mut chain, 3, vec![adds(A, "a")]).await;
    assert_eq!(prune(&place, i64::MAX).await.unwrap(), 2);

    let mut left = place.names().await;
    left.retain(|name| !name.starts_with(&chain.generation.to_string()));
    assert_eq!(left, kept);
    assert_eq!(left.iter().filter(|name| is_point(name)).count(), 1);
}
