//! Fair-share limits on a bounded resource.
//!
//! Each peer, address prefix and peer class may hold only part of the total, so that one client
//! cannot starve the rest.

use std::collections::HashMap;

use libp2p::PeerId;

use crate::peers::address_prefix::AddressPrefix;
use crate::peers::remote::{PeerClass, Remote};

/// Limit multiplier for trusted classes. It scales the per-prefix limit of registered nodes and the
/// per-peer limit of validators.
const CLASS_MULTIPLIER: usize = 4;
/// The total is scarce once more than `1 / SCARCE_DIVISOR` of it is taken.
const SCARCE_DIVISOR: usize = 2;
/// The share of unregistered peers is scarce once more than `1 / UNREGISTERED_SCARCE_DIVISOR` of it
/// is taken.
const UNREGISTERED_SCARCE_DIVISOR: usize = 3;

/// The limits on one resource. Validators have only a per-peer limit, which is four times the
/// normal one. They are exempt from the shared limits, so other peers cannot starve them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shares {
    /// The limit per peer.
    pub(crate) of_peer: usize,
    /// The combined limit for the unregistered peers of one address prefix. The registered nodes of
    /// a prefix together get four times as much. Loopback is exempt.
    pub(crate) of_prefix: usize,
    /// The limit for all unregistered peers. The rest is reserved for registered nodes.
    pub(crate) of_unregistered: usize,
    /// The limit for all peers except validators.
    pub(crate) of_all: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Scope {
    Peer(PeerId),
    Range(AddressPrefix, PeerClass),
    AllUnregistered,
    All,
}

/// Tracks the usage of a resource against its limits.
#[derive(Debug)]
pub(crate) struct Pool {
    shares: Shares,
    taken: HashMap<Scope, usize>,
}

impl Pool {
    pub(crate) fn new(shares: Shares) -> Self {
        Self {
            shares,
            taken: HashMap::new(),
        }
    }

    /// Reserves `amount` for a peer. Returns `false` if that would exceed a limit.
    pub(crate) fn take(&mut self, remote: &Remote, amount: usize) -> bool {
        let has_capacity = self
            .scopes(remote)
            .into_iter()
            .flatten()
            .all(|(scope, limit)| {
                let taken = self.taken.get(&scope).copied().unwrap_or_default();
                taken.saturating_add(amount) <= limit
            });
        if has_capacity {
            self.add(remote, amount);
        }
        has_capacity
    }

    /// Like [`Self::take`], but while a shared total is scarce, serves only the address prefixes
    /// that hold nothing.
    pub(crate) fn take_sparingly(&mut self, remote: &Remote, amount: usize) -> bool {
        let is_scarce = self
            .scopes(remote)
            .into_iter()
            .flatten()
            .any(|(scope, limit)| {
                let taken = self.taken.get(&scope).copied().unwrap_or_default();
                let divisor = match scope {
                    Scope::All => SCARCE_DIVISOR,
                    Scope::AllUnregistered => UNREGISTERED_SCARCE_DIVISOR,
                    Scope::Peer(_) | Scope::Range(..) => return false,
                };
                taken.saturating_add(amount) > limit / divisor
            });

        let holds_some = [PeerClass::Unregistered, PeerClass::Member]
            .into_iter()
            .any(|class| self.taken.contains_key(&Scope::Range(remote.prefix, class)));
        !(is_scarce && holds_some) && self.take(remote, amount)
    }

    /// Resets all usage to zero.
    pub(crate) fn clear(&mut self) {
        self.taken.clear();
    }

    /// Records usage without checking the limits.
    pub(crate) fn add(&mut self, remote: &Remote, amount: usize) {
        for (scope, _) in self.scopes(remote).into_iter().flatten() {
            let taken = self.taken.entry(scope).or_default();
            *taken = taken.saturating_add(amount);
        }
    }

    /// Releases a reservation. `remote` must have the same class as when the reservation was made.
    pub(crate) fn give_back(&mut self, remote: &Remote, amount: usize) {
        for (scope, _) in self.scopes(remote).into_iter().flatten() {
            if let Some(taken) = self.taken.get_mut(&scope) {
                *taken = taken.saturating_sub(amount);
                if *taken == 0 {
                    self.taken.remove(&scope);
                }
            }
        }
    }

    fn scopes(&self, remote: &Remote) -> [Option<(Scope, usize)>; 4] {
        let Shares {
            of_peer,
            of_prefix,
            of_unregistered,
            of_all,
        } = self.shares;
        let Remote {
            peer,
            prefix,
            class,
        } = *remote;

        let of_prefix = match class {
            PeerClass::Validator => {
                return [
                    Some((Scope::Peer(peer), of_peer.saturating_mul(CLASS_MULTIPLIER))),
                    None,
                    None,
                    None,
                ];
            }
            PeerClass::Member => of_prefix.saturating_mul(CLASS_MULTIPLIER),
            PeerClass::Unregistered => of_prefix,
        };

        [
            Some((Scope::Peer(peer), of_peer)),
            remote
                .has_prefix_limit()
                .then_some((Scope::Range(prefix, class), of_prefix)),
            (class == PeerClass::Unregistered).then_some((Scope::AllUnregistered, of_unregistered)),
            Some((Scope::All, of_all)),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARES: Shares = Shares {
        of_peer: 2,
        of_prefix: 3,
        of_unregistered: 5,
        of_all: 20,
    };

    fn remote(range: u8, class: PeerClass) -> Remote {
        Remote {
            peer: PeerId::random(),
            prefix: AddressPrefix::V4([range; 3]),
            class,
        }
    }

    /// Requests one unit for each peer in turn and returns the number of successes.
    fn served(pool: &mut Pool, remotes: impl IntoIterator<Item = Remote>) -> usize {
        remotes
            .into_iter()
            .filter(|remote| pool.take(remote, 1))
            .count()
    }

    #[test]
    fn enforces_each_share_and_reserves_validator_capacity() {
        let mut pool = Pool::new(SHARES);
        let one = remote(1, PeerClass::Unregistered);
        let validator = remote(1, PeerClass::Validator);
        assert_eq!(served(&mut pool, [one; 9]), 2, "one peer");
        assert_eq!(
            served(
                &mut pool,
                [(); 9].map(|()| remote(1, PeerClass::Unregistered))
            ),
            1,
            "one address range"
        );
        assert_eq!(
            served(
                &mut pool,
                (2..99).map(|range| remote(range, PeerClass::Unregistered))
            ),
            2,
            "all unregistered peers"
        );
        assert_eq!(
            served(&mut pool, [(); 99].map(|()| remote(1, PeerClass::Member))),
            12,
            "members of one range"
        );
        assert_eq!(
            served(
                &mut pool,
                (2..99).map(|range| remote(range, PeerClass::Member))
            ),
            3,
            "all members"
        );
        assert_eq!(
            served(&mut pool, [validator; 99]),
            8,
            "a validator has its own"
        );
        assert!(!pool.take(&one, 1));
        pool.give_back(&one, 1);
        assert!(pool.take(&one, 1));
    }

    #[test]
    fn local_peers_skip_prefix_limit_and_release_fully() {
        let mut pool = Pool::new(SHARES);
        let local: Vec<Remote> = (0..9)
            .map(|_| Remote {
                prefix: AddressPrefix::Other,
                ..remote(0, PeerClass::Member)
            })
            .collect();
        assert_eq!(served(&mut pool, local.clone()), 9);
        for remote in &local {
            pool.give_back(remote, 1);
        }
        assert!(pool.taken.is_empty());
    }
}
