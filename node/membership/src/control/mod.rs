//! The control plane: membership messages between nodes, and the mesh clock that timestamps them.
//!
//! [`MeshTransport`] wraps each message in an envelope and sends it on the `control` lane or a
//! gossip topic.

pub(crate) mod clock;
mod transport;
mod wire;

pub use clock::{ClockReading, MeshClock};
pub use transport::{ControlRequestError, DecodeError, MeshTransport};
pub(crate) use transport::{LocalInbox, MeshTransportParts};
pub use wire::*;
