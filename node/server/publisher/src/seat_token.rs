//! Validator tokens, with which the founder of a test network promises to vote for further
//! validators.
//!
//! The founder derives a token from its account key and an expiry time, so it stores no secret. A
//! candidate proposes its own seat, and puts a message authentication code (MAC) under the token
//! into the description. The founder's node verifies the MAC, marks the token as used and votes
//! yes. The token itself never crosses the network.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fmt, fs, io};

use mesh30k_home::config::datadir::UNUSED_TOKENS_DIR;
use mesh30k_ledger::features::governance::{ProposalKind, SeatChange};
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::operation::Propose;
use mesh30k_ledger::types::{Hash, NodeId, TimeMs};
use mesh30k_platform::files::{Access, if_present};
use mesh30k_terminal::UsageError;

/// The start of a candidate's description. The token's expiry time and the MAC follow.
const CLAIM: &str = "The founder invited this validator. Proof: ";
/// Number of tokens that are issued at once. With the founder, that makes enough validators to
/// tolerate a Byzantine one.
const TOKENS_PER_ISSUE: u64 = 3;

/// A secret that lets one node become a validator, until it expires or is revoked.
#[derive(Clone)]
pub struct SeatToken {
    pub expires: TimeMs,
    secret: [u8; 16],
}

impl SeatToken {
    fn new(founder: &SecretKey, genesis: &Hash, expires: TimeMs) -> Self {
        let seed = founder.to_seed();
        let derived = Hash::derive(
            "mesh30k validator token v1",
            &[&seed, &genesis.0, &expires.0.to_be_bytes()],
        );
        Self {
            expires,
            secret: std::array::from_fn(|index| derived.0[index]),
        }
    }

    /// Revokes the unused tokens of the node in `data_dir`, and returns new ones that are valid
    /// until `expires`.
    pub fn issue(
        data_dir: &Path,
        founder: &SecretKey,
        genesis: &Hash,
        expires: TimeMs,
    ) -> io::Result<Vec<Self>> {
        let unused = data_dir.join(UNUSED_TOKENS_DIR);
        if_present(fs::remove_dir_all(&unused))?;
        fs::create_dir(&unused)?;
        let mut tokens = Vec::new();
        // The expiry time identifies a token, so each gets another millisecond.
        for extra_ms in 0..TOKENS_PER_ISSUE {
            let token = Self::new(founder, genesis, expires.plus_ms(extra_ms));
            mesh30k_platform::files::replace(&token.file(data_dir), b"", Access::Owner)?;
            tokens.push(token);
        }
        Ok(tokens)
    }

    /// Durably marks the token as used. Returns `false` if it was used or revoked before.
    pub(super) fn redeem(&self, data_dir: &Path) -> io::Result<bool> {
        Ok(if_present(mesh30k_platform::files::remove(&self.file(data_dir)))?.is_some())
    }

    fn file(&self, data_dir: &Path) -> PathBuf {
        data_dir
            .join(UNUSED_TOKENS_DIR)
            .join(self.expires.0.to_string())
    }

    /// Returns the proposal with which `node` applies for a seat.
    pub fn proposal(&self, node: NodeId, key: PublicKey) -> Propose {
        let mac = Hash::derive(
            "mesh30k validator proof v1",
            &[&self.secret, &node.0.to_be_bytes(), &key.0],
        );
        Propose {
            title: format!("add node {node} as a validator"),
            description: format!("{CLAIM}{}-{mac}", self.expires.0),
            kind: ProposalKind::Seat(SeatChange {
                node,
                key: Some(key),
            }),
            not_before: None,
        }
    }

    /// Returns the node that `proposal` seats and its token, if `founder` made that token and it
    /// had not expired at `opened_at`.
    pub(super) fn candidate(
        founder: &SecretKey,
        genesis: &Hash,
        proposal: &Propose,
        opened_at: TimeMs,
    ) -> Option<(NodeId, Self)> {
        let ProposalKind::Seat(SeatChange {
            node,
            key: Some(key),
        }) = proposal.kind
        else {
            return None;
        };
        let (expires, _) = proposal.description.strip_prefix(CLAIM)?.split_once('-')?;
        let token = Self::new(founder, genesis, TimeMs(expires.parse().ok()?));
        (opened_at < token.expires && token.proposal(node, key) == *proposal)
            .then_some((node, token))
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
            Some(Self {
                expires: TimeMs(expires.parse().ok()?),
                secret,
            })
        };
        parse().ok_or_else(|| {
            UsageError(
                "--validator is not a whole token; copy it from the output of \
                 `mesh30k network launch`"
                    .into(),
            )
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
        let token: SeatToken = SeatToken::new(&key(founder), genesis, EXPIRES)
            .to_string()
            .parse()
            .unwrap();
        token.proposal(NodeId(5), key(2).public())
    }

    #[test]
    fn only_an_unchanged_application_with_a_valid_token_is_accepted() {
        let candidate = |proposal: &Propose, at_ms| {
            SeatToken::candidate(&key(1), &GENESIS, proposal, TimeMs(at_ms)).map(|(node, _)| node)
        };
        let honest = application(1, &GENESIS);
        assert_eq!(
            [candidate(&honest, 999), candidate(&honest, 1_000)],
            [Some(NodeId(5)), None]
        );
        let seat = |node, seed| {
            ProposalKind::Seat(SeatChange {
                node: NodeId(node),
                key: Some(key(seed).public()),
            })
        };
        let forgeries = [
            application(9, &GENESIS),
            application(1, &Hash::ZERO),
            Propose {
                kind: seat(6, 2),
                ..honest.clone()
            },
            Propose {
                kind: seat(5, 3),
                ..honest.clone()
            },
            Propose {
                description: honest.description.replace(" 1000-", " 9000-"),
                ..honest.clone()
            },
            Propose {
                not_before: Some(TimeMs(5_000)),
                ..honest
            },
        ];
        for forged in forgeries {
            assert_eq!(candidate(&forged, 0), None, "{forged:?}");
        }
    }

    #[test]
    fn token_works_once_and_the_next_issue_revokes_it() {
        let dir = tempfile::tempdir().unwrap();
        let issue = |expires_ms| {
            SeatToken::issue(dir.path(), &key(1), &GENESIS, TimeMs(expires_ms)).unwrap()
        };
        let admits = |token: &SeatToken, node| {
            let proposal = token.proposal(NodeId(node), key(2).public());
            let (_, found) = SeatToken::candidate(&key(1), &GENESIS, &proposal, TimeMs(0)).unwrap();
            found.redeem(dir.path()).unwrap()
        };
        let old = issue(1_000);
        assert_eq!(
            [admits(&old[0], 5), admits(&old[0], 6), admits(&old[1], 6)],
            [true, false, true]
        );
        let new = issue(2_000);
        assert_eq!(
            [admits(&old[0], 7), admits(&old[2], 7), admits(&new[2], 7)],
            [false, false, true]
        );
    }
}
