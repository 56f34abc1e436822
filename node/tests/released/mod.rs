//! `flotilla server --recheck` on data directories that release 0.4.0 has marked by mistake, in a cluster that has not
//! finalized its upgrade. The test is not in tests/fixtures, because it needs the storage crate to write the marks.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::{Servers, binary, feed, repository};
use node::config::Storage;
use node::platform::{EngineFactory, Rocks};

const READY_WITHIN: Duration = Duration::from_secs(60);
/// The text that 0.4.0 stores as the mark.
const MARK: &str = "the disk of node 2 was synced up to write 9, but the node restarted at write 7: its data directory \
                    is an old copy or has lost synced writes; move the directory away and restart the node to rebuild \
                    it from its peers";

fn mark(data: &Path) {
    let engine = Rocks.open(data, &Storage::default()).unwrap();
    storage::identity::condemn(engine.as_ref(), MARK).unwrap();
    drop(engine);
    assert!(Rocks::wait_closed(data));
}

#[test]
fn a_recheck_lifts_the_wrong_marks_of_a_majority_of_released_directories() {
    let mut servers = Servers::new(3, &["storage.memtable_bytes=1MiB"]);
    let fixture = repository().join("tests/fixtures/dc570727/unfinalized.tar.xz");
    assert!(
        Command::new("tar").arg("-xJf").arg(fixture).arg("-C").arg(servers.home.path()).status().unwrap().success()
    );
    for id in [2, 3] {
        let node = servers.node(id);
        mark(&node.data);
        node.launcher = ["sh", "-c", "exec \"$@\" --recheck", "sh"].map(str::to_owned).into();
    }
    servers.start_all();
    servers.ready_within(READY_WITHIN);

    for id in [2, 3] {
        let node = servers.node(id);
        assert!(node.said(0).contains("the recheck has succeeded"), "{}", node.said(0));
        node.kill();
        node.launcher.clear();
        servers.start(id);
        servers.ready_within(READY_WITHIN);
    }

    // The ten records of this topic have their only replica on node 3.
    let mut consume = Command::new(binary());
    consume.args(["topic", "consume", "moved", "--exit", "--format", "%o,", "-b"]).arg(servers.bootstrap());
    let output = feed(&mut consume, "");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "0,1,2,3,4,5,6,7,8,9,", "{output:?}");
}
