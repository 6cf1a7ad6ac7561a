//! Escrows: funds locked for a task and released per part.
//!
//! The opener funds an escrow from its balance, directly or through a [`Mandate`]. Only the opener
//! and the escrow's manager can move the funds: they release a part against the host's signed
//! [`TaskReceipt`], or cancel the rest. A host cannot collect on its own, so it keeps the output
//! encrypted until the release. The price and the charges then become a [`LockedPayment`], which is
//! paid out only if the host reveals the key. A host that signs a false receipt loses that payment
//! and its bond once a quorum of validators has signed an [`Attestation`].
//!
//! The ledger deletes an escrow [`CLOSED_ESCROW_MS`] after it has closed and its last lock has
//! ended.

mod attestation;
pub(crate) mod cancel;
pub(crate) mod close;
pub(crate) mod false_receipt;
pub(crate) mod hash_lock;
mod locked_payment;
mod mandate;
pub(crate) mod mandate_record;
pub(crate) mod open;
mod own;
mod payout;
mod record;
pub(crate) mod release;
pub(crate) mod reveal;
mod task_receipt;

pub use attestation::Attestation;
pub use locked_payment::{
    LockStatus, LockedPayment, PROOF_WINDOW_MS, REFUND_RECORD_MS, REVEAL_WINDOW_MS,
};
pub use mandate::{MAX_MANDATE_MS, Mandate, MandateTerms};
pub use mandate_record::MandateRecord;
pub use record::{CLOSED_ESCROW_MS, Escrow, EscrowStatus, MAX_ESCROW_MS, MAX_PARTS};
pub use task_receipt::{EnergyMethod, FUEL_PER_UNIT, Seal, TaskReceipt, TaskReport, task_units};
