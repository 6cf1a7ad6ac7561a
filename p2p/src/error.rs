//! Error types, one per kind of operation.

use std::time::Duration;

use libp2p::{Multiaddr, PeerId, identity};

use crate::version::Incompatible;

/// Error returned for an invalid transport key.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The seed is not an ed25519 secret key.
    #[error("transport seed is not an ed25519 secret key")]
    Seed(#[source] identity::DecodingError),
    /// The bytes are not an ed25519 public key.
    #[error("transport key is not an ed25519 public key")]
    PublicKey(#[source] identity::DecodingError),
}

/// Error returned when a node fails to start.
#[derive(Debug, thiserror::Error)]
pub enum SpawnError {
    /// The node was started outside a tokio runtime.
    #[error("p2p::spawn needs a running tokio runtime")]
    NoRuntime,
    /// The chain name is not valid in protocol names.
    #[error("invalid chain name {name:?}: expected 1 to {max} letters, digits, '-', '_' or '.'")]
    ChainName { name: String, max: usize },
    /// The transport could not be built.
    #[error("transport could not be built")]
    Transport(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The gossip configuration is invalid.
    #[error("invalid gossip configuration: {0}")]
    Gossip(String),
    /// The node cannot listen on a configured address, for example because the port is in use.
    #[error("cannot listen on {address}")]
    Listen {
        address: Multiaddr,
        #[source]
        source: libp2p::TransportError<std::io::Error>,
    },
}

/// Error returned when a command does not reach the swarm task or fails there.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The node was shut down.
    #[error("the network task has stopped")]
    Closed,
    #[error("the network task's queue of {max} commands is full")]
    QueueFull { max: usize },
    /// The transport cannot listen on the address.
    #[error("cannot listen on {address}")]
    Listen {
        address: Multiaddr,
        #[source]
        source: libp2p::TransportError<std::io::Error>,
    },
    /// The dial failed.
    #[error("dial failed: {reason}")]
    Dial { reason: String },
    /// The topic name is invalid, or the topic limit is reached.
    #[error("cannot use topic {topic:?}: the name is invalid or there are too many topics")]
    Topic { topic: String },
}

/// Error returned when a gossip message is not published.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// The command failed.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// The message exceeds the gossip size limit.
    #[error("message of {bytes} bytes exceeds the gossip limit of {max} bytes")]
    TooLarge { bytes: usize, max: usize },
    /// Gossipsub rejected the message: no peer is subscribed, the queues are full or the message is
    /// a duplicate.
    #[error("failed to publish the gossip message")]
    Gossip(#[source] libp2p::gossipsub::PublishError),
}

/// Error returned when a request fails. After [`RequestError::Lost`] or [`RequestError::Timeout`],
/// the peer may or may not have processed the request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The peer could not be reached.
    #[error("peer {peer} is unreachable")]
    Unreachable { peer: PeerId },
    /// The peer does not serve this lane. It is starting, has another role, or runs a version
    /// without the lane.
    #[error("peer {peer} does not serve lane {lane}")]
    NotServed { peer: PeerId, lane: &'static str },
    /// The peer does not know this request and has not processed it.
    #[error("the peer does not support this request; update mesh30k on it")]
    Unsupported,
    /// The peer is online, but its release does not work with this node's on this lane. Nothing was
    /// sent.
    #[error("the peer {0}")]
    Incompatible(Incompatible),
    /// No response arrived in time. `after` is the service time, without the network's share.
    #[error("no response on lane {lane} from {peer} within {after:?}")]
    Timeout {
        peer: PeerId,
        lane: &'static str,
        after: Duration,
    },
    /// The peer is overloaded: its inbox is full, or this node has reached the limit of in-flight
    /// requests.
    #[error("peer is busy")]
    Busy,
    /// The peer refused the request.
    #[error("peer refused the request: {reason}")]
    Refused { reason: String },
    /// The caller cannot decode the response.
    #[error("the peer's response is malformed: {reason}")]
    Malformed { reason: String },
    /// The local send queue for this peer and lane is full.
    #[error("send queue of lane {lane} to {peer} is full")]
    QueueFull { peer: PeerId, lane: &'static str },
    /// The body exceeds the lane's size limit.
    #[error("body of {bytes} bytes exceeds the limit of {max} bytes on lane {lane}")]
    TooLarge {
        lane: &'static str,
        bytes: usize,
        max: usize,
    },
    /// The stream failed while the request was in flight.
    #[error("the stream failed while the request was in flight")]
    Lost,
    /// The peer is this node itself.
    #[error("cannot send a request to the local node")]
    ToSelf,
    /// The node was shut down.
    #[error("the network task has stopped")]
    Closed,
}

/// Error returned when a notice (a one-way message) cannot be queued.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotifyError {
    /// The send queue for this peer and lane is full. The notice was dropped and counted.
    #[error("send queue of lane {lane} to {peer} is full")]
    QueueFull { peer: PeerId, lane: &'static str },
    /// The body exceeds the lane's size limit.
    #[error("body of {bytes} bytes exceeds the limit of {max} bytes on lane {lane}")]
    TooLarge {
        lane: &'static str,
        bytes: usize,
        max: usize,
    },
    /// The peer is this node itself.
    #[error("cannot send a notice to the local node")]
    ToSelf,
    /// The node was shut down.
    #[error("the network task has stopped")]
    Closed,
}

/// Error returned when a lane cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum AcceptError {
    /// The lane is already being served in this process.
    #[error("lane {lane} is already served")]
    Taken { lane: &'static str },
    /// The node was shut down.
    #[error("the network task has stopped")]
    Closed,
}
