//! S5: a leader that was replaced confirms no read, and never says by itself that a stream has nothing to trim. It is
//! asked as soon as its successor has committed an entry; a client would seldom hit that moment.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::FutureExt;
use model::GroupId;
use model::controller::topology::LogOperation;
use node_cluster::access::{Caller, Delete};
use node_delivery::{TrimRequest, TrimStrategy};
use node_services::handles::NodeHandles;
use raft::{Group, Witness, confirm_read};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::cluster::View;
use crate::history::History;

const EVERY: Duration = Duration::from_millis(20);

#[derive(Default)]
pub struct DeposedRefuses {
    next: Duration,
    /// Each group and term whose leader was asked.
    asked: BTreeSet<(GroupId, u64)>,
    /// Each ends with a violation, if there is one.
    questions: Vec<JoinHandle<Option<String>>>,
}

impl DeposedRefuses {
    pub fn look(&mut self, at: Duration, views: &[View], history: &mut History) {
        if at < self.next {
            return;
        }
        self.next = at + EVERY;
        for question in self.questions.extract_if(.., |question| question.is_finished()) {
            if let Some(Ok(Some(words))) = question.now_or_never() {
                history.violate(at, format!("S5 DeposedRefuses: {words}"));
            }
        }

        for mut leaders in leaders_by_group(views).into_values() {
            let Some((_, (_, successor))) = leaders.pop_last().filter(|(_, (_, raft))| raft.knows_end()) else {
                continue;
            };
            for (term, (view, deposed)) in leaders {
                let (Some(runtime), Some(handles)) = (&view.runtime, &view.handles) else { continue };
                if self.asked.insert((deposed.id(), term)) {
                    history.count("replaced leader asked");
                    self.questions.push(runtime.spawn(trim(handles.clone(), deposed.id())));
                    let committed = *successor.applied().borrow();
                    self.questions.push(runtime.spawn(read(deposed, Witness::of(&successor), committed)));
                }
            }
        }
    }
}

/// The replicas that believe that they lead, by their term.
fn leaders_by_group(views: &[View]) -> BTreeMap<GroupId, BTreeMap<u64, (&View, Group)>> {
    let mut groups: BTreeMap<GroupId, BTreeMap<u64, _>> = BTreeMap::new();
    for view in views {
        for raft in view.handles.iter().flat_map(|handles| handles.cluster.replicas().raft_groups()) {
            let mark = raft.mark();
            if mark.is_leader {
                groups.entry(raft.id()).or_default().insert(mark.term, (view, raft));
            }
        }
    }
    groups
}

/// The replica may be elected again, and then knows of the `committed` entry.
async fn read(deposed: Group, witness: Option<Witness>, committed: u64) -> Option<String> {
    // A write may wake a sleeping leader during the reads.
    let (by_heartbeats, by_witness, _woken) =
        futures::future::join3(deposed.linearize(), confirm_read(&deposed, witness), deposed.wake()).await;
    let index = [by_heartbeats, by_witness].into_iter().flatten().find(|index| *index < committed)?;
    Some(format!(
        "{} confirms a read of group {} at {index}, and {committed} was committed",
        deposed.replica(),
        deposed.id()
    ))
}

/// The node may ask the successor, which takes time.
async fn trim(handles: NodeHandles, group: GroupId) -> Option<String> {
    let stream = handles.queues.streams().list().into_iter().find(|one| one.group() == group)?;
    handles.image().check_kind(stream.queue(), LogOperation::GovernTopic).ok()?;
    let stream = handles.access.authorize(&Caller::owner(), Delete, stream).ok()?;
    let nothing = TrimRequest { keep: TrimStrategy::Newest(u64::MAX), as_of: None, block: 1, limit: Some(0) };

    let began = Instant::now();
    handles.queues.delivery().streams().erase_oldest(&stream, nothing).await.ok()?;
    began.elapsed().is_zero().then(|| format!("node {} trims group {group} without a majority", handles.node_id()))
}
