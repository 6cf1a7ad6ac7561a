//! Admission control: which peers may connect, which protocols they get, and who is evicted or
//! banned.

pub(crate) mod deadlines;
mod guest_eviction;
pub(crate) mod inbound_limits;
mod known_hosts;
pub(crate) mod members_only;
mod prefix_eviction;
pub(crate) mod strikes;
