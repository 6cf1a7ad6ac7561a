//! Membership of a private mesh: invitations, admission, removal and the choice of validators.
//!
//! An operator stores an invitation's public key in the ledger and hands out the secret key as a
//! token. The new machine signs its [`Application`] with that key, and any member submits it. The
//! ledger orders the applications, so an invitation never admits more machines than it has uses.
//!
//! These invariants hold in a private mesh:
//!
//! - The members are exactly the registered nodes, and only their accounts can send transactions.
//! - Every validator is a member, and the validators are the voters of every sector.
//! - A member's account key never changes, and no other member ever has it.
//! - At least one member is an operator.
//! - A temporary member is never a validator or an operator, and has no vote.
//!
//! A public network rejects all operations of this module.

pub(crate) mod admit;
pub(crate) mod free_work;
mod invitation_record;
pub(crate) mod invite;
mod lookup;
mod operators;
mod possession;
mod record;
pub(crate) mod remove;
pub(crate) mod seat;
mod usage;

pub use admit::Application;
pub use invitation_record::{InvitationRecord, InvitedRole, MAX_INVITATIONS};
pub use invite::MAX_INVITATION_MS;
pub(crate) use operators::{add_operator, check_operator_keys, revoke_invitations_except};
pub(crate) use possession::check_possession;
pub use record::{MAX_MEMBERS, MemberRecord};
pub(crate) use remove::complete_removals;
pub use seat::PRIVATE_VALIDATORS;
pub use usage::{Usage, WorkTotals};
