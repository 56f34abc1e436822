//! The leader's side of a stream.
pub(crate) mod delete_markers;
pub(crate) mod deletion;
pub(crate) mod expiry;
pub(crate) mod keyed;
pub(crate) mod load;
pub(crate) mod locate;
pub(crate) mod max_age;
pub(crate) mod read;
