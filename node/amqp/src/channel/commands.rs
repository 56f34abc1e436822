//! The commands that wait for a channel. A publish may wait at their head for the end of a disk alarm, while the
//! channel goes on delivering and confirming.

use tokio::sync::mpsc;

use crate::assembly::Command;
use crate::session::Session;

pub(super) struct Commands {
    head: Option<Command>,
    inbox: mpsc::Receiver<Command>,
}

impl Commands {
    pub(super) fn new(inbox: mpsc::Receiver<Command>) -> Self {
        Self { head: None, inbox }
    }

    /// `None` once the connection has ended. With `blocks`, a publish waits during a disk alarm. Cancel safe.
    pub(super) async fn next(&mut self, session: &Session, blocks: bool) -> Option<Command> {
        if self.head.is_none() {
            self.head = self.inbox.recv().await;
        }
        if blocks && self.head.as_ref()?.content.is_some() {
            session.disks_have_room().await;
        }
        self.head.take()
    }

    /// Whether the client has closed the channel or lost its connection, though commands may still wait.
    pub(super) fn has_ended(&self) -> bool {
        self.inbox.is_closed()
    }

    pub(super) fn try_next(&mut self) -> Option<Command> {
        self.head.take().or_else(|| self.inbox.try_recv().ok())
    }
}
