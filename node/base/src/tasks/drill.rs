//! Lists the tasks that a node has started, and makes one of them panic. Only tests enable the feature `drill`.
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

/// The tasks of one name.
#[derive(Default)]
struct Starts {
    count: usize,
    /// Each task holds a clone while it runs.
    token: Arc<()>,
}

#[derive(Clone, Default)]
pub struct Drill {
    started: Arc<Mutex<BTreeMap<&'static str, Starts>>>,
    /// The name of the task that is to panic, until it does.
    target: watch::Sender<Option<&'static str>>,
}

impl Drill {
    pub(super) fn enlist(&self, name: &'static str, work: super::Task) -> impl Future<Output = ()> + use<> {
        let mut started = self.started.lock();
        let starts = started.entry(name).or_default();
        starts.count += 1;
        let token = starts.token.clone();
        let target = self.target.clone();

        async move {
            let _running = token;
            let mut targeted = target.subscribe();
            tokio::select! {
                biased;
                _ = async { targeted.wait_for(|target| *target == Some(name)).await.is_ok() } => {
                    target.send_replace(None);
                    panic!("this is a drill");
                }
                () = work => {}
            }
        }
    }

    pub fn names(&self) -> Vec<&'static str> {
        self.started.lock().keys().copied().collect()
    }

    pub fn starts(&self, name: &str) -> usize {
        self.started.lock().get(name).map_or(0, |starts| starts.count)
    }

    pub fn is_running(&self, name: &str) -> bool {
        Arc::strong_count(&self.started.lock()[name].token) > 1
    }

    /// Makes one task of this name panic: one that runs, or else the next that starts.
    pub fn aim_at(&self, name: &'static str) {
        self.target.send_replace(Some(name));
    }

    pub fn has_struck(&self) -> bool {
        self.target.borrow().is_none()
    }
}
