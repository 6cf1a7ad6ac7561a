//! The permanent connections of a public network. Each node derives its connections from the
//! roster, so both ends agree on them.

use std::collections::BTreeSet;

use mesh30k_ledger::types::{NodeId, SectorId};

use super::Roster;

/// Number of hubs of other sectors that a hub dials. About as many dial it.
const BACKBONE_DIALS: u64 = 4;

impl Roster {
    /// Returns whether `node` is a voter of some sector.
    pub fn is_hub(&self, node: NodeId) -> bool {
        self.nodes
            .get(&node)
            .is_some_and(|node| node.record.voter_seats > 0)
    }

    /// Returns every node that could serve `node`, best first: its sector's hubs, the hubs of other
    /// sectors, and the validators. The first [`HUBS_KEPT`](crate::hubs::HUBS_KEPT) are its regular
    /// hubs.
    ///
    /// The order differs between nodes, which spreads the load. A node without agents is assigned
    /// to some sector.
    pub fn hubs_of<'a>(
        &'a self,
        node: NodeId,
        validators: &'a BTreeSet<NodeId>,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let sectors = self.sectors.len() as u64;
        let own = self.nodes.get(&node).and_then(|node| node.record.sector);
        let own = match own {
            Some(sector) => sector.0.into(),
            None => jump_hash(mix(node, 0), sectors),
        };

        // Choose among the other sectors, so that the one after `own` is not chosen twice as often.
        let outside = jump_hash(mix(node, 1), sectors.saturating_sub(1));
        let others = (outside..sectors.saturating_sub(1)).chain(0..outside);
        let others = others.map(move |other| other.saturating_add((other >= own).into()));

        let hubs = [own]
            .into_iter()
            .chain(others)
            .flat_map(move |sector| rotated(self.voters_of(sector), mix(node, 2)));
        let mut seen = BTreeSet::from([node]);
        hubs.chain(rotated(validators, mix(node, 2)))
            .filter(move |hub| seen.insert(*hub))
    }

    /// Returns the other hubs that `hub` dials: its fellow voters, and a few hubs of other sectors.
    pub fn backbone_of(&self, hub: NodeId) -> BTreeSet<NodeId> {
        let fellows = self
            .sectors_voted_in_by(hub)
            .flat_map(|sector| self.voters_of(sector.0.into()))
            .copied();
        let distant = (0..BACKBONE_DIALS)
            .map(|dial| mix(hub, dial))
            .filter_map(|key| {
                rotated(
                    self.voters_of(jump_hash(key, self.sectors.len() as u64)),
                    key,
                )
                .next()
            });
        fellows
            .chain(distant)
            .filter(|other| *other != hub)
            .collect()
    }

    fn voters_of(&self, sector: u64) -> &[NodeId] {
        let record = u32::try_from(sector)
            .ok()
            .and_then(|id| self.sectors.get(&SectorId(id)));
        record.map_or(&[], |record| &record.voters)
    }
}

/// Iterates over all `nodes`, starting at position `turn` modulo their number.
fn rotated<'a, I>(nodes: I, turn: u64) -> impl Iterator<Item = NodeId>
where
    I: IntoIterator<Item = &'a NodeId, IntoIter: ExactSizeIterator + Clone>,
{
    let nodes = nodes.into_iter();
    let count = nodes.len();
    let first = turn
        .checked_rem(count as u64)
        .and_then(|first| usize::try_from(first).ok())
        .unwrap_or(0);
    nodes.cycle().skip(first).take(count).copied()
}

/// Derives an evenly distributed key from a node id, with the finaliser of SplitMix64.
const fn mix(node: NodeId, salt: u64) -> u64 {
    let mut key = (node.0 << 8 | salt).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    key = (key ^ key >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    key = (key ^ key >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    key ^ key >> 31
}

/// Maps a key to one of `buckets`, or to 0 if there are none. A new bucket moves only its own share
/// of the keys, so a new sector makes few nodes reconnect. This is the jump consistent hash
/// (Lamping and Veach, arXiv:1406.2294).
fn jump_hash(mut key: u64, buckets: u64) -> u64 {
    let mut bucket = 0;
    let mut next = 0;
    while next < buckets {
        bucket = next;
        key = key.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        next = (bucket.saturating_add(1) << 31)
            .checked_div((key >> 33).saturating_add(1))
            .unwrap_or(u64::MAX);
    }
    bucket
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mesh30k_ledger::features::topology::SectorRecord;

    use super::*;
    use crate::hubs::HUBS_KEPT;

    const FIRST_ORDINARY: u64 = 1_000;

    /// Returns a roster in which sector `s` has the voters `3s + 10` to `3s + 12`.
    fn roster(sectors: u32) -> Roster {
        let sector = |id: u32| SectorRecord {
            id: SectorId(id),
            agents: 0,
            away: 0,
            clusters: 0,
            first_open: 0,
            nodes: Vec::new(),
            voters: (10..13)
                .map(|seat| NodeId(u64::from(id) * 3 + seat))
                .collect(),
            replaced: 0,
            generation: 0,
        };
        Roster {
            sectors: (0..sectors).map(|id| (SectorId(id), sector(id))).collect(),
            ..Roster::default()
        }
    }

    fn regular_hubs(roster: &Roster, node: u64) -> Vec<NodeId> {
        roster
            .hubs_of(NodeId(node), &BTreeSet::new())
            .take(HUBS_KEPT)
            .collect()
    }

    #[test]
    fn every_hub_and_validator_is_a_candidate_once() {
        let validators = BTreeSet::from([NodeId(1), NodeId(2), NodeId(10)]);
        for sectors in 0..5 {
            let roster = roster(sectors);
            let mut expected = validators.clone();
            expected.extend(roster.sectors.values().flat_map(|sector| &sector.voters));
            for node in FIRST_ORDINARY..FIRST_ORDINARY + 50 {
                let mut found: Vec<NodeId> = roster.hubs_of(NodeId(node), &validators).collect();
                found.sort();
                assert!(found.iter().eq(&expected), "{sectors} sectors: {found:?}");
            }
        }
    }

    #[test]
    fn load_is_even_and_a_new_sector_moves_few_nodes() {
        let before = roster(100);
        let after = roster(101);
        let mut load = BTreeMap::<NodeId, u32>::new();
        let mut moved = 0;
        for node in FIRST_ORDINARY..FIRST_ORDINARY + 30_000 {
            let hubs = regular_hubs(&before, node);
            let sectors: Vec<u64> = hubs.iter().map(|hub| (hub.0 - 10) / 3).collect();
            assert!(
                sectors[0] == sectors[2] && sectors[0] != sectors[3],
                "{hubs:?}"
            );
            moved += u32::from(hubs != regular_hubs(&after, node));
            for hub in hubs {
                *load.entry(hub).or_default() += 1;
            }
        }
        assert!(
            load.len() == 300 && load.values().all(|nodes| (300..500).contains(nodes)),
            "{load:?}"
        );
        assert!(moved < 900, "{moved} of 30,000 nodes changed a hub");
    }

    #[test]
    fn backbone_is_connected_without_validators() {
        let roster = roster(100);
        let mut reached = BTreeSet::from([NodeId(10)]);
        let mut open = vec![NodeId(10)];
        while let Some(hub) = open.pop() {
            open.extend(
                roster
                    .backbone_of(hub)
                    .into_iter()
                    .filter(|other| reached.insert(*other)),
            );
        }
        assert_eq!(reached.len(), 300);
    }
}
