//! Replay only: applies the controller commands that this release never proposes. Logs and backups of older releases
//! can hold them, so their variants keep their positions, and their results never change.
//!
//! | Command | Replaced by | A node of 0.5.0 proposes it |
//! | --- | --- | --- |
//! | `UpdateNode` | `RegisterNode` | never |
//! | `DeclareQueue`, `DeclareExchange` | `DeclareQueueAs`, `DeclareExchangeAs` | below storage level 3 |
//! | `SetPolicy` | `PutPolicy` | below storage level 3 |
//! | `SetPolicyAs`, `SetPolicySparingClassic` | `PutPolicy` | below storage level 6 |
//! | `SwitchStreams` | nothing | at an operator's request |
//!
//! The level is that of the proposer's copy of the metadata, so such a command can still be committed just after the
//! level has risen. This release builds some of these variants, but converts them before it proposes them
//! (`topology::declared`). `DeclareQueue` and `DeclareExchange` have no code here, because they apply like their
//! replacements without the client's original arguments.

use std::sync::Arc;

use super::nodes::try_register;
use super::topology::{Policy, StreamSwitch, policies};
use super::{Code, Error, Image, Outcome, Registration, TopologyError};
use crate::limits::LEVEL5_POLICIES_MAX;

pub(super) fn update_node(image: &mut Image, registration: Registration) -> (bool, Outcome) {
    let result = match image.nodes.contains_key(&registration.id) {
        true => try_register(image, registration),
        false => Err(Error::new(Code::NodeNotRegistered, format!("node {} is not registered", registration.id))),
    };
    let changed = matches!(result, Ok((true, _)));
    (changed, Outcome::Node(result.map(|(_, epoch)| epoch)))
}

/// Applies `SetPolicy` and `SetPolicyAs`.
pub(super) fn set_policy(image: &mut Image, vhost: &str, name: &str, policy: Policy) -> Result<bool, TopologyError> {
    policies::set_policy(image, vhost, name, policy, LEVEL5_POLICIES_MAX)
}

/// Applies `SetPolicySparingClassic`.
pub(super) fn set_sparing(image: &mut Image, vhost: &str, name: &str, policy: Policy) -> Result<bool, TopologyError> {
    policies::set_policy_sparing_classic(image, vhost, name, policy, LEVEL5_POLICIES_MAX)
}

/// Applies `SwitchStreams`, and returns whether the setting changed.
pub(super) fn switch_streams(image: &mut Image, switch: StreamSwitch) -> bool {
    let sections = Arc::make_mut(&mut Arc::make_mut(&mut image.settings).sections);
    std::mem::replace(&mut sections.streams_enabled, switch.enabled) != switch.enabled
}
