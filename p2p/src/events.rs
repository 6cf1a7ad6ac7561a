//! Events that the swarm task sends to the application.

use bytes::Bytes;
use libp2p::{Multiaddr, PeerId};
use tokio::sync::mpsc;

use crate::gossip::Token;

/// Capacity of the event queue.
pub const EVENT_QUEUE: usize = 4096;
/// Number of event queue slots reserved for connection events, so that gossip cannot crowd them
/// out.
pub(crate) const EVENT_RESERVE: usize = 512;

/// The reason why a peer was disconnected and temporarily banned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The peer belongs to another chain.
    ForeignChain {
        /// The peer's announced protocol version, truncated.
        theirs: String,
    },
    /// The peer did not identify its chain in time.
    Unidentified,
    /// The peer stopped reading or did not finish sending a frame.
    Stalled,
    /// The peer committed too many violations, such as malformed or unexpected frames.
    Strikes {
        /// Number of violations within [`crate::STRIKE_WINDOW`].
        count: u32,
    },
}

/// An event from the swarm task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A peer on the same chain has connected and is ready for messages.
    PeerUp { peer: PeerId },
    /// The last connection to an identified peer has closed.
    PeerDown { peer: PeerId },
    /// This node has closed the last connection to a peer because it was idle. The peer is
    /// presumably still running.
    PeerIdle { peer: PeerId },
    /// A peer was disconnected and temporarily banned.
    PeerRefused { peer: PeerId, reason: Refusal },
    /// A gossip message needs validation. It is not forwarded until it is accepted with
    /// [`crate::Control::validate`].
    Gossip {
        /// The topic name, without the chain prefix.
        topic: String,
        /// The peer that forwarded the message. Gossip is anonymous, so the payload must identify
        /// the author.
        from: PeerId,
        data: Bytes,
        /// Identifies the message when reporting the validation result.
        token: Token,
    },
    /// The node started listening on an address.
    Listening {
        /// The address, without a `/p2p/<peer>` suffix.
        address: Multiaddr,
    },
    /// The node stopped listening on an address.
    ListenClosed { address: Multiaddr },
}

/// The event stream. If the application falls behind, events are dropped and counted.
/// [`crate::Control::peers`] always returns the current set of peers.
#[derive(Debug)]
pub struct Events(pub(crate) mpsc::Receiver<Event>);

impl Events {
    /// Receives the next event. Returns `None` once the node has shut down.
    pub async fn recv(&mut self) -> Option<Event> {
        self.0.recv().await
    }
}
