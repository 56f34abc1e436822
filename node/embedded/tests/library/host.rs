//! The process around an embedded node: it is killed under load, and has no socket or signal handler from the library.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use flotilla::Flotilla;

use crate::support::{WAIT_TIMEOUT, drain};

const DIRECTORY: &str = "FLOTILLA_TEST_FOLDER";
const LIFE: &str = "FLOTILLA_TEST_LIFE";
const PUBLISHERS: usize = 16;
/// The bits of SIGHUP, SIGINT, SIGTERM and SIGCHLD in the masks of /proc.
const SIGNALS: u64 = 1 | 1 << 1 | 1 << 14 | 1 << 16;

/// Prints each message that is confirmed, and each whose handler is about to succeed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "not a test: the test below runs it as a child process"]
async fn work_until_killed() {
    let life = std::env::var(LIFE).expect("the parent names a life");
    let flotilla = Flotilla::open(std::env::var(DIRECTORY).expect("the parent names a folder")).await.unwrap();
    let jobs = flotilla.queue("jobs").await.unwrap();
    for publisher in 0..PUBLISHERS {
        let jobs = jobs.clone();
        let life = life.clone();
        tokio::spawn(async move {
            for number in 0..=u64::MAX {
                let job = format!("{life}-{publisher}-{number}");
                jobs.publish(job.clone()).await.unwrap();
                println!("\nconfirmed {job} .");
            }
        });
    }
    let workers = jobs.workers(3).until(tokio::time::sleep(WAIT_TIMEOUT));
    let handler = async |job: flotilla::Message| {
        // One job is in the middle of its work at every kill.
        if job.payload() == b"0-0-0" {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        println!("\ndone {} .", job.text()?);
        Ok(())
    };
    workers.run(handler).await.unwrap();
}

#[tokio::test]
async fn a_host_that_is_killed_under_load_loses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let mut confirmed = BTreeSet::new();
    let mut done = BTreeSet::new();
    for life in 0..harness::count(2, 50) {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--ignored", "--nocapture", "--exact", "host::work_until_killed"]).stdout(Stdio::piped());
        let mut child = command.env(DIRECTORY, directory.path()).env(LIFE, life.to_string()).spawn().unwrap();

        let enough = confirmed.len() + 100 + life * 37 % 200;
        let mut installed = None;
        for line in BufReader::new(child.stdout.take().unwrap()).lines() {
            // The full stop shows that the kill has not cut the line.
            match line.unwrap().split(' ').collect::<Vec<_>>()[..] {
                ["confirmed", job, "."] => drop(confirmed.insert(job.to_owned())),
                ["done", job, "."] => drop(done.insert(job.to_owned())),
                _ => {}
            }
            if confirmed.len() >= enough && !done.is_empty() && installed.is_none() {
                installed = Some(installed_in(child.id()));
                child.kill().unwrap();
            }
        }
        child.wait().unwrap();
        assert_eq!(installed.expect("the host lives until it is killed"), [""; 0]);
    }

    let left: Vec<&String> = confirmed.difference(&done).collect();
    assert!(!left.is_empty(), "the kills came in the middle of the work");
    drain(&Flotilla::open(&directory).await.unwrap().queue("jobs").await.unwrap(), &left).await;
}

/// The TCP sockets and the signal handlers of a process.
fn installed_in(pid: u32) -> Vec<String> {
    let read = |name: &str| std::fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
    let tcp = read("net/tcp") + &read("net/tcp6");
    let sockets: Vec<_> =
        tcp.lines().filter_map(|row| row.split_whitespace().nth(9)).map(|inode| format!("socket:[{inode}]")).collect();
    let files = std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
    let files = files.filter_map(|file| Some(std::fs::read_link(file.path()).ok()?.display().to_string()));
    let mut found: Vec<String> = files.filter(|file| sockets.contains(file)).collect();

    let status = read("status");
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap().trim();
    if u64::from_str_radix(caught, 16).unwrap() & SIGNALS != 0 {
        found.push(format!("handlers for the signals {caught}"));
    }
    found
}
