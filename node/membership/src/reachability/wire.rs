//! Messages on the "dial-back" lane.

use std::net::SocketAddr;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_p2p::DIAL_BACK_TIMEOUT;
use mesh30k_runtime::{lanes, requests};

requests! {
    /// A request on the "dial-back" lane.
    pub enum DialBackMessage on lanes::DIAL_BACK {
        Dial(DialBackRequest) -> DialBackResponse, within DIAL_BACK_TIMEOUT;
        /// Records the requester's instance number. The answer is `true` if a second copy of the
        /// requester is running.
        CheckIn { instance: u64 } -> bool;
    }
}

/// A dial-back request.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum DialBackRequest {
    /// Dial these ports at the requester's observed IP address.
    Ports(Vec<u16>),
    /// Dial these multiaddresses, taken from the requester's configuration.
    Announced(Vec<String>),
}

/// A validator's dial-back result.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct DialBackResponse {
    /// The requester's address, as seen by the validator.
    pub(super) observed: Option<SocketAddr>,
    pub(super) is_reached: bool,
}

impl DialBackRequest {
    /// Returns the multiaddresses to dial for a requester seen at `observed`.
    pub(super) fn addresses(&self, observed: Option<SocketAddr>) -> Vec<String> {
        let at = |port: &u16| Some(mesh30k_p2p::tcp_address(observed?.ip(), *port).to_string());
        match self {
            Self::Ports(ports) => ports.iter().filter_map(at).collect(),
            Self::Announced(addresses) => addresses.clone(),
        }
    }
}
