//! Maps a regression to a draft proposal.

use std::collections::BTreeSet;

use mesh30k_ledger::features::governance::canary::{Canary, Metric};
use mesh30k_ledger::features::governance::{ParameterChange, ProposalKind};
use mesh30k_ledger::parameters::{Parameter, Parameters};
use mesh30k_ledger::types::{PERIOD_MS, SectorId};
use mesh30k_types::time::TimeUs;

use super::{DailyCounts, Regression};

/// The smallest suggested increase of the hold margin. A margin below it is removed instead of
/// halved.
const MARGIN_STEP_MS: u64 = 50;
/// The largest suggested hold margin. With more, cascades would count as scheduled and their
/// latency would be hidden.
const MAX_MARGIN_MS: u64 = 4_000;
/// The lowest suggested arrival probability, which is the objective for the arrival rate.
const MIN_ARRIVAL_PPM: u64 = 950_000;
/// Number of sectors in a drafted canary. With three, one sector cannot decide the result.
const CANARY_SECTORS: usize = 3;
const PPM: u64 = 1_000_000;

/// A regression, and the parameter change that may undo it.
#[derive(Clone, Debug, PartialEq)]
pub struct Suggestion {
    pub regression: Regression,
    pub change: ParameterChange,
    /// The draft: a canary, or a plain change if the mesh has only one sector.
    pub kind: ProposalKind,
}

impl DailyCounts {
    /// Drafts a proposal if a metric has worsened and a tunable parameter can still move in the
    /// helpful direction. `mesh_sectors` is the number of sectors in the mesh.
    ///
    /// Missed agents take precedence over latency, because the two need opposite changes.
    pub fn suggest(
        &self,
        now: TimeUs,
        parameters: &Parameters,
        mesh_sectors: usize,
    ) -> Option<Suggestion> {
        let regression = Metric::ALL
            .into_iter()
            .find_map(|metric| self.regression(metric, now))?;
        let change = remedy(regression.metric, parameters)?;

        // Only the measured sectors are known to have the problem. Another sector might meet the
        // bound without help.
        let count = CANARY_SECTORS.min(mesh_sectors.saturating_sub(1));
        let sectors: BTreeSet<SectorId> = self.sectors.iter().copied().take(count).collect();
        let kind = if sectors.is_empty() {
            ProposalKind::Parameter(vec![change])
        } else {
            // The change must recover half of the loss, over one daily cycle.
            let metric = regression.metric;
            let bound = regression.baseline.midpoint(regression.recent);
            ProposalKind::Canary(Canary {
                changes: vec![change],
                sectors,
                metric,
                bound,
                duration_ms: PERIOD_MS,
            })
        };

        Some(Suggestion {
            regression,
            change,
            kind,
        })
    }
}

/// Gives agents more time if they miss their target, and less if events are slow.
fn remedy(metric: Metric, parameters: &Parameters) -> Option<ParameterChange> {
    let margin_ms = parameters.get(Parameter::HoldMarginMs);
    let arrival_ppm = parameters.get(Parameter::ArrivalPpm);
    let margin = |value| ParameterChange {
        parameter: Parameter::HoldMarginMs,
        value,
    };

    match metric {
        Metric::ArrivalRate | Metric::QuorumRate => {
            let raised_ms = margin_ms
                .saturating_add(margin_ms.max(MARGIN_STEP_MS))
                .min(MAX_MARGIN_MS);
            (raised_ms > margin_ms).then_some(margin(raised_ms))
        }
        Metric::CascadeLatency if margin_ms > MARGIN_STEP_MS => Some(margin(margin_ms / 2)),
        Metric::CascadeLatency if margin_ms > 0 => Some(margin(0)),
        Metric::CascadeLatency => {
            // Doubles the accepted share of late agents.
            let value = arrival_ppm
                .saturating_sub(PPM.saturating_sub(arrival_ppm))
                .max(MIN_ARRIVAL_PPM);
            (value < arrival_ppm).then_some(ParameterChange {
                parameter: Parameter::ArrivalPpm,
                value,
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::sli::{Counts, Share};

    const DAY_US: i64 = 86_400_000_000;

    /// Suggests a change after 14 ordinary days and then days with the given arrival rates, in
    /// thousandths.
    fn suggest(recent: &[u64], idle_days: i64, mesh_sectors: usize) -> Option<Suggestion> {
        let rates = (0..14)
            .map(|day| 989 + day % 3)
            .chain(recent.iter().copied());
        let counts = |rate: u64| Counts {
            arrival: Share::new(rate * 100, 100_000_u64),
            ..Counts::default()
        };
        let days = (0..)
            .map(|day| TimeUs(day * DAY_US))
            .zip(rates.map(counts))
            .collect();
        let daily = DailyCounts {
            sectors: (2..6).map(SectorId).collect(),
            days,
        };
        let today = 14 + i64::try_from(recent.len()).unwrap() + idle_days;
        daily.suggest(
            TimeUs(today * DAY_US + 1),
            &Parameters::default(),
            mesh_sectors,
        )
    }

    #[test]
    fn lasting_regression_drafts_canary_that_must_recover_half() {
        let changes = vec![ParameterChange {
            parameter: Parameter::HoldMarginMs,
            value: 50,
        }];
        let sectors = [2, 3, 4].map(SectorId).into();
        let metric = Metric::ArrivalRate;
        let canary = Canary {
            changes: changes.clone(),
            sectors,
            metric,
            bound: 970_000,
            duration_ms: PERIOD_MS,
        };
        assert_eq!(
            suggest(&[950; 3], 0, 6).unwrap().kind,
            ProposalKind::Canary(canary)
        );
        assert_eq!(
            suggest(&[950; 7], 0, 1).unwrap().kind,
            ProposalKind::Parameter(changes)
        );
    }

    #[test]
    fn brief_small_ended_or_stale_change_suggests_nothing() {
        for recent in [
            &[990, 100, 100][..],
            &[987; 5],
            &[950, 950, 950, 990],
            &[1_000; 5],
        ] {
            assert_eq!(suggest(recent, 0, 6), None, "{recent:?}");
        }
        assert_eq!(suggest(&[950; 3], 3, 6), None);
    }

    proptest! {
        #[test]
        fn remedy_is_a_legal_change_of_a_tunable_parameter(
            margin_ms in prop_oneof![0..100_u64, 0..=60_000_u64, Just(0)],
            arrival_ppm in 500_000..=999_999_u64,
        ) {
            let values = [(Parameter::HoldMarginMs, margin_ms), (Parameter::ArrivalPpm, arrival_ppm)];
            let now = Parameters::defaults_with(values);
            for ParameterChange { parameter, value } in Metric::ALL.iter().filter_map(|metric| remedy(*metric, &now)) {
                prop_assert!(parameter.is_tunable() && parameter.allows(value) && value != now.get(parameter));
            }
        }
    }
}
