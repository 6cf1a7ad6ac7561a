//! Counts recent complaints per accused validator, across Raft terms.

use std::collections::BTreeMap;

use mesh30k_consensus::finality::TrackerConfig;
use mesh30k_consensus::finality::complaint::{Complaint, SignedComplaint, complaints_needed};
use mesh30k_ledger::types::{NodeId, TimeMs};

use crate::block_time::MAX_ORDER_AHEAD_MS;
use crate::censorship_detector::CHECK_INTERVAL_MS;

/// Time to live of a complaint, in ms. Complaints are repeated at every check, so this tolerates
/// two lost messages.
const COMPLAINT_MS: u64 = 3 * CHECK_INTERVAL_MS;

/// The live complaints: at most one per accused and accuser.
#[derive(Clone, Debug, Default)]
pub(crate) struct ComplaintTally {
    /// Maps each accused to its accusers' complaints and their arrival times.
    live: BTreeMap<NodeId, BTreeMap<NodeId, (TimeMs, SignedComplaint)>>,
    /// When the complaints about each validator last reached the threshold for a suspension.
    upheld_at: BTreeMap<NodeId, TimeMs>,
}

impl ComplaintTally {
    /// Records a complaint that `from` has sent, if it is valid.
    ///
    /// Ignores a complaint from a validator whose clock is wrong, because it sees every block as
    /// mistimed. Also ignores complaints that were in flight when the accused was suspended.
    pub(crate) fn add(
        &mut self,
        now: TimeMs,
        from: NodeId,
        signed: SignedComplaint,
        config: &TrackerConfig,
    ) {
        let Complaint {
            epoch,
            accuser,
            accused,
            time,
            ..
        } = signed.complaint;
        let is_timely = time.0.abs_diff(now.0) <= MAX_ORDER_AHEAD_MS
            && !self.is_upheld(now, accused, COMPLAINT_MS);
        if is_timely
            && (epoch, accuser) == (config.epoch, from)
            && signed.is_valid(&config.validators, &config.context)
        {
            self.live
                .entry(accused)
                .or_default()
                .insert(accuser, (now, signed));
        }
    }

    /// Removes and returns the complaints about each validator that has enough of them.
    pub(crate) fn take_upheld(
        &mut self,
        now: TimeMs,
        validators: usize,
    ) -> Vec<Vec<SignedComplaint>> {
        let mut upheld = Vec::new();
        for (accused, complaints) in &mut self.live {
            complaints.retain(|_, (at, _)| at.0.abs_diff(now.0) < COMPLAINT_MS);
            if complaints.len() >= complaints_needed(validators) {
                self.upheld_at.insert(*accused, now);
                upheld.push(
                    std::mem::take(complaints)
                        .into_values()
                        .map(|(_, signed)| signed)
                        .collect(),
                );
            }
        }
        upheld
    }

    /// Returns the validators that have a live complaint about `accused`.
    pub(crate) fn accusers(&self, now: TimeMs, accused: NodeId) -> Vec<NodeId> {
        let complaints = self.live.get(&accused).into_iter().flatten();
        complaints
            .filter(|(_, (at, _))| at.0.abs_diff(now.0) < COMPLAINT_MS)
            .map(|(accuser, _)| *accuser)
            .collect()
    }

    /// Returns whether complaints about `accused` were upheld less than `within_ms` ago.
    pub(crate) fn is_upheld(&self, now: TimeMs, accused: NodeId, within_ms: u64) -> bool {
        self.upheld_at
            .get(&accused)
            .is_some_and(|at| at.0.abs_diff(now.0) < within_ms)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_consensus::finality::Evidence;
    use mesh30k_consensus::raft::OffenceKind;
    use mesh30k_ledger::finality::{Validator, ValidatorSet};
    use mesh30k_ledger::keys::SecretKey;
    use mesh30k_ledger::signing::ChainContext;
    use mesh30k_ledger::types::{AccountId, ChainId, Epoch, Hash, Height, Round};
    use proptest::prelude::*;

    use super::*;

    const ACCUSED: NodeId = NodeId(1);

    fn key(node: u8) -> SecretKey {
        SecretKey::from_seed([node; 32])
    }

    fn config(validators: u8) -> TrackerConfig {
        let seat = |n: u8| Validator {
            node: NodeId(n.into()),
            key: key(n).public(),
            account: AccountId([n; 20]),
        };
        let context = ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis: Hash::ZERO,
        };
        let validators = ValidatorSet((1..=validators).map(seat).collect());
        TrackerConfig {
            context,
            validators,
            epoch: Epoch(0),
            round: Round(0),
            own: None,
        }
    }

    /// Delivers a complaint whose term differs from that of all others.
    fn complain(
        tally: &mut ComplaintTally,
        config: &TrackerConfig,
        now: TimeMs,
        node: u8,
        time: TimeMs,
    ) {
        let accuser = NodeId(node.into());
        let kind = OffenceKind::Stalled;
        let height = Height(1);
        let term = now.0 + accuser.0;
        let complaint = Complaint {
            epoch: Epoch(0),
            accuser,
            accused: ACCUSED,
            kind,
            count: 1,
            term,
            height,
            time,
        };
        tally.add(
            now,
            accuser,
            complaint.sign(&config.context, &key(node)),
            config,
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Complaints by the accused, by non-validators and from a wrong clock do not count.
        #[test]
        fn concurrent_majority_of_other_validators_is_evidence(
            validators in 2_u8..8,
            sent in prop::collection::vec((0_u8..9, prop::bool::weighted(0.8)), 1..20),
        ) {
            let mut tally = ComplaintTally::default();
            let config = config(validators);
            let mut last = BTreeMap::new();
            for (second, (node, is_on_time)) in (100_u64..).zip(sent) {
                let now = TimeMs(second * 1_000);
                complain(&mut tally, &config, now, node, if is_on_time { now } else { now.plus_ms(11_000) });
                if is_on_time && (2..=validators).contains(&node) {
                    last.insert(node, second);
                }
                let live = last.values().filter(|at| second - **at < 3).count();
                let upheld = tally.take_upheld(now, validators.into()).pop();
                prop_assert_eq!(upheld.is_some(), live * 2 > usize::from(validators) - 1 && live > 1);
                if let Some(complaints) = upheld {
                    let finding = Evidence::Complaints { complaints }.verify(&config.validators, &config.context);
                    prop_assert_eq!(finding.unwrap().culprits, [ACCUSED]);
                    break;
                }
            }
        }
    }

    #[test]
    fn byzantine_minority_can_neither_suspend_nor_protect_validator() {
        for validators in 4_u8..22 {
            let config = config(validators);
            let liars = validators.div_ceil(3) - 1;
            let now = TimeMs(0);
            let is_upheld = |accusers: u8| {
                let mut tally = ComplaintTally::default();
                for node in 2..2 + accusers {
                    complain(&mut tally, &config, now, node, now);
                }
                !tally.take_upheld(now, validators.into()).is_empty()
            };
            assert!(
                !is_upheld(liars) && is_upheld(validators - liars),
                "{validators}"
            );
        }
    }
}
