//! The heartbeat of peer format 14, which never changes. This build only decodes it. Release 0.4.0 encodes heartbeats
//! in format 14 until a link has connected once, so its first heartbeat can arrive in that format.
use model::GroupId;
use serde::Deserialize;

use super::Heartbeat;
use crate::router::Led;

#[derive(Deserialize)]
pub(super) struct Heartbeat14 {
    boot: u64,
    hears: Option<u64>,
    image_version: u64,
    synced: u64,
    disk_ok: bool,
    stopping: bool,
    leads: Option<Vec<(GroupId, Led)>>,
}

impl From<Heartbeat14> for Heartbeat {
    fn from(heartbeat: Heartbeat14) -> Self {
        let Heartbeat14 { boot, hears, image_version, synced, disk_ok, stopping, leads } = heartbeat;
        Self { boot, hears, image_version, synced, disk_ok, stopping, leads, wall_ms: None }
    }
}
