//! The tasks of one Raft group, openraft's own among them. openraft joins only its core: after a panic of another task
//! the group would look well, but apply, replicate or snapshot nothing.
//! Invariant: a panic in any task of a group is reported in `Status::stopped`, so that the node reopens the group.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use openraft::AsyncRuntime;
use tokio::sync::SetOnce;
use tokio::task::JoinHandle;

use crate::channels;

tokio::task_local! {
    /// The group of the running task. openraft passes no context when it spawns.
    static CURRENT: Tasks;
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Tasks {
    panicked: Arc<SetOnce<()>>,
    wake_ups: Arc<AtomicU64>,
}

impl Tasks {
    pub(crate) fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        let tasks = self.clone();
        let mut work = Box::pin(work);
        let watched = poll_fn(move |context| {
            tasks.wake_ups.fetch_add(1, Relaxed);
            catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(context))).unwrap_or_else(|panic| {
                let _not_the_first = tasks.panicked.set(());
                resume_unwind(panic)
            })
        });
        tokio::spawn(self.adopt(watched))
    }

    /// How often the tasks have been polled.
    pub(crate) fn wake_ups(&self) -> u64 {
        self.wake_ups.load(Relaxed)
    }

    /// The tasks that openraft spawns during `work`, and their descendants, belong to this group.
    pub(crate) fn adopt<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), work)
    }

    /// Ends once a task has panicked.
    pub(crate) async fn panicked(&self) {
        self.panicked.wait().await;
    }
}

/// openraft's re-export, which spares a direct dependency on its runtime crate.
#[allow(deprecated)]
type Tokio = openraft::impls::TokioRuntime;

/// Tokio, except that a spawned task joins the [`Tasks`] of its parent, and that the [`channels`] are ours.
#[derive(Debug)]
pub(crate) struct Runtime(Tokio);

impl AsyncRuntime for Runtime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: Send + 'static> = JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = <Tokio as AsyncRuntime>::Instant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + Send> = tokio::time::Timeout<T>;
    type ThreadLocalRng = <Tokio as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = channels::Mpsc;
    type Watch = channels::Watch;
    type Oneshot = <Tokio as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <Tokio as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        match CURRENT.try_with(Tasks::clone) {
            Ok(tasks) => tasks.spawn(future),
            // The task serves one request, whose caller sees it fail.
            Err(_) => tokio::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Tokio::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Tokio::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        Tokio::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        Tokio::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Tokio::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(Tokio::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::BoxFuture;
    use model::{GroupId, NodeId, ReplicaId};
    use storage::engine::sim::SimDisk;
    use tokio::time::timeout;

    use super::*;
    use crate::{Frame, Kind, Lane, Options, RaftGroups, Transport, TransportError};

    struct Panicking;

    impl Transport for Panicking {
        fn call(&self, _: NodeId, _: Lane, _: GroupId, _: Frame) -> BoxFuture<'static, Result<Frame, TransportError>> {
            async { panic!("the transport was told to fail") }.boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_in_a_task_that_openraft_never_joins_stops_the_group() {
        let (writer, reader) = storage::open(SimDisk::new(1).open(), storage::Options::default()).unwrap();
        let groups = RaftGroups::new(Options::default(), writer, reader, Arc::new(Panicking));
        let founders = [1, 2].map(|node| ReplicaId::new(NodeId(node), 1));

        // The first founder campaigns, and openraft asks for each vote in a task of its own.
        let group = groups.open(GroupId(1024), Kind::Partition, founders[0], Some(founders.to_vec())).await.unwrap();
        let mut status = group.status();
        timeout(Duration::from_secs(60), status.wait_for(|status| status.stopped.is_some())).await.unwrap().unwrap();

        assert_eq!(group.status_now().stopped.unwrap(), "one of the replica's tasks panicked");
        assert!(group.mark().stopped);
        groups.close(group.id()).await.unwrap();
    }
}
