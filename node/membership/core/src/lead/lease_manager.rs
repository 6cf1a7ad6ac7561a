//! Selection of cluster leads and deputies by the coordinator.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{ClusterId, NodeId};
use mesh30k_types::time::MeshTimeUs;

use super::{LEASE_RENEW_US, LEASE_US, Lease, LeaseGrant, LeaseTable};
use crate::fencing::FencingToken;

/// Liveness timeout for a cluster lead, after which its lease is not renewed. A live lead forwards
/// heartbeats every second. A lease lasts 6 s, so failover takes at most 8.5 s.
pub const LEAD_SILENT_AFTER_US: i64 = 2_500_000;
/// Liveness timeout for lead and deputy candidates (20 s). It covers one heartbeat interval plus
/// one cluster lead failover, during which heartbeats are not forwarded.
pub const CANDIDATE_SILENT_AFTER_US: i64 = 20_000_000;
/// Batching window for lease renewals. Leases due within this window are renewed early, so one log
/// entry renews all of a sector's leases. With less than half the renewal interval, two leases could
/// alternate forever.
const RENEW_WITH_US: i64 = LEASE_RENEW_US / 2;
/// Time after which an uncommitted lease grant is proposed again.
const REPROPOSE_AFTER_US: i64 = 1_000_000;

/// Selects the lead and the deputy of each cluster.
///
/// The order of preference is: the current lead while it is alive, its deputy, the least loaded
/// live host of the cluster, and then another node of the sector. Deputies are selected in the same
/// way. A busy node leads only while no other one can.
#[derive(Clone, Debug, Default)]
pub struct LeaseManager {
    clusters: BTreeMap<ClusterId, BTreeMap<NodeId, u32>>,
    others: BTreeSet<NodeId>,
    busy: BTreeSet<NodeId>,
    seen: BTreeMap<NodeId, MeshTimeUs>,
    proposed: BTreeMap<ClusterId, (FencingToken, MeshTimeUs)>,
}

/// Number of lead and deputy appointments per node.
#[derive(Default)]
struct LeadCounts {
    leads: BTreeMap<NodeId, u32>,
    deputies: BTreeMap<NodeId, u32>,
}

impl LeadCounts {
    fn of(leases: &LeaseTable, now: MeshTimeUs) -> Self {
        let mut loads = Self::default();
        for lease in leases.iter().filter(|lease| lease.until > now) {
            bump(&mut loads.leads, lease.lead);
            if let Some(deputy) = lease.deputy {
                bump(&mut loads.deputies, deputy);
            }
        }
        loads
    }
}

fn bump(counts: &mut BTreeMap<NodeId, u32>, node: NodeId) {
    let count = counts.entry(node).or_insert(0);
    *count = count.saturating_add(1);
}

fn since_granted_us(lease: &Lease, now: MeshTimeUs) -> i64 {
    LEASE_US.saturating_sub(lease.until.since_us(now))
}

impl LeaseManager {
    /// Creates a manager without clusters.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the candidates. `clusters` maps each cluster to its hosts and their agent counts in
    /// that cluster. `others` lists the sector's remaining nodes, including its voters.
    pub fn set_members(
        &mut self,
        clusters: BTreeMap<ClusterId, BTreeMap<NodeId, u32>>,
        others: BTreeSet<NodeId>,
        now: MeshTimeUs,
    ) {
        let candidates: BTreeSet<NodeId> = clusters
            .values()
            .flat_map(BTreeMap::keys)
            .chain(&others)
            .copied()
            .collect();
        self.seen.retain(|node, _| candidates.contains(node));

        // Assume that new nodes are alive. Existing nodes keep their last-seen time.
        let newcomers = candidates
            .iter()
            .filter(|node| !self.clusters.values().any(|hosts| hosts.contains_key(node)));
        let newcomers: Vec<NodeId> = newcomers
            .filter(|node| !self.others.contains(node))
            .copied()
            .collect();

        self.proposed
            .retain(|cluster, _| clusters.contains_key(cluster));
        self.clusters = clusters;
        self.others = others;
        for node in newcomers {
            self.on_seen(node, now);
        }
    }

    /// Sets the nodes that have other costly roles. They leave their leases to their deputies.
    pub fn set_busy(&mut self, busy: BTreeSet<NodeId>) {
        self.busy = busy;
    }

    /// Resets the state after this node became the coordinator. All candidates are assumed to be
    /// alive.
    pub fn on_elected(&mut self, now: MeshTimeUs) {
        self.proposed.clear();
        let all: BTreeSet<NodeId> = self
            .clusters
            .values()
            .flat_map(BTreeMap::keys)
            .chain(&self.others)
            .copied()
            .collect();
        for node in all {
            self.on_seen(node, now);
        }
    }

