//! Signed operator commands with replay protection. A command is bound to one chain and one kind,
//! expires after a minute, and is executed at most once.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::{PublicKey, SecretKey, Signature, verify};
use mesh30k_ledger::signing::{ChainContext, Domain, signing_hash};
use mesh30k_ledger::types::{Hash, TimeMs};

/// Validity period of a command, on either side of its issue time. The period before the issue time
/// allows for clock skew.
pub const COMMAND_VALID_MS: u64 = 60_000;
/// Maximum size of a signed command, in bytes.
pub const MAX_SIGNED_COMMAND_BYTES: usize = 4_096;
/// Capacity of the replay cache. When it is full, new commands are rejected, because an evicted
/// command could be replayed.
const MAX_REPLAY_ENTRIES: usize = 4_096;

/// A command that an operator can sign.
pub trait OperatorCommand: BorshSerialize {
    /// Domain separation tag. It is signed with the command, so the signature is not valid for
    /// another kind of command.
    const KIND: &'static str;
}

/// The reason why an operator command was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperatorCommandError {
    #[error("key {0} is not an operator key on this chain; select one with --key")]
    NoOperator(PublicKey),
    #[error("the command's signature is not valid on this chain")]
    BadSignature,
    #[error(
        "the command was issued at {issued} but the time is {now}, more than a minute apart; check \
         the clock and sign it again"
    )]
    OutsideValidityWindow { issued: TimeMs, now: TimeMs },
    #[error(
        "the command was already executed, or was issued before this node started; sign it again"
    )]
    Replayed,
    #[error("the limit of {MAX_REPLAY_ENTRIES} commands in two minutes is reached; wait a minute")]
    TooMany,
}

/// A command signed by one operator.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SignedCommand<T> {
    pub order: T,
    pub issued: TimeMs,
    pub operator: PublicKey,
    pub signature: Signature,
}

impl<T: OperatorCommand> SignedCommand<T> {
    /// Signs a command for one chain.
    pub fn sign(order: T, issued: TimeMs, chain: &ChainContext, key: &SecretKey) -> Self {
        let unsigned = Self {
            order,
            issued,
            operator: key.public(),
            signature: Signature([0; 64]),
        };
        Self {
            signature: key.sign(unsigned.id(chain).as_bytes()),
            ..unsigned
        }
    }

    /// Returns the command's id, which is the hash that the operator signs.
    pub fn id(&self, chain: &ChainContext) -> Hash {
        signing_hash(
            Domain::OperatorOrder,
            chain,
            &encode(&(T::KIND, &self.order, self.issued, self.operator)),
        )
    }

    /// Verifies the signer and the signature, but not the issue time. Use this for stored commands.
    ///
    /// # Errors
    /// Returns [`OperatorCommandError::NoOperator`] or [`OperatorCommandError::BadSignature`].
    pub fn check_signature(
        &self,
        chain: &ChainContext,
        operators: &[PublicKey],
    ) -> Result<(), OperatorCommandError> {
        if !operators.contains(&self.operator) {
            return Err(OperatorCommandError::NoOperator(self.operator));
        }
        let is_valid = verify(&self.operator, self.id(chain).as_bytes(), &self.signature);
        if is_valid {
            Ok(())
        } else {
            Err(OperatorCommandError::BadSignature)
        }
    }

    /// Verifies the signer, the signature and the issue time. This is sufficient for idempotent
    /// commands.
    ///
    /// # Errors
    /// Returns [`OperatorCommandError::OutsideValidityWindow`] or an error of
    /// [`Self::check_signature`].
    pub fn check(
        &self,
        chain: &ChainContext,
        operators: &[PublicKey],
        now: TimeMs,
    ) -> Result<(), OperatorCommandError> {
        if now.0.abs_diff(self.issued.0) > COMMAND_VALID_MS {
            return Err(OperatorCommandError::OutsideValidityWindow {
                issued: self.issued,
                now,
            });
        }
        self.check_signature(chain, operators)
    }
}

/// Replay cache that admits each command only once.
#[derive(Debug)]
pub struct ReplayGuard {
    started: TimeMs,
    executed: BTreeMap<Hash, TimeMs>,
}

impl ReplayGuard {
    /// Creates a guard that rejects commands issued before `started`. The cache is lost on restart,
    /// so such commands may already have been executed.
    pub const fn new(started: TimeMs) -> Self {
        Self {
            started,
            executed: BTreeMap::new(),
        }
    }

    /// Verifies a command and adds it to the replay cache.
    pub fn admit<T: OperatorCommand>(
        &mut self,
        signed: &SignedCommand<T>,
        chain: &ChainContext,
        operators: &[PublicKey],
        now: TimeMs,
    ) -> Result<(), OperatorCommandError> {
        signed.check(chain, operators, now)?;
        self.executed
            .retain(|_, issued| now.since_ms(*issued) <= COMMAND_VALID_MS);
        if self.executed.len() >= MAX_REPLAY_ENTRIES {
            return Err(OperatorCommandError::TooMany);
        }
        let is_new = signed.issued >= self.started
            && self
                .executed
                .insert(signed.id(chain), signed.issued)
                .is_none();
        if is_new {
            Ok(())
        } else {
            Err(OperatorCommandError::Replayed)
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::test_support::{context, key};

    use super::*;

    impl OperatorCommand for u8 {
        const KIND: &'static str = "one";
    }

    impl OperatorCommand for i8 {
        const KIND: &'static str = "another";
    }

    #[test]
    fn command_rejects_replay_expiry_and_wrong_domain() {
        let chain = context();
        let operators = [key(1).public()];
        let now = TimeMs(1_000_000);
        let signed = SignedCommand::sign(7_u8, now, &chain, &key(1));
        let mut guard = ReplayGuard::new(now);
        assert_eq!(guard.admit(&signed, &chain, &operators, now), Ok(()));
        let last = now.plus_ms(COMMAND_VALID_MS);
        assert_eq!(
            guard.admit(&signed, &chain, &operators, last),
            Err(OperatorCommandError::Replayed)
        );
        assert_eq!(
            ReplayGuard::new(last).admit(&signed, &chain, &operators, last),
            Err(OperatorCommandError::Replayed)
        );
        for untimely in [last.plus_ms(1), TimeMs(0)] {
            assert!(matches!(
                signed.check(&chain, &operators, untimely),
                Err(OperatorCommandError::OutsideValidityWindow { .. })
            ));
        }
        assert!(matches!(
            signed.check(&chain, &[key(2).public()], now),
            Err(OperatorCommandError::NoOperator(_))
        ));
        let fork = ChainContext {
            genesis: Hash([8; 32]),
            ..chain
        };
        assert_eq!(
            signed.check(&fork, &operators, now),
            Err(OperatorCommandError::BadSignature)
        );
        let recast = SignedCommand {
            order: 7_i8,
            issued: now,
            operator: signed.operator,
            signature: signed.signature,
        };
        assert_eq!(
            recast.check(&chain, &operators, now),
            Err(OperatorCommandError::BadSignature)
        );
    }
}
