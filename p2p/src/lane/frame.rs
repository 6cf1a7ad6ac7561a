//! Lane wire format: `kind u8 | id varint | body length varint | body`.
//!
//! The varints are unsigned LEB128 in their shortest form. Most messages of an idle node have only a
//! few bytes, so a fixed header would be a large part of its traffic.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The bit that is set in all bytes of a varint but the last.
const CONTINUES: u8 = 0x80;
/// Bodies up to this size are copied. Copying coalesces small frames into one write, and stops a
/// small body from keeping a large buffer alive.
const COPIED_BODY_BYTES: usize = 4096;

/// The frame type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A one-way message, with id 0.
    Notice,
    /// A request, which expects a response with the same id.
    Request,
    /// A successful response.
    Response,
    /// An error response: the receiver is overloaded.
    Busy,
    /// An error response whose body is a human-readable reason.
    Refused,
    /// The first frame from the accepting side. It confirms that the stream is being served. The
    /// accepting side also echoes this frame, which tells the opener that all earlier frames have
    /// been read.
    Ready,
    /// An error response: the receiver does not know the request.
    Unsupported,
}

impl Kind {
    const fn to_u8(self) -> u8 {
        match self {
            Self::Notice => 0,
            Self::Request => 1,
            Self::Response => 2,
            Self::Busy => 3,
            Self::Refused => 4,
            Self::Ready => 5,
            Self::Unsupported => 6,
        }
    }

    const fn from_u8(byte: u8) -> Option<Self> {
        Some(match byte {
            0 => Self::Notice,
            1 => Self::Request,
            2 => Self::Response,
            3 => Self::Busy,
            4 => Self::Refused,
            5 => Self::Ready,
            6 => Self::Unsupported,
            _ => return None,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) kind: Kind,
    pub(crate) id: u64,
    pub(crate) body: Bytes,
}

/// Error returned for a malformed frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("frame length {bytes} exceeds the limit of {max}")]
    Oversized { bytes: usize, max: usize },
    #[error("frame header has a varint that is padded or exceeds 64 bits")]
    Varint,
    #[error("frame kind {kind} is unknown")]
    UnknownKind { kind: u8 },
}

struct Header {
    kind: Kind,
    id: u64,
    /// The size of the header itself.
    bytes: usize,
    body_bytes: usize,
}

impl Header {
    /// Parses the start of `buffer`. Returns `None` if the header is incomplete.
    fn parse(buffer: &[u8]) -> Result<Option<Self>, FrameError> {
        let Some((&byte, rest)) = buffer.split_first() else {
            return Ok(None);
        };
        let kind = Kind::from_u8(byte).ok_or(FrameError::UnknownKind { kind: byte })?;
        let Some((id, rest)) = split_varint(rest)? else {
            return Ok(None);
        };
        let Some((length, rest)) = split_varint(rest)? else {
            return Ok(None);
        };

        Ok(Some(Self {
            kind,
            id,
            bytes: buffer.len().saturating_sub(rest.len()),
            body_bytes: usize::try_from(length).unwrap_or(usize::MAX),
        }))
    }

    const fn frame_bytes(&self) -> usize {
        self.bytes.saturating_add(self.body_bytes)
    }
}

/// Returns the varint at the start of `bytes` and the bytes after it, or `None` if it is incomplete.
fn split_varint(mut bytes: &[u8]) -> Result<Option<(u64, &[u8])>, FrameError> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let Some((&byte, rest)) = bytes.split_first() else {
            return Ok(None);
        };
        let bits = u64::from(byte & !CONTINUES);
        if bits.leading_zeros() < shift || (byte == 0 && shift > 0) {
            break;
        }

        value |= bits << shift;
        if byte & CONTINUES == 0 {
            return Ok(Some((value, rest)));
        }
        bytes = rest;
    }
    Err(FrameError::Varint)
}

fn put_varint(buffer: &mut BytesMut, mut value: u64) {
    while value >= u64::from(CONTINUES) {
        buffer.put_u8(value as u8 | CONTINUES);
        value >>= 7;
    }
    buffer.put_u8(value as u8);
}

/// Splits a byte stream into frames.
#[derive(Debug)]
pub(crate) struct Decoder {
    buffer: BytesMut,
    max_body_bytes: usize,
}

impl Decoder {
    pub(crate) fn new(max_body_bytes: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            max_body_bytes,
        }
    }

    /// Returns the buffer to which incoming bytes are appended.
    pub(crate) fn buffer_mut(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Returns whether no partial frame is buffered.
    pub(crate) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Returns a lower bound on the bytes needed to complete the current frame, at least 1.
    pub(crate) fn missing(&self) -> usize {
        self.frame_bytes().saturating_sub(self.buffer.len()).max(1)
    }

    /// Returns the announced size of the current frame, or 0 if it is not known yet.
    pub(crate) fn frame_bytes(&self) -> usize {
        match Header::parse(&self.buffer) {
            Ok(Some(header)) => header.frame_bytes(),
            Ok(None) | Err(_) => 0,
        }
    }

    /// Returns the next complete frame, if any. An invalid header is rejected without waiting for
    /// the body.
    pub(crate) fn decode(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some(header) = Header::parse(&self.buffer)? else {
            return Ok(None);
        };
        let Header {
            kind,
            id,
            body_bytes,
            ..
        } = header;
        if body_bytes > self.max_body_bytes {
            return Err(FrameError::Oversized {
                bytes: body_bytes,
                max: self.max_body_bytes,
            });
        }
        if self.buffer.len() < header.frame_bytes() {
            return Ok(None);
        }

        self.buffer.advance(header.bytes);
        let body = if body_bytes <= COPIED_BODY_BYTES {
            let body = Bytes::copy_from_slice(self.buffer.get(..body_bytes).unwrap_or_default());
            self.buffer.advance(body_bytes);
            body
        } else {
            self.buffer.split_to(body_bytes).freeze()
        };
        Ok(Some(Frame { kind, id, body }))
    }
}

