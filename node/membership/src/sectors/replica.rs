//! A sans-IO replica of one sector: its registry and leases, built from incremental updates.

use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{NodeId, SectorId};
use mesh30k_membership_core::conflict::Quarantine;
use mesh30k_membership_core::fencing::{FencingToken, sector_term};
use mesh30k_membership_core::heartbeat::VerifiedBatch;
use mesh30k_membership_core::lead::{LeaseTable, MemberUpdate, SectorDelta};
use mesh30k_membership_core::registry::{AgentRegistration, LiveHosts, Registry, RegistryError};
use mesh30k_types::time::TimeUs;

/// A sector commits leases every 3 s. If updates do not advance a replica for this long, its
/// position may be forged.
const STUCK_AFTER_US: i64 = 10_000_000;

/// An error from applying a sector update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyDeltaError {
    /// The update leaves a gap after the replica's version, or is for another sector.
    #[error("sector update rejected")]
    Registry(#[from] RegistryError),
    /// The update contains a batch from a host that is not in the local ledger yet.
    #[error("sector update has a batch from host {host}, which is not in the local ledger yet")]
    UnknownHost { host: NodeId },
}

/// The result of applying a sector update.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedDelta {
    /// Whether the replica changed.
    pub is_new: bool,
    /// Whether the update replaced the replica, which may now have an earlier version.
    pub is_replaced: bool,
    /// Number of batches skipped for lack of a valid host signature.
    pub unsigned: u64,
    /// The send times of the newly applied batches. Empty for a sector's first update, because its
    /// batches are historical.
    pub sent: Vec<TimeUs>,
}

/// An update of a replica.
#[derive(Clone, Debug)]
pub struct Update {
    pub(super) delta: SectorDelta,
    /// `None` if the delta has all heartbeats.
    left_out: Option<LeftOut>,
}

/// What a member of a private mesh gets in place of the routine heartbeats.
#[derive(Clone, Debug)]
struct LeftOut {
    live: Option<LiveHosts>,
    own_committed: u64,
}

impl Update {
    /// `own_committed` is the sequence number of this node's newest committed heartbeat.
    pub(super) fn of_member(update: MemberUpdate, own_committed: u64) -> Self {
        let (delta, live) = update.into_parts();
        let left_out = Some(LeftOut {
            live,
            own_committed,
        });
        Self { delta, left_out }
    }
}

impl From<SectorDelta> for Update {
    fn from(delta: SectorDelta) -> Self {
        Self {
            delta,
            left_out: None,
        }
    }
}

/// Whether the signatures in an update still need to be verified.
#[derive(Clone, Copy)]
pub enum Trust<'a> {
    /// The update comes from this node's own voter, which has already applied it.
    OwnVoter,
    /// The update comes from a peer, so every host signature is verified against the ledger.
    Checked {
        context: &'a ChainContext,
        /// Looks up a host's public key in the ledger.
        host_key: &'a dyn Fn(NodeId) -> Option<PublicKey>,
    },
}

/// A local replica of one sector's registry and leases.
#[derive(Clone, Debug)]
pub struct Replica {
    registry: Registry,
    /// The last registrations that were set.
    registrations: Option<Vec<AgentRegistration>>,
    leases: LeaseTable,
    /// The time at which the replica was last known to match a voter. `None` before the first
    /// update.
    refreshed: Option<TimeUs>,
    /// The time at which the version last increased.
    advanced: Option<TimeUs>,
    /// Whether any update came from a peer. Its log positions are not signed.
    has_peer_updates: bool,
    /// This node's newest committed heartbeat, according to the last [`MemberUpdate`].
    own_committed: u64,
}

impl Replica {
    /// Creates an empty replica of `sector`.
    pub fn new(sector: SectorId) -> Self {
        Self {
            registry: Registry::new(sector),
            registrations: None,
            leases: LeaseTable::new(),
            refreshed: None,
            advanced: None,
            has_peer_updates: false,
            own_committed: 0,
        }
    }

    pub const fn registry(&self) -> &Registry {
        &self.registry
    }

    pub const fn leases(&self) -> &LeaseTable {
        &self.leases
    }

