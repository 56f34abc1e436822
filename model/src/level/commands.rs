//! The storage level that each replicated command needs, or `None` if every level at which a node serves has it.
//! No match has a wildcard, so a new variant does not compile until it is listed here.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use super::Level::{self, V8};
use crate::command::Tag;
use crate::controller::quotas::{QuotaChange, QuotaKey};
use crate::controller::security::SecurityChange;
use crate::controller::topology::{AppliesTo, Origin, TopologyChange};
use crate::controller::{self, ConfigResource, Operate, OperationKind, Placing, Wanted};
use crate::coordinator;
use crate::coordinator::transaction::{TransactionChange, TransactionCommand};
use crate::cursor::ackset::{self, Verdict};
use crate::cursor::{Batch, CursorCommand};
use crate::exchange::ExchangeKind;

impl Tag {
    /// The level of each version of the tag's body, from version 0 on. A command in the body may need a higher level.
    pub const fn levels(self) -> &'static [Option<Level>] {
        match self {
            Self::Append => &[None, None, None, None, None, None, Some(Level::V8), Some(Level::V8)],
            Self::Blank
            | Self::Membership
            | Self::LogStart
            | Self::Controller
            | Self::CursorBatch
            | Self::StreamBatch
            | Self::Relocate
            | Self::Coordinator => &[None],
        }
    }
}

impl controller::Command {
    pub fn level(&self) -> Option<Level> {
        match self {
            Self::Found { .. }
            | Self::RegisterNode(_)
            | Self::UpdateNode(_)
            | Self::CreateTopics(_)
            | Self::DeleteTopics(_)
            | Self::CreatePartitions(_)
            | Self::AllocateProducerIds(_)
            | Self::ReportReplicas(_)
            | Self::UpdateFeatures(_)
            | Self::SwitchStreams(_)
            | Self::SetArchive(_)
            | Self::Migrate(_) => None,
            // An upgrade raises the level and so cannot wait for it. The leader checks the build of every node instead.
            Self::Upgrade(_) => None,
            // The founders' data directories are at the level already, so they reject the nodes of older builds.
            Self::Begin(_) => None,
            Self::Secure(changes) => changes.0.iter().filter_map(SecurityChange::level).max(),
            Self::SetQuotas(changes) => changes.0.iter().filter_map(QuotaChange::level).max(),
            Self::AlterConfigs(alter) => alter.changes.iter().filter_map(|(resource, _)| resource.level()).max(),
            Self::IncrementalAlterConfigs(alter) => alter.changes.iter().filter_map(|one| one.resource.level()).max(),
            Self::Place { what, .. } => what.level(),
            Self::Operate(operate) => operate.level(),
            Self::Topology(command) => command.change.level(),
        }
    }
}

impl QuotaKey {
    pub(crate) fn level(self) -> Option<Level> {
        match self {
            Self::ProducerByteRate
            | Self::ConsumerByteRate
            | Self::ControllerMutationRate
            | Self::RequestPercentage
            | Self::ConnectionCreationRate
            | Self::MaxConnections
            | Self::MaxChannels
            | Self::MaxQueues
            | Self::MaxDiskBytes => None,
        }
    }
}

impl SecurityChange {
    fn level(&self) -> Option<Level> {
        match self {
            Self::PutGrant(grant) if grant.role.is_some() => Some(V8),
            Self::PutUser(_)
            | Self::RemoveUser(_)
            | Self::SetKeys { .. }
            | Self::FirstAuthority(_)
            | Self::NextAuthority(_)
            | Self::SwitchAuthority(_)
            | Self::RequireTls(_)
            | Self::RequireLogin(_)
            | Self::Authorize(_)
            | Self::AddAcl(_)
            | Self::RemoveAcl(_)
            | Self::PutGrant(_)
            | Self::RemoveGrant(_)
            | Self::Disconnect(_)
            | Self::MakeStrict
            | Self::AddStreamsAcl(_)
            | Self::KeepingAdmin { .. } => None,
        }
    }
}

impl ConfigResource {
    fn level(&self) -> Option<Level> {
        match self {
            Self::Topic(_) | Self::Cluster | Self::Node(_) | Self::Group(_) | Self::ClientMetrics(_) => None,
        }
    }
}

impl Placing {
    fn level(&self) -> Option<Level> {
        match self {
            Self::CreateTopics(_) | Self::CreatePartitions(_) | Self::ReplaceStore(_) | Self::RemoveNode(_) => None,
            Self::AlterReplicas(alter) => alter.changes.iter().filter_map(|change| change.to.level()).max(),
            Self::Topology(command) => command.change.level(),
        }
    }
}

impl Wanted {
    fn level(&self) -> Option<Level> {
        match self {
            Self::On(_) | Self::Before | Self::Renewed(_) => None,
        }
    }
}

