//! The I/O loop of the [`EscrowPayer`]. It submits every escrow transaction of tasks and model
//! calls.

use std::time::Duration;

use mesh30k_chain::{LedgerHandle, SubmitError, VALIDITY_MS, WalletError};
use mesh30k_ledger::features::escrow::EscrowStatus;
use mesh30k_ledger::operation::{Operation, PartReleased};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{EscrowId, TimeMs, TxId, Uftns};
use mesh30k_tasks_core::order::Slot;
use mesh30k_tasks_core::payer::{Action, Answer, EscrowPayer, LedgerView};
use mesh30k_tasks_core::record::Event;
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::time::sleep;

use crate::services::{Services, now};

/// The party that a payer works for. It remembers its escrows across a crash.
pub trait Owner: Sync {
    /// Stores the event of a signed transaction.
    ///
    /// # Errors
    /// If this fails, the transaction is not submitted.
    fn write_ahead(&self, event: Event) -> Result<(), Failure>;

    /// Receives any other event.
    fn on_event(&self, event: Event);

    /// Learns why the payer backs off.
    fn on_wait(&self, _cause: Failure) {}

    /// Returns whether the payer should give up at its next failure.
    fn is_cancelling(&self) -> bool {
        false
    }
}

/// Runs a payer to its end, and returns the value of [`Action::Finish`].
pub async fn drive(
    mut payer: EscrowPayer,
    services: &Services,
    owner: &dyn Owner,
) -> Result<TxId, Failure> {
    loop {
        if owner.is_cancelling() {
            payer.stop_retrying();
        }
        let action = payer.step(now(), services);
        match action {
            Action::Record(event) => owner.on_event(*event),
            Action::Submit(operation) => {
                Box::pin(submit(&mut payer, *operation, &services.ledger, owner)).await
            }
            Action::Wait { delay_ms, cause } => {
                tracing::debug!(%cause, delay_ms, "a payment backs off");
                owner.on_wait(cause);
                sleep(Duration::from_millis(delay_ms)).await;
            }
            Action::Finish(result) => return result,
        }
    }
}

async fn submit(
    payer: &mut EscrowPayer,
    operation: Operation,
    ledger: &LedgerHandle,
    owner: &dyn Owner,
) {
    let mut stored = Ok(());
    let store = |tx| {
        stored = payer
            .on_signed(tx, now())
            .map_or(Ok(()), |event| owner.write_ahead(event));
        stored.is_ok()
    };
    let executed = ledger.wallet().execute_if(operation, store).await;
    payer.on_answer(match (executed, stored) {
        (Ok(executed), _) => Answer::Final(Box::new(executed.outcome)),
        (Err(error @ WalletError::Unresolved { .. }), _) => Answer::Unresolved(of_wallet(&error)),
        (Err(_), Err(unstored)) => Answer::NotExecuted(unstored),
        (Err(error), Ok(())) => Answer::NotExecuted(of_wallet(&error)),
    });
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

    fn status(&self, escrow: &EscrowId) -> Result<Option<EscrowStatus>, StateError> {
        Ok(self
            .ledger
            .reader()
            .read(|state| query::escrow(state, escrow))?
            .map(|escrow| escrow.status))
    }

    fn is_released(&self, slot: &Slot) -> Result<bool, StateError> {
        let escrow = self
            .ledger
            .reader()
            .read(|state| query::escrow(state, &slot.escrow))?;
        Ok(escrow.is_some_and(|escrow| escrow.is_released(slot.index)))
    }

    fn outcome(&self, tx: &TxId) -> Result<Option<Outcome>, StateError> {
        Ok(self
            .ledger
            .wallet()
            .executed(tx)?
            .map(|executed| executed.outcome))
    }

    fn waived_premium(&self, paid: &PartReleased) -> Result<Uftns, StateError> {
        self.ledger
            .reader()
            .read(|state| query::waived_premium(state, &paid.opener, &paid.price))
    }
}