    /// Records that a message was received from `node`. Only candidates are recorded, because a
    /// peer can name any id.
    pub fn on_seen(&mut self, node: NodeId, now: MeshTimeUs) {
        if !self.others.contains(&node)
            && !self
                .clusters
                .values()
                .any(|hosts| hosts.contains_key(&node))
        {
            return;
        }
        let seen = self.seen.entry(node).or_insert(now);
        *seen = (*seen).max(now);
    }

    /// Records that `node` is down.
    pub fn on_down(&mut self, node: NodeId) {
        self.seen.remove(&node);
    }

    /// Returns the grants to propose now.
    pub fn decide(&mut self, leases: &LeaseTable, now: MeshTimeUs) -> Vec<LeaseGrant> {
        let mut loads = LeadCounts::of(leases, now);
        let renew_us = self.renew_us(leases, now);
        let mut grants = Vec::new();

        for cluster in self.clusters.keys() {
            let old = leases.get(*cluster);
            let after = leases.fencing(*cluster);

            // Do not propose again while the last proposal may still commit.
            let proposal = self.proposed.get(cluster);
            if proposal.is_some_and(|(at, when)| {
                *at == after && now.since_us(*when).saturating_abs() < REPROPOSE_AFTER_US
            }) {
                continue;
            }

            let Some((lead, from)) = self.next_lead(*cluster, old, &loads, (now, renew_us)) else {
                continue;
            };
            let deputy = self.next_deputy(*cluster, lead, old, &loads, now);
            bump(&mut loads.leads, lead);
            if let Some(deputy) = deputy {
                bump(&mut loads.deputies, deputy);
            }

            grants.push(LeaseGrant {
                cluster: *cluster,
                lead,
                deputy,
                from,
                until: now.plus_us(LEASE_US),
                after,
            });
        }

        self.proposed.extend(
            grants
                .iter()
                .map(|grant| (grant.cluster, (grant.after, now))),
        );
        grants
    }

    /// Returns the next deadline for calling [`Self::decide`].
    pub fn next_wakeup(&self, leases: &LeaseTable, now: MeshTimeUs) -> Option<MeshTimeUs> {
        let due = self.clusters.keys().map(|cluster| {
            let proposal = self
                .proposed
                .get(cluster)
                .filter(|(at, _)| *at == leases.fencing(*cluster));
            let retry = proposal.map(|(_, when)| when.plus_us(REPROPOSE_AFTER_US));
            let wanted = leases.get(*cluster).map(|lease| {
                let renew = lease.until.plus_us(LEASE_RENEW_US.saturating_sub(LEASE_US));
                if renew > now || self.is_live(lease.lead, now, LEAD_SILENT_AFTER_US) {
                    renew
                } else {
                    lease.until
                }
            });
            retry.max(wanted).unwrap_or(now)
        });

        // Cap the deadline, because a postdated lease would put it far in the future.
        let due = due.map(|due| due.min(now.plus_us(LEASE_US)));
        // Retry periodically for a cluster that has no live candidate.
        due.min().map(|due| {
            if due <= now {
                now.plus_us(REPROPOSE_AFTER_US / 4)
            } else {
                due
            }
        })
    }

    fn is_live(&self, node: NodeId, now: MeshTimeUs, silent_after_us: i64) -> bool {
        self.seen
            .get(&node)
            .is_some_and(|seen| now.since_us(*seen) < silent_after_us)
    }

    /// Returns the age at which a lease is due for renewal. If any lease is already due, the age is
    /// lowered so that nearly due leases are renewed in the same log entry.
    fn renew_us(&self, leases: &LeaseTable, now: MeshTimeUs) -> i64 {
        let mut current_leases = self
            .clusters
            .keys()
            .filter_map(|cluster| leases.get(*cluster));
        let is_any_due = current_leases.any(|lease| since_granted_us(lease, now) >= LEASE_RENEW_US);
        LEASE_RENEW_US.saturating_sub(if is_any_due { RENEW_WITH_US } else { 0 })
    }

    /// Returns the next cluster lead and the start of its lease, or `None` if no grant is due.
    fn next_lead(
        &self,
        cluster: ClusterId,
        old: Option<&Lease>,
        loads: &LeadCounts,
        (now, renew_us): (MeshTimeUs, i64),
    ) -> Option<(NodeId, MeshTimeUs)> {
        let Some(old) = old else {
            return self
                .pick(cluster, loads, now, |_| true)
                .map(|lead| (lead, now));
        };

        let deputy = old.deputy.filter(|deputy| {
            self.may_lead(cluster, *deputy) && self.is_live(*deputy, now, CANDIDATE_SILENT_AFTER_US)
        });

        // Renew the lease of a lead that is alive.
        let is_relieved = deputy.is_some_and(|deputy| self.relieves(deputy, old.lead));
        let belongs = self.may_lead(cluster, old.lead) && !is_relieved;
        if belongs && self.is_live(old.lead, now, LEAD_SILENT_AFTER_US) {
            // A negative age shows that mesh time has gone back.
            let due = !(-LEASE_US..renew_us).contains(&since_granted_us(old, now));
            if !due {
                return None;
            }
            // Backdate the renewal, so that a node with a slightly slow clock sees no gap between
            // the leases.
            return Some((old.lead, old.from.max(now.plus_us(-LEASE_US)).min(now)));
        }

        // Replace a lead only after its lease has ended, so that the cluster never has two.
        if old.excludes_others(now) {
            return None;
        }

        let lead = deputy.or_else(|| self.pick(cluster, loads, now, |node| node != old.lead));
        // Fall back to the old lead, if it is still a live candidate, rather than leave the cluster
        // without one.
        lead.or_else(|| self.pick(cluster, loads, now, |_| true))
            .map(|lead| (lead, now))
    }