    /// Returns the time at which the replica was last known to be up to date.
    pub const fn refreshed(&self) -> Option<TimeUs> {
        self.refreshed
    }

    /// Returns whether any update came from a peer, so that the version may be forged.
    pub const fn has_peer_updates(&self) -> bool {
        self.has_peer_updates
    }

    /// Returns whether updates from peers arrive but no longer advance the replica. The caller
    /// should then request the whole state.
    pub fn is_stuck(&self) -> bool {
        let times = self.refreshed.zip(self.advanced);
        self.has_peer_updates
            && times
                .is_some_and(|(refreshed, advanced)| refreshed.since_us(advanced) > STUCK_AFTER_US)
    }

    /// Returns the log position that the replica has reached.
    pub fn version(&self) -> FencingToken {
        self.registry.version()
    }

    /// Returns the sequence number of this node's newest committed heartbeat, if the coordinator
    /// has named it instead of sending the heartbeat. Otherwise returns 0.
    pub const fn own_committed(&self) -> u64 {
        self.own_committed
    }

    /// Sets the sector's agent registrations from the ledger. Returns whether they changed.
    pub fn set_registrations(&mut self, registrations: Vec<AgentRegistration>) -> bool {
        let is_changed = self.registrations.as_ref() != Some(&registrations);
        if is_changed {
            self.registry
                .set_registrations(registrations.iter().copied());
            self.registrations = Some(registrations);
        }
        is_changed
    }

    /// Applies an update. Entries that were already applied are ignored.
    ///
    /// An update from the start of the log replaces a stuck replica. If it comes from this node's
    /// voter, it replaces any replica with updates from peers.
    ///
    /// # Errors
    /// Returns [`ApplyDeltaError`]. After a gap, request the updates that follow
    /// [`Registry::complete`].
    pub fn follow(
        &mut self,
        update: impl Into<Update>,
        trust: Trust<'_>,
        now: TimeUs,
    ) -> Result<AppliedDelta, ApplyDeltaError> {
        let update = update.into();
        let is_suspect = if matches!(trust, Trust::OwnVoter) {
            self.has_peer_updates
        } else {
            self.is_stuck()
        };
        if update.delta.from != FencingToken::NONE || !is_suspect {
            return self.extend(update, trust, now);
        }
        let mut fresh = Self::new(self.registry.view().sector());
        fresh.set_registrations(self.registrations.clone().unwrap_or_default());
        let applied = fresh.extend(update, trust, now)?;
        *self = fresh;
        Ok(AppliedDelta {
            is_new: true,
            is_replaced: true,
            ..applied
        })
    }

