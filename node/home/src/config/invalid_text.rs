//! The reasons why the text of a setting is invalid.

use mesh30k_ledger::checkpoint::CheckpointSyntaxError;
use mesh30k_ledger::types::{RegionError, ZoneError};

use super::settings::SharesError;

/// The reason why a string value or a list entry is invalid. The message follows the key's name and
/// the value.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidText {
    #[error("a string can have at most {limit} bytes")]
    TooLong { limit: usize },
    #[error("it must be {expected}{}", nearest.as_ref().map_or_else(String::new, |it| format!("; did you mean {it}?")))]
    Unexpected {
        expected: String,
        nearest: Option<String>,
    },
    #[error("it must be an address with a port, like 127.0.0.1:7400")]
    SocketAddress,
    #[error(
        "the API has no TLS and acts with this node's privileges, so it listens on loopback only \
         (127.0.0.1 or [::1]); for remote access, forward the port over SSH, or use a reverse \
         proxy and set api.allowed_hosts"
    )]
    NotLoopback,
    #[error(
        "it must be a host name like mesh.example.org, without a scheme, port, path or wildcard"
    )]
    Host,
    #[error(
        "it must be an origin like https://mesh.example.org or http://localhost:8080, without a \
         path"
    )]
    Origin,
    #[error(
        "it must be a libp2p address like /ip4/192.0.2.1/tcp/7430 or /dns4/host/tcp/7430/p2p/PEER"
    )]
    Multiaddress,
    #[error(transparent)]
    Region(#[from] RegionError),
    #[error(transparent)]
    Zone(#[from] ZoneError),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointSyntaxError),
    #[error(transparent)]
    Shares(#[from] SharesError),
}
