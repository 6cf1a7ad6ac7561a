//! Peer classes, and the identity, address prefix and class of a remote peer.

use std::fmt;
use std::sync::Arc;

use libp2p::PeerId;

use super::address_prefix::AddressPrefix;

/// The trust level that the application assigns to a peer. This crate assumes only that the classes
/// are ordered by trust and that there are few validators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PeerClass {
    /// An unregistered peer.
    #[default]
    Unregistered,
    /// A registered node.
    Member,
    /// A validator: one of the few nodes that the network needs in order to make progress.
    Validator,
}

impl fmt::Display for PeerClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unregistered => "any peer",
            Self::Member => "registered nodes",
            Self::Validator => "validators",
        })
    }
}

/// A callback that returns a peer's current class. It is called for every frame, from any thread,
/// and must not block.
#[derive(Clone)]
pub struct PeerClassifier(Arc<dyn Fn(&PeerId) -> PeerClass + Send + Sync>);

impl PeerClassifier {
    /// Creates a classifier from a function.
    pub fn new(of: impl Fn(&PeerId) -> PeerClass + Send + Sync + 'static) -> Self {
        Self(Arc::new(of))
    }

    pub(crate) fn of(&self, peer: &PeerId) -> PeerClass {
        (self.0)(peer)
    }
}

impl Default for PeerClassifier {
    /// Classifies every peer as unregistered.
    fn default() -> Self {
        Self::new(|_| PeerClass::Unregistered)
    }
}

impl fmt::Debug for PeerClassifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerClassifier")
    }
}

/// The remote end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Remote {
    pub(crate) peer: PeerId,
    pub(crate) prefix: AddressPrefix,
    pub(crate) class: PeerClass,
}

impl Remote {
    /// Returns whether per-prefix limits apply to this peer. Loopback is exempt, because all nodes
    /// of a local testnet share it.
    pub(crate) fn has_prefix_limit(&self) -> bool {
        is_limited_prefix(self.prefix)
    }
}

/// Returns whether per-prefix limits apply to a prefix. Loopback and non-IP addresses are exempt.
pub(crate) const fn is_limited_prefix(prefix: AddressPrefix) -> bool {
    !matches!(
        prefix,
        AddressPrefix::Other | AddressPrefix::V4([127, ..]) | AddressPrefix::V6([0, 0, 0, 0, 0, 0])
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_non_ip_addresses_are_exempt() {
        let is_limited_prefix =
            |address: &str| is_limited_prefix(AddressPrefix::of(&address.parse().unwrap()));
        assert!(
            is_limited_prefix("/ip4/198.51.100.7/tcp/1")
                && is_limited_prefix("/ip6/2001:db8::1/tcp/1")
        );
        for local in [
            "/ip4/127.0.0.3/tcp/1",
            "/ip6/::1/tcp/1",
            "/memory/5",
            "/dns4/example.org/tcp/1",
        ] {
            assert!(!is_limited_prefix(local), "{local}");
        }
    }
}
