//! Frames of Raft requests and responses: a version, the sender and a body.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use mesh30k_ledger::keys::Signature;
use postcard::{DeserializerError, SerializerError, UnexpectedEnd};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::group::{MemberId, StoreId};
use crate::raft::Proof;
use crate::raft::format::{Request, Response};

/// Frame format version. Frames with any other version are rejected.
const FRAME_VERSION: u8 = 1;

/// Checks that a data directory id is the one registered for a member.
pub type PeerCheck = Arc<dyn Fn(MemberId, &StoreId) -> Result<(), PeerRejected> + Send + Sync>;

/// Error returned by a [`PeerCheck`]. The message is for the operator of the rejected member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PeerRejected {
    /// The member has lost its data directory, and with it the record of its past votes.
    #[error(
        "node {member} has a different store id than the ledger records: it must not vote under \
         its old id; restore its data directory or let it join as a new node"
    )]
    WrongStore { member: MemberId },
    /// No data directory is registered for the member.
    #[error("node {member} is not on the ledger")]
    Unregistered { member: MemberId },
}

/// Error returned when a frame cannot be encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error(transparent)]
    Encode(SerializerError<Infallible, Infallible>),
    #[error("empty frame")]
    Empty,
    #[error("frame version {found}, expected {FRAME_VERSION}")]
    Version { found: u8 },
    #[error("malformed frame: {0:?}")]
    Malformed(DeserializerError<UnexpectedEnd, Infallible>),
    #[error("malformed frame: {bytes} trailing bytes")]
    Trailing { bytes: usize },
}

/// Returns a check that accepts every data directory, for tests and single-user setups.
pub fn accept_any_peer() -> PeerCheck {
    Arc::new(|_, _| Ok(()))
}

/// The sender's member id and data directory id. They precede the body of every request and
/// response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sender {
    pub(crate) member: MemberId,
    pub(crate) store_id: StoreId,
}

/// The body of a request frame: the request, and the proof of the sender's term or election.
pub(crate) type RequestBody = (Request, Option<Proof>);
/// The body of a response frame: the response, the proof of the responder's term, and its signed
/// vote or pre-vote. In a rejection, the signature attests the responder's own term.
pub(crate) type ResponseBody = (Response, Option<Proof>, Option<Signature>);

/// Encodes a frame as version, sender and body.
pub(crate) fn encode<T: Serialize>(sender: Sender, body: &T) -> Result<Bytes, FrameError> {
    postcard::to_vec(&(FRAME_VERSION, sender, body))
        .map(Bytes::from)
        .map_err(FrameError::Encode)
}

/// Decodes the output of [`encode`]. Rejects trailing bytes.
pub(crate) fn decode<T: DeserializeOwned>(frame: &[u8]) -> Result<(Sender, T), FrameError> {
    let (version, rest) = frame.split_first().ok_or(FrameError::Empty)?;
    if *version != FRAME_VERSION {
        return Err(FrameError::Version { found: *version });
    }
    let (sender, rest) = postcard::take_from_bytes(rest).map_err(FrameError::Malformed)?;
    let (body, rest) = postcard::take_from_bytes(rest).map_err(FrameError::Malformed)?;
    if rest.is_empty() {
        Ok((sender, body))
    } else {
        Err(FrameError::Trailing { bytes: rest.len() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The wire fixtures pin the bodies, but read the version as any byte. This frame is written by
    /// hand.
    #[test]
    fn frame_of_release_0_1_is_read_and_written() {
        let sender = Sender {
            member: 5,
            store_id: StoreId([7; 8]),
        };
        let released = [
            [1_u8, 5].as_slice(),
            [7_u8; 8].as_slice(),
            [9_u8].as_slice(),
        ]
        .concat();
        assert_eq!(decode::<u8>(&released).unwrap(), (sender, 9));
        assert_eq!(encode(sender, &9_u8).unwrap().to_vec(), released);
    }
}
