//! Power loss: a test compiles `forget.c` and preloads it into nodes, where it undoes all unsynced writes at the next
//! start.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::{Server, healed_within, repository};

/// The compiled library.
pub struct Forgetting {
    pub library: PathBuf,
}

impl Forgetting {
    /// Compiles the library into `directory`.
    pub fn build(directory: &Path) -> Self {
        let library = directory.join("forget.so");
        let mut compiler = Command::new("cc");
        compiler.args(["-O1", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-pthread", "-o"]).arg(&library);
        let compiled = compiler.arg(repository().join("tests/harness/forget.c")).output().expect("cc is there");
        assert!(compiled.status.success(), "forget.c: {}", String::from_utf8_lossy(&compiled.stderr));
        Self { library }
    }

    /// Preloads the library from the node's next start on.
    pub fn prepare(&self, node: &mut Server) {
        let journals = journals(node);
        std::fs::create_dir_all(&journals).expect("a folder for the journals");
        node.environment.insert("LD_PRELOAD", self.library.display().to_string());
        node.environment.insert("FORGET_DATA", node.data.display().to_string());
        node.environment.insert("FORGET_JOURNAL", journals.display().to_string());
    }
}

fn journals(node: &Server) -> PathBuf {
    node.log.with_extension("journals")
}

/// Deletes the node's journals after its files were replaced, so that the new files count as synced.
pub fn replaced(node: &Server) {
    let Ok(found) = std::fs::read_dir(journals(node)) else { return };
    found.for_each(|journal| std::fs::remove_file(journal.expect("a journal").path()).expect("a journal goes"));
}

/// Sets whether the node's next start follows a power loss or only a process crash.
pub fn lost(node: &mut Server, lost: bool) {
    if lost {
        node.environment.insert("FORGET_LOSE", "1".to_owned());
    } else {
        node.environment.remove("FORGET_LOSE");
    }
}

/// Waits until a newly started node logs what it lost. Returns the number of lost writes: (all, in write-ahead logs).
pub fn told(node: &Server, from: u64) -> (u64, u64) {
    let deadline = Instant::now() + healed_within();
    while !node.said(from).contains("forget: the power was lost") {
        assert!(Instant::now() < deadline, "node {} does not start on a forgetting disk", node.id);
        sleep(Duration::from_millis(5));
    }
    taken_back(&node.said(from))
}

/// The lost writes that a log reports: (all, in write-ahead logs).
pub fn taken_back(log: &str) -> (u64, u64) {
    let mut sums = (0, 0);
    for line in log.lines().filter_map(|line| line.strip_prefix("forget: lost writes=")) {
        let (writes, file) = line.split_once(" file=").expect("a line of forget.c");
        let writes: u64 = writes.parse().expect("a number of writes");
        sums.0 += writes;
        sums.1 += if file.ends_with(".log") { writes } else { 0 };
    }
    sums
}
