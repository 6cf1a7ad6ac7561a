//! The invitation token: everything that a new machine needs to join a private mesh, in one line of
//! text.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{Hash, MemberName, TimeMs};
use mesh30k_p2p::{Multiaddr, PeerId};

use super::wire::{EncodedContact, EncodedToken, TokenFormat};

const PREFIX: &str = "mesh30k_";
const CHECKSUM_BYTES: usize = 4;
/// Maximum length of a token's text, in bytes.
const TEXT_BYTES_MAX: usize = 8 << 10;

/// An invitation's secret, the identity of its mesh, and the members to apply to.
///
/// The text form is `mesh30k_` followed by the Borsh encoding and a checksum, in unpadded
/// base64url.
#[derive(Clone, PartialEq, Eq)]
pub struct InvitationToken {
    /// The mesh's name and genesis hash.
    pub context: ChainContext,
    /// Random bytes from which the invitation's key is derived.
    pub secret: [u8; 16],
    /// The expiry time, so that an applicant knows when to stop retrying. Only the ledger's copy is
    /// binding.
    pub expires: TimeMs,
    /// Whether the invitation is for temporary members, which keep no files. Only the ledger's copy
    /// is binding.
    pub is_temporary: bool,
    /// The inviter's last final block, which the new node's chain must contain.
    pub checkpoint: Checkpoint,
    /// The id of the inviter's branch. The new node follows its recoveries without asking for
    /// consent.
    pub branch: Hash,
    /// A hash of who is, or can become, a member. A snapshot with another one needs an operator's
    /// confirmation.
    pub admission_digest: Hash,
    /// At most [`Self::CONTACTS_MAX`] members.
    pub contacts: Vec<Contact>,
}

/// A member to which a new machine can apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    pub name: MemberName,
    /// Whether the new node accepts a snapshot that this member confirms.
    pub is_operator: bool,
    pub peer: PeerId,
    /// At most [`InvitationToken::ADDRESSES_MAX`] addresses, without a `/p2p/` suffix.
    pub addresses: Vec<Multiaddr>,
}

/// The reason why a text is not a token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The prefix is missing, or the checksum does not match.
    #[error(
        "the invitation token is incomplete or damaged; copy the whole line that `mesh30k invite` \
         printed"
    )]
    Damaged,
    /// The checksum matches, but the contents are invalid.
    #[error(
        "the invitation token has a format that this version does not know; update mesh30k on this \
         machine"
    )]
    Format,
}

impl InvitationToken {
    /// Maximum number of members in a token. With several, a machine can join while the inviter is
    /// asleep.
    pub const CONTACTS_MAX: usize = 3;
    /// Maximum number of addresses per member.
    pub const ADDRESSES_MAX: usize = 4;

    /// Returns whether `text` is meant as a token, even if it is damaged.
    pub fn is_meant(text: &str) -> bool {
        text.trim_start().starts_with(PREFIX)
    }

    /// Returns the invitation's key. The ledger holds its public half.
    pub fn secret_key(&self) -> SecretKey {
        Self::key_of(&self.secret)
    }

    /// Returns the key of the invitation with this secret.
    pub fn key_of(secret: &[u8; 16]) -> SecretKey {
        SecretKey::from_seed(Hash::derive("mesh30k invitation key v1", &[secret.as_slice()]).0)
    }

    /// Returns the addresses of all contacts, each ending in `/p2p/PEER`.
    pub fn addresses(&self) -> impl Iterator<Item = String> {
        self.contacts.iter().flat_map(|contact| {
            contact
                .addresses
                .iter()
                .map(|address| format!("{address}/p2p/{}", contact.peer))
        })
    }
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let [a, b, c, d, ..] = Hash::derive("mesh30k invitation token v1", &[bytes]).0;
    [a, b, c, d]
}

impl fmt::Display for InvitationToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            context: ChainContext { chain, genesis },
            secret,
            expires,
            is_temporary,
            checkpoint,
            branch,
            admission_digest,
            ..
        } = *self;

        let contact = |contact: &Contact| EncodedContact {
            name: contact.name.clone(),
            is_operator: contact.is_operator,
            peer: contact.peer.to_bytes(),
            addresses: contact.addresses.iter().map(Multiaddr::to_vec).collect(),
        };
        let contacts = self.contacts.iter().map(contact).collect();

        let mut bytes = encode(&TokenFormat::First(EncodedToken {
            secret,
            chain,
            genesis,
            expires,
            is_temporary,
            checkpoint,
            branch,
            admission_digest,
            contacts,
        }));
        bytes.extend(checksum(&bytes));
        write!(f, "{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

/// Omits the secret.
impl fmt::Debug for InvitationToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "InvitationToken({})", self.secret_key().public())
    }
}