/// Batches frames for writing.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    ready: VecDeque<Bytes>,
    tail: BytesMut,
    bytes: usize,
}

impl Encoder {
    /// Appends a frame. The caller must check the body against the lane's size limit.
    pub(crate) fn push(&mut self, kind: Kind, id: u64, body: Bytes) {
        let start = self.tail.len();
        self.tail.put_u8(kind.to_u8());
        put_varint(&mut self.tail, id);
        put_varint(&mut self.tail, body.len() as u64);
        let header_bytes = self.tail.len().saturating_sub(start);
        self.bytes = self
            .bytes
            .saturating_add(header_bytes)
            .saturating_add(body.len());

        if body.len() <= COPIED_BODY_BYTES {
            self.tail.put_slice(&body);
        } else {
            self.seal();
            self.ready.push_back(body);
        }
    }

    fn seal(&mut self) {
        if !self.tail.is_empty() {
            self.ready.push_back(self.tail.split().freeze());
        }
    }

    /// Returns the number of unwritten bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the next chunk to write.
    pub(crate) fn chunk(&mut self) -> Option<&Bytes> {
        if self.ready.is_empty() {
            self.seal();
        }
        self.ready.front()
    }

    /// Discards the first `written` bytes of the current chunk.
    pub(crate) fn advance(&mut self, written: usize) {
        let Some(front) = self.ready.front_mut() else {
            return;
        };
        let written = written.min(front.len());
        front.advance(written);
        if front.is_empty() {
            self.ready.pop_front();
        }
        self.bytes = self.bytes.saturating_sub(written);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MAX: usize = 20_000;

    fn frames() -> impl Strategy<Value = Vec<Frame>> {
        let body = prop_oneof![0_usize..100, 4090_usize..4100, 0..=MAX];
        let id = prop_oneof![0_u64..300, any::<u64>()];
        let one = (0_u8..7, id, body).prop_map(|(kind, id, bytes)| Frame {
            kind: Kind::from_u8(kind).unwrap(),
            id,
            body: Bytes::from(vec![kind; bytes]),
        });
        prop::collection::vec(one, 0..12)
    }

    fn wire(frames: &[Frame]) -> Vec<u8> {
        let mut encoder = Encoder::default();
        for f in frames {
            encoder.push(f.kind, f.id, f.body.clone());
        }
        let mut out = Vec::new();
        while let Some(chunk) = encoder.chunk() {
            // Write in uneven steps, as a socket would.
            let step = chunk.len().min(1 + out.len() % 977);
            out.extend_from_slice(&chunk[..step]);
            encoder.advance(step);
        }
        assert_eq!(encoder.bytes(), 0);
        out
    }

    proptest! {
        #[test]
        fn frames_round_trip_with_any_chunking(frames in frames(), cut in 1_usize..5000) {
            let bytes = wire(&frames);
            let mut decoder = Decoder::new(MAX);
            let mut got = Vec::new();
            for part in bytes.chunks(cut) {
                decoder.buffer_mut().extend_from_slice(part);
                while let Some(frame) = decoder.decode().unwrap() {
                    got.push(frame);
                }
            }
            prop_assert_eq!(got, frames);
            prop_assert!(decoder.is_empty());
        }

        #[test]
        fn decoder_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut decoder = Decoder::new(64);
            decoder.buffer_mut().extend_from_slice(&bytes);
            while let Ok(Some(frame)) = decoder.decode() {
                prop_assert!(frame.body.len() <= 64);
            }
        }
    }

    #[test]
    fn frame_encoding_is_stable() {
        let frame = Frame {
            kind: Kind::Request,
            id: 0x0102,
            body: Bytes::from_static(b"hi"),
        };
        assert_eq!(wire(&[frame]), [1, 0x82, 2, 2, b'h', b'i']);
    }

    #[test]
    fn rejects_invalid_header_early() {
        let refused = |bytes: &[u8]| {
            let mut decoder = Decoder::new(64);
            decoder.buffer_mut().extend_from_slice(bytes);
            decoder.decode().unwrap_err()
        };
        assert_eq!(
            refused(&[0, 0, 65]),
            FrameError::Oversized { bytes: 65, max: 64 }
        );
        assert_eq!(refused(&[7]), FrameError::UnknownKind { kind: 7 });

        let padded = [0, 0x81, 0];
        let too_high = [&[0][..], &[0xff; 9], &[2]].concat();
        let too_long = [&[0][..], &[0x81; 10]].concat();
        for header in [&padded[..], &too_high, &too_long] {
            assert_eq!(refused(header), FrameError::Varint);
        }
    }
}
