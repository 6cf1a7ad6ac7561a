//! Lanes: request-response and one-way messaging over long-lived streams.
//!
//! A lane is a named libp2p stream protocol with its own size limits and queues, so a backlog on
//! one lane does not block another. Lanes still share a TCP connection, unless they are
//! [`Lane::bulk`].
//!
//! # Data flow
//!
//! - Sending: the hub queues each message for the worker of its (peer, lane). The worker opens one
//!   outbound stream on first use, reopens it after a failure and matches responses to requests by
//!   id.
//! - Receiving: an acceptor spawns a task for each inbound stream. The task puts [`Inbound`]
//!   messages into the lane's [`Inbox`] and writes the responses sent through [`Reply`].
//!
//! # Invariants
//!
//! - Order is preserved only within one stream. Responses may arrive in any order.
//! - When a direct connection replaces a relayed one, the worker moves to a new stream. The old one
//!   stays open for its responses, and the worker waits up to 5 s for the peer to read it, so
//!   nothing is lost or reordered.
//! - Queues are bounded in frames and in bytes. When an inbox is full, requests receive `Busy` and
//!   notices are dropped.
//! - Messages are never resent automatically.
//! - Only the hub times requests out; see [`crate::Control::request`].
//! - A server reads each message with [`Inbound::decode`], so every lane answers an unknown request
//!   in the same way.

pub(crate) mod buffer_budget;
pub(crate) mod frame;
pub(crate) mod hub;
pub(crate) mod inbound;
pub(crate) mod inbox;
pub(crate) mod link;
pub(crate) mod outbound;
mod progress;
pub(crate) mod queue;
mod shared_buffers;
mod stall_timer;

use std::fmt;

use libp2p::StreamProtocol;

pub use inbound::{Inbound, Reply, Undecodable};
pub use inbox::Inbox;

use crate::peers::remote::PeerClass;

/// Capacity of the send queue of each (peer, lane), in frames.
pub const OUTBOUND_QUEUE_FRAMES: usize = 1024;
/// Maximum in-flight requests per (peer, lane), enforced at both ends.
pub const MAX_IN_FLIGHT: usize = 256;
/// Capacity of a lane's inbox, in frames. Validators share one budget of this size, and all other
/// peers share another.
pub const INBOX_FRAMES: usize = 1024;
/// Byte budget of a queue or inbox. If two maximum-size frames of a lane exceed it, that lane's
/// budget is their size instead.
pub const QUEUE_BYTES: usize = 4 << 20;
/// Maximum length of a refusal reason, in bytes.
pub const MAX_REASON_BYTES: usize = 512;

/// The reason with which a member of a private mesh refuses a guest's request.
pub const NOT_A_MEMBER: &str = "the sender is not a member of this private mesh";

const MIB: usize = 1 << 20;

/// A stream protocol named `/mesh30k/<name>/1`. It defines size limits and the minimum peer class
/// for senders. It connects only nodes of the same minor release, unless it is [`Lane::stable`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lane {
    name: &'static str,
    max_body_bytes: usize,
    max_request_bytes: usize,
    from: PeerClass,
    is_open_to_guests: bool,
    is_stable: bool,
    traffic: Traffic,
}

/// The kinds of traffic on one lane. The sender has a stream for each.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Traffic {
    Main,
    Bulk,
    LongBulk,
}

impl Lane {
    /// Votes and heartbeats of all Raft groups.
    pub const RAFT: Self = Self::new("raft");
    /// Log entries of all Raft groups. They use a separate lane so that a large append cannot delay
    /// a vote.
    pub const RAFT_APPEND: Self = Self::new("raft-append").with_max_body_bytes(8 * MIB);
    /// Events sent to coordinators and cluster leads, and their aggregated acknowledgements.
    pub const EVENT: Self = Self::new("event");
    /// Heartbeats and clock synchronisation.
    pub const CONTROL: Self = Self::new("control");
    /// Blocks and snapshots.
    pub const SYNC: Self = Self::new("sync")
        .with_max_body_bytes(5 * MIB)
        .with_max_request_bytes(1 << 10);
    /// Task offers, dispatch and receipts.
    pub const TASK: Self = Self::new("task");
    /// Transactions forwarded to validators.
    pub const TX: Self = Self::new("tx");

