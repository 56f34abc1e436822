//! One server process: started with a pipe whose end stops it, killed by a real SIGKILL, waited for.
//! Owns the process until it is reaped. Its log lines go to a file in the data directory, appended.

use std::fs::{File, OpenOptions};
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child as Process, Command};
use tokio::sync::mpsc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    OpenPorts,
    Kill,
    Stop,
}

/// The handle of a running child. Dropping it stops the child.
pub struct Child {
    pub pid: u32,
    orders: mpsc::UnboundedSender<Order>,
}

/// Sent once, when the process has ended.
pub struct Exit {
    pub id: u32,
    /// Identifies the process, since a node may have had several.
    pub pid: u32,
    pub status: std::io::Result<ExitStatus>,
}

impl Child {
    /// Starts `flotilla server` with `arguments`; its exit is sent to `exits`.
    pub fn spawn(
        id: u32,
        arguments: &[String],
        log: &Path,
        exits: mpsc::UnboundedSender<Exit>,
    ) -> anyhow::Result<Self> {
        let program = std::env::current_exe().context("cannot find the path of this program")?;
        let file = open_log(log)?;
        let process = Command::new(program)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(file.try_clone()?)
            .stderr(file)
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start node {id}"))?;
        let pid = process.id().context("the node's process exited immediately")?;
        let (orders, inbox) = mpsc::unbounded_channel();
        tokio::spawn(attend(id, pid, process, inbox, exits));
        Ok(Self { pid, orders })
    }

    /// Tells a child that was started with `--setup-port` to open its client ports.
    pub fn open_ports(&self) {
        self.orders.send(Order::OpenPorts).ok();
    }

    /// SIGKILL.
    pub fn kill(&self) {
        self.orders.send(Order::Kill).ok();
    }

    /// Stops the child cleanly by closing its pipe.
    pub fn stop(&self) {
        self.orders.send(Order::Stop).ok();
    }
}

fn open_log(path: &Path) -> anyhow::Result<File> {
    OpenOptions::new().create(true).append(true).open(path).with_context(|| format!("cannot write {}", path.display()))
}

async fn attend(
    id: u32,
    pid: u32,
    mut process: Process,
    mut inbox: mpsc::UnboundedReceiver<Order>,
    exits: mpsc::UnboundedSender<Exit>,
) {
    let mut pipe = process.stdin.take();
    let mut open = true;
    let status = loop {
        tokio::select! {
            status = process.wait() => break status,
            order = inbox.recv(), if open => match order {
                Some(Order::OpenPorts) => {
                    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
                        kill_process(pid, Signal::USR1).ok();
                    }
                }
                Some(Order::Kill) => drop(process.start_kill()),
                Some(Order::Stop) => pipe = None,
                None => (open, pipe) = (false, None),
            },
        }
    };
    drop(pipe);
    drop(exits.send(Exit { id, pid, status }));
}
