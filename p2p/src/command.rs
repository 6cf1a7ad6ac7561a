//! Messages to the swarm task: commands from handles and misbehaviour reports from lane tasks.

use bytes::Bytes;
use libp2p::{Multiaddr, PeerId};
use tokio::sync::oneshot;

use crate::error::{CommandError, PublishError};
use crate::gossip::{Token, ValidationResult};

/// Capacity of the swarm task's command queue.
pub const COMMAND_QUEUE: usize = 1024;

pub(crate) enum Command {
    /// Requests a connection. The result appears in the peer directory.
    Connect(PeerId),
    Dial {
        address: Multiaddr,
        outcome: oneshot::Sender<Result<(), CommandError>>,
    },
    AddAddress {
        peer: PeerId,
        address: Multiaddr,
    },
    Reserve {
        peer: PeerId,
        addresses: Vec<Multiaddr>,
    },
    /// Reports that a peer has opened a lane for guests.
    Applied(PeerId),
    Listen {
        address: Multiaddr,
        outcome: oneshot::Sender<Result<(), CommandError>>,
    },
    ListenAtRelays(bool),
    Subscribe {
        topic: String,
        outcome: oneshot::Sender<Result<(), CommandError>>,
    },
    Unsubscribe {
        topic: String,
    },
    Publish {
        topic: String,
        data: Bytes,
        outcome: Option<oneshot::Sender<Result<(), PublishError>>>,
    },
    Validate {
        token: Token,
        validation: ValidationResult,
    },
}

/// A protocol violation by a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    /// The peer sent a malformed frame.
    Garbage,
    /// The peer sent a well-formed but unexpected frame.
    Unexpected,
    /// The stream ended in the middle of a frame. This is a violation only if the connection stays
    /// open.
    Truncated,
    /// The peer stopped reading, or did not finish sending a frame in time.
    Stalled,
    /// The application reported the peer.
    Misbehaviour,
}

/// A lane task's report of a peer's violation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report {
    pub(crate) peer: PeerId,
    pub(crate) violation: Violation,
}