    fn extend(
        &mut self,
        update: Update,
        trust: Trust<'_>,
        now: TimeUs,
    ) -> Result<AppliedDelta, ApplyDeltaError> {
        let before = self.version();
        let complete = self.registry.complete();
        let Update {
            mut delta,
            left_out,
        } = update;
        let have = if left_out.is_some() { before } else { complete };
        if matches!(trust, Trust::Checked { .. }) {
            // Drop tokens beyond the end of the update, because a forged one would outrank all
            // later entries. A genuine one arrives again with the next update.
            let to = delta.to;
            delta.leases.retain(|lease| lease.fencing <= to);
            delta.quarantine.take_if(|quarantine| quarantine.since > to);
            self.has_peer_updates = true;
        }

        let mut applied = AppliedDelta::default();
        if delta.from > have {
            return Err(RegistryError::Gap {
                from: delta.from,
                have,
            }
            .into());
        }

        let mut batches = Vec::with_capacity(delta.batches.len());
        for committed in delta.batches {
            let host = committed.signed.batch.host;
            let verified = match trust {
                Trust::OwnVoter => VerifiedBatch::trusted(committed.signed),
                // Skip batches that an earlier, overlapping update already verified.
                Trust::Checked { .. } if committed.position <= complete => continue,
                Trust::Checked { context, host_key } => {
                    let key = host_key(host).ok_or(ApplyDeltaError::UnknownHost { host })?;
                    committed.signed.verify(context, &key)
                }
            };

            let is_change = before != FencingToken::NONE && committed.position > before;
            match verified {
                Ok(batch) => {
                    if is_change {
                        applied.sent.push(batch.batch().sent.wall);
                    }
                    batches.push((committed.position, batch));
                }
                Err(_) => applied.unsigned = applied.unsigned.saturating_add(1),
            }
        }

        applied.is_new = delta.to > have;
        let range = (delta.from, delta.to);
        match left_out {
            None => self.registry.follow(delta.sector, range, batches)?,
            Some(left_out) => {
                let live = left_out.live.as_ref();
                self.registry
                    .follow_changes(delta.sector, range, batches, live)?;
                self.own_committed = left_out.own_committed;
            }
        }

        if delta.to.generation() > before.generation() {
            // Clear the quarantine for a new generation. The new group quarantines an agent again
            // once it has inherited the agent's case, and could never release the others.
            let since = FencingToken::new(sector_term(delta.to.generation(), 0), 0);
            self.registry.set_quarantine(Quarantine {
                since,
                ..Quarantine::default()
            });
        }
        if let Some(quarantine) = delta.quarantine {
            self.registry.set_quarantine(quarantine);
        }

        for lease in delta.leases {
            // Ignore leases that are already known or superseded.
            applied.is_new |= self.leases.follow(lease).unwrap_or(false);
        }

        self.refreshed = Some(now);
        if delta.to > before {
            self.advanced = Some(now);
        }
        Ok(applied)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::keys::SecretKey;
    use mesh30k_ledger::types::{AgentId, ChainId, ClusterId, Hash};
    use mesh30k_membership_core::heartbeat::{BatchKind, CommittedBatch, HostBatch};
    use mesh30k_membership_core::lead::Lease;
    use mesh30k_types::wire::Hlc;

    use super::*;

    fn context() -> ChainContext {
        ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis: Hash([7; 32]),
        }
    }

    fn delta(from: u64, to: u64, signer: &SecretKey) -> SectorDelta {
        let batch = HostBatch {
            host: NodeId(1),
            sequence: to,
            sent: Hlc::default(),
            kind: BatchKind::Full,
            reports: vec![],
        };
        let signed = batch.sign(&context(), signer);
        let batches = vec![CommittedBatch {
            position: FencingToken::new(1, to),
            signed,
        }];
        let from = if from == 0 {
            FencingToken::NONE
        } else {
            FencingToken::new(1, from)
        };
        SectorDelta {
            sector: SectorId(0),
            from,
            to: FencingToken::new(1, to),
            batches,
            leases: vec![],
            quarantine: None,
        }
    }

    #[test]
    fn new_generation_keeps_heartbeats_and_ends_quarantines() {
        let host = SecretKey::from_seed([1; 32]);
        let mut replica = Replica::new(SectorId(0));
        let quarantine = Quarantine {
            since: FencingToken::new(1, 2),
            agents: [AgentId(7)].into(),
        };
        let old = SectorDelta {
            quarantine: Some(quarantine),
            ..delta(0, 900, &host)
        };
        replica
            .follow(old.clone(), Trust::OwnVoter, TimeUs(1))
            .unwrap();
        let to = FencingToken::new(sector_term(1, 1), 1);
        let first = SectorDelta {
            from: replica.version(),
            to,
            batches: vec![],
            ..delta(0, 1, &host)
        };
        assert!(
            replica
                .follow(first, Trust::OwnVoter, TimeUs(2))
                .unwrap()
                .is_new
        );
        assert!(
            !replica
                .follow(old, Trust::OwnVoter, TimeUs(3))
                .unwrap()
                .is_new,
            "the old group is ignored"
        );
        assert_eq!(
            (
                replica.version(),
                replica.registry().batches().newest_sequence(NodeId(1))
            ),
            (to, 900)
        );
        assert!(replica.registry().quarantine().agents.is_empty());
    }

