//! Health bulletins: a hub's view of mesh health, in the bounded form that ordinary nodes receive.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, Scope, SectorId};
use mesh30k_types::time::TimeUs;

use super::{BreakerOverrides, BreakerState, BreakerStatus, HealthRules, HealthView, Mode};
use crate::conflict::ConflictCounts;

/// Maximum number of hosts, and of agents, in a bulletin.
const LISTED_MAX: usize = 128;
/// Maximum number of breakers, and of silent sectors, in a bulletin.
const SCOPES_MAX: usize = 1_024;
/// Rate limit for bulletin changes that do not affect the mode, a breaker or a silent sector. Such
/// a change is delayed by this much for each byte above `SMALL_BYTES`, and so costs about 20 bytes
/// per second in a mesh of any size.
const DELAY_PER_BYTE_US: i64 = 50_000;
const SMALL_BYTES: usize = 256;

/// A hub's view of mesh health. Operators' commands are not included, because nodes exchange them
/// with signatures.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HealthBulletin {
    mode: Option<Mode>,
    breakers: BTreeMap<Scope, BreakerStatus>,
    silent: BTreeSet<SectorId>,
    counted: u32,
    active: u32,
    down: BTreeSet<NodeId>,
    slow: BTreeSet<(SectorId, AgentId)>,
    /// The total conflict counts of all sectors.
    pub conflicts: ConflictCounts,
    /// The hub's [`BreakerOverrides::digest`].
    pub orders: Option<Hash>,
    /// The term of each sector's coordinator. Empty in a large mesh.
    pub terms: BTreeMap<SectorId, u64>,
}

impl HealthBulletin {
    /// Summarises a hub's view. The public fields are left empty.
    pub fn of(view: &HealthView) -> Self {
        let mut breakers = Vec::from_iter(view.breakers.clone());

        // Put the closed breakers last, so that the limit drops them first.
        breakers.sort_by_key(|(_, status)| status.state() == BreakerState::Closed);
        let slow = view
            .slow
            .iter()
            .flat_map(|(sector, agents)| agents.iter().map(|agent| (*sector, *agent)));

        Self {
            mode: view.mode,
            breakers: breakers.into_iter().take(SCOPES_MAX).collect(),
            silent: view.silent.iter().copied().take(SCOPES_MAX).collect(),
            counted: view.counted,
            active: view.active,
            down: view.down.iter().copied().take(LISTED_MAX).collect(),
            slow: slow.take(LISTED_MAX).collect(),
            ..Self::default()
        }
    }

    /// Returns whether the lists are within the limits that an honest hub observes.
    pub fn is_bounded(&self) -> bool {
        self.down.len().max(self.slow.len()) <= LISTED_MAX
            && self
                .breakers
                .len()
                .max(self.silent.len())
                .max(self.terms.len())
                <= SCOPES_MAX
    }

    /// Returns the hash that a node sends to say which bulletin it already has.
    pub fn hash(&self) -> Hash {
        Hash::of(&encode(self))
    }

    /// Returns whether this bulletin should replace `last`, which was published `age_us` ago.
    pub fn replaces(&self, last: &Self, age_us: i64) -> bool {
        let bytes =
            i64::try_from(encode(self).len().saturating_sub(SMALL_BYTES)).unwrap_or(i64::MAX);
        !self.restricts_like(last)
            || (self.orders, &self.terms) != (last.orders, &last.terms)
            || self != last && !(0..bytes.saturating_mul(DELAY_PER_BYTE_US)).contains(&age_us)
    }

    /// Returns whether both have the same mode, breaker states and silent sectors.
    pub fn restricts_like(&self, other: &Self) -> bool {
        let mut scopes = self.breakers.keys().chain(other.breakers.keys());
        (self.mode, &self.silent) == (other.mode, &other.silent)
            && scopes.all(|scope| self.state(*scope) == other.state(*scope))
    }

