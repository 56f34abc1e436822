//! The bytes of the controller's snapshot. Version 2 appends the annotations to version 1, and version 3 the sections.
//! Invariant: the version follows from the cluster's storage level, so every build in the cluster reads it.

use bytes::Bytes;
use model::controller::Snapshot;
use model::controller::annotations::Annotations;
use model::controller::sections::Sections;
use model::level::Level;
use model::named::Named;
use storage::codec;

const WITH_ANNOTATIONS: u8 = 2;
const WITH_SECTIONS: u8 = 3;

pub(crate) fn encode(snapshot: &Snapshot) -> Bytes {
    let Some(annotations) = &snapshot.annotations else { return codec::encode(snapshot) };
    if !snapshot.settings.has(Level::V4) {
        return codec::encode_version(WITH_ANNOTATIONS, &(snapshot, annotations));
    }
    codec::encode_version(WITH_SECTIONS, &(snapshot, annotations, Named(&*snapshot.settings.sections)))
}

pub(crate) fn decode(bytes: &[u8], limit: usize) -> Result<Snapshot, storage::Error> {
    match codec::version(bytes) {
        Some(codec::FIRST) => codec::decode(bytes, limit),
        Some(WITH_ANNOTATIONS) => {
            let (snapshot, annotations): (Snapshot, Annotations) =
                codec::decode_version(WITH_ANNOTATIONS, bytes, limit)?;
            Ok(Snapshot { annotations: Some(annotations), ..snapshot })
        }
        _ => {
            let (mut snapshot, annotations, Named(sections)): (Snapshot, Annotations, Named<Sections>) =
                codec::decode_version(WITH_SECTIONS, bytes, limit)?;
            snapshot.settings.sections = sections.into();
            Ok(Snapshot { annotations: Some(annotations), ..snapshot })
        }
    }
}
