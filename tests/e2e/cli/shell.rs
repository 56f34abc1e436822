//! Command lines as people type them, pipes included, run by bash against a cluster of the test's own.

use std::process::Command;
use std::time::{Duration, Instant};

use harness::{Cluster, Options, binary, feed};
use tempfile::TempDir;

pub struct Shell {
    pub cluster: Cluster,
    /// The working directory; `flotilla` in it is the binary under test.
    directory: TempDir,
}

impl Shell {
    pub fn start(nodes: u16) -> Self {
        Self::with(Options { nodes, ..Options::default() })
    }

    pub fn with(options: Options) -> Self {
        let directory = TempDir::new().expect("a folder");
        std::os::unix::fs::symlink(binary(), directory.path().join("flotilla")).expect("a link");
        Self { cluster: Cluster::start(options), directory }
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new("bash");
        command.args(["-e", "-o", "pipefail", "-c", &format!("PATH=$PWD:$PATH; {line}")]).current_dir(&self.directory);
        command.env("FLOTILLA_BOOTSTRAP", self.cluster.bootstrap()).env("FLOTILLA_ADMIN", &self.cluster.nodes[0].admin);
        command
    }

    /// The standard output of a line that succeeds.
    #[track_caller]
    pub fn out(&self, line: &str) -> String {
        let output = feed(&mut self.command(line), "");
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).expect("UTF-8")
    }

    /// The line succeeds and prints these words, on either stream.
    #[track_caller]
    pub fn says(&self, line: &str, words: &str) {
        let said = self.out(&format!("exec 2>&1; {line}"));
        assert!(said.contains(words), "{line}: {said}");
    }

    /// The line fails with these words.
    #[track_caller]
    pub fn rejects(&self, line: &str, words: &str) {
        let output = feed(&mut self.command(line), "");
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(words),
            "{line}: {output:?}"
        );
    }

    /// Repeats the line until it prints these words.
    #[track_caller]
    pub fn awaits(&self, line: &str, words: &str) {
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let output = feed(&mut self.command(line), "");
            if String::from_utf8_lossy(&output.stdout).contains(words) {
                return;
            }
            assert!(Instant::now() < deadline, "{line}: {output:?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}
