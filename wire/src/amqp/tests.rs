//! Tests of frames, methods and tables, also against an independent codec.

mod differential;
mod killers;
mod round_trip;
pub(crate) mod sample;
mod seeds;

use bytes::BytesMut;

use super::{Method, frame};

/// The frame_max of most clients.
const FRAME_BYTES: usize = 128 << 10;

fn written(method: &Method) -> BytesMut {
    let mut buf = BytesMut::new();
    frame::put_method(&mut buf, 7, method, FRAME_BYTES).unwrap();
    buf
}
