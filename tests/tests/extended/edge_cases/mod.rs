//! Edge cases of the binary: user mistakes and hostile input. Decoders, ledger rules and limits are
//! tested in their own crates.

mod offline;
mod running;
