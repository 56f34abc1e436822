//! L19: after the store has corrupted an object, the archiver finds the damage and repairs it without an operator, so
//! that its new points can be restored again.

use node_archive::Archive;

use crate::objects::finish;

/// Describes why the listed point `name` cannot be restored, if it depends on a corrupted object.
pub fn damage(archive: &Archive, name: &str) -> Option<String> {
    let listing = finish(archive.find(None)).ok()?;
    let point = listing.points().find(|point| point.to_string() == name)?;
    let error = finish(archive.read_back(&listing, point, &mut |_, _| Ok(()), &|_| ())).err()?;
    Some(format!("the newest point {name} cannot be restored: {error}"))
}
