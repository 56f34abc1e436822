//! The archiver through its entries, on one real node in paused time, with a store and a clock that fail on demand.
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use model::TopicId;
use model::controller::security::{SecurityChange, UserChange};
use model::controller::{Command, CreateTopics, NewTopic};
use model::named::Named;
use node_archive::backup::{BackupDirectory, Copied, CopiedGroup, Held, Piece, Sink};
use node_archive::{Archive, ArchiveKey, ArchiveStatus, ArchiverError, FetchOptions, Generation, RoundState};
use node_base::config::{ArchiveConfig, Storage};
use node_base::platform::{Clock, EngineFactory, MemoryStore, ObjectError, ObjectFuture, ObjectStore, StoredObject};
use node_cluster::access::{Caller, Permit};
use storage::engine::sim::SimDisk;
use tokio::time::{Instant, timeout};

use super::migration_tests::{END, OFFSETS, mirror};
use super::tests::{WAIT_TIMEOUT, start_with, use_until_it_serves};
use super::*;

const EVERY: Duration = Duration::from_secs(10);
const KEEP: Duration = Duration::from_secs(40);

/// What outlasts a node: its disk, its place and its clock.
#[derive(Clone)]
struct World {
    disk: SimDisk,
    objects: MemoryStore,
    began: Instant,
    extras: Extras,
    faults: Arc<parking_lot::Mutex<Faults>>,
}

#[derive(Clone, Copy, Default)]
struct Faults {
    /// So many of the next packs are never stored.
    hanging_packs: u32,
    /// So many of the next packs take 25 seconds.
    slow_packs: u32,
    /// How many packs were rejected, while the place is full.
    refused_packs: Option<u32>,
    read_delay: Duration,
    forbids_deleting: bool,
    forbids_reading_packs: bool,
    clock_ahead_ms: i64,
}

