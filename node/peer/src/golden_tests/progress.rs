//! The report that heartbeats and probe responses carry, with the name of each fault.
use model::NodeId;
use node_base::router::{NodeFault, ProgressReport, Verdict};

use super::{Golden, check, variants};
use crate::peer::messages::{decode_progress, encode_progress};

fn pin(golden: &mut Golden, name: &str, fault: &NodeFault) {
    let verdict = Verdict { fault: Some(*fault), is_out_of_service: true, disconnects_clients: true };
    let report = ProgressReport {
        verdict,
        cpu_wait_percent: 40,
        disk_wait_percent: 75,
        unreachable: [NodeId(2)].into(),
        ..ProgressReport::default()
    };
    golden.value(name, &report, |report| encode_progress(report).to_vec(), decode_progress);
}

#[test]
fn every_fault() {
    check("19/progress", |golden| {
        variants!(golden, NodeFault {
            Isolated: NodeFault::Isolated;
            PeerPortBlocked: NodeFault::PeerPortBlocked;
            LargePacketsDropped: NodeFault::LargePacketsDropped;
            DiskHung: NodeFault::DiskHung;
            DiskSlow: NodeFault::DiskSlow;
            Starved: NodeFault::Starved;
        });
    });
}
