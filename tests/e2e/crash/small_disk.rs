//! A disk of a few MiB in its own mount namespace. The process that holds the namespace exits with the test, so a
//! failure leaves no mount behind.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const TRIES: u32 = 50;

/// The disk, seen at `directory` by processes in its namespace only.
pub struct SmallDisk {
    holder: Child,
    directory: PathBuf,
}

impl SmallDisk {
    pub fn new(directory: &Path, megabytes: u32) -> Self {
        let script = format!("mount -t tmpfs -o size={megabytes}m none \"$0\" && echo mounted && exec cat");
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private", "sh", "-c", &script]).arg(directory);
        let mut holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("unshare runs");

        let mut line = String::new();
        let answer = holder.stdout.take().expect("stdout is piped");
        let disk = Self { holder, directory: directory.to_owned() };
        BufReader::new(answer).read_line(&mut line).expect("the holder answers or ends");
        assert_eq!(line, "mounted\n", "a small disk needs the right to mount");
        disk
    }

    /// The command prefix that runs a program in the disk's mount namespace.
    pub fn launcher(&self) -> Vec<String> {
        vec!["nsenter".to_owned(), format!("--mount=/proc/{}/ns/mnt", self.holder.id())]
    }

    /// The disk's root, from outside of its namespace.
    pub fn root(&self) -> PathBuf {
        let inside = self.directory.strip_prefix("/").expect("an absolute path");
        PathBuf::from(format!("/proc/{}/root", self.holder.id())).join(inside)
    }

    fn ballast(&self) -> PathBuf {
        self.root().join("ballast")
    }

    /// Fills the disk until `left` KiB are free. Retries, because a node may use space after it was measured.
    pub fn fill(&self, left: u64) {
        let taken = (0..TRIES).any(|_| {
            let length = format!("{}KiB", self.free_kib().saturating_sub(left));
            let status = Command::new("fallocate").args(["-l", &length]).arg(self.ballast()).status();
            status.expect("fallocate runs").success()
        });
        assert!(taken, "the ballast was not written");
    }

    fn free_kib(&self) -> u64 {
        let output = Command::new("stat").args(["-f", "-c", "%a %S"]).arg(self.root()).output().expect("stat runs");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let numbers: Vec<u64> = text.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        assert!(numbers.len() == 2, "not a count and a size of blocks: {text}");
        numbers.iter().product::<u64>() >> 10
    }

    pub fn free(&self) {
        std::fs::remove_file(self.ballast()).expect("the ballast is there");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(self.holder.kill());
        drop(self.holder.wait());
    }
}
