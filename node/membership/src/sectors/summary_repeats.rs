//! Thins out the unchanged summaries of a large private mesh, whose coordinator sends each one to
//! every member.
//!
//! A coordinator counts as silent after two and a half periods, so it may leave out one summary, but
//! not two in a row.

use mesh30k_membership_core::health::SectorHealth;
use mesh30k_membership_core::registry::SectorSummary;

/// Remembers the last published summary until one has been left out.
#[derive(Debug, Default)]
pub(super) struct SummaryRepeats {
    last: Option<(u64, SectorSummary, Option<SectorHealth>)>,
}

impl SummaryRepeats {
    /// Returns whether the coordinator of `term` may leave out this summary.
    pub(super) fn skips(
        &mut self,
        term: u64,
        summary: &SectorSummary,
        health: Option<&SectorHealth>,
    ) -> bool {
        // The position and the time advance in every summary.
        let content = SectorSummary {
            version: Default::default(),
            at: Default::default(),
            ..summary.clone()
        };
        let next = (term, content, health.cloned());

        if self.last.take().is_some_and(|last| last == next) {
            return true;
        }
        self.last = Some(next);
        false
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::NodeId;
    use mesh30k_membership_core::fencing::FencingToken;

    use super::*;

    #[test]
    fn only_every_second_unchanged_summary_is_left_out() {
        let healthy = SectorHealth::default();
        let mut failed = healthy.clone();
        failed.down.insert(NodeId(7));
        let summaries = [
            (1, &healthy, false),
            (1, &healthy, true),
            (1, &healthy, false),
            (1, &failed, false),
            (2, &failed, false),
            (2, &failed, true),
        ];

        let mut repeats = SummaryRepeats::default();
        for (index, (term, health, is_skipped)) in (0..).zip(summaries) {
            let summary = SectorSummary {
                version: FencingToken::new(term, index),
                ..SectorSummary::default()
            };
            assert_eq!(repeats.skips(term, &summary, Some(health)), is_skipped);
        }
    }
}
