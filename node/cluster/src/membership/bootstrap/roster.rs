//! The roster is one durable record in the data directory. It says which cluster the directory belongs to, and how the
//! node starts its replica of the controller. This file also stores the directory's `storage.version`, and the mark
//! that forbids further use of the directory.
use model::ReplicaId;
use node_base::peer::directory::Member;
use node_base::peer::messages::{Founding, Joined};
use serde::{Deserialize, Serialize};

use super::{Bootstrap, Error};

/// The parameters with which this node starts its replica of the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerStart {
    /// The id of this node's replica in the controller's Raft group.
    pub replica: ReplicaId,
    /// The controller's initial voters, or `None` on a node that joined an existing cluster.
    pub founders: Option<Vec<ReplicaId>>,
}

/// The cluster membership that a data directory has recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    pub cluster: String,
    /// The id of this node's replica in the controller's Raft group.
    pub replica: ReplicaId,
    /// The cluster's initial nodes. Empty if this node joined later.
    pub founders: Vec<Member>,
    /// The cluster's members at the time when this node became a member. This node uses their addresses until it has
    /// the cluster's metadata.
    pub members: Vec<Member>,
}

impl Roster {
    pub(super) fn founded(me: &Member, founding: &Founding) -> Self {
        Self {
            cluster: founding.cluster.clone(),
            replica: ReplicaId::new(me.node, 1),
            founders: founding.founders.clone(),
            members: founding.founders.clone(),
        }
    }

    pub(super) fn joined(joined: Joined) -> Self {
        let Joined { cluster, replica, members } = joined;
        Self { cluster, replica, founders: Vec::new(), members }
    }

    /// Returns the parameters with which this node starts its replica of the controller.
    pub fn start(&self) -> ControllerStart {
        let mut founders: Vec<ReplicaId> =
            self.founders.iter().map(|founder| ReplicaId::new(founder.node, 1)).collect();
        founders.sort_unstable();
        ControllerStart { replica: self.replica, founders: (!founders.is_empty()).then_some(founders) }
    }
}

impl Bootstrap {
    /// Permanently marks this data directory as unusable, and records the reason.
    pub fn condemn(&self, reason: &str) -> Result<(), storage::Error> {
        storage::identity::condemn(self.engine.as_ref(), reason)
    }

    /// Records in the data directory that it uses this level of `storage.version`. Versions that do not support the
    /// level then cannot open the directory or connect to this node.
    ///
    /// # Errors
    /// The storage engine fails.
    pub fn raise_storage(&self, level: i16) -> Result<(), storage::Error> {
        if level > self.directory().storage() {
            storage::identity::raise(self.engine.as_ref(), u32::try_from(level).unwrap_or(0))?;
            self.directory().set_storage(level);
        }
        Ok(())
    }

    /// Stores `roster` durably, and wakes the task that waits for this node to become a member. Storing it again has no
    /// effect. Fails if the data directory already has a roster with another cluster id or other initial nodes.
    pub(super) fn decide(&self, roster: Roster) -> Result<(), Error> {
        let mut state = self.state.lock();
        match &state.roster {
            Some(known) if known.cluster == roster.cluster && known.founders == roster.founders => return Ok(()),
            Some(known) => {
                return Err(Error::AlreadyMember { node: self.directory().node(), cluster: known.cluster.clone() });
            }
            None => {}
        }
        let owner = storage::Owner { node: self.directory().node(), cluster: Some(roster.cluster.clone()) };
        storage::roster::write(self.engine.as_ref(), &roster)?;
        storage::identity::claim(self.engine.as_ref(), &owner, self.directory().store())?;
        self.directory().set_cluster(roster.cluster.clone());
        self.directory().learn(roster.members.iter().cloned());
        state.roster = Some(roster);
        drop(state);
        self.decided.notify_waiters();
        Ok(())
    }
}
