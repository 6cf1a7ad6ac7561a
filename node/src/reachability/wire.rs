//! What travels on lane "dial-back".

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// Where a node asks to be dialled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Question {
    /// At these ports of whatever host it is seen at.
    Ports(Vec<u16>),
    /// At these multiaddresses, which its operator named.
    Announced(Vec<String>),
}

/// What a validator saw.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Answer {
    /// The far end of its connection to who asked.
    pub(super) observed: Option<SocketAddr>,
    pub(super) is_reached: bool,
}

impl Question {
    /// The multiaddresses meant, of a node that is seen at `observed`.
    pub(super) fn addresses(&self, observed: Option<SocketAddr>) -> Vec<String> {
        let at = |port: &u16| Some(mesh30k_p2p::tcp_address(observed?.ip(), *port).to_string());
        match self {
            Self::Ports(ports) => ports.iter().filter_map(at).collect(),
            Self::Announced(addresses) => addresses.clone(),
        }
    }
}
