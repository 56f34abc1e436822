//! The roster: to which cluster this directory belongs, and how its controller replica begins. One durable row.
use model::ReplicaId;
use node_base::peer::directory::Member;
use node_base::peer::messages::{Founding, Joined};
use serde::{Deserialize, Serialize};

use super::{Bootstrap, Error};

/// How the controller's Raft group begins on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerStart {
    /// This node's replica.
    pub replica: ReplicaId,
    /// All replicas, on the founders only.
    pub founders: Option<Vec<ReplicaId>>,
}

/// What a directory remembers of its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    pub cluster: String,
    /// This node's replica of the controller.
    pub replica: ReplicaId,
    /// The founders, if this node is one of them.
    pub founders: Vec<Member>,
    /// The members at founding or joining. Their addresses serve until the image arrives.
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

    /// How the controller's Raft group begins on this node.
    pub fn start(&self) -> ControllerStart {
        let mut founders: Vec<ReplicaId> =
            self.founders.iter().map(|founder| ReplicaId::new(founder.node, 1)).collect();
        founders.sort_unstable();
        ControllerStart { replica: self.replica, founders: (!founders.is_empty()).then_some(founders) }
    }
}

impl Bootstrap {
    /// Remembers for good that this directory must not be used any more.
    pub fn condemn(&self, reason: &str) -> Result<(), storage::Error> {
        storage::identity::condemn(self.engine.as_ref(), reason)
    }

    /// Records in the directory that it uses this level of `storage.version`. Older builds then reject the directory,
    /// and this node rejects their connections.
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

    /// Stores `roster` durably. Fails if the directory has a different one.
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
