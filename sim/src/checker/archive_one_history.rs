//! S28: the points of a single cluster never prove a conflict of histories, even with two archivers, jumping clocks,
//! a generation that is catching up, or a corrupted object. A conflict would stop pruning until an operator acts.

use node_archive::Archive;

/// Checks the archive after a point was stored or deleted.
pub async fn check(archive: &Archive) -> Option<String> {
    let listing = archive.find(None).await.ok()?;
    match archive.conflict(&listing).await {
        Ok(conflict) => conflict.map(|conflict| format!("only one cluster has written, but: {conflict}")),
        Err(error) => Some(format!("the histories cannot be compared: {error}")),
    }
}
