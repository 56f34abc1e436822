//! The delay before a released record is delivered again.
use node_base::platform::Clock;
use tokio::time::Instant;

use super::*;
use crate::run::tests::serving_with;

const RELEASE: LeaseVerdict = LeaseVerdict::Release { delay_ms: 0 };

/// Delays end by the wall clock, which must therefore follow the runtime's paused time.
struct RuntimeClock(Instant);

impl Clock for RuntimeClock {
    fn wall_ms(&self) -> i64 {
        1_800_000_000_000 + self.monotonic().as_millis() as i64
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_fetch_gets_a_released_record_after_a_growing_delay() {
    let clock = Arc::new(RuntimeClock(Instant::now()));
    let scene = Scene::set_up(serving_with(SimDisk::new(1), clock).await).await;
    scene.configure("flotilla.retry.backoff.ms", "2000").await;
    scene.configure("flotilla.retry.backoff.max.ms", "9000").await;
    let session = scene.started().await;
    scene.append(JOBS).await;
    assert_eq!(acquire(&session, JOBS).await, [(0, 1)]);

    let caller = Caller::owner();
    for delay_ms in [2_000, 4_000, 8_000, 9_000] {
        let released_ms = scene.handles.clock().wall_ms();
        assert_eq!(acknowledge(&session, 0, RELEASE).await, Ok(()));
        let mut fetch = session.fetch(&caller, fetched(JOBS));
        fetch.acquire(LIMIT).await;
        while !fetch.is_due() {
            timeout(Duration::from_secs(20), fetch.wait()).await.unwrap();
            fetch.acquire(LIMIT).await;
        }
        fetch.finish().1.note_sent();
        let waited_ms = scene.handles.clock().wall_ms() - released_ms;
        assert!((delay_ms..delay_ms + 900).contains(&waited_ms), "{waited_ms} ms instead of {delay_ms}");
    }

    assert_eq!(acknowledge(&session, 0, RELEASE).await, Ok(()));
    assert_eq!(scene.view().await.unwrap().dead, 1, "the last failure has no delay");
    scene.node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_delay_after_a_disconnect_survives_a_restart_and_blocks_no_other_record() {
    let disk = SimDisk::new(1);
    let clock = Arc::new(RuntimeClock(Instant::now()));
    let scene = Scene::set_up(serving_with(disk.clone(), clock.clone()).await).await;
    scene.configure("flotilla.retry.backoff.ms", "30000").await;
    let session = scene.started().await;
    scene.append(JOBS).await;
    assert_eq!(acquire(&session, JOBS).await, [(0, 1)]);
    session.end(SessionEnd::Client);
    drop(session);
    scene.append(JOBS).await;
    assert_eq!(acquire(&scene.session(), JOBS).await, [(1, 1)]);
    let Scene { node, handles } = scene;
    drop(handles);
    node.stop().await;

    let scene = Scene::of(serving_with(disk, clock).await);
    settle().await;
    let session = scene.session();
    assert_eq!(acquire(&session, JOBS).await, [(1, 1)]);
    assert_eq!(acknowledge(&session, 1, LeaseVerdict::Accept).await, Ok(()));
    sleep(Duration::from_secs(60)).await;
    assert_eq!(acquire(&session, JOBS).await, [(0, 2)]);
    scene.node.stop().await;
}