impl Operate {
    fn level(&self) -> Option<Level> {
        match self {
            Self::Start { kind, .. } => kind.level(),
            Self::Steer { .. }
            | Self::Progress(_)
            | Self::Restore(_)
            | Self::Drain(_)
            | Self::ForgetFounders
            | Self::Automate(_) => None,
        }
    }
}

impl OperationKind {
    fn level(&self) -> Option<Level> {
        match self {
            Self::Rebalance
            | Self::Move
            | Self::Drain(_)
            | Self::Decommission(_)
            | Self::Repair(_)
            | Self::AutomaticRebalance => None,
        }
    }
}

impl TopologyChange {
    pub(crate) fn level(&self) -> Option<Level> {
        match self {
            Self::DeclareQueue(_)
            | Self::DeclareQueueAs(..)
            | Self::DeclareQueueApart(..)
            | Self::DeleteQueue { .. }
            | Self::DeleteExchange { .. }
            | Self::Bind(_)
            | Self::Unbind(_)
            | Self::DropOwned { .. }
            | Self::AddVhost
            | Self::AddVhostAs(_)
            | Self::DropVhost
            | Self::DropPolicy { .. }
            | Self::AddSubjectsExchange
            | Self::PutStrings(_) => None,
            Self::DeclareExchange { spec, .. } | Self::DeclareExchangeAs(_, spec, _) => spec.kind.level(),
            Self::SetPolicy { policy, .. }
            | Self::SetPolicyAs(_, policy, _)
            | Self::SetPolicySparingClassic(_, policy, _)
            | Self::PutPolicy(_, policy, _) => policy.applies_to.level(),
            Self::PutStream(put) => put.0.stream.limits.level(),
            Self::DeclareStream(new) => new.origin.level(),
            Self::AdoptAsRedisStream(_) => Some(V8),
        }
    }
}

impl Origin {
    fn level(self) -> Option<Level> {
        match self {
            Self::Amqp | Self::Redis | Self::Partition | Self::Nats | Self::RedisStrings => None,
        }
    }
}

impl ExchangeKind {
    fn level(self) -> Option<Level> {
        match self {
            Self::Direct | Self::Topic | Self::Fanout | Self::Headers | Self::ConsistentHash | Self::ModulusHash => {
                None
            }
        }
    }
}

impl AppliesTo {
    fn level(self) -> Option<Level> {
        match self {
            Self::All | Self::Queues | Self::Classic | Self::Quorum | Self::Streams | Self::Exchanges => None,
        }
    }
}

impl coordinator::Command {
    pub fn level(&self) -> Option<Level> {
        match self {
            Self::Join(_)
            | Self::EndJoin(_)
            | Self::Sync(_)
            | Self::EndSync(_)
            | Self::Leave { .. }
            | Self::Expire(_)
            | Self::Commit(_)
            | Self::DeleteGroup(_)
            | Self::DeleteOffsets { .. }
            | Self::ExpireOffsets(_)
            | Self::ForgetTopics(_)
            | Self::Beat(_)
            | Self::Refresh { .. }
            | Self::Rebalance(_)
            | Self::Bound(_)
            | Self::ShareBeat(_)
            | Self::Share(_) => None,
            Self::Transaction(command) => command.0.level(),
        }
    }
}

impl TransactionCommand {
    fn level(&self) -> Option<Level> {
        match self {
            Self::Change { change, .. } => change.level(),
            Self::Complete(_)
            | Self::ExpireIds { .. }
            | Self::CommitOffsets(_)
            | Self::Marker(_)
            | Self::EvictIds(_) => None,
        }
    }
}

impl TransactionChange {
    fn level(&self) -> Option<Level> {
        match self {
            Self::Init(_) | Self::Add { .. } | Self::AddOverlapping { .. } | Self::End(_) | Self::Abort { .. } => None,
        }
    }
}

impl Batch {
    pub fn level(&self) -> Option<Level> {
        self.0.iter().filter_map(CursorCommand::level).max()
    }
}

impl CursorCommand {
    fn level(&self) -> Option<Level> {
        match self {
            Self::Open { .. } | Self::Close { .. } | Self::ForgetSource(_) => None,
            Self::Run { command, .. } => command.level(),
        }
    }
}

impl ackset::Command {
    pub(super) fn level(&self) -> Option<Level> {
        match self {
            Self::Publish { .. }
            | Self::Resolve { .. }
            | Self::Sent { .. }
            | Self::ForgetTarget(_)
            | Self::Purge { .. }
            | Self::Seek { .. }
            | Self::LogStart(_)
            | Self::Configure(_)
            | Self::Delivered(_) => None,
            Self::Settle(settlements) => settlements.iter().filter_map(|settlement| settlement.verdict.level()).max(),
        }
    }
}

impl Verdict {
    fn level(self) -> Option<Level> {
        match self {
            Self::Accept | Self::Release { .. } | Self::Reject(_) | Self::Expire => None,
        }
    }
}