    fn next_deputy(
        &self,
        cluster: ClusterId,
        lead: NodeId,
        old: Option<&Lease>,
        loads: &LeadCounts,
        now: MeshTimeUs,
    ) -> Option<NodeId> {
        let current = old.and_then(|old| old.deputy).filter(|deputy| {
            *deputy != lead
                && !self.busy.contains(deputy)
                && self.may_lead(cluster, *deputy)
                && self.is_live(*deputy, now, CANDIDATE_SILENT_AFTER_US)
        });
        current.or_else(|| self.pick(cluster, loads, now, |node| node != lead))
    }

    fn relieves(&self, deputy: NodeId, lead: NodeId) -> bool {
        self.busy.contains(&lead) && !self.busy.contains(&deputy)
    }

    fn may_lead(&self, cluster: ClusterId, node: NodeId) -> bool {
        self.others.contains(&node)
            || self
                .clusters
                .get(&cluster)
                .is_some_and(|hosts| hosts.contains_key(&node))
    }

    /// Picks the cluster's live host with the fewest leases, and a busy one last. Ties go to the
    /// host with the most agents in the cluster, then to the lowest id. Falls back to another node
    /// of the sector if no host is live.
    fn pick(
        &self,
        cluster: ClusterId,
        loads: &LeadCounts,
        now: MeshTimeUs,
        accept: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let live =
            |node: &NodeId| accept(*node) && self.is_live(*node, now, CANDIDATE_SILENT_AFTER_US);
        let load = |node: &NodeId| {
            let leads = loads.leads.get(node).copied().unwrap_or(0);
            let deputies = loads.deputies.get(node).copied().unwrap_or(0);
            (self.busy.contains(node), leads, deputies)
        };

        let hosts = self.clusters.get(&cluster).into_iter().flatten();
        let own = hosts
            .filter(|(node, _)| live(node))
            .min_by_key(|(node, agents)| (load(node), Reverse(**agents), **node));
        let other = || {
            self.others
                .iter()
                .filter(|node| live(node))
                .min_by_key(|node| (load(node), **node))
                .copied()
        };
        own.map(|(node, _)| *node).or_else(other)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::SectorId;

    use super::*;

    #[test]
    fn leases_granted_at_any_times_are_soon_renewed_together() {
        for offset_us in (0..LEASE_RENEW_US).step_by(100_000) {
            let mut manager = LeaseManager::new();
            let mut leases = LeaseTable::new();
            let mut last_grants = 0;
            for now in (0..4 * LEASE_RENEW_US).step_by(100_000).map(MeshTimeUs) {
                let sector = SectorId(0);
                let clusters = (0..if now.0 < offset_us { 1 } else { 2 })
                    .map(|index| (ClusterId { sector, index }, [(NodeId(1), 1)].into()));
                manager.set_members(clusters.collect(), BTreeSet::new(), now);
                manager.on_seen(NodeId(1), now);

                let grants = manager.decide(&leases, now);
                for grant in &grants {
                    let position = FencingToken::new(1, now.0.unsigned_abs());
                    leases.grant(position, *grant).unwrap();
                    last_grants = grants.len();
                }
            }
            assert_eq!(last_grants, 2, "offset {offset_us}");
        }
    }

    #[test]
    fn only_candidates_are_recorded_as_seen() {
        let cluster = ClusterId {
            sector: SectorId(0),
            index: 0,
        };
        let mut manager = LeaseManager::new();
        manager.set_members(
            [(cluster, [(NodeId(1), 1)].into())].into(),
            [NodeId(2)].into(),
            MeshTimeUs(0),
        );
        assert_eq!(manager.seen.len(), 2, "new candidates count as alive");
        for node in 1..100 {
            manager.on_seen(NodeId(node), MeshTimeUs(5));
        }
        assert_eq!(
            manager.seen,
            BTreeMap::from([(NodeId(1), MeshTimeUs(5)), (NodeId(2), MeshTimeUs(5))])
        );
    }
}
