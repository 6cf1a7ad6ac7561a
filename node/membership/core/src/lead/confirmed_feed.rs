//! Confirmation of the sector feed by a second voter.
//!
//! Leases and quarantines are not signed. An ordinary node therefore accepts a new cluster lead,
//! deputy or quarantine only if two voters report it. This does not protect against two colluding
//! voters, or a malicious coordinator, whose log entries the other voters accept. Only the lease's
//! lead and deputy confirm a renewal, so other idle nodes send no extra requests.

use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::MeshTimeUs;

use super::{LEASE_US, Lease, LeaseTable, SectorFeed};
use crate::conflict::Quarantine;

/// Maximum duration of a renewal. The coordinator backdates it by at most one lease duration.
const RENEWAL_SPAN_MAX_US: i64 = 2 * LEASE_US;

/// The leases and the quarantine that an ordinary node acts on. They are kept when the node changes
/// hub.
///
/// A lease that two voters report is accepted whatever its fencing token, so a false token in a
/// renewal cannot block later leases.
#[derive(Clone, Debug)]
pub struct ConfirmedFeed {
    me: NodeId,
    leases: LeaseTable,
    quarantine: Quarantine,
}

impl ConfirmedFeed {
    /// Creates the state of node `me` before its first poll.
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            leases: LeaseTable::new(),
            quarantine: Quarantine::default(),
        }
    }

    /// Accepts the renewals in `polled`, and the changes that `witness` also reports. Returns
    /// `false` if a change remains unconfirmed. A renewal counts as a change if this node is the
    /// lease's deputy. The lease's lead accepts a renewal's duration at once, but keeps its
    /// previous fencing token until the new one is confirmed.
    ///
    /// `witness` must come from another voter, unless the sector has only one.
    pub fn accept(
        &mut self,
        now: MeshTimeUs,
        polled: &SectorFeed,
        witness: Option<&SectorFeed>,
    ) -> bool {
        if witness.is_some_and(|witness| {
            witness.quarantine.agents == polled.quarantine.agents && self.is_current(now, witness)
        }) {
            self.quarantine.clone_from(&polled.quarantine);
        }
        let mut is_confirmed = self.quarantine.agents == polled.quarantine.agents;

        // A lease that has ended has no holder, and a new voter may never have seen it.
        for lease in polled
            .leases
            .iter()
            .filter(|lease| lease.next_change(now).is_some())
        {
            let current = self.leases.get(lease.cluster).copied();
            let witnessed = witness
                .and_then(|witness| witness.leases.get(lease.cluster))
                .copied();

            // A deputy does not accept an unconfirmed renewal. It takes over with the lease's
            // token, and every node would accept a false, higher token from it.
            let is_deputy = lease.deputy == Some(self.me);
            let renewed = current
                .into_iter()
                .chain(witnessed)
                .find(|base| !is_deputy && is_renewal(now, lease, base));

            if [current, witnessed].contains(&Some(*lease)) {
                // A lease beyond the table's limit is ignored.
                self.leases.insert(*lease).ok();
            } else if let Some(base) = renewed {
                // With a false, higher token, a replaced lead would override its successor.
                let is_lead = lease.lead == self.me;
                let fencing = if is_lead { base.fencing } else { lease.fencing };
                self.leases.insert(Lease { fencing, ..*lease }).ok();
                is_confirmed &= !is_lead;
            } else {
                // A hub may be one renewal behind the previous hub.
                is_confirmed &= current.is_some_and(|current| is_renewal(now, &current, lease));
            }
        }
        is_confirmed
    }

    /// Returns whether `witness` has a running lease, which shows that it still follows the Raft
    /// log. A witness without any leases counts only until this node knows of one.
    fn is_current(&self, now: MeshTimeUs, witness: &SectorFeed) -> bool {
        witness.leases.iter().any(|lease| now < lease.until)
            || witness
                .leases
                .iter()
                .chain(self.leases.iter())
                .next()
                .is_none()
    }

    /// Returns `polled` with the confirmed leases and quarantine in place of its own.
    pub fn applied_to(&self, polled: &SectorFeed) -> SectorFeed {
        let mut feed = polled.clone();
        feed.leases.clone_from(&self.leases);
        feed.quarantine.clone_from(&self.quarantine);
        feed
    }
}