    /// Returns this bulletin updated by the current `reports` of different hubs.
    ///
    /// The mode, each breaker and each silent sector change only if at least `quorum` reports
    /// agree. The other fields are informational, and come from the first report with the resulting
    /// mode.
    #[must_use]
    pub fn updated(&self, reports: &[&Self], quorum: usize) -> Self {
        let mode = vote(self, reports, quorum, |report| report.mode).mode;
        let all = || reports.iter().copied().chain([self]);

        let scopes: BTreeSet<Scope> = all()
            .flat_map(|report| report.breakers.keys().copied())
            .collect();
        let breaker = |scope| {
            Some((
                scope,
                *vote(self, reports, quorum, |report| report.state(scope))
                    .breakers
                    .get(&scope)?,
            ))
        };

        let mut silent: BTreeSet<SectorId> = all()
            .flat_map(|report| report.silent.iter().copied())
            .collect();
        silent.retain(|sector| {
            vote(self, reports, quorum, |report| {
                report.silent.contains(sector)
            })
            .silent
            .contains(sector)
        });

        let details = all()
            .find(|report| report.mode == mode)
            .unwrap_or(self)
            .clone();
        Self {
            mode,
            breakers: scopes.into_iter().filter_map(breaker).collect(),
            silent,
            ..details
        }
    }

    /// Returns an ordinary node's health view.
    pub fn view(&self, now: TimeUs, rules: &HealthRules, orders: &BreakerOverrides) -> HealthView {
        let mut slow: BTreeMap<SectorId, BTreeSet<AgentId>> = BTreeMap::new();
        for (sector, agent) in &self.slow {
            slow.entry(*sector).or_default().insert(*agent);
        }
        HealthView {
            mode: self.mode,
            counted: self.counted,
            active: self.active,
            breakers: self.breakers.clone(),
            manual_overrides: orders.open(now),
            silent: self.silent.clone(),
            down: self.down.clone(),
            slow,
            has_second_operator: rules.has_second_operator,
        }
    }

    fn state(&self, scope: Scope) -> BreakerState {
        self.breakers
            .get(&scope)
            .map_or(BreakerState::Closed, BreakerStatus::state)
    }
}

/// Returns the first report whose `value` at least `quorum` reports share, or else `current`.
fn vote<'a, T: PartialEq>(
    current: &'a HealthBulletin,
    reports: &[&'a HealthBulletin],
    quorum: usize,
    value: impl Fn(&HealthBulletin) -> T,
) -> &'a HealthBulletin {
    let is_shared = |one: &&HealthBulletin| {
        reports
            .iter()
            .filter(|other| value(other) == value(one))
            .count()
            >= quorum
    };
    reports.iter().copied().find(is_shared).unwrap_or(current)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::BreakerCause;
    use super::*;

    fn any_bulletin() -> impl Strategy<Value = HealthBulletin> {
        let mode = prop::option::of(prop::sample::select(vec![Mode::Full, Mode::Emergency]));
        let causes = vec![
            BreakerCause::Cascade,
            BreakerCause::ProbePassed,
            BreakerCause::Reset,
        ];
        let status = prop::sample::select(causes).prop_map(|cause| BreakerStatus {
            cause,
            since: TimeUs(0),
        });
        let sector = || (0_u32..4).prop_map(SectorId);
        let breakers = prop::collection::btree_map(sector().prop_map(Scope::Sector), status, 0..3);
        (mode, breakers, prop::collection::btree_set(sector(), 0..3)).prop_map(
            |(mode, breakers, silent)| HealthBulletin {
                mode,
                breakers,
                silent,
                ..HealthBulletin::default()
            },
        )
    }

    proptest! {
        #[test]
        fn one_hub_cannot_impose_or_hide_a_restriction(
            old in any_bulletin(),
            truth in any_bulletin(),
            lie in any_bulletin(),
        ) {
            prop_assert!(old.updated(&[&lie], 2).restricts_like(&old));
            prop_assert!(old.updated(&[&lie, &old], 2).restricts_like(&old));
            prop_assert!(old.updated(&[&lie, &truth, &truth], 2).restricts_like(&truth));
        }
    }

    #[test]
    fn large_bulletin_is_bounded_and_delayed_unless_it_restricts() {
        let view = HealthView {
            down: (0..30_000).map(NodeId).collect(),
            ..HealthView::default()
        };
        let last = HealthBulletin::of(&view);
        assert!(last.is_bounded() && encode(&last).len() < 1_200);
        let recounted = HealthBulletin {
            active: 1,
            ..last.clone()
        };
        assert!(!recounted.replaces(&last, 30_000_000) && recounted.replaces(&last, 60_000_000));
        assert!(
            HealthBulletin {
                mode: Some(Mode::Emergency),
                ..last.clone()
            }
            .replaces(&last, 0)
        );
        assert!(!last.replaces(&last, i64::MAX));
    }
}
