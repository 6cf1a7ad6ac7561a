//! Splits a model that fits on no single member of a private mesh, with llama.cpp's RPC backend.
//!
//! The `borrower` runs `llama-server`, and each `lender` runs an `rpc-server` for some of the
//! layers. `placement` divides the layers, and `loan` is the protocol between the two. All bytes
//! travel in [`crate::calls::tunnel`]s.

mod borrower;
mod lender;
mod loan;
mod placement;

pub(super) use borrower::{Lenders, Split};
pub(super) use lender::start_lending;
pub(super) use loan::LoanStatus;
pub(super) use placement::Shape;
