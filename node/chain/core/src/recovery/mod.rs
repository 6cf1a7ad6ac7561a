//! Chain recovery on a stopped node: the steps that read and write its store.
//!
//! [`make_statement`] produces a validator's recovery statement, a signed record of its last blocks
//! and votes. [`apply_restart`] applies the restart command that the operators build from those
//! statements. The signed formats and their checks are in the `restart` module.
//!
//! A member of a private mesh needs no statements, and calls [`recover_alone`]. So does the only
//! validator of a public network, if it is also the only operator.
//!
//! [`follower`] recovers a running node that missed the restart, and [`fork_choice`] chooses
//! between the branches that restarts create.

mod alone;
mod apply;
pub(crate) mod branch;
pub(crate) mod follower;
pub(crate) mod fork_choice;
mod statement;

pub use alone::{RecoverAloneError, is_sole_authority, recover_alone};
pub use apply::{ApplyRestartError, apply_restart, check_restart};
pub use statement::{StatementError, check_statement, make_statement};
