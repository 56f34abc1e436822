//! Checks that the stored folders of released builds (tests/baseline) hold every kind of row and entry, since the tests
//! on those folders cover only what they hold. Reads kinds by their numbers, never through the current types.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use model::command::Tag;
use storage::{Engine, RowKind, ScanLimit, Table};

use crate::support::rocks::open;

/// Each release, with the storage level of its stopped and killed folders.
const RELEASES: [(&str, u8); 5] = [("8b48b01", 1), ("76c1351", 3), ("dcd32d8", 3), ("95145a06", 4), ("428b092b", 5)];
const ALL: ScanLimit = ScanLimit { bytes: usize::MAX, rows: usize::MAX };
const VERDICT: u8 = RowKind::Verdict as u8;
/// The first byte of the keys of derived rows, which hold the index of a JetStream stream's subjects.
const DERIVED: u8 = 128;
const STREAM_BATCH: u8 = 10;
/// The expected commands of the controller and the coordinator shards, by variant number. No node proposes the
/// controller's UpdateNode (2) or its plain placement commands (3, 5, 13); Found (0) is in the snapshot.
const CONTROLLER: [u8; 9] = [1, 4, 6, 7, 8, 9, 10, 11, 12];
/// The command of the controller that storage level 2 adds.
const UPGRADE: u8 = 14;
/// Secure and SwitchStreams, which storage level 4 adds. Begin (15) is in the snapshot.
const CONTROLLER_OF_LEVEL_4: [u8; 2] = [16, 17];
/// SetArchive and SetQuotas.
const CONTROLLER_OF_LEVEL_5: [u8; 2] = [18, 19];
const COORDINATOR: [u8; 15] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14];
/// Transaction, ShareBeat and Share.
const COORDINATOR_OF_LEVEL_5: [u8; 3] = [15, 16, 17];

/// What the folders of one release hold.
#[derive(Default)]
struct Found {
    rows: BTreeSet<u8>,
    tags: BTreeSet<u8>,
    controller: BTreeSet<u8>,
    coordinator: BTreeSet<u8>,
    values_apart: bool,
}

impl Found {
    fn look(&mut self, folder: &Path) {
        self.values_apart |= std::fs::read_dir(folder)
            .expect("a folder")
            .any(|file| file.expect("a file").file_name().to_string_lossy().ends_with(".values"));
        let engine = open(folder);
        let scan = |table| engine.scan(table, &[], &[0xff; 32], ALL, false).expect("the table can be read");
        self.rows.extend(scan(Table::Meta).iter().map(|(key, _)| key[0]));
        for (_, entry) in scan(Table::Log) {
            let tag = entry[1];
            let parts = usize::from(u16::from_le_bytes([entry[6], entry[7]]));
            // Behind the header and the lengths of its parts: the version of the command, and which one it is.
            let command = entry.get(20 + 4 * parts + 4 + 1).copied();
            self.tags.insert(tag);
            match tag {
                tag if tag == Tag::Controller as u8 => self.controller.extend(command),
                tag if tag == Tag::Coordinator as u8 => self.coordinator.extend(command),
                _ => {}
            }
        }
    }
}

#[test]
fn every_kind_of_row_and_entry_is_in_the_stored_folders() {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/baseline");
    let sets =
        RELEASES.map(|(release, level)| ["stopped", "killed"].map(|ending| (format!("{release}/{ending}"), level)));
    for (set, level) in sets.into_iter().flatten() {
        let copy = tempfile::tempdir().expect("a temporary folder");
        let archive = stored.join(format!("{set}.tar.xz"));
        let unpacked = Command::new("tar").arg("-xJf").arg(archive).arg("-C").arg(copy.path()).status();
        assert!(unpacked.expect("tar runs").success(), "{set} cannot be unpacked");
        let mut found = Found::default();
        (1..=3).for_each(|node| found.look(&copy.path().join(format!("node-{node}/db"))));
        // Only a fault quarantines a replica, so no client can cause that row.
        let mut rows: BTreeSet<u8> =
            (RowKind::Identity as u8..=RowKind::Recent as u8).filter(|kind| *kind != VERDICT).collect();
        let mut tags = BTreeSet::from([0, 1, 2, 3, 4, 5, 6, 9]);
        let mut controller = CONTROLLER.to_vec();
        let mut coordinator = COORDINATOR.to_vec();
        if level >= 4 {
            tags.insert(STREAM_BATCH);
            controller.extend(CONTROLLER_OF_LEVEL_4);
        }
        if level >= 5 {
            rows.insert(DERIVED);
            controller.extend(CONTROLLER_OF_LEVEL_5);
            coordinator.extend(COORDINATOR_OF_LEVEL_5);
        }
        assert_eq!(found.rows, rows, "rows of {set}");
        assert_eq!(found.tags, tags, "entries of {set}");
        let lacks =
            |has: &BTreeSet<u8>, all: &[u8]| all.iter().copied().filter(|one| !has.contains(one)).collect::<Vec<_>>();
        assert_eq!(lacks(&found.controller, &controller), [0_u8; 0], "commands of the controller in {set}");
        assert_eq!(lacks(&found.coordinator, &coordinator), [0_u8; 0], "commands of coordinators in {set}");
        assert_eq!(found.controller.contains(&UPGRADE), level >= 2, "Upgrade in {set}");
        assert!(found.values_apart, "{set} has no value log");
    }
}
