//! Tracks which node acts as each cluster's lead, for the time in which the host's lease table is
//! out of date.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{ClusterId, NodeId};
use mesh30k_membership_core::lead::{LEASE_US, Rank, Tenure};

#[derive(Clone, Copy)]
struct Claim {
    node: NodeId,
    tenure: Tenure,
    /// Receive time of the latest message with this claim (wall clock).
    received_us: i64,
}

/// The newest lease that incoming messages claim for each cluster. A claim is not verified, and may
/// be false.
#[derive(Default)]
pub(super) struct LeadClaims(BTreeMap<ClusterId, Claim>);

impl LeadClaims {
    /// Records a message's claim. A higher fencing token outranks lower ones for only one lease
    /// duration after its last use, so that a false token cannot exclude the real lead permanently.
    pub(super) fn note(&mut self, now_us: i64, cluster: ClusterId, node: NodeId, tenure: Tenure) {
        let is_outranked = self.0.get(&cluster).is_some_and(|claim| {
            claim.tenure > tenure && now_us.abs_diff(claim.received_us) < LEASE_US.unsigned_abs()
        });
        if !is_outranked {
            self.0.insert(
                cluster,
                Claim {
                    node,
                    tenure,
                    received_us: now_us,
                },
            );
        }
    }

    /// Returns the node that gets the cluster's replies. `listed` is the current holder in the
    /// lease table. While its own lease runs, it overrides every claim.
    pub(super) fn lead(
        &self,
        cluster: ClusterId,
        listed: Option<(NodeId, Tenure)>,
    ) -> Option<NodeId> {
        if let Some((lead, tenure)) = listed
            && tenure.rank == Rank::Lead
        {
            return Some(lead);
        }
        let claimed = self.0.get(&cluster).map(|claim| (claim.node, claim.tenure));
        listed
            .into_iter()
            .chain(claimed)
            .max_by_key(|(_, tenure)| *tenure)
            .map(|(node, _)| node)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::SectorId;
    use mesh30k_membership_core::fencing::FencingToken;

    use super::*;

    const CLUSTER: ClusterId = ClusterId {
        sector: SectorId(0),
        index: 0,
    };
    const LEAD: NodeId = NodeId(1);
    const FORGER: NodeId = NodeId(9);

    fn tenure(index: u64) -> Tenure {
        Tenure {
            fencing: FencingToken::new(1, index),
            rank: Rank::Lead,
        }
    }

    #[test]
    fn running_lease_overrides_a_claim() {
        let mut claims = LeadClaims::default();
        claims.note(0, CLUSTER, FORGER, tenure(u64::MAX));
        assert_eq!(claims.lead(CLUSTER, Some((LEAD, tenure(1)))), Some(LEAD));
    }

    #[test]
    fn false_token_loses_after_one_lease_duration() {
        let mut claims = LeadClaims::default();
        claims.note(0, CLUSTER, FORGER, tenure(u64::MAX));
        claims.note(LEASE_US - 1, CLUSTER, LEAD, tenure(1));
        assert_eq!(claims.lead(CLUSTER, None), Some(FORGER));
        claims.note(LEASE_US, CLUSTER, LEAD, tenure(1));
        assert_eq!(claims.lead(CLUSTER, None), Some(LEAD));
    }
}
