//! The coordinator's side of share groups (KIP-932): heartbeats and descriptions on the coordinator, and from any node
//! the group's creation index and topics. The records of a share group are not handled here.
use std::collections::BTreeSet;

use model::controller::Image;
use model::controller::features::SHARE_VERSION;
use model::controller::security::{Operation, Permission};
use model::coordinator::share::{ShareChange, ShareCommand, ShareGroup, ShareSummary};
use model::coordinator::{Beat, Beaten, Code, Command, Group, Migration, Reply, Who};
use model::limits::GROUP_ID_BYTES_MAX;
use model::named::Named;
use node_base::router::shard::GroupRequest;
use node_cluster::PeerCallError;
use node_cluster::access::{Describe, GroupName, Guarded, Permit, Read, heartbeat_permissions};
use node_peer::rpc::requests;

use crate::{CoordinatorError, GroupHeartbeat, Groups, LongId};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ShareGroupError {
    #[error("share groups are disabled: run `flotilla cluster features set share.version=2`")]
    Off,
    /// Also the group's own rejection.
    #[error(transparent)]
    Coordinator(#[from] CoordinatorError),
    /// The coordinator does not answer, or is changing. The request may be repeated.
    #[error(transparent)]
    Unanswered(#[from] PeerCallError),
}

/// A ShareGroupHeartbeat request.
#[derive(Clone, Debug)]
pub struct ShareHeartbeat {
    /// The generation is the member epoch. There is no instance id.
    pub who: Who,
    pub client_id: String,
    pub client_host: String,
    /// The subscribed topics, each once and in order; `None`: as before.
    pub names: Option<Vec<String>>,
}

impl Guarded for ShareHeartbeat {
    fn permissions<'a>(&'a self, operation: Operation, image: &'a Image) -> Vec<Permission<'a>> {
        heartbeat_permissions(self.who.permissions(operation, image), self.names.as_deref())
    }
}

impl Groups {
    /// Checks that the cluster serves share groups.
    ///
    /// # Errors
    /// `Off`.
    pub fn require_share_groups(&self) -> Result<(), ShareGroupError> {
        if self.image.borrow().feature(SHARE_VERSION) == 0 { Err(ShareGroupError::Off) } else { Ok(()) }
    }

    /// A heartbeat of a share group's member.
    ///
    /// # Errors
    /// See [`CoordinatorError`]. `GroupIdNotFound` means a group of another kind.
    pub async fn share_heartbeat(&self, heartbeat: Permit<Read, ShareHeartbeat>) -> Result<Beaten, ShareGroupError> {
        self.require_share_groups()?;
        let ShareHeartbeat { who, client_id, client_host, names } = heartbeat.into_inner();
        let local = self.loaded(&who.group).await?;
        let handle = local.shard().ok_or(CoordinatorError::NotCoordinator)?;

        let beat = Beat {
            who,
            client_id,
            client_host,
            rebalance_timeout_ms: None,
            subscription: None,
            topics: Vec::new(),
            // The member owns no partition, so its previous epoch always passes.
            owned: Some(BTreeSet::new()),
            members_max: 0,
            classic: None,
            named: Vec::new(),
            migration: Migration::default(),
        };
        let beating = GroupHeartbeat { beat, names, pattern: None, assignor: None, access: None };
        let group = beating.beat.who.group.clone();
        let (member, beaten) = handle.request(|reply_to| GroupRequest::ShareBeat(beating, reply_to)).await?;

        // The group may have changed since the heartbeat. A newer assignment does no harm, because nothing is revoked.
        let derived = local.raft().coordinator(|machine| machine.group(&group)?.share()?.assignment_of(&member));
        Ok(Beaten { epoch: beaten.epoch, assigned: beaten.assigned.and(derived.flatten()) })
    }

    /// Reads a share group that this node coordinates, as of everything that was committed before.
    ///
    /// # Errors
    /// `NotCoordinator`, `Loading`; `GroupIdNotFound`, also for a group of another kind or one that is being deleted.
    pub async fn describe_share_group<R>(
        &self,
        group: Permit<Describe, GroupName<'_>>,
        read: impl FnOnce(&ShareGroup) -> R,
    ) -> Result<R, ShareGroupError> {
        self.require_share_groups()?;
        let living = |group: Option<&Group>| group?.share().filter(|group| !group.state().is_deleting).map(read);
        Ok(self.read_group(group.0, living).await?.ok_or(CoordinatorError::Refused(Code::GroupIdNotFound))?)
    }

    /// The share group of this id, as its confirmed coordinator has it. It may be one that is being deleted.
    #[doc(hidden)]
    pub async fn share_group(&self, group: &str) -> Result<Option<ShareSummary>, ShareGroupError> {
        Ok(self.ask_share_group(group, None).await?.ok())
    }

    /// Changes a share group from any node, and returns the group after that. The caller has checked the permissions.
    #[doc(hidden)]
    pub async fn change_share_group(&self, group: &str, change: ShareChange) -> Result<ShareSummary, ShareGroupError> {
        Ok(self.ask_share_group(group, Some(change)).await?.map_err(CoordinatorError::Refused)?)
    }

    async fn ask_share_group(
        &self,
        group: &str,
        change: Option<ShareChange>,
    ) -> Result<Result<ShareSummary, Code>, ShareGroupError> {
        // No share group has such an id, and it might not fit the request.
        if group.len() > GROUP_ID_BYTES_MAX {
            let creates = change == Some(ShareChange::Create);
            let too_long = CoordinatorError::LongId(LongId::Group);
            return if creates { Err(too_long.into()) } else { Ok(Err(Code::GroupIdNotFound)) };
        }
        let coordinator = self.coordinator(group).await?;
        Ok(self.call_node(coordinator, requests::ShareGroup { group: group.to_owned(), change }).await?)
    }

    /// Reads or changes a share group that is coordinated here. The inner error is the group's own rejection.
    #[doc(hidden)]
    pub async fn share_group_here(
        &self,
        group: String,
        change: Option<ShareChange>,
    ) -> Result<Result<ShareSummary, Code>, CoordinatorError> {
        self.loaded(&group).await?;
        let known = self.read_group(&group, |group| group?.share().map(ShareGroup::summary)).await?;
        let change = match (change, known) {
            (None, known) => return Ok(known.ok_or(Code::GroupIdNotFound)),
            // Each partition of a topic asks, and only the first needs an entry.
            (Some(ShareChange::RecordTopic(topic)), Some(known))
                if known.state.topic(topic.id).is_some() && !known.state.is_deleting =>
            {
                return Ok(Ok(known));
            }
            (Some(change), _) => change,
        };

        let command = Command::Share(Named(ShareCommand { group: group.clone(), change }));
        match self.group_command(&group, Permit::node(command)).await {
            Ok(Reply::Share(changed)) => Ok(changed),
            Ok(_) => Err(CoordinatorError::Unavailable),
            Err(CoordinatorError::Refused(code)) => Ok(Err(code)),
            Err(error) => Err(error),
        }
    }
}
