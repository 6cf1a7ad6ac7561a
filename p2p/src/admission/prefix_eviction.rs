//! Connection eviction on a public network, for max-min fairness between address prefixes.
//!
//! If a full pool refused new connections, a few prefixes could lock all others out by staying
//! connected.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use libp2p::PeerId;
use libp2p::swarm::ConnectionId;

use crate::peers::address_prefix::AddressPrefix;
use crate::peers::remote::{PeerClass, Remote};
use crate::shares::Pool;

/// Gives `newcomer` a slot in `pool` by evicting the newest connection of the address prefix with
/// the most connections. Removes that connection from `held`, and returns it for the caller to
/// close.
///
/// The victim's prefix must have at least two connections more than the newcomer's, so it cannot
/// take the place back. Validators are never evicted.
pub(crate) fn replace_crowded(
    pool: &mut Pool,
    held: &mut HashMap<ConnectionId, Remote>,
    newcomer: &Remote,
) -> Option<(PeerId, ConnectionId)> {
    let evictable = held
        .iter()
        .filter(|(_, remote)| remote.class < PeerClass::Validator);
    let mut victims: Vec<(ConnectionId, Remote)> =
        evictable.map(|(id, remote)| (*id, *remote)).collect();

    let mut crowds: BTreeMap<AddressPrefix, usize> = BTreeMap::new();
    for (_, remote) in &victims {
        let crowd = crowds.entry(remote.prefix).or_default();
        *crowd = crowd.saturating_add(1);
    }

    let crowd_of = |remote: &Remote| crowds.get(&remote.prefix).copied().unwrap_or(0);
    let crowd_min = crowd_of(newcomer).saturating_add(2);
    victims.retain(|(_, remote)| crowd_of(remote) >= crowd_min);
    victims.sort_by_cached_key(|(id, remote)| Reverse((crowd_of(remote), *id)));

    // Try the victims in turn. Freeing a slot may not help, for example if the newcomer needs the
    // share of unregistered peers and the victim is registered.
    for (id, victim) in victims {
        pool.give_back(&victim, 1);
        if pool.take(newcomer, 1) {
            held.remove(&id);
            return Some((victim.peer, id));
        }
        pool.add(&victim, 1);
    }
    None
}
