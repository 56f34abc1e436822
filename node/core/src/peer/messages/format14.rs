//! The messages of peer format 14, and their conversions to and from the current ones. These structs never change.
use model::{GroupId, NodeId, StoreId};
use serde::{Deserialize, Serialize};

use crate::peer::directory::Member;
use crate::peer::messages::{self, Founding, Joined, Joining};
use crate::peer::opening::{Hello, Lane, Opening};
use crate::router::Led;
use crate::seams::formats::Formats;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello14 {
    pub(super) cluster: Option<String>,
    pub(super) node: NodeId,
    pub(super) store: StoreId,
    pub(super) boot: u64,
    pub(super) lane: Lane,
    pub(super) address: String,
    pub(super) synced: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::peer) struct Opening14 {
    pub(super) hello: Hello14,
    pub(super) nonce: [u8; 32],
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Heartbeat14 {
    pub(super) boot: u64,
    pub(super) hears: Option<u64>,
    pub(super) image_version: u64,
    pub(super) synced: u64,
    pub(super) disk_ok: bool,
    pub(super) stopping: bool,
    pub(super) leads: Option<Vec<(GroupId, Led)>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Founding14 {
    pub(super) cluster: String,
    pub(super) founders: Vec<Member>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum BootstrapRequest14 {
    Probe,
    Found(Founding14),
    Join(Joining),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seen14 {
    pub(super) me: Member,
    pub(super) cluster: Option<String>,
    pub(super) expect: u32,
    pub(super) sees: Vec<NodeId>,
    pub(super) founding: Option<Founding14>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum BootstrapResponse14 {
    Seen(Seen14),
    Founded,
    Joined(Joined),
    Never(String),
}

impl From<Opening> for Opening14 {
    fn from(Opening { hello, nonce }: Opening) -> Self {
        let Hello { cluster, node, store, boot, lane, address, synced, formats: _ } = hello;
        Self { hello: Hello14 { cluster, node, store, boot, lane, address, synced }, nonce }
    }
}

impl From<Opening14> for Opening {
    fn from(Opening14 { hello, nonce }: Opening14) -> Self {
        let Hello14 { cluster, node, store, boot, lane, address, synced } = hello;
        let formats = Formats::BASELINE;
        Self { hello: Hello { cluster, node, store, boot, lane, address, synced, formats }, nonce }
    }
}

impl From<messages::Heartbeat> for Heartbeat14 {
    fn from(heartbeat: messages::Heartbeat) -> Self {
        let messages::Heartbeat { boot, hears, image_version, synced, disk_ok, stopping, leads, wall_ms: _ } =
            heartbeat;
        Self { boot, hears, image_version, synced, disk_ok, stopping, leads }
    }
}

impl From<Heartbeat14> for messages::Heartbeat {
    fn from(heartbeat: Heartbeat14) -> Self {
        let Heartbeat14 { boot, hears, image_version, synced, disk_ok, stopping, leads } = heartbeat;
        Self { boot, hears, image_version, synced, disk_ok, stopping, leads, wall_ms: None }
    }
}

impl From<Founding> for Founding14 {
    fn from(Founding { cluster, founders, storage: _ }: Founding) -> Self {
        Self { cluster, founders }
    }
}

impl From<Founding14> for Founding {
    fn from(Founding14 { cluster, founders }: Founding14) -> Self {
        Self { cluster, founders, storage: Formats::BASELINE.storage }
    }
}

impl From<messages::BootstrapRequest> for BootstrapRequest14 {
    fn from(request: messages::BootstrapRequest) -> Self {
        match request {
            messages::BootstrapRequest::Probe => Self::Probe,
            messages::BootstrapRequest::Found(founding) => Self::Found(founding.into()),
            messages::BootstrapRequest::Join(joining) => Self::Join(joining),
        }
    }
}

impl From<BootstrapRequest14> for messages::BootstrapRequest {
    fn from(request: BootstrapRequest14) -> Self {
        match request {
            BootstrapRequest14::Probe => Self::Probe,
            BootstrapRequest14::Found(founding) => Self::Found(founding.into()),
            BootstrapRequest14::Join(joining) => Self::Join(joining),
        }
    }
}

impl From<messages::BootstrapResponse> for BootstrapResponse14 {
    fn from(response: messages::BootstrapResponse) -> Self {
        match response {
            messages::BootstrapResponse::Seen(seen) => {
                let messages::Seen { me, cluster, expect, sees, founding, storage: _ } = seen;
                Self::Seen(Seen14 { me, cluster, expect, sees, founding: founding.map(Founding14::from) })
            }
            messages::BootstrapResponse::Founded => Self::Founded,
            messages::BootstrapResponse::Joined(joined) => Self::Joined(joined),
            messages::BootstrapResponse::Never(reason) => Self::Never(reason),
        }
    }
}

impl From<BootstrapResponse14> for messages::BootstrapResponse {
    fn from(response: BootstrapResponse14) -> Self {
        match response {
            BootstrapResponse14::Seen(Seen14 { me, cluster, expect, sees, founding }) => {
                let (founding, storage) = (founding.map(Founding::from), Formats::BASELINE.storage);
                Self::Seen(messages::Seen { me, cluster, expect, sees, founding, storage })
            }
            BootstrapResponse14::Founded => Self::Founded,
            BootstrapResponse14::Joined(joined) => Self::Joined(joined),
            BootstrapResponse14::Never(reason) => Self::Never(reason),
        }
    }
}
