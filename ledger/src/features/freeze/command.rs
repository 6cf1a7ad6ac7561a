//! Stateless verification of freeze and thaw commands. Nodes apply these commands on receipt,
//! without waiting for a block.

use std::collections::BTreeSet;

use super::MAX_FREEZE_MS;
use super::operations::MAX_REASON_BYTES;
use crate::keys::{PublicKey, verify};
use crate::operation::Operation;
use crate::operators::Operators;
use crate::rejection::Rejection;
use crate::signing::ChainContext;
use crate::transaction::{SignedTransaction, check_size, check_stateless};
use crate::types::{Scope, TimeMs, TxId};

/// A verified freeze or thaw command. A node applies it on receipt, before it is in a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FreezeCommand {
    /// The id of the transaction that carries the command.
    pub id: TxId,
    /// The command's position among the operators' commands for its scope.
    pub nonce: u64,
    /// The last time at which a block can record the command.
    pub valid_until: TimeMs,
    /// The affected part of the mesh.
    pub scope: Scope,
    pub reason: String,
    /// End of the freeze, or `None` for a thaw.
    pub until: Option<TimeMs>,
    /// The keys that signed the command.
    pub signers: BTreeSet<PublicKey>,
}

impl FreezeCommand {
    /// Returns whether enough of these operators signed the command. It is `false` once a vote has
    /// replaced the signers.
    pub fn is_signed_by(&self, operators: &Operators) -> bool {
        operators
            .keys
            .iter()
            .filter(|key| self.signers.contains(key))
            .count()
            >= usize::from(operators.threshold)
    }
}

/// Returns the highest nonce that a command may have at `now`, if the scope's next one is
/// `next_nonce`. Without this limit, operators could use up all nonces before they are replaced.
pub fn highest_command_nonce(next_nonce: u64, now: TimeMs) -> u64 {
    next_nonce.max(now.plus_ms(MAX_FREEZE_MS).0)
}

/// The reason a freeze or thaw command is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FreezeCommandError {
    /// No block of this chain could contain the transaction.
    #[error(transparent)]
    Envelope(#[from] Rejection),
    /// The transaction contains a different operation.
    #[error("expected a freeze or thaw, found {0}")]
    OtherOperation(&'static str),
    /// The command has expired.
    #[error("the command expired at {valid_until}, the time is {now}")]
    Expired {
        valid_until: TimeMs,
        /// The verifier's local time.
        now: TimeMs,
    },
    /// The freeze exceeds the maximum duration.
    #[error("the freeze ends at {until}, the latest allowed end is {latest}")]
    TooLong {
        until: TimeMs,
        /// The latest allowed end.
        latest: TimeMs,
    },
    /// The reason is empty or too long.
    #[error("the reason is {bytes} bytes, it must be 1 to {MAX_REASON_BYTES}")]
    Reason {
        /// Length of the reason in bytes.
        bytes: usize,
    },
    /// A signature is invalid. Every signature must be valid. Otherwise an attacker could append
    /// invalid signatures to make a replayed command look new.
    #[error("the command has an invalid signature")]
    BadSignature,
    /// Too few operators signed.
    #[error("{valid} valid operator signatures, {threshold} required")]
    BelowThreshold {
        /// Number of distinct operators with a valid signature.
        valid: usize,
        /// Number of signatures required.
        threshold: usize,
    },
}

/// Verifies a freeze or thaw command without the ledger state: chain, expiry, limits and operator
/// signatures.
pub fn verify_freeze_command(
    order: &SignedTransaction,
    operators: &Operators,
    context: &ChainContext,
    now: TimeMs,
) -> Result<FreezeCommand, FreezeCommandError> {
    let tx = &order.tx;
    check_size(order, order.to_bytes().len())?;
    check_stateless(order, context)?;
    let (scope, reason, until) = match &tx.op {
        Operation::Freeze(freeze) => (freeze.scope, &freeze.reason, Some(freeze.until)),
        Operation::Thaw(thaw) => (thaw.scope, &thaw.reason, None),
        other => return Err(FreezeCommandError::OtherOperation(other.name())),
    };

    if now > tx.valid_until {
        return Err(FreezeCommandError::Expired {
            valid_until: tx.valid_until,
            now,
        });
    }
    if reason.is_empty() || reason.len() > MAX_REASON_BYTES {
        return Err(FreezeCommandError::Reason {
            bytes: reason.len(),
        });
    }
    let latest = now.plus_ms(MAX_FREEZE_MS);
    if let Some(until) = until.filter(|until| *until > latest) {
        return Err(FreezeCommandError::TooLong { until, latest });
    }

    let hash = tx.signing_hash();
    let signatures = &order.signatures;
    let valid = operators.count_valid(&hash, signatures);
    let threshold = usize::from(operators.threshold);
    if valid < threshold {
        return Err(FreezeCommandError::BelowThreshold { valid, threshold });
    }
    if !signatures
        .iter()
        .all(|keyed| verify(&keyed.key, hash.as_bytes(), &keyed.signature))
    {
        return Err(FreezeCommandError::BadSignature);
    }

    let signers = signatures.iter().map(|keyed| keyed.key).collect();
    Ok(FreezeCommand {
        id: tx.id(),
        nonce: tx.nonce,
        valid_until: tx.valid_until,
        scope,
        reason: reason.clone(),
        until,
        signers,
    })
}
