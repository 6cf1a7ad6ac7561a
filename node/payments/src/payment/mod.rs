//! The payment of one receipt, in two phases.
//!
//! First the payment opens an escrow for the receipt's price. Its *owner*, which is a task or a debt
//! for model calls, writes the escrow's id to disk. Only then is the escrow released. The ledger
//! does that once, so after a crash a new [`Payment`] can continue from the stored [`Stage`].
//!
//! ```text
//! New --signed--> Signed --final, and on disk--> Opened --released--> Paid
//!                   |                              |
//!                   +--rejected or expired--> Unpaid <--cancelled or expired
//! ```
//! Each step compares the stage with the ledger, and submits a transaction only if one is missing.

use mesh30k_backoff::Backoff;
use mesh30k_ledger::features::escrow::EscrowStatus;
use mesh30k_ledger::operation::{
    Effect, EscrowCancel, EscrowOpen, EscrowRelease, Operation, PartReleased,
};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{EscrowId, Scope, TimeMs, TxId};
use mesh30k_types::failure::{Failure, FailureCode};

/// The ledger refunds an escrow after this long, if its node stops during the payment.
pub const ESCROW_MS: u64 = 600_000;
const RETRY: Backoff = Backoff::from_millis(250, 4_000);

/// This node's copy of the final state. It may lag behind the network, and may advance between two
/// reads.
pub trait LedgerView {
    /// Returns whether no further block can execute a transaction that this node signed at
    /// `signed_at`. The time of the last block decides, because the node's clock says nothing about
    /// the blocks that the node has not seen.
    fn has_expired(&self, signed_at: TimeMs) -> Result<bool, StateError>;

    /// Returns an escrow's status and its release. It is `None` if the escrow has not been opened,
    /// or the ledger has deleted it long after closing it.
    fn escrow(&self, id: &EscrowId) -> Result<Option<(EscrowStatus, Option<TxId>)>, StateError>;

    /// Returns a transaction's outcome, or `None` if it is not final or this node has skipped its
    /// block. An outcome may be visible shortly before its effect on the state.
    fn outcome(&self, tx: &TxId) -> Result<Option<Outcome>, StateError>;
}

/// How far a payment has got. Its owner stores this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    #[default]
    New,
    /// The escrow may have been opened, but certainly not released.
    Signed(Opening),
    /// The escrow may have been released.
    Opened(Opening),
}

/// The transaction that opens an escrow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opening {
    pub escrow: EscrowId,
    /// The time of the signature on the wall clock, or any later time.
    pub signed_at: TimeMs,
}

/// What the owner must do before it calls [`Payment::step`] again.
#[derive(Clone, Debug)]
pub enum Action {
    /// Give this operation to the wallet, and its answer to [`Payment::on_answer`]. Each signature
    /// of an opening makes the stage [`Stage::Signed`].
    Submit(Box<Operation>),
    /// Make the stage [`Stage::Opened`], sync it, and call [`Payment::on_committed`].
    Commit(Opening),
    /// Back off after a failure.
    Wait { delay_ms: u64, cause: Failure },
    /// Stop. After a failure, the receipt is certainly unpaid and no money is locked.
    Finish(Result<Box<Paid>, Failure>),
}

/// A payment that has succeeded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Paid {
    /// `None` if the ledger has already deleted the escrow, so that the payment is only presumed.
    pub release: Option<TxId>,
    /// What the ledger has charged. `None` if this node has skipped the block.
    pub released: Option<PartReleased>,
}

/// The wallet's answer to [`Action::Submit`].
#[derive(Clone, Debug)]
pub enum Answer {
    /// The transaction is in a final block.
    Final(Box<Outcome>),
    /// The transaction has not executed, and never will.
    NotExecuted(Failure),
    /// The transaction may have executed, or still may.
    Unresolved(Failure),
}

/// The state machine of one payment.
#[derive(Debug)]
pub struct Payment {
    state: State,
    /// Why the last step made no progress. The next step backs off, unless the ledger shows
    /// progress.
    setback: Option<Failure>,
    retries: u32,
}

#[derive(Debug)]
enum State {
    /// The opening has not been submitted by this process.
    Starting(Box<EscrowOpen>, Box<EscrowRelease>),
    Opening(Box<EscrowRelease>),
    /// The escrow's id is on disk.
    Releasing(Box<EscrowRelease>),
    /// The receipt cannot be paid, so the escrow must give its money back.
    Cancelling(Failure),
    Failed(Failure),
}

impl Payment {
    /// Creates a payment, or continues a stored one. The escrow of `release` is filled in later.
    pub fn new(open: EscrowOpen, release: EscrowRelease) -> Self {
        Self::in_state(State::Starting(Box::new(open), Box::new(release)))
    }

    /// Creates a payment that only closes the escrow of its stage.
    pub const fn cancel(reason: Failure) -> Self {
        Self::in_state(State::Cancelling(reason))
    }

    /// Returns the next action. Do not call it after [`Action::Finish`].
    pub fn step(&mut self, stage: Stage, ledger: &dyn LedgerView) -> Action {
        match (self.next_action(stage, ledger), self.setback.take()) {
            (Ok(action @ Action::Finish(_)), _) | (Ok(action), None) => action,
            // The escrow has opened despite the failure, so there is no need to back off.
            (Ok(action @ Action::Commit(_)), _) if matches!(stage, Stage::Signed(_)) => action,
            (Ok(_), Some(cause)) | (Err(cause), _) => {
                let delay_ms = RETRY.delay_ms(self.retries);
                self.retries = self.retries.saturating_add(1);
                Action::Wait { delay_ms, cause }
            }
        }
    }

