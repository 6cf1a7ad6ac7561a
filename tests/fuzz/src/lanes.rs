//! Fuzz target for lane framing. It also defines stubs of lanes for the message decoders, which
//! are included with `#[path]`.

#[allow(dead_code, unreachable_pub)]
#[path = "../../../p2p/src/lane/frame.rs"]
mod frame;

use bytes::Bytes;
use frame::{Decoder, Encoder, Frame, FrameError, Kind};

/// The body size limit of the task lane.
pub const TASK: Lane = Lane(1 << 20);
/// The body size limit of the model lane.
pub const MODEL: Lane = Lane((2 << 20) + 1_024);
/// The body size limit of the sync lane, which carries blocks and snapshots.
pub const SYNC: Lane = Lane(5 << 20);

// The other lanes carry no larger messages.
pub use self::{
    SYNC as ADMISSION, SYNC as BLOB, SYNC as CHECKPOINT, SYNC as CONFLICT, SYNC as CONTROL,
    SYNC as DIAL_BACK, SYNC as HEAL, SYNC as TX,
};

/// Stub for a lane. It provides only the size limit.
pub struct Lane(usize);

impl Lane {
    /// Returns the maximum body size, like the real lane.
    pub const fn max_body_bytes(&self) -> usize {
        self.0
    }
}

/// Decodes a stream of frames. The first two bytes select the maximum body size and the chunk size.
///
/// The frames and the final error must not depend on the chunk size, and re-encoding the frames
/// must reproduce the input.
pub fn lane_frame(bytes: &[u8]) {
    let Some((&[limit, step], stream)) = bytes.split_first_chunk::<2>() else {
        return;
    };
    let max = usize::from(limit) * 64;
    let whole = read(stream, max, stream.len().max(1));
    let cut = read(stream, max, usize::from(step % 32) + 1);
    assert_eq!(whole, cut, "cut every {} bytes", step % 32 + 1);
    let (frames, _) = whole;
    let mut encoder = Encoder::default();
    for frame in &frames {
        assert!(frame.body.len() <= max);
        encoder.push(frame.kind, frame.id, frame.body.clone());
    }
    let mut written = Vec::new();
    while let Some(chunk) = encoder.chunk().cloned() {
        written.extend_from_slice(&chunk);
        encoder.advance(chunk.len());
    }
    assert_eq!(encoder.bytes(), 0);
    assert!(
        stream.starts_with(&written),
        "frames write themselves as other bytes"
    );
}

fn read(stream: &[u8], max: usize, step: usize) -> (Vec<Frame>, Option<FrameError>) {
    let mut decoder = Decoder::new(max);
    let mut frames = Vec::new();
    for part in stream.chunks(step) {
        decoder.buffer_mut().extend_from_slice(part);
        loop {
            match decoder.decode() {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) => return (frames, Some(error)),
            }
        }
        assert!(decoder.missing() >= 1);
    }
    (frames, None)
}

/// Returns a stream of sample frames for the seed corpus.
pub fn sample() -> Vec<u8> {
    let mut encoder = Encoder::default();
    let frames = [
        (Kind::Ready, 0, &b""[..]),
        (Kind::Notice, 0, b"a notice"),
        (Kind::Request, 7, b"a question"),
        (Kind::Response, 7, b"an answer"),
        (Kind::Busy, 8, b""),
        (Kind::Refused, 9, b"no"),
    ];
    for (kind, id, body) in frames {
        encoder.push(kind, id, Bytes::from_static(body));
    }
    let mut bytes = vec![16, 3];
    while let Some(chunk) = encoder.chunk().cloned() {
        bytes.extend_from_slice(&chunk);
        encoder.advance(chunk.len());
    }
    bytes
}
