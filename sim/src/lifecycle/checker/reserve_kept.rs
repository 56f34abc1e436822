//! C3: no copy takes a disk below its reserve, which is 1.25 times `storage.disk_free_bytes_min`. Voters and live
//! writes may use the reserve. Only the setup writes ballast, so a disk that gains ballast later is receiving a copy.

use std::collections::BTreeMap;

use model::{GroupId, StoreId};
use storage::engine::sim::SimDisk;

use crate::lifecycle::tuning::{AMPLE_SPARE_KIB, BALLAST_RECORD_BYTES, RESERVE_BYTES, RESERVE_TOLERANCE_BYTES};
use crate::lifecycle::workload::BALLAST;
use crate::lifecycle::world::World;

const NAME: &str = "C3 ReserveKept";
/// The ballast records are among this many first entries of their logs.
const BALLAST_ENTRIES: u64 = 24;
/// A disk with more free space than this never comes near its reserve.
const SMALL_DISK_BYTES: u64 = RESERVE_BYTES + (AMPLE_SPARE_KIB << 10) / 2;

/// The last sample of each small disk.
#[derive(Default)]
pub struct ReserveKept(BTreeMap<StoreId, Sample>);

struct Sample {
    free_bytes: u64,
    ballast_bytes: BTreeMap<GroupId, u64>,
}

impl ReserveKept {
    pub fn look(&mut self, world: &mut World) {
        let mut violations = Vec::new();
        for (host, directory) in world.members() {
            let free_bytes = directory.disk.free_bytes();
            let Some(store) = directory.store.filter(|_| free_bytes < SMALL_DISK_BYTES) else { continue };
            if self.0.get(&store).is_some_and(|sample| sample.free_bytes == free_bytes) {
                continue;
            }

            let sample = Sample { free_bytes, ballast_bytes: ballast_on(world, &directory.disk) };
            if let Some(previous) = self.0.get(&store) {
                let copied = copied_bytes(world, host, previous, &sample);
                // Other writes of the same tick do not count against the copy, and neither does space that was freed.
                let left = previous.free_bytes.saturating_sub(copied).max(free_bytes);
                if copied > 0 && left + RESERVE_TOLERANCE_BYTES < RESERVE_BYTES {
                    violations.push(format!(
                        "{NAME}: a copy of {copied} bytes leaves the disk of node {} {} bytes below its reserve",
                        directory.node,
                        RESERVE_BYTES - left
                    ));
                }
            }
            self.0.insert(store, sample);
        }
        for violation in violations {
            world.violate(violation);
        }
    }
}

fn ballast_on(world: &World, disk: &SimDisk) -> BTreeMap<GroupId, u64> {
    let mut bytes = BTreeMap::new();
    for partition in world.image.topic(BALLAST).into_iter().flat_map(|topic| &topic.partitions) {
        let entries = (0..BALLAST_ENTRIES).filter_map(|index| disk.written(partition.group, index));
        let sum: usize = entries.map(|(_, entry)| entry.len()).filter(|size| *size >= BALLAST_RECORD_BYTES).sum();
        bytes.insert(partition.group, sum as u64);
    }
    bytes
}

/// The ballast that the host's learners have received between two samples.
fn copied_bytes(world: &World, host: u32, previous: &Sample, current: &Sample) -> u64 {
    let mut copied = 0;
    for replica in world.replicas(host) {
        let held = |sample: &Sample| sample.ballast_bytes.get(&replica.id()).copied().unwrap_or(0);
        // A replica of revision 1 has voted since its group was created.
        let is_voter = replica.replica().revision() == 1 || replica.status_now().voters.contains(&replica.replica());
        if !is_voter {
            copied += held(current).saturating_sub(held(previous));
        }
    }
    copied
}
