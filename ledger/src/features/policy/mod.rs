//! The safety policy: a denylist of modules, agents and skills.
//!
//! A vote adds or removes a [`Denial`]. Guardians can add one at once, but it lapses unless the
//! vote ratifies it. The ledger opens no escrow for a denied module or skill. Hosts enforce the
//! rest: they refuse denied work, and stop it if it is running. Work that finished before the
//! denial can still be paid.

mod change;
mod record;

pub use crate::types::{PolicyTarget, PolicyTargetError};
pub use change::PolicyChange;
pub use record::{Denial, MAX_DENIALS, Policy};
