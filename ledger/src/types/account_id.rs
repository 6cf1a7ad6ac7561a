//! Account ids: the first 20 bytes of the hash of the initial key policy, written in bech32m.

use bech32::{Bech32m, Hrp};
use borsh::{BorshDeserialize, BorshSerialize};
use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use super::{Hash, Scope, serde_as_text};
use crate::codec::encode;

const PREFIX: Hrp = Hrp::parse_unchecked("ftns");
/// The start of the operators' account ids. The longest encoding of a scope fills the rest.
const OPERATORS_PREFIX: &[u8] = b"mesh30k ops";

/// An account id. Its text form has a checksum that catches typos.
#[derive(Clone, Copy, PartialEq, Eq, std::hash::Hash, BorshSerialize, BorshDeserialize)]
pub struct AccountId(pub [u8; 20]);

impl AccountId {
    /// Returns a sort key of two integers. It preserves byte order and needs at most two
    /// comparisons.
    const fn ordered(&self) -> (u128, u32) {
        let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, rest @ ..] = self.0;
        (
            u128::from_be_bytes([a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p]),
            u32::from_be_bytes(rest),
        )
    }
}

impl Ord for AccountId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.ordered().cmp(&other.ordered())
    }
}

impl PartialOrd for AccountId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Error parsing an account id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The text is not valid bech32m.
    #[error("account `{0}` is not a bech32m address (check it for typos)")]
    Malformed(String),
    /// The address has another network's prefix.
    #[error("account `{text}` has prefix `{prefix}`, expected `ftns`")]
    Prefix {
        /// The input text.
        text: String,
        prefix: String,
    },
    /// The address has the wrong length.
    #[error("account `{text}` has {bytes} bytes, expected 20")]
    Length {
        /// The input text.
        text: String,
        /// The decoded length in bytes.
        bytes: usize,
    },
}

impl AccountId {
    /// Returns the sender of every freeze and thaw of `scope`. No key derives this id, and the
    /// operators sign for it.
    pub fn of_scope(scope: Scope) -> Self {
        let source = [OPERATORS_PREFIX, &encode(&scope)].concat();
        let mut bytes = [0; 20];
        for (to, from) in bytes.iter_mut().zip(source) {
            *to = from;
        }
        Self(bytes)
    }

    /// The inverse of [`Self::of_scope`]. Returns `None` for any other account.
    pub fn scope(&self) -> Option<Scope> {
        let mut rest = self.0.strip_prefix(OPERATORS_PREFIX)?;
        let scope = Scope::deserialize_reader(&mut rest).ok()?;
        rest.iter().all(|byte| *byte == 0).then_some(scope)
    }

    /// Creates an id from the first 20 bytes of a hash.
    pub fn from_hash(hash: &Hash) -> Self {
        let mut bytes = [0; 20];
        for (to, from) in bytes.iter_mut().zip(hash.0) {
            *to = from;
        }
        Self(bytes)
    }
}

impl fmt::Display for AccountId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        bech32::encode_lower_to_fmt::<Bech32m, _>(f, PREFIX, &self.0).map_err(|_| fmt::Error)
    }
}

impl fmt::Debug for AccountId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for AccountId {
    type Err = AddressError;
    fn from_str(text: &str) -> Result<Self, AddressError> {
        let shown = || text.chars().take(100).collect::<String>();
        let checked = bech32::primitives::decode::CheckedHrpstring::new::<Bech32m>(text)
            .map_err(|_| AddressError::Malformed(shown()))?;
        if checked.hrp() != PREFIX {
            return Err(AddressError::Prefix {
                text: shown(),
                prefix: checked.hrp().to_string(),
            });
        }

        let data: Vec<u8> = checked.byte_iter().collect();
        let bytes = data.len();
        let bytes = <[u8; 20]>::try_from(data).map_err(|_| AddressError::Length {
            text: shown(),
            bytes,
        })?;
        Ok(Self(bytes))
    }
}

serde_as_text!(AccountId, "pattern": "^ftns1[02-9ac-hj-np-z]{38}$");