impl FromStr for InvitationToken {
    type Err = TokenError;

    /// Ignores whitespace, because mail and chat programs wrap long lines.
    fn from_str(text: &str) -> Result<Self, TokenError> {
        let text: String = text.split_whitespace().collect();
        if text.len() > TEXT_BYTES_MAX {
            return Err(TokenError::Damaged);
        }

        let body = text.strip_prefix(PREFIX).ok_or(TokenError::Damaged)?;
        let bytes = URL_SAFE_NO_PAD
            .decode(body)
            .map_err(|_| TokenError::Damaged)?;
        let (bytes, _) = bytes
            .split_last_chunk()
            .filter(|(body, sum)| checksum(body) == **sum)
            .ok_or(TokenError::Damaged)?;

        let TokenFormat::First(token) =
            decode::<TokenFormat>(bytes, TEXT_BYTES_MAX).map_err(|_| TokenError::Format)?;
        let EncodedToken {
            secret,
            chain,
            genesis,
            expires,
            is_temporary,
            checkpoint,
            branch,
            admission_digest,
            contacts,
        } = token;

        let contact = |EncodedContact {
                           name,
                           is_operator,
                           peer,
                           addresses,
                       }: EncodedContact| {
            let addresses = addresses
                .into_iter()
                .take(Self::ADDRESSES_MAX)
                .map(|bytes| bytes.try_into().ok());
            Some(Contact {
                name,
                is_operator,
                peer: PeerId::from_bytes(&peer).ok()?,
                addresses: addresses.collect::<Option<_>>()?,
            })
        };
        let contacts: Option<_> = contacts
            .into_iter()
            .take(Self::CONTACTS_MAX)
            .map(contact)
            .collect();

        Ok(Self {
            context: ChainContext { chain, genesis },
            secret,
            expires,
            is_temporary,
            checkpoint,
            branch,
            admission_digest,
            contacts: contacts.ok_or(TokenError::Format)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_p2p::keypair_from_seed;
    use proptest::prelude::*;

    use super::*;

    fn token(seed: u8) -> InvitationToken {
        let peer = keypair_from_seed([seed; 32]).unwrap().public().to_peer_id();
        let addresses = ["/ip4/192.168.1.7/tcp/7430", "/dns4/example.org/tcp/1"]
            .map(|it| it.parse().unwrap())
            .to_vec();
        InvitationToken {
            context: ChainContext {
                chain: "lab".parse().unwrap(),
                genesis: Hash([seed; 32]),
            },
            secret: [seed; 16],
            expires: TimeMs(1_800_000_000_000),
            is_temporary: seed > 127,
            checkpoint: format!("7:{0}:1:{0}", Hash([seed; 32])).parse().unwrap(),
            branch: Hash::of(&[seed]),
            admission_digest: Hash::of(&[seed, 1]),
            contacts: vec![Contact {
                name: "ana".parse().unwrap(),
                is_operator: seed > 63,
                peer,
                addresses,
            }],
        }
    }

    #[test]
    fn every_truncation_is_reported_as_damage() {
        let text = token(1).to_string();
        for length in 0..text.len() {
            assert_eq!(
                text[..length].parse::<InvitationToken>(),
                Err(TokenError::Damaged),
                "{length}"
            );
        }
    }

    #[test]
    fn later_format_is_not_reported_as_damage() {
        let mut bytes = vec![u8::MAX];
        bytes.extend(checksum(&bytes));
        let text = format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes));
        assert_eq!(text.parse::<InvitationToken>(), Err(TokenError::Format));
    }

    proptest! {
        #[test]
        fn survives_line_wrapping(seed: u8, at in 0_usize..150) {
            let mut text = token(seed).to_string();
            text.insert_str(at, "\r\n  ");
            prop_assert_eq!(text.parse(), Ok(token(seed)));
        }

        #[test]
        fn changed_character_is_detected(at in 0_usize..150, other in "\\PC") {
            let mut text = token(1).to_string();
            prop_assume!(text[at..=at] != other);
            text.replace_range(at..=at, &other);
            prop_assert_eq!(text.parse::<InvitationToken>(), Err(TokenError::Damaged));
        }
    }
}
