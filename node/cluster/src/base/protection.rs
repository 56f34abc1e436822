//! Finds the metadata by which a node decides whether a seal or `deny_purge` forbids a trim (ADR 080).
use std::sync::Arc;

use model::controller::Image;

use super::{Base, Error};

/// Returns an image that has every protection of `topics` that was confirmed before this call. A client of another
/// node may just have sealed a JetStream stream, so for such a topic the node asks the controller.
///
/// # Errors
/// The controller cannot be reached.
pub(crate) async fn image_with_protection(base: &Base, topics: &[&str]) -> Result<Arc<Image>, Error> {
    let image = base.image();
    let can_be_protected =
        topics.iter().any(|name| image.topic(name).is_some_and(|topic| image.kind_of(topic).has_subjects()));
    if can_be_protected && !Box::pin(base.check_image_now()).await {
        return Err(Error::Timeout);
    }
    Ok(base.image())
}
