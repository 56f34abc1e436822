//! Which nodes belong to the cluster. [`bootstrap`] makes this node a member, and `nodes` lists the members.
//!
//! `node_base::peer::identity` decides which process and data directory may act as a member. A node leaves through a
//! decommission, which is one of the `operations`.
pub mod bootstrap;
mod nodes;

pub use nodes::Nodes;
