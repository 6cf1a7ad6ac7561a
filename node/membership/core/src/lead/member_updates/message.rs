//! The encoding of a member update. Every member gets one per lease renewal, so it is compact.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{ClusterId, NodeId, SectorId};
use mesh30k_types::time::MeshTimeUs;

use crate::conflict::Quarantine;
use crate::fencing::FencingToken;
use crate::heartbeat::CommittedBatch;
use crate::lead::{Lease, SectorDelta};
use crate::registry::LiveHosts;
use crate::varint;

/// The changes to a sector between two log positions, without the routine heartbeats.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct MemberUpdate {
    sector: SectorId,
    from: Position,
    to: Position,
    batches: Vec<CommittedBatch>,
    leases: Vec<LeaseGroup>,
    quarantine: Option<Quarantine>,
    live: Option<LiveHosts>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct Number(#[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")] u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct Position {
    term: Number,
    index: Number,
}

/// Leases that were granted together. One log entry normally renews all of a sector's leases.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct LeaseGroup {
    from: MeshTimeUs,
    until: MeshTimeUs,
    fencing: Position,
    holders: Vec<Holders>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct Holders {
    /// The cluster's index in the sector.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    cluster: u32,
    lead: Number,
    deputy: Option<Number>,
}

impl From<FencingToken> for Position {
    fn from(token: FencingToken) -> Self {
        Self {
            term: Number(token.term),
            index: Number(token.index),
        }
    }
}

impl From<Position> for FencingToken {
    fn from(position: Position) -> Self {
        Self::new(position.term.0, position.index.0)
    }
}

impl LeaseGroup {
    /// Groups consecutive leases with the same times and fencing token.
    fn of(leases: &[Lease]) -> Vec<Self> {
        let mut groups: Vec<Self> = Vec::new();
        for lease in leases {
            let holders = Holders {
                cluster: lease.cluster.index,
                lead: Number(lease.lead.0),
                deputy: lease.deputy.map(|deputy| Number(deputy.0)),
            };
            let fencing = lease.fencing.into();
            let terms = (lease.from, lease.until, fencing);
            match groups.last_mut() {
                Some(group) if (group.from, group.until, group.fencing) == terms => {
                    group.holders.push(holders);
                }
                _ => groups.push(Self {
                    from: lease.from,
                    until: lease.until,
                    fencing,
                    holders: vec![holders],
                }),
            }
        }
        groups
    }

    fn leases(&self, sector: SectorId) -> impl Iterator<Item = Lease> {
        self.holders.iter().map(move |holders| Lease {
            cluster: ClusterId {
                sector,
                index: holders.cluster,
            },
            lead: NodeId(holders.lead.0),
            deputy: holders.deputy.map(|deputy| NodeId(deputy.0)),
            from: self.from,
            until: self.until,
            fencing: self.fencing.into(),
        })
    }
}

impl MemberUpdate {
    pub(super) fn new(delta: SectorDelta, live: Option<LiveHosts>) -> Self {
        Self {
            sector: delta.sector,
            from: delta.from.into(),
            to: delta.to.into(),
            batches: delta.batches,
            leases: LeaseGroup::of(&delta.leases),
            quarantine: delta.quarantine,
            live,
        }
    }

    pub const fn sector(&self) -> SectorId {
        self.sector
    }

    /// Returns the changes, and the summary that replaces the other heartbeats.
    ///
    /// The delta has the batches of only some hosts, and they may be older than its start position.
    /// Unlike the batches, the summary is not signed by the hosts.
    pub fn into_parts(self) -> (SectorDelta, Option<LiveHosts>) {
        let groups = self.leases.iter();
        let delta = SectorDelta {
            sector: self.sector,
            from: self.from.into(),
            to: self.to.into(),
            batches: self.batches,
            leases: groups.flat_map(|group| group.leases(self.sector)).collect(),
            quarantine: self.quarantine,
        };
        (delta, self.live)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::codec::{decode, encode};
    use proptest::prelude::*;

    use super::*;

    fn delta(leases: impl IntoIterator<Item = (u64, Option<u64>, i64)>) -> SectorDelta {
        let sector = SectorId(3);
        let lease = |(index, (lead, deputy, granted)): (u32, (u64, Option<u64>, i64))| Lease {
            cluster: ClusterId { sector, index },
            lead: NodeId(lead),
            deputy: deputy.map(NodeId),
            from: MeshTimeUs(granted / 2),
            until: MeshTimeUs(granted + 9),
            fencing: FencingToken::new(1 << 40, granted.unsigned_abs()),
        };
        SectorDelta {
            sector,
            from: FencingToken::new(1, 2),
            to: FencingToken::new(1 << 40, 4),
            batches: Vec::new(),
            leases: (0..).zip(leases).map(lease).collect(),
            quarantine: Some(Quarantine::default()),
        }
    }

    proptest! {
        #[test]
        fn delta_is_read_back(
            leases in prop::collection::vec((any::<u64>(), any::<Option<u64>>(), 0..3_i64), 0..9),
        ) {
            let bytes = encode(&MemberUpdate::new(delta(leases.clone()), None));
            let update: MemberUpdate = decode(&bytes, bytes.len()).unwrap();
            prop_assert_eq!(update.into_parts(), (delta(leases), None));
        }
    }

    #[test]
    fn renewal_of_another_cluster_costs_four_bytes() {
        let [one, five] = [1, 5].map(|clusters| {
            let leases = std::iter::repeat_n((63, Some(64), 0), clusters);
            encode(&MemberUpdate::new(delta(leases), None)).len()
        });
        assert_eq!(five - one, 4 * 4);
    }
}
