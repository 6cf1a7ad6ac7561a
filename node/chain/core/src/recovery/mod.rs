//! Chain recovery on a stopped node: the steps that read and write its store.
//!
//! [`make_statement`] produces a validator's recovery statement, a signed record of its last blocks and votes.
//! [`apply_restart`] applies the restart command that the operators build from those statements. The signed formats and
//! their checks are in the `restart` module.
//!
//! A private mesh needs no statements: one member calls [`recover_as_member`], and the others apply the fork choice.

mod apply;
mod member;
mod statement;

pub use apply::{ApplyRestartError, apply_restart};
pub use member::{MemberRecoveryError, recover_as_member};
pub use statement::{StatementError, make_statement};