    /// Creates a lane with a body limit of 1 MiB. The name must be one path segment of letters,
    /// digits and '-'.
    pub const fn new(name: &'static str) -> Self {
        Self {
            name,
            max_body_bytes: MIB,
            max_request_bytes: MIB,
            from: PeerClass::Unregistered,
            is_open_to_guests: false,
            is_stable: false,
            traffic: Traffic::Main,
        }
    }

    /// Sets the body size limit for all messages. Both ends must use the same value.
    #[must_use]
    pub const fn with_max_body_bytes(self, max_body_bytes: usize) -> Self {
        Self {
            max_body_bytes,
            max_request_bytes: max_body_bytes,
            ..self
        }
    }

    /// Sets a separate size limit for requests and notices, for lanes with small requests and large
    /// responses.
    #[must_use]
    pub const fn with_max_request_bytes(self, max_request_bytes: usize) -> Self {
        Self {
            max_request_bytes,
            ..self
        }
    }

    /// Restricts requests and notices to peers of at least this class.
    #[must_use]
    pub const fn only_from(self, from: PeerClass) -> Self {
        Self { from, ..self }
    }

    /// Lets the guests of a private mesh use this lane. All other lanes refuse them.
    #[must_use]
    pub const fn open_to_guests(self) -> Self {
        Self {
            is_open_to_guests: true,
            ..self
        }
    }

    /// Makes this lane work between adjacent minor releases, so its messages may never change. On
    /// all other lanes, a request to another minor release fails with
    /// [`crate::RequestError::Incompatible`], and a notice is dropped.
    #[must_use]
    pub const fn stable(self) -> Self {
        Self {
            is_stable: true,
            ..self
        }
    }

    /// Returns whether this lane works between adjacent minor releases.
    pub const fn is_stable(&self) -> bool {
        self.is_stable
    }

    /// Sends on a second connection to the peer, so that large messages and their responses do not
    /// delay other lanes. Opening that connection takes three round trips on a direct path.
    ///
    /// The sender may choose for each message. All reach the same inbox, but order is preserved
    /// only among those with the same choice. A server that accepts a lane as bulk works on only a
    /// few requests of a stream at a time.
    #[must_use]
    pub const fn bulk(self) -> Self {
        Self {
            traffic: Traffic::Bulk,
            ..self
        }
    }

    /// Like [`Self::bulk`], but on another stream, so that short transfers on this lane do not wait
    /// behind the backlog of a long one.
    #[must_use]
    pub const fn long_bulk(self) -> Self {
        Self {
            traffic: Traffic::LongBulk,
            ..self
        }
    }

    pub(crate) const fn is_bulk(&self) -> bool {
        !matches!(self.traffic, Traffic::Main)
    }

    /// Returns whether the guests of a private mesh may use this lane.
    pub const fn is_open_to_guests(&self) -> bool {
        self.is_open_to_guests
    }

    /// Returns the minimum peer class that may send requests and notices.
    pub const fn from(&self) -> PeerClass {
        self.from
    }

    /// Returns the lane's name, without the protocol prefix and version.
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the maximum body size of a response.
    pub const fn max_body_bytes(&self) -> usize {
        self.max_body_bytes
    }

    /// Returns the maximum body size of a request or notice.
    pub const fn max_request_bytes(&self) -> usize {
        self.max_request_bytes
    }

    /// Returns the byte budget of this lane's queues.
    pub(crate) const fn queue_bytes(&self) -> usize {
        let two = self.max_request_bytes.saturating_mul(2);
        if two > QUEUE_BYTES { two } else { QUEUE_BYTES }
    }

    /// Returns the libp2p protocol name.
    #[allow(
        clippy::expect_used,
        reason = "a protocol name only needs a leading slash, which the literal has"
    )]
    pub(crate) fn protocol(&self) -> StreamProtocol {
        StreamProtocol::try_from_owned(format!("/mesh30k/{}/1", self.name))
            .expect("starts with a slash")
    }
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "/mesh30k/{}/1", self.name)
    }
}

impl fmt::Debug for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
