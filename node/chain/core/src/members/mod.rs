//! The member list of a private mesh: its digest, and which members have confirmed its changes.

pub(crate) mod admission_digest;
pub(crate) mod member_list_acks;
pub(crate) mod pending_removals;
