//! Validator tokens, with which the founder of a test network promises to vote for further validators.
//!
//! The founder derives a token from its account key and an expiry time, so it stores nothing. A candidate proposes its
//! own seat, and puts a message authentication code (MAC) under the token into the description. The founder's node
//! verifies the MAC and votes yes. The token itself never crosses the network.

use std::fmt;
use std::str::FromStr;

use mesh30k_ledger::features::governance::{ProposalKind, SeatChange};
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::operation::Propose;
use mesh30k_ledger::types::{Hash, NodeId, TimeMs};

use crate::exit::UsageError;

/// The start of a candidate's description. The token's expiry time and the MAC follow.
const CLAIM: &str = "The founder invited this validator. Proof: ";

/// A secret that lets its holders become validators until it expires.
#[derive(Clone)]
pub(crate) struct SeatToken {
    pub(crate) expires: TimeMs,
    secret: [u8; 16],
}

impl SeatToken {
    pub(crate) fn new(founder: &SecretKey, genesis: &Hash, expires: TimeMs) -> Self {
        let seed = founder.to_seed();
        let derived = Hash::derive("mesh30k validator token v1", &[&seed, &genesis.0, &expires.0.to_be_bytes()]);
        Self { expires, secret: std::array::from_fn(|index| derived.0[index]) }
    }

    /// Returns the proposal with which `node` applies for a seat.
    pub(crate) fn proposal(&self, node: NodeId, key: PublicKey) -> Propose {
        let mac = Hash::derive("mesh30k validator proof v1", &[&self.secret, &node.0.to_be_bytes(), &key.0]);
        Propose {
            title: format!("add node {node} as a validator"),
            description: format!("{CLAIM}{}-{mac}", self.expires.0),
            kind: ProposalKind::Seat(SeatChange { node, key: Some(key) }),
            not_before: None,
        }
    }

    /// Returns the node that `proposal` seats, if it was made with a token of `founder` that was valid at `opened_at`.
    pub(super) fn candidate(
        founder: &SecretKey,
        genesis: &Hash,
        proposal: &Propose,
        opened_at: TimeMs,
    ) -> Option<NodeId> {
        let ProposalKind::Seat(SeatChange { node, key: Some(key) }) = proposal.kind else { return None };
        let (expires, _) = proposal.description.strip_prefix(CLAIM)?.split_once('-')?;
        let token = Self::new(founder, genesis, TimeMs(expires.parse().ok()?));
        (opened_at < token.expires && token.proposal(node, key) == *proposal).then_some(node)
    }
}

impl fmt::Display for SeatToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.expires.0, hex::encode(self.secret))
    }
}

impl FromStr for SeatToken {
    type Err = UsageError;

    fn from_str(text: &str) -> Result<Self, UsageError> {
        let parse = || {
            let (expires, secret) = text.split_once('-')?;
            let secret = <[u8; 16]>::try_from(hex::decode(secret).ok()?).ok()?;
            Some(Self { expires: TimeMs(expires.parse().ok()?), secret })
        };
        parse().ok_or_else(|| {
            UsageError("--validator is not a whole token; copy it from the output of `mesh30k network launch`".into())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GENESIS: Hash = Hash([7; 32]);
    const EXPIRES: TimeMs = TimeMs(1_000);

    fn key(seed: u8) -> SecretKey {
        SecretKey::from_seed([seed; 32])
    }

    fn application(founder: u8, genesis: &Hash) -> Propose {
        let token: SeatToken = SeatToken::new(&key(founder), genesis, EXPIRES).to_string().parse().unwrap();
        token.proposal(NodeId(5), key(2).public())
    }

    #[test]
    fn only_an_unchanged_application_with_a_valid_token_is_accepted() {
        let candidate = |proposal: &Propose, at_ms| SeatToken::candidate(&key(1), &GENESIS, proposal, TimeMs(at_ms));
        let honest = application(1, &GENESIS);
        assert_eq!([candidate(&honest, 999), candidate(&honest, 1_000)], [Some(NodeId(5)), None]);
        let seat = |node, seed| ProposalKind::Seat(SeatChange { node: NodeId(node), key: Some(key(seed).public()) });
        let forgeries = [
            application(9, &GENESIS),
            application(1, &Hash::ZERO),
            Propose { kind: seat(6, 2), ..honest.clone() },
            Propose { kind: seat(5, 3), ..honest.clone() },
            Propose { description: honest.description.replace(" 1000-", " 9000-"), ..honest.clone() },
            Propose { not_before: Some(TimeMs(5_000)), ..honest },
        ];
        for forged in forgeries {
            assert_eq!(candidate(&forged, 0), None, "{forged:?}");
        }
    }
}
