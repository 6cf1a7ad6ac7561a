//! Manual circuit breaker overrides.
//!
//! The newest command per scope wins (last-writer-wins), so sets can be merged in any order and a
//! replayed command has no effect.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{Hash, Scope, TimeMs};
use mesh30k_types::command::{
    COMMAND_VALID_MS, OperatorCommand, OperatorCommandError, SignedCommand,
};
use mesh30k_types::time::TimeUs;

/// Maximum duration of a manual override (three days). Commands are retained for the same time, so
/// a superseded command cannot be replayed.
pub const MAX_OPEN_MS: u64 = 72 * 3_600_000;
const MAX_REASON_BYTES: usize = 200;
/// Maximum number of overrides. The limit ensures that the whole set fits in one message.
const MAX_OVERRIDES: usize = 1_024;

/// An operator command that opens or closes a circuit breaker.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct BreakerCommand {
    pub scope: Scope,
    pub reason: String,
    /// Time to keep the breaker open. Zero closes it, regardless of why it opened.
    pub open_for_ms: u64,
}

impl OperatorCommand for BreakerCommand {
    const KIND: &'static str = "breaker";
}

/// The reason why a breaker command was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BreakerCommandError {
    #[error(transparent)]
    OperatorCommand(#[from] OperatorCommandError),
    #[error(
        "only sector and cluster breakers can be opened manually; to stop {0}, use `mesh30k freeze`"
    )]
    Scope(Scope),
    #[error(
        "the reason must be one line of 1 to {MAX_REASON_BYTES} bytes, but it is {0} bytes long"
    )]
    Reason(usize),
    #[error("cannot open a breaker for {0} ms; the limit is {MAX_OPEN_MS} ms")]
    TooLong(u64),
    #[error(
        "the limit of {MAX_OVERRIDES} manual breaker overrides in three days is reached; use \
         `mesh30k freeze`"
    )]
    Full,
}

impl BreakerCommand {
    fn check(&self) -> Result<(), BreakerCommandError> {
        // A breaker command needs one operator's signature, but a freeze needs several. Reject
        // scopes that would let one operator bypass that requirement.
        if matches!(
            (self.scope, self.open_for_ms),
            (Scope::Agent(_), _) | (Scope::Global, 1..)
        ) {
            return Err(BreakerCommandError::Scope(self.scope));
        }

        if !(1..=MAX_REASON_BYTES).contains(&self.reason.len())
            || self.reason.contains(char::is_control)
        {
            return Err(BreakerCommandError::Reason(self.reason.len()));
        }
        if self.open_for_ms > MAX_OPEN_MS {
            Err(BreakerCommandError::TooLong(self.open_for_ms))
        } else {
            Ok(())
        }
    }
}

/// The newest breaker command for each scope.
#[derive(Clone, Debug, Default)]
pub struct BreakerOverrides(BTreeMap<Scope, SignedCommand<BreakerCommand>>);

impl BreakerOverrides {
    /// Merges a command of any age. Returns `false` if it has expired or been superseded.
    ///
    /// # Errors
    /// Returns a [`BreakerCommandError`] if the command is invalid, dated in the future or not
    /// signed by an operator, or if the set is full.
    pub fn merge(
        &mut self,
        signed: SignedCommand<BreakerCommand>,
        chain: &ChainContext,
        operators: &[PublicKey],
        now: TimeMs,
    ) -> Result<bool, BreakerCommandError> {
        let current = self.0.get(&signed.order.scope);
        let issued = signed.issued;
        let is_replaced = current.is_some_and(|current| {
            (current.issued, current.signature.0) >= (issued, signed.signature.0)
        });
        if is_replaced || now.since_ms(issued) >= MAX_OPEN_MS {
            return Ok(false);
        }

        if issued.since_ms(now) > COMMAND_VALID_MS {
            return Err(OperatorCommandError::OutsideValidityWindow { issued, now }.into());
        }
        signed.order.check()?;
        signed.check_signature(chain, operators)?;
        if current.is_none() && self.0.len() >= MAX_OVERRIDES {
            return Err(BreakerCommandError::Full);
        }

        self.0.insert(signed.order.scope, signed);
        Ok(true)
    }

    /// Removes expired commands and commands signed by former operators.
    pub fn prune(&mut self, operators: &[PublicKey], now: TimeMs) {
        self.0.retain(|_, signed| {
            now.since_ms(signed.issued) < MAX_OPEN_MS && operators.contains(&signed.operator)
        });
    }

    /// Returns the current command for a scope.
    pub fn get(&self, scope: Scope) -> Option<&SignedCommand<BreakerCommand>> {
        self.0.get(&scope)
    }

    pub fn all(&self) -> Vec<SignedCommand<BreakerCommand>> {
        self.0.values().cloned().collect()
    }

    /// Returns a hash for comparing sets between nodes, or `None` if the set is empty.
    pub fn digest(&self) -> Option<Hash> {
        (!self.0.is_empty()).then(|| Hash::of(&encode(&self.0)))
    }

    pub(super) fn open(&self, now: TimeUs) -> BTreeMap<Scope, SignedCommand<BreakerCommand>> {
        let is_active = |signed: &&SignedCommand<BreakerCommand>| {
            now.to_ms().since_ms(signed.issued) < signed.order.open_for_ms
        };
        self.0
            .values()
            .filter(is_active)
            .map(|signed| (signed.order.scope, signed.clone()))
            .collect()
    }

    pub(super) fn closed_at(&self, scope: Scope) -> Option<TimeUs> {
        let signed = self
            .get(scope)
            .filter(|signed| signed.order.open_for_ms == 0)?;
        i64::try_from(signed.issued.0.saturating_mul(1_000))
            .ok()
            .map(TimeUs)
    }
}