fn after<'a, T: 'a>(delay: Duration, request: ObjectFuture<'a, T>) -> ObjectFuture<'a, T> {
    Box::pin(async move {
        sleep(delay).await;
        request.await
    })
}

impl ObjectStore for World {
    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> ObjectFuture<'a, ()> {
        let mut faults = self.faults.lock();
        let is_damage_marker = name.ends_with("-4294967295.pack");
        let is_pack = name.ends_with(".pack") && !is_damage_marker;
        if is_pack && let Some(refused) = &mut faults.refused_packs {
            *refused += 1;
            return Box::pin(std::future::ready(Err(ObjectError::Failed("full".to_owned()))));
        }
        if is_pack && faults.hanging_packs > 0 {
            faults.hanging_packs -= 1;
            return Box::pin(std::future::pending());
        }
        if is_pack && faults.slow_packs > 0 {
            faults.slow_packs -= 1;
            return after(Duration::from_secs(25), self.objects.put(name, bytes));
        }
        self.objects.put(name, bytes)
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> ObjectFuture<'a, Bytes> {
        if name.ends_with(".pack") && self.faults.lock().forbids_reading_packs {
            return Box::pin(std::future::ready(Err(ObjectError::Failed("AccessDenied".to_owned()))));
        }
        after(self.faults.lock().read_delay, self.objects.get(name, range))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<StoredObject>> {
        self.objects.list(prefix)
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        if self.faults.lock().forbids_deleting {
            return Box::pin(std::future::ready(Err(ObjectError::Failed("AccessDenied".to_owned()))));
        }
        self.objects.delete(name)
    }
}

impl EngineFactory for World {
    fn open(&self, _: &Path, _: &Storage) -> Result<Arc<dyn storage::Engine>, storage::Error> {
        Ok(self.disk.open())
    }

    fn open_archive(&self, _: &ArchiveConfig) -> Result<Arc<dyn ObjectStore>, ObjectError> {
        Ok(Arc::new(self.clone()))
    }
}

impl Clock for World {
    fn wall_ms(&self) -> i64 {
        1_800_000_000_000 + self.monotonic().as_millis() as i64 + self.faults.lock().clock_ahead_ms
    }

    fn monotonic(&self) -> Duration {
        self.began.elapsed()
    }
}

struct Scene {
    world: World,
    node: Node,
}

impl Scene {
    async fn new() -> Self {
        Self::with(Extras::default()).await
    }

    async fn with(extras: Extras) -> Self {
        let objects = MemoryStore::default();
        let began = Instant::now();
        Self::start(World { disk: SimDisk::new(1), objects, began, extras, faults: Arc::default() }).await
    }

    /// The archive has two points, and its generation does not expire.
    async fn lasting(extras: Extras) -> Self {
        let scene = Self::with(extras).await;
        scene.node.handles.archiver.on(&Caller::owner(), Some(EVERY), None).await.unwrap();
        scene.now().await;
        scene.change(1).await;
        scene
    }

    async fn start(world: World) -> Self {
        let mut extras = world.extras.clone();
        extras.archive.to = "s3://bucket".parse().ok();
        let node = start_with(Arc::new(world.clone()), Arc::new(world.clone()), extras).await;
        timeout(WAIT_TIMEOUT, use_until_it_serves(node.handles())).await.unwrap();
        Self { world, node }
    }

    /// The archive is on, and its generation has a second point.
    async fn archiving() -> Self {
        let scene = Self::new().await;
        scene.on().await.unwrap();
        scene.now().await;
        scene.change(1).await;
        scene
    }

    async fn on(&self) -> Result<(), ArchiverError> {
        self.node.handles.archiver.on(&Caller::owner(), Some(EVERY), Some(KEEP)).await
    }

    async fn status(&self) -> ArchiveStatus {
        self.node.handles.archiver.status().await
    }

    async fn now(&self) -> ArchiveStatus {
        let ticket = self.node.handles.archiver.now(&Caller::owner()).await.unwrap();
        for _ in 0..1_000 {
            let status = self.status().await;
            if status.state_of(ticket) == RoundState::Ended {
                return status;
            }
            sleep(Duration::from_millis(100)).await;
        }
        panic!("the round does not end");
    }

    async fn control(&self, command: Command) {
        self.node.handles.cluster.metadata().control(Permit::node(command)).await.unwrap();
    }

    /// Creates a topic, and makes a point.
    async fn change(&self, number: u8) -> ArchiveStatus {
        let topics = vec![NewTopic { partitions: 1, ..NewTopic::named(number.to_string(), TopicId([number; 16])) }];
        self.control(Command::CreateTopics(CreateTopics { topics, validate_only: false, auto: false })).await;
        self.now().await
    }

    async fn generations(&self) -> Vec<Generation> {
        let archive = Archive::new(Arc::new(self.world.objects.clone()), None);
        archive.list(&self.node.handles.cluster_id()).await.unwrap().generations
    }

    async fn until(&self, limit: Duration, is_reached: impl Fn(&ArchiveStatus) -> bool) -> ArchiveStatus {
        let began = Instant::now();
        loop {
            let status = self.status().await;
            if is_reached(&status) {
                return status;
            }
            assert!(began.elapsed() < limit, "{status:?}");
            sleep(EVERY / 10).await;
        }
    }

    /// Stores a point, and flips a bit in its pack.
    async fn corrupt_new_point(&self) -> String {
        let objects = &self.world.objects;
        let before = objects.list("").await.unwrap();
        self.change(9).await;
        let mut listed = objects.list("").await.unwrap().into_iter();
        let pack = listed.find(|object| object.name.ends_with(".pack") && !before.contains(object)).unwrap();
        let mut bytes = objects.get(&pack.name, 0..pack.bytes).await.unwrap().to_vec();
        bytes[0] ^= 1;
        objects.put(&pack.name, bytes.into()).await.unwrap();
        pack.name
    }

    async fn newest_point_verifies(&self) -> bool {
        let key = self.world.extras.archive.key_file.as_deref().map(|path| ArchiveKey::read(path).unwrap());
        let archive = Archive::new(Arc::new(self.world.objects.clone()), key);
        let listing = archive.find(None).await.unwrap();
        archive.verify(&listing, listing.choose(None, false).unwrap(), &|_| ()).await.is_ok()
    }

    async fn delete(&self, ending: &str) {
        let objects = self.world.objects.list("").await.unwrap();
        let object = objects.iter().find(|object| object.name.ends_with(ending)).unwrap();
        self.world.objects.delete(&object.name).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_quiet_cluster_stays_young_without_points_also_after_a_restart() {
    let scene = Scene::new().await;
    let archiver = &scene.node.handles.archiver;
    assert!(matches!(archiver.now(&Caller::owner()).await, Err(ArchiverError::Off)));
    let refused = archiver.on(&Caller::owner(), Some(EVERY / 2), None).await.unwrap_err();
    assert_eq!(refused.to_string(), "every must be from 10s to 36500d");
    assert_eq!(scene.world.objects.requests(), 0);

    archiver.on(&Caller::owner(), Some(EVERY), None).await.unwrap();
    sleep(2 * EVERY).await;
    let before = scene.status().await.last_point.unwrap();
    sleep(4 * EVERY).await;
    let status = scene.status().await;
    assert!(status.age_ms.is_some_and(|age_ms| age_ms < 11_000) && !status.is_stale, "{status:?}");
    assert_eq!((status.last_point, status.is_encrypted), (Some(before), Some(false)));

    scene.node.stop().await;
    scene.world.faults.lock().hanging_packs = 1;
    let scene = Scene::start(scene.world).await;
    let status = scene.status().await;
    assert!(status.age_ms.is_none() && !status.is_stale, "{status:?}");
    assert_eq!(scene.now().await.error, None);
    assert_eq!(scene.generations().await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_schedule_outlasts_off() {
    let scene = Scene::new().await;
    scene.on().await.unwrap();
    let archiver = &scene.node.handles.archiver;
    archiver.off(&Caller::owner()).await.unwrap();
    archiver.on(&Caller::owner(), None, None).await.unwrap();
    assert_eq!(scene.status().await.keep_ms, Some(KEEP.as_millis() as u64));
}

#[tokio::test(start_paused = true)]
async fn a_hanging_store_ends_its_round_and_holds_up_neither_clients_nor_a_stop() {
    let scene = Scene::new().await;
    scene.world.faults.lock().hanging_packs = u32::MAX;
    scene.on().await.unwrap();
    timeout(EVERY, use_until_it_serves(scene.node.handles())).await.unwrap();

    let status = scene.until(4 * EVERY, |status| !status.warnings.is_empty()).await;
    assert!(status.warnings[0].contains("is being retried"), "{status:?}");
    let status = scene.until(40 * EVERY, |status| status.error.is_some()).await;
    assert!(status.is_stale && status.age_ms.is_none(), "{status:?}");
    assert!(status.error.unwrap().contains("did not respond within 30 seconds"));

    sleep(2 * EVERY).await;
    assert!(scene.status().await.copying.is_some());
    timeout(EVERY, scene.node.stop()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn only_time_that_has_passed_prunes_and_a_place_that_forbids_it_still_gets_points() {
    let scene = Scene::archiving().await;
    let first = scene.generations().await.remove(0).name;
    sleep(KEEP + 2 * EVERY).await;
    assert_eq!(scene.generations().await.len(), 2);

    scene.world.faults.lock().clock_ahead_ms = 10 * 365 * 86_400_000;
    assert_eq!(scene.change(2).await.error, None);
    sleep(EVERY).await;
    assert_eq!(scene.generations().await[0].name, first);

    scene.world.faults.lock().forbids_deleting = true;
    sleep(KEEP + EVERY).await;
    let status = scene.change(3).await;
    assert_eq!((status.error, status.is_stale), (None, false));
    assert_eq!(status.warnings, ["cannot delete old recovery points: AccessDenied"]);

    scene.world.faults.lock().forbids_deleting = false;
    sleep(2 * EVERY).await;
    assert_ne!(scene.generations().await[0].name, first);
    assert!(scene.status().await.warnings.is_empty());
}

#[tokio::test(start_paused = true)]
async fn points_go_on_beside_a_slow_new_generation_and_a_full_place_is_tried_each_interval_and_pruned() {
    let scene = Scene::archiving().await;
    let first = scene.generations().await.remove(0).name;
    sleep(2 * EVERY).await;
    scene.world.faults.lock().slow_packs = 1;
    let renewing = async {
        while scene.world.faults.lock().slow_packs > 0 {
            sleep(EVERY / 10).await;
        }
    };
    timeout(KEEP, renewing).await.unwrap();
    let before = scene.status().await.last_point;
    let status = scene.change(2).await;
    assert!(status.copying.is_some() && status.last_point != before, "{status:?}");
    assert_eq!(scene.generations().await.len(), 1);

    sleep(4 * EVERY).await;
    scene.world.faults.lock().refused_packs = Some(0);
    assert_eq!(scene.change(3).await.error.unwrap(), "full");
    assert_eq!(scene.generations().await[0].name, first);
    sleep(KEEP + 3 * EVERY / 2).await;
    assert_eq!(scene.world.faults.lock().refused_packs, Some(6));
    assert_ne!(scene.generations().await[0].name, first);
}

#[tokio::test(start_paused = true)]
async fn a_directory_that_is_unmounted_in_a_round_is_no_damage_and_is_not_marked_by_a_new_schedule() {
    let scene = Scene::archiving().await;
    scene.world.faults.lock().slow_packs = 1;
    let unmount = async {
        sleep(EVERY).await;
        for object in scene.world.objects.list("").await.unwrap() {
            scene.world.objects.delete(&object.name).await.unwrap();
        }
    };
    let (status, ()) = tokio::join!(scene.change(2), unmount);
    assert!(status.damage.is_none() && status.error.unwrap().contains("marker"));

    let refused = scene.node.handles.archiver.on(&Caller::owner(), None, Some(2 * KEEP)).await.unwrap_err();
    assert!(refused.to_string().contains("marker"), "{refused}");
    assert_eq!(scene.world.objects.list("").await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn damage_begins_a_generation_and_a_missing_marker_or_a_first_user_stops_the_points() {
    let scene = Scene::archiving().await;
    scene.delete(".point").await;
    let status = scene.now().await;
    assert!(status.error.is_none() && status.damage.unwrap().contains("is missing"));
    assert_eq!(scene.generations().await.len(), 2);

    scene.delete("flotilla-archive.txt").await;
    assert!(scene.now().await.error.unwrap().contains("marker"));
    scene.on().await.unwrap();
    let before = scene.now().await.last_point;

    // The user comes while the round looks for the marker: after its look at the image, and before its pause.
    scene.world.faults.lock().read_delay = EVERY / 5;
    let add_user = async {
        sleep(EVERY / 10).await;
        let user = UserChange { name: "ann".to_owned(), ..UserChange::default() };
        scene.control(Command::Secure(Named(vec![SecurityChange::PutUser(user)]))).await;
    };
    let (status, ()) = tokio::join!(scene.now(), add_user);
    assert!(status.error.unwrap().contains("archive.key_file"));
    assert_eq!(status.last_point, before);
    assert!(scene.on().await.unwrap_err().to_string().contains("archive.key_file"));

    scene.node.handles.archiver.off(&Caller::owner()).await.unwrap();
    let requests = scene.world.objects.requests();
    sleep(2 * EVERY).await;
    assert_eq!((scene.status().await, scene.world.objects.requests()), (ArchiveStatus::default(), requests));
}

#[tokio::test(start_paused = true)]
async fn scrubbing_repairs_a_flipped_bit_and_a_failed_read_is_not_damage() {
    let scene = Scene::lasting(Extras { archive_scrub_interval: Some(KEEP), ..Extras::default() }).await;
    scene.world.faults.lock().forbids_reading_packs = true;
    let pack = scene.corrupt_new_point().await;
    sleep(KEEP + 3 * EVERY / 2).await;
    let status = scene.status().await;
    assert!(status.damage.is_none() && status.warnings[0].contains("AccessDenied"), "{status:?}");

    *scene.world.faults.lock() = Faults { slow_packs: 1, ..Faults::default() };
    let status = scene.until(2 * EVERY, |status| status.damage.is_some() && status.copying.is_some()).await;
    assert!(status.is_stale && status.age_ms > Some(KEEP.as_millis() as u64), "{status:?}");
    assert!(status.damage.unwrap().contains(&pack));
    assert!(!scene.newest_point_verifies().await);

    let status = scene.until(3 * EVERY, |status| status.full_backup.is_none()).await;
    assert!(!status.is_stale && scene.newest_point_verifies().await, "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn a_restarted_archiver_scrubs_the_newest_objects_immediately() {
    let scene = Scene::lasting(Extras::default()).await;
    scene.corrupt_new_point().await;
    scene.node.stop().await;

    let scene = Scene::start(scene.world).await;
    scene.until(2 * EVERY, |status| status.damage.is_some() && status.full_backup.is_none()).await;
    assert!(scene.newest_point_verifies().await);
}

#[tokio::test(start_paused = true)]
async fn points_stay_in_the_old_generation_until_a_requested_one_has_caught_up() {
    let scene = Scene::lasting(Extras::default()).await;
    let old = scene.generations().await[0].name.to_string();
    sleep(2 * EVERY).await;
    scene.world.faults.lock().slow_packs = 1;
    scene.node.handles.archiver.renew(&Caller::owner()).await.unwrap();

    // The first change is made during the full copy, and the second while the new generation catches up.
    for number in [2, 3] {
        scene.until(3 * EVERY, |_| scene.world.faults.lock().slow_packs == 0).await;
        let began = Instant::now();
        let status = scene.change(number).await;
        assert!(began.elapsed() < EVERY && status.last_point.unwrap().name.starts_with(&old));
        sleep(EVERY + EVERY / 2).await;
        scene.world.faults.lock().slow_packs = u32::from(number == 2);
    }
    let status = scene.until(3 * EVERY, |status| status.full_backup.is_none()).await;
    assert!(!status.last_point.unwrap().name.starts_with(&old) && scene.newest_point_verifies().await);
}

#[cfg(feature = "tls")]
#[tokio::test(start_paused = true)]
async fn an_overwritten_key_file_is_reported_and_does_not_pause_the_points() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "a".repeat(32)).unwrap();
    let archive = ArchiveConfig { key_file: Some(file.path().to_owned()), ..ArchiveConfig::default() };
    let scene = Scene::lasting(Extras { archive, ..Extras::default() }).await;
    sleep(2 * EVERY).await;
    scene.world.faults.lock().slow_packs = 1;
    std::fs::write(file.path(), "b".repeat(32)).unwrap();

    let before = scene.until(2 * EVERY, |_| scene.world.faults.lock().slow_packs == 0).await;
    assert_ne!(scene.change(2).await.last_point, before.last_point);
    assert_eq!(scene.generations().await.len(), 1);

    let status = scene.until(3 * EVERY, |status| status.full_backup.is_none()).await;
    assert!(status.warnings[0].contains("archive.key_file has changed"), "{status:?}");
    assert!(scene.newest_point_verifies().await);
}

#[tokio::test(start_paused = true)]
async fn unrepaired_damage_is_reported_and_repaired_after_a_restart_without_scrubbing() {
    let mut scene = Scene::lasting(Extras { archive_scrub_interval: Some(KEEP), ..Extras::default() }).await;
    scene.corrupt_new_point().await;
    scene.world.faults.lock().refused_packs = Some(0);
    scene.until(2 * KEEP, |status| status.damage.is_some()).await;
    sleep(KEEP).await;
    scene.node.stop().await;

    scene.world.extras.archive_scrub_interval = Some(Duration::ZERO);
    let scene = Scene::start(scene.world).await;
    let status = scene.now().await;
    assert!(status.damage.is_some() && status.age_ms > Some(KEEP.as_millis() as u64), "{status:?}");

    scene.world.faults.lock().refused_packs = None;
    scene.until(KEEP, |status| status.full_backup.is_none()).await;
    assert!(scene.newest_point_verifies().await);
}

#[tokio::test(start_paused = true)]
async fn a_conflicting_history_is_reported_and_stops_pruning_until_it_is_deleted() {
    let scene = Scene::archiving().await;
    let archive = Archive::new(Arc::new(scene.world.objects.clone()), None);
    let next_writer = async || {
        let listing = archive.find(None).await.unwrap();
        let chain = archive.resume(&listing, listing.choose(None, true).unwrap()).await.unwrap();
        archive.writer(&chain).unwrap()
    };

    // A second cluster continues from the same point, and reaches the same indexes with other contents.
    let mut writer = next_writer().await;
    scene.change(2).await;
    let mut copied = Copied { wall_ms: scene.world.wall_ms(), ..Copied::default() };
    for (group, held) in next_writer().await.held() {
        writer.write(Piece { group, frames: "other".into(), replaces: true, is_lasting: true }).await.unwrap();
        let held = Some(Held { digest: !held.digest, ..held });
        copied.groups.insert(group, CopiedGroup { name: "other".to_owned(), held });
    }
    let foreign = writer.store(&copied).await.unwrap().unwrap().last.unwrap();

    sleep(4 * KEEP).await;
    let status = scene.status().await;
    assert!(status.warnings.concat().contains("conflicting histories") && !status.is_stale, "{status:?}");
    assert!(scene.generations().await[0].points.contains(&foreign));

    scene.delete(&foreign.to_string()).await;
    sleep(2 * EVERY).await;
    assert!(scene.status().await.warnings.is_empty());
    assert!(archive.find(None).await.unwrap().points().all(|point| point.generation != foreign.generation));
}

#[tokio::test(start_paused = true)]
async fn a_mirror_keeps_its_gaps_and_its_migration() {
    let scene = Scene::lasting(Extras::default()).await;
    let handles = scene.node.handles();
    mirror(handles, "orders").await;
    assert_eq!(scene.now().await.error, None);
    assert!(scene.newest_point_verifies().await);

    let directory = tempfile::tempdir().unwrap();
    let backup_directory = BackupDirectory(directory.path().join("backup"));
    let archive = Archive::new(Arc::new(scene.world.objects.clone()), None);
    let listing = archive.find(None).await.unwrap();
    let point = listing.choose(None, false).unwrap();
    Box::pin(archive.fetch(&listing, point, &backup_directory.0, FetchOptions::default(), &|_| ())).await.unwrap();

    let image = handles.image();
    assert_eq!(
        backup_directory.controller().unwrap().1.settings.sections.migrations,
        image.settings.sections.migrations
    );
    let mut log = backup_directory.replay(image.topic("orders").unwrap().partitions[0].group).unwrap();
    assert!(model::stream::mirror::is_read_only(log.machine().stream()));
    let offsets: Vec<i64> = std::iter::from_fn(|| log.next_batch().unwrap()).map(|batch| batch.base_offset).collect();
    assert_eq!(offsets, [OFFSETS[0], OFFSETS[1], END - 1], "the last batch marks the final gap");
}
