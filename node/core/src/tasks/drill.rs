//! Lists the tasks that a node has started, and makes one of them panic. Compiled into unit tests only.
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::watch;

/// A token for each start of a task. The task holds its token while it runs.
type Starts = Vec<Weak<()>>;

#[derive(Clone, Default)]
pub(crate) struct Drill {
    started: Arc<Mutex<BTreeMap<&'static str, Starts>>>,
    /// The name of the task that is to panic, until it does.
    target: watch::Sender<Option<&'static str>>,
}

impl Drill {
    pub(super) fn enlist(&self, name: &'static str, work: super::Task) -> impl Future<Output = ()> + use<> {
        let token = Arc::new(());
        self.started.lock().entry(name).or_default().push(Arc::downgrade(&token));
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

    pub(crate) fn names(&self) -> Vec<&'static str> {
        self.started.lock().keys().copied().collect()
    }

    pub(crate) fn starts(&self, name: &str) -> usize {
        self.started.lock().get(name).map_or(0, Vec::len)
    }

    pub(crate) fn is_running(&self, name: &str) -> bool {
        self.started.lock()[name].iter().any(|token| token.strong_count() > 0)
    }

    /// Makes one task of this name panic: one that runs, or else the next that starts.
    pub(crate) fn aim_at(&self, name: &'static str) {
        self.target.send_replace(Some(name));
    }

    pub(crate) fn has_struck(&self) -> bool {
        self.target.borrow().is_none()
    }
}
