//! Postpaid billing for tasks, agents and models, without I/O.
//!
//! A host delivers results on credit, and signs a receipt for them. The requester later pays many
//! results together. Nobody waits for a block, and a cheat gains at most the credit limit.
//!
//! # Main types
//! - [`Credit`] decides how much a host delivers before it is paid.
//! - [`UnpaidTime`] limits the work that a host does for results that are never collected.
//! - [`sum_reports`] aggregates the reports of many runs into one.
//! - [`Payment`] pays one receipt on the ledger, at most once.
//!
//! # Data flow
//! ```text
//! requester                               host
//!   order, with a price limit        -->  runs the work
//!   stores the result                <--  delivers it, if `Credit` allows
//!   ... more results ...
//!   asks for one receipt for all     -->  signs the sum
//!   opens an escrow for it (ledger)
//!   stores the escrow's id
//!   releases the escrow (ledger)
//!   names the release                -->  restores the credit
//! ```
//! A host withholds a result that exceeds the credit, and sends only its receipt. The requester then
//! pays that receipt first, in the same way.
//!
//! # Invariants
//! - A receipt is released only from an escrow whose id is on the requester's disk. The ledger
//!   releases an escrow once, so a crash never pays a receipt twice.
//! - A payment fails only when no transaction can pay it any more.
//! - An account owes a host at most [`CreditLimits::for_account`].
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::panic,
        clippy::arithmetic_side_effects,
        clippy::indexing_slicing
    )
)]
#![cfg_attr(
    not(test),
    deny(clippy::arithmetic_side_effects, clippy::indexing_slicing)
)]

mod credit;
pub mod payment;
mod receipts;
#[doc(hidden)]
pub mod simulated_ledger;
mod unpaid_time;

pub use credit::{Credit, CreditLimits, Income};
pub use payment::Payment;
pub use receipts::{is_for_tokens, sum_reports};
pub use unpaid_time::UnpaidTime;
