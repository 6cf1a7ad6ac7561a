//! Connects the payments of tasks and model calls to this node's wallet and ledger.

use mesh30k_chain::{SubmitError, VALIDITY_MS, WalletError};
use mesh30k_ledger::features::escrow::EscrowStatus;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{EscrowId, TimeMs, TxId};
use mesh30k_payments::payment::{Answer, LedgerView};
use mesh30k_types::failure::{Failure, FailureCode};

use crate::services::Services;

/// Gives an operation to the wallet. A transaction is sent only if `on_signed` accepts its id.
pub async fn submit(
    services: &Services,
    operation: Operation,
    mut on_signed: impl FnMut(TxId) -> Result<(), Failure> + Send,
) -> Answer {
    let mut accepted = Ok(());
    let may_submit = |tx| {
        accepted = on_signed(tx);
        accepted.is_ok()
    };
    let executed = Box::pin(services.ledger.wallet().execute_if(operation, may_submit)).await;

    match (executed, accepted) {
        (Ok(executed), _) => Answer::Final(Box::new(executed.outcome)),
        (Err(error @ WalletError::Unresolved { .. }), _) => Answer::Unresolved(of_wallet(&error)),
        (Err(_), Err(refusal)) => Answer::NotExecuted(refusal),
        (Err(error), Ok(())) => Answer::NotExecuted(of_wallet(&error)),
    }
}

/// Classifies a transaction that the node's wallet could not execute.
pub(crate) fn of_wallet(error: &WalletError) -> Failure {
    let code = match error {
        WalletError::CannotPay { .. } => FailureCode::Budget,
        WalletError::Refused(SubmitError::Rejected(Rejection::Frozen { .. })) => {
            FailureCode::Frozen
        }
        WalletError::State(_)
        | WalletError::Refused(SubmitError::State(_))
        | WalletError::Withheld => FailureCode::Internal,
        WalletError::Refused(_) | WalletError::Busy { .. } | WalletError::Unresolved { .. } => {
            FailureCode::Unavailable
        }
    };
    Failure::new(code, error.to_string())
}

impl LedgerView for Services {
    fn has_expired(&self, signed_at: TimeMs) -> Result<bool, StateError> {
        Ok(self.ledger.reader().read(|state| query::tip(state))?.time
            > signed_at.plus_ms(VALIDITY_MS))
    }

    fn escrow(&self, id: &EscrowId) -> Result<Option<(EscrowStatus, Option<TxId>)>, StateError> {
        let escrow = self
            .ledger
            .reader()
            .read(|state| query::escrow(state, id))?;
        Ok(escrow.map(|escrow| (escrow.status, escrow.last_release)))
    }

    fn outcome(&self, tx: &TxId) -> Result<Option<Outcome>, StateError> {
        Ok(self
            .ledger
            .wallet()
            .executed(tx)?
            .map(|executed| executed.outcome))
    }
}
