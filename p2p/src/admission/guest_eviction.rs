//! Connection eviction for the guests of a private mesh.
//!
//! An applicant looks like any other guest until it has sent its invitation. If a full pool refused
//! new connections, strangers could block admissions by staying connected. A new guest therefore
//! evicts a guest from the address prefix with the most connections.

use std::time::Duration;

use libp2p::swarm::ConnectionId;

use crate::peers::address_prefix::AddressPrefix;

/// Minimum age at which a guest can be evicted by a newcomer from its own prefix. It keeps many
/// applicants from one network from evicting each other.
const STAY_MIN: Duration = Duration::from_secs(5);

/// A guest's inbound connection.
pub(crate) struct Guest {
    pub(crate) id: ConnectionId,
    pub(crate) prefix: AddressPrefix,
    pub(crate) age: Duration,
}

/// Returns the connection that a new guest from `prefix` replaces, if any.
pub(crate) fn victim(guests: &[Guest], prefix: AddressPrefix) -> Option<ConnectionId> {
    let prefix_count =
        |prefix: AddressPrefix| guests.iter().filter(|guest| guest.prefix == prefix).count();
    let must_yield = |guest: &&Guest| {
        if guest.prefix == prefix {
            guest.age >= STAY_MIN
        } else {
            prefix_count(guest.prefix) > prefix_count(prefix)
        }
    };
    guests
        .iter()
        .filter(must_yield)
        .max_by_key(|guest| (prefix_count(guest.prefix), guest.age))
        .map(|guest| guest.id)
}