    /// Notes the wallet's answer. Only the ledger decides whether the receipt is paid.
    pub fn on_answer(&mut self, answer: Answer) {
        let rejection = match &answer {
            Answer::Final(outcome) => outcome.rejection().cloned(),
            Answer::NotExecuted(_) | Answer::Unresolved(_) => None,
        };
        let will_never_execute = rejection.is_some() || matches!(answer, Answer::NotExecuted(_));
        let failure = match (answer, &rejection) {
            (_, Some(rejection)) => {
                Failure::new(FailureCode::of_rejection(rejection), rejection.to_string())
            }
            (Answer::NotExecuted(failure) | Answer::Unresolved(failure), None) => failure,
            (Answer::Final(_), None) => {
                Failure::unavailable("this node's ledger does not show the transaction yet")
            }
        };

        match (&self.state, rejection) {
            (State::Opening(_), _) if will_never_execute => self.state = State::Failed(failure),
            // A global freeze also pauses the escrow's deadline, so the release can be retried when
            // the freeze ends.
            (State::Releasing(_), Some(rejection)) if !is_global_freeze(&rejection) => {
                self.state = State::Cancelling(failure);
            }
            _ => self.setback = Some(failure),
        }
    }

    /// Notes whether [`Stage::Opened`] has reached the disk.
    pub fn on_committed(&mut self, synced: Result<(), Failure>) {
        match (synced, &self.state) {
            (Ok(()), State::Starting(_, release) | State::Opening(release)) => {
                self.state = State::Releasing(release.clone());
                self.retries = 0;
            }
            (Ok(()), _) => {}
            (Err(failure), _) => self.setback = Some(failure),
        }
    }

    const fn in_state(state: State) -> Self {
        Self {
            state,
            setback: None,
            retries: 0,
        }
    }

    fn next_action(&mut self, stage: Stage, ledger: &dyn LedgerView) -> Result<Action, Failure> {
        let opening = match (stage, &self.state) {
            (_, State::Failed(_)) => return Ok(self.fail()),
            (Stage::Signed(opening) | Stage::Opened(opening), _) => opening,
            (Stage::New, State::Starting(open, release)) => {
                let open = Operation::EscrowOpen(EscrowOpen::clone(open));
                self.state = State::Opening(release.clone());
                return Ok(Action::Submit(Box::new(open)));
            }
            (Stage::New, _) => return Ok(self.fail()),
        };

        // The escrow is read last, so that a block between two reads cannot hide its opening.
        let escrow = opening.escrow;
        let is_rejected = ledger.outcome(&escrow)?.is_some_and(|it| !it.is_executed());
        let is_decided = is_rejected || ledger.has_expired(opening.signed_at)?;
        Ok(match (ledger.escrow(&escrow)?, stage) {
            (Some((EscrowStatus::Open, _)), _) => self.use_open_escrow(opening),
            (Some((EscrowStatus::Settled, release)), _) => paid_by(release, ledger)?,
            (Some((EscrowStatus::Refunded, _)), _) => self.fail(),
            (None, _) if !is_decided => {
                let unseen = format!("escrow {escrow} may still open");
                return Err(self.setback.take().unwrap_or(Failure::unavailable(unseen)));
            }
            // The escrow was deleted. It may have paid, and paying twice is the greater harm.
            (None, Stage::Opened(_)) => paid_by(None, ledger)?,
            (None, _) => self.fail(),
        })
    }

    fn use_open_escrow(&self, opening: Opening) -> Action {
        let escrow = opening.escrow;
        let operation = match &self.state {
            State::Starting(..) | State::Opening(_) => return Action::Commit(opening),
            State::Releasing(release) => Operation::EscrowRelease(EscrowRelease {
                escrow,
                ..EscrowRelease::clone(release)
            }),
            State::Cancelling(_) | State::Failed(_) => {
                Operation::EscrowCancel(EscrowCancel { escrow })
            }
        };
        Action::Submit(Box::new(operation))
    }

    fn fail(&self) -> Action {
        let failure = match &self.state {
            State::Cancelling(failure) | State::Failed(failure) => failure.clone(),
            _ => Failure::unavailable("the ledger did not execute the payment in time"),
        };
        Action::Finish(Err(failure))
    }
}

/// Describes the cause of an [`Action::Wait`], as text that follows "the task is".
pub fn waiting_reason(cause: &Failure) -> String {
    let awaited = if cause.code == FailureCode::Internal {
        "this node's disk"
    } else {
        "the ledger"
    };
    format!("waiting for {awaited}: {cause}")
}

fn paid_by(release: Option<TxId>, ledger: &dyn LedgerView) -> Result<Action, StateError> {
    let outcome = release.map(|tx| ledger.outcome(&tx)).transpose()?.flatten();
    let released = match outcome {
        Some(Outcome::Executed {
            effect: Effect::PartReleased(released),
            ..
        }) => Some(released),
        _ => None,
    };
    Ok(Action::Finish(Ok(Box::new(Paid { release, released }))))
}

const fn is_global_freeze(rejection: &Rejection) -> bool {
    matches!(
        rejection,
        Rejection::Frozen {
            scope: Scope::Global,
            ..
        }
    )
}

#[cfg(test)]
mod tests;
