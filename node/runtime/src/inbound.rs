//! Decoding of peers' messages, with tolerance for later versions.
//!
//! A release changes a message only by appending enum variants (see docs/internals/releasing.md).
//! An unknown variant, at any depth, is therefore not the sender's fault.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{self, CodecError};
use mesh30k_p2p::{Control, Inbound, Undecodable, ValidationResult};

/// Decodes a lane's request or notice, whose size the lane has already limited. On failure it
/// answers the sender and returns `None`. See [`Inbound::decode`].
pub fn decode<T: BorshDeserialize + BorshSerialize>(inbound: &mut Inbound) -> Option<T> {
    inbound.decode(|body| codec::decode(body, body.len()).map_err(|error| cause(&error)))
}

/// Classifies a decoding error as an unknown message type or a malformed message.
pub fn cause(error: &CodecError) -> Undecodable {
    if error.is_unknown_variant() {
        Undecodable::Unknown
    } else {
        Undecodable::Malformed
    }
}

/// Returns the verdict on gossip that cannot be decoded. It is never relayed, but only `Reject`
/// penalises the sender.
pub fn gossip_verdict(error: &CodecError) -> ValidationResult {
    tracing::debug!(
        is_unknown_variant = error.is_unknown_variant(),
        "cannot decode a gossip message"
    );
    if error.is_unknown_variant() {
        ValidationResult::Ignore
    } else {
        ValidationResult::Reject
    }
}

/// Turns `Accept` into `Ignore` in a private mesh, so that valid gossip is not forwarded: its
/// publisher has already sent it to every member. Use it only for a message that is repeated, or
/// that a member fetches if it has missed it.
pub fn forward_only_if_public(control: &Control, verdict: ValidationResult) -> ValidationResult {
    match verdict {
        ValidationResult::Accept if control.is_membership_closed() => ValidationResult::Ignore,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, BorshSerialize, BorshDeserialize)]
    enum Old {
        Ping(Option<bool>),
    }

    #[derive(BorshSerialize)]
    enum New {
        Ping(Option<bool>),
        Pong(u64),
    }

    fn judge(bytes: &[u8]) -> (Undecodable, ValidationResult) {
        let error = codec::decode::<Vec<Old>>(bytes, 64).unwrap_err();
        (cause(&error), gossip_verdict(&error))
    }

    #[test]
    fn only_an_appended_variant_is_unknown() {
        let later = codec::encode(&vec![New::Ping(None), New::Pong(7)]);
        assert_eq!(
            judge(&later),
            (Undecodable::Unknown, ValidationResult::Ignore)
        );

        let truncated: &[u8] = &[1, 0, 0, 0, 0];
        let bad_option: &[u8] = &[1, 0, 0, 0, 0, 2];
        let bad_bool: &[u8] = &[1, 0, 0, 0, 0, 1, 2];
        let trailing: &[u8] = &[1, 0, 0, 0, 0, 0, 0];
        for bytes in [truncated, bad_option, bad_bool, trailing] {
            assert_eq!(
                judge(bytes),
                (Undecodable::Malformed, ValidationResult::Reject),
                "{bytes:?}"
            );
        }
    }
}
