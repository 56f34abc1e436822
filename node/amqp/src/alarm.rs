//! Sends connection.blocked and unblocked on disk alarms, only to connections that have published.

use std::convert::Infallible;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use node_core::cluster::RegisteredConnection;
use tokio::sync::watch;
use wire::amqp::method::{Method, basic, connection};
use wire::amqp::{Frame, Kind, ShortStr};

use super::output::Output;

/// Class and method of basic.publish.
pub const PUBLISH: (u16, u16) = (basic::CLASS, 40);

pub struct Alarm<'a> {
    output: &'a Output,
    disks_low: &'a watch::Receiver<bool>,
    /// The client has the capability `connection.blocked`.
    is_wanted: bool,
    publishes: AtomicBool,
    is_told: AtomicBool,
}

impl<'a> Alarm<'a> {
    pub fn new(output: &'a Output, disks_low: &'a watch::Receiver<bool>, is_wanted: bool) -> Self {
        Self { output, disks_low, is_wanted, publishes: AtomicBool::new(false), is_told: AtomicBool::new(false) }
    }

    /// Notes the connection's first publish, and then reports a disk alarm if one is active.
    pub fn see(&self, frame: &Frame, registered: &RegisteredConnection) {
        let is_publish = || frame.kind == Kind::Method && Method::id_of(&frame.payload) == Some(PUBLISH);
        if !self.publishes.load(Relaxed) && is_publish() {
            self.publishes.store(true, Relaxed);
            registered.note_publish();
            self.tell();
        }
    }

    /// Reports each start and end of an alarm, also while the connection reads nothing.
    pub async fn follow(&self) -> Infallible {
        let mut disks_low = self.disks_low.clone();
        while disks_low.changed().await.is_ok() {
            self.tell();
        }
        std::future::pending().await
    }

    fn tell(&self) {
        let are_low = *self.disks_low.borrow();
        if !self.is_wanted || !self.publishes.load(Relaxed) || self.is_told.swap(are_low, Relaxed) == are_low {
            return;
        }
        if are_low {
            self.output.put_method(0, connection::Blocked { reason: ShortStr::shortened("the disk is full") });
        } else {
            self.output.put_method(0, connection::Unblocked {});
        }
    }
}