/// Returns whether `lease` only extends `base`, which is still running, by a regular duration.
fn is_renewal(now: MeshTimeUs, lease: &Lease, base: &Lease) -> bool {
    (lease.lead, lease.deputy, lease.fencing.term) == (base.lead, base.deputy, base.fencing.term)
        && lease.fencing > base.fencing
        && lease.from <= now
        && now < base.until
        && base.until <= lease.until
        && lease.until.since_us(lease.from) <= RENEWAL_SPAN_MAX_US
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use mesh30k_ledger::types::{AgentId, ClusterId, SectorId};
    use proptest::prelude::*;

    use super::*;
    use crate::fencing::FencingToken;
    use crate::lead::{LEASE_RENEW_US, LeaseManager, SectorNews};

    const CLUSTER: ClusterId = ClusterId {
        sector: SectorId(0),
        index: 0,
    };
    /// A node that is neither a lead nor a deputy.
    const ME: NodeId = NodeId(1_000);

    fn at(second: i64) -> MeshTimeUs {
        MeshTimeUs(second * 1_000_000)
    }

    /// Returns the lease that an honest coordinator grants at `second`.
    fn lease(second: i64, lead: u64) -> Lease {
        let from = at(second).plus_us(-LEASE_RENEW_US);
        let until = at(second).plus_us(LEASE_US);
        let fencing = FencingToken::new(1, second.unsigned_abs() + 1);
        Lease {
            cluster: CLUSTER,
            lead: NodeId(lead),
            deputy: Some(NodeId(lead + 1)),
            from,
            until,
            fencing,
        }
    }

    fn report(now: MeshTimeUs, lease: Lease, quarantined: &[u64]) -> SectorFeed {
        let agents = quarantined.iter().copied().map(AgentId).collect();
        let quarantine = Some(Quarantine {
            since: lease.fencing,
            agents,
        });
        let mut feed = SectorFeed::default();
        feed.apply(
            now,
            SectorNews {
                leases: vec![lease],
                quarantine,
                ..SectorNews::default()
            },
            0,
            |_| true,
        );
        feed
    }

    fn confirmed_at_start() -> ConfirmedFeed {
        let mut confirmed = ConfirmedFeed::new(ME);
        let honest = report(at(0), lease(0, 1), &[7]);
        assert!(
            !confirmed.accept(at(0), &honest, None),
            "the first state needs a witness too"
        );
        assert!(confirmed.accept(at(0), &honest, Some(&honest)));
        confirmed
    }

    proptest! {
        /// In each step, the liar is either the polled hub or the first witness.
        #[test]
        fn one_liar_neither_invents_nor_blocks_a_change(
            steps in prop::collection::vec(
                (any::<[bool; 2]>(), (0_u64..3, 0_u64..3, -9_i64..9, any::<u64>()), 0_u64..9),
                1..40,
            ),
        ) {
            let mut confirmed = confirmed_at_start();
            let mut real = 1;
            let mut committed = BTreeSet::from([(NodeId(1), Some(NodeId(2)))]);
            for (second, ([is_changed, is_liar_polled], lie, agent)) in (3_i64..).step_by(3).zip(steps) {
                real += u64::from(is_changed);
                committed.insert((NodeId(real), Some(NodeId(real + 1))));
                let now = at(second);
                let (lead, deputy, shift_s, index) = lie;
                let deputy = Some(NodeId(real + deputy));
                let fencing = FencingToken::new(1, index);
                let forged = Lease { deputy, fencing, ..lease(second + shift_s, real + lead - 1) };
                let honest = report(now, lease(second, real), &[7]);
                let liar = report(now, forged, &[agent]);
                let (polled, witness) = if is_liar_polled { (&liar, &honest) } else { (&honest, &liar) };
                confirmed.accept(now, polled, Some(witness));
                prop_assert!(confirmed.leases.iter().all(|it| committed.contains(&(it.lead, it.deputy))));
                prop_assert_eq!(&confirmed.quarantine.agents, &honest.quarantine.agents);
                if !is_liar_polled {
                    prop_assert!(confirmed.accept(now, &honest, Some(&honest)));
                    prop_assert_eq!(&confirmed.leases, &honest.leases);
                }
            }
        }
    }

    #[test]
    fn renewals_of_a_real_coordinator_need_no_witness() {
        let mut manager = LeaseManager::new();
        let mut table = LeaseTable::new();
        let mut confirmed = ConfirmedFeed::new(ME);
        manager.set_members(
            [(CLUSTER, [(NodeId(1), 1)].into())].into(),
            BTreeSet::new(),
            at(0),
        );
        let mut changes = Vec::new();
        for second in 0..100 {
            let now = at(second);
            manager.on_seen(NodeId(1), now);
            for grant in manager.decide(&table, now) {
                let granted = table
                    .grant(FencingToken::new(1, second.unsigned_abs() + 1), grant)
                    .unwrap();
                let polled = report(now, granted, &[]);
                if !confirmed.accept(now, &polled, None) {
                    changes.push(second);
                    confirmed.accept(now, &polled, Some(&polled));
                }
            }
            assert_eq!(confirmed.leases, table);
        }
        assert_eq!(changes, [0]);
    }

    #[test]
    fn lies_that_keep_the_lead_and_deputy_need_a_witness() {
        let renewal = lease(3, 1);
        for (what, second, forged, quarantined) in [
            (
                "ends early, so that the deputy acts",
                3,
                Lease {
                    until: at(2),
                    ..renewal
                },
                &[7][..],
            ),
            (
                "starts late, so that the cluster has no lead",
                3,
                Lease {
                    from: at(5),
                    ..renewal
                },
                &[7],
            ),
            (
                "lasts too long",
                3,
                Lease {
                    until: at(60),
                    ..renewal
                },
                &[7],
            ),
            (
                "has another term",
                3,
                Lease {
                    fencing: FencingToken::new(2, 9),
                    ..renewal
                },
                &[7],
            ),
            ("revives an expired lease", 7, lease(7, 1), &[7]),
            ("lifts a quarantine", 3, lease(0, 1), &[]),
        ] {
            let mut confirmed = confirmed_at_start();
            let polled = report(at(second), forged, quarantined);
            assert!(!confirmed.accept(at(second), &polled, None), "{what}");
            let believed = confirmed.applied_to(&polled);
            assert_eq!(believed.leases.get(CLUSTER), Some(&lease(0, 1)), "{what}");
            assert_eq!(believed.quarantine.agents, [AgentId(7)].into(), "{what}");
        }
    }

    #[test]
    fn next_hub_corrects_a_stale_lease_and_an_omitted_quarantine() {
        let mut confirmed = confirmed_at_start();
        let stale = Lease {
            fencing: FencingToken::new(1, u64::MAX),
            ..lease(3, 1)
        };
        assert!(confirmed.accept(at(3), &report(at(3), stale, &[7]), None));
        let honest = report(at(6), lease(6, 2), &[7, 8]);
        assert!(
            !confirmed.accept(at(6), &honest, None)
                && confirmed.accept(at(6), &honest, Some(&honest))
        );
        assert_eq!(confirmed.applied_to(&honest), honest);
        assert!(
            !confirmed.accept(at(6), &report(at(6), stale, &[7]), None),
            "the liar cannot go back"
        );
        assert_eq!(confirmed.applied_to(&honest), honest);
    }

    #[test]
    fn deputy_takes_over_only_with_a_confirmed_token() {
        let mut deputy = ConfirmedFeed {
            me: NodeId(2),
            ..confirmed_at_start()
        };
        let forged = report(
            at(3),
            Lease {
                fencing: FencingToken::new(1, u64::MAX),
                ..lease(0, 1)
            },
            &[7],
        );
        let behind = report(at(3), lease(0, 1), &[7]);
        let honest = report(at(3), lease(3, 1), &[7]);
        for witness in [None, Some(&behind), Some(&honest)] {
            assert!(!deputy.accept(at(3), &forged, witness));
            let (holder, tenure) = deputy.leases.holder(CLUSTER, at(7)).unwrap();
            assert_eq!(holder, NodeId(2));
            assert!(
                honest.leases.check(CLUSTER, holder, tenure, at(7)).is_err(),
                "the live lead must win"
            );
        }
        assert!(
            deputy.accept(at(3), &honest, Some(&honest)) && deputy.accept(at(3), &honest, None)
        );
        assert_eq!(deputy.leases, honest.leases);
    }

    #[test]
    fn stale_witness_cannot_confirm_a_quarantine() {
        let liar = report(at(6), lease(6, 1), &[]);
        let cut_off = report(at(6), lease(0, 1), &[]);
        for witness in [cut_off, SectorFeed::default()] {
            let mut confirmed = confirmed_at_start();
            assert!(!confirmed.accept(at(6), &liar, Some(&witness)));
            assert_eq!(confirmed.quarantine.agents, [AgentId(7)].into());
        }
    }

    #[test]
    fn sector_without_leases_can_confirm_a_quarantine() {
        let mut polled = report(at(0), lease(0, 1), &[7]);
        polled.leases = LeaseTable::new();
        assert!(ConfirmedFeed::new(ME).accept(at(0), &polled, Some(&polled)));
    }

    #[test]
    fn hub_that_is_one_renewal_behind_needs_no_witness() {
        let mut confirmed = confirmed_at_start();
        for granted in [3, 0] {
            assert!(confirmed.accept(at(3), &report(at(3), lease(granted, 1), &[7]), None));
            assert_eq!(confirmed.leases.get(CLUSTER), Some(&lease(3, 1)));
        }
    }

    #[test]
    fn lead_keeps_its_lease_without_a_witness_but_uses_only_confirmed_tokens() {
        let mut lead = ConfirmedFeed {
            me: NodeId(1),
            ..confirmed_at_start()
        };
        for second in [3, 6, 9] {
            let now = at(second);
            let forged = Lease {
                fencing: FencingToken::new(1, u64::MAX),
                ..lease(second, 1)
            };
            assert!(!lead.accept(now, &report(now, forged, &[7]), None));
            let (holder, tenure) = lead.leases.holder(CLUSTER, now).unwrap();
            let renewed = report(now, lease(second, 1), &[7]);
            let replaced = report(now, lease(second, 5), &[7]);
            assert_eq!(renewed.leases.check(CLUSTER, holder, tenure, now), Ok(()));
            assert!(
                replaced
                    .leases
                    .check(CLUSTER, holder, tenure, at(second + 7))
                    .is_err(),
                "the successor must win"
            );
        }
        let honest = report(at(12), lease(12, 1), &[7]);
        assert!(!lead.accept(at(12), &honest, None) && lead.accept(at(12), &honest, Some(&honest)));
        assert_eq!(lead.leases, honest.leases);
    }
}