    #[test]
    fn forged_position_is_replaced_by_the_whole_state() {
        let host = SecretKey::from_seed([1; 32]);
        let context = context();
        let key = |_: NodeId| Some(host.public());
        let checked = Trust::Checked {
            context: &context,
            host_key: &key,
        };
        let late = TimeUs(STUCK_AFTER_US + 1);
        let mut poisoned = Replica::new(SectorId(0));
        let to = FencingToken::new(u64::MAX, u64::MAX);
        poisoned
            .follow(
                SectorDelta {
                    to,
                    ..delta(0, 2, &host)
                },
                checked,
                TimeUs(0),
            )
            .unwrap();
        let mut cached = poisoned.clone();
        let mut voting = poisoned;
        cached
            .follow(
                SectorDelta {
                    from: to,
                    to,
                    batches: vec![],
                    ..delta(0, 2, &host)
                },
                checked,
                late,
            )
            .unwrap();
        assert!(cached.is_stuck() && !voting.is_stuck());
        for (replica, trust) in [(&mut cached, checked), (&mut voting, Trust::OwnVoter)] {
            assert!(
                replica
                    .follow(delta(0, 7, &host), trust, late)
                    .unwrap()
                    .is_replaced
            );
            assert_eq!(replica.version(), FencingToken::new(1, 7));
            assert_eq!(
                (
                    replica.registry().batches().newest_sequence(NodeId(1)),
                    replica.is_stuck()
                ),
                (7, false)
            );
        }
    }

    #[test]
    fn tokens_beyond_an_update_are_ignored() {
        let host = SecretKey::from_seed([1; 32]);
        let context = context();
        let key = |_: NodeId| Some(host.public());
        let fencing = FencingToken::new(1, 3);
        let cluster = ClusterId {
            sector: SectorId(0),
            index: 0,
        };
        let leases = vec![Lease {
            cluster,
            lead: NodeId(1),
            deputy: None,
            from: TimeUs(0),
            until: TimeUs(9),
            fencing,
        }];
        let quarantine = Some(Quarantine {
            since: fencing,
            agents: [AgentId(7)].into(),
        });
        let mut replica = Replica::new(SectorId(0));
        let forged = SectorDelta {
            leases,
            quarantine,
            ..delta(0, 2, &host)
        };
        replica
            .follow(
                forged,
                Trust::Checked {
                    context: &context,
                    host_key: &key,
                },
                TimeUs(0),
            )
            .unwrap();
        assert_eq!(
            (replica.leases(), replica.registry().quarantine()),
            (&LeaseTable::new(), &Quarantine::default())
        );
    }

    #[test]
    fn verifies_updates_and_detects_gaps() {
        let host = SecretKey::from_seed([1; 32]);
        let liar = SecretKey::from_seed([2; 32]);
        let key = |node: NodeId| (node == NodeId(1)).then(|| host.public());
        let nobody = |_: NodeId| None;
        let context = context();
        let checked = Trust::Checked {
            context: &context,
            host_key: &key,
        };
        let mut replica = Replica::new(SectorId(0));
        let gap = replica
            .follow(delta(3, 4, &host), checked, TimeUs(1))
            .unwrap_err();
        assert!(matches!(
            gap,
            ApplyDeltaError::Registry(RegistryError::Gap { .. })
        ));
        let early = replica.follow(
            delta(0, 2, &host),
            Trust::Checked {
                context: &context,
                host_key: &nobody,
            },
            TimeUs(1),
        );
        assert_eq!(early, Err(ApplyDeltaError::UnknownHost { host: NodeId(1) }));
        assert_eq!(replica.version(), FencingToken::NONE);
        let taken = replica
            .follow(delta(0, 2, &host), checked, TimeUs(1))
            .unwrap();
        assert_eq!(
            (
                taken,
                replica.registry().batches().newest_sequence(NodeId(1))
            ),
            (
                AppliedDelta {
                    is_new: true,
                    ..AppliedDelta::default()
                },
                2
            )
        );
        assert!(
            !replica
                .follow(delta(0, 2, &host), checked, TimeUs(2))
                .unwrap()
                .is_new
        );
        let forged = replica
            .follow(delta(2, 5, &liar), checked, TimeUs(3))
            .unwrap();
        assert_eq!(forged.unsigned, 1);
        assert_eq!(
            replica.registry().batches().newest_sequence(NodeId(1)),
            2,
            "a forged batch changes nothing"
        );
    }
}
