//! Payments between accounts.

pub(crate) mod transfer;
