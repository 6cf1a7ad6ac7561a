//! Escrows: funds locked for a task and released per part.
//!
//! The opener funds an escrow from its balance, directly or through a [`Mandate`]. Only the opener
//! and the escrow's manager can move the funds: they release a part against the host's signed
//! [`TaskReceipt`], or cancel the rest. A release pays the host and the charges at once, and is
//! final. One receipt can state the sums of up to [`MAX_RECEIPT_RUNS`] runs. A host that signs a
//! false receipt loses its bond once a quorum of validators has signed an [`Attestation`].
//!
//! The ledger deletes an escrow [`CLOSED_ESCROW_MS`] after it has closed.

mod attestation;
pub(crate) mod cancel;
pub(crate) mod close;
pub(crate) mod false_receipt;
mod mandate;
pub(crate) mod mandate_record;
pub(crate) mod open;
mod own;
mod record;
pub(crate) mod release;
mod task_receipt;

pub use attestation::Attestation;
pub use mandate::{MAX_MANDATE_MS, Mandate, MandateTerms};
pub use mandate_record::MandateRecord;
pub use record::{CLOSED_ESCROW_MS, Escrow, EscrowStatus, MAX_ESCROW_MS, MAX_PARTS};
pub use task_receipt::{
    EnergyMethod, FUEL_PER_UNIT, MAX_RECEIPT_RUNS, ModelCalls, TaskReceipt, TaskReport, task_units,
};
