//! Escrows: funds locked for a task and released per part, with claims and disputes.

pub(crate) mod cancel;
pub(crate) mod claim;
mod claim_record;
pub(crate) mod open;
pub(crate) mod own;
mod record;
pub(crate) mod release;
pub(crate) mod reserve;
mod task_receipt;

pub use claim_record::{ClaimRecord, ClaimStatus, Claimed};
pub use record::{Escrow, EscrowStatus, MAX_ESCROW_MS, MAX_PARTS};
pub use task_receipt::{EnergyMethod, FUEL_PER_UNIT, TaskReceipt, TaskReport, carbon_ug, task_units};
