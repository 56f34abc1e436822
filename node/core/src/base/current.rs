//! Brings this node's image up to date, for the callers that must not act on an old one.
use std::sync::Arc;
use std::time::Duration;

use model::GroupId;
use model::controller::Image;
use model::planted::{self, Bug};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Base, Error};
use crate::rpc::requests::{LastIndex, Request};

/// How long a check of the image may take, election of a controller included, and how long its result holds.
const CHECK_WITHIN: Duration = Duration::from_secs(3);
const CHECK_HOLDS: Duration = Duration::from_millis(100);
/// Between two attempts to find the controller's leader.
const RETRY: Duration = Duration::from_millis(50);

impl Base {
    /// The image as of everything that the controller had committed when this was called, if its leader confirms that.
    pub async fn confirmed_image(&self) -> Option<Arc<Image>> {
        let index = self.ask_leader(GroupId::CONTROLLER, LastIndex { group: GroupId::CONTROLLER }).await.ok()?;
        let controller = self.router.controller()?;
        let mut applied = controller.applied();
        timeout(LastIndex::WITHIN, applied.wait_for(|applied| *applied >= index)).await.ok()?.ok()?;
        controller.image()
    }

    /// Whether the controller's leader runs a build that cannot confirm an image.
    pub(crate) fn has_older_controller(&self) -> bool {
        let format = self.controller().and_then(|leader| self.peers.format(leader));
        format.is_some_and(|format| format < LastIndex { group: GroupId::CONTROLLER }.question().since())
    }

    /// Brings this node's image up to date, unless that was just tried. False if no controller's leader confirms it.
    pub async fn check_image(&self) -> bool {
        self.check_image_by(self.follow_controller()).await
    }

    /// Like [`Self::check_image`], but no confirmation counts that was asked for before this call.
    pub async fn check_image_anew(&self) -> bool {
        self.check_unless_within(Duration::ZERO, self.follow_controller()).await
    }

    async fn follow_controller(&self) -> bool {
        loop {
            match self.confirmed_image().await {
                Some(image) => return self.catch_up(image.version, Instant::now() + CHECK_WITHIN).await.is_ok(),
                None => sleep(RETRY).await,
            }
        }
    }

    /// Like [`Self::check_image`], with another way to catch up.
    pub(crate) async fn check_image_by(&self, caught_up: impl Future<Output = bool>) -> bool {
        self.check_unless_within(CHECK_HOLDS, caught_up).await
    }

    /// `holds` is how long an earlier confirmation counts.
    async fn check_unless_within(&self, holds: Duration, caught_up: impl Future<Output = bool>) -> bool {
        let called = Instant::now();
        let mut checked = self.conditions.image_checked.lock().await;
        if let Some((at, is_current)) = *checked
            && called < at + if is_current { holds } else { CHECK_HOLDS }
        {
            return is_current;
        }

        let began = Instant::now();
        let is_current = timeout(CHECK_WITHIN, caught_up).await.unwrap_or(false);
        // A confirmation vouches for the moment at which it was asked, however long it took.
        *checked = Some((if is_current { began } else { Instant::now() }, is_current));
        is_current
    }

    pub(crate) async fn catch_up(&self, version: u64, deadline: Instant) -> Result<(), Error> {
        let mut image = self.image_watch();
        let reached = image.wait_for(|image| image.version >= version || planted::is(Bug::ImageNotAwaited));
        timeout_at(deadline, reached).await.map_err(|_| Error::Timeout)?.map_err(|_| stopping())?;
        Ok(())
    }
}

fn stopping() -> Error {
    Error::Unavailable("the node is stopping".to_owned())
}
