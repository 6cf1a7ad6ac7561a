//! Machine-readable results of the demo, as raw counts.

use serde::Serialize;

use crate::demo::cascades::Cascade;
use crate::demo::closing::Closing;
use crate::demo::flood::Flood;
use crate::demo::freeze::FreezeDrill;
use crate::demo::programs::ProgramRun;
use crate::demo::task::TaskRun;
use crate::demo::vote::VoteRun;

/// The object that `--json` prints on the last line. A step that failed before producing a result
/// is null.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// Time from the start of the first process until the mesh was ready, in milliseconds.
    pub ready_ms: u64,
    /// Number of node processes.
    pub nodes: u32,
    /// Total number of emulated agents.
    pub agents: u32,
    /// Number of sectors.
    pub sectors: usize,
    pub validators: u32,
    /// Description of how agent delays are generated.
    pub replay: String,
    /// The cascades of the emulated agents, in the order they ran.
    pub cascades: Vec<Cascade>,
    pub task: Option<TaskRun>,
    pub flood: Option<Flood>,
    pub vote: Option<VoteRun>,
    pub freeze: Option<FreezeDrill>,
    pub programs: Option<ProgramRun>,
    /// Highest final block height reported by any node.
    pub final_height: Option<u64>,
    /// Highest peak resident memory of any node, in KiB.
    pub peak_rss_kib_max: Option<u64>,
    /// Failed checks, as `step: reason`; empty if all passed.
    pub failures: Vec<String>,
}

impl Report {
    /// Adds the results of the final step.
    pub fn close(&mut self, closing: &Closing) {
        self.final_height = Some(closing.final_height);
        self.peak_rss_kib_max = closing.peak_rss_kib_max;
    }

    /// Records the failed checks of a step.
    pub fn fail(&mut self, step: &str, reasons: &[String]) {
        self.failures
            .extend(reasons.iter().map(|reason| format!("{step}: {reason}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::cascades::Score;

    #[test]
    fn json_has_all_documented_fields() {
        let report = Report {
            cascades: vec![Cascade::new(Score::default(), 0, 0, 0)],
            task: Some(TaskRun::default()),
            vote: Some(VoteRun::default()),
            freeze: Some(FreezeDrill::default()),
            programs: Some(ProgramRun::default()),
            ..Report::default()
        };
        let object = serde_json::to_value(&report).unwrap();
        let promised = [
            "/ready_ms",
            "/nodes",
            "/agents",
            "/sectors",
            "/validators",
            "/cascades/0/enrolled",
            "/cascades/0/within_5ms",
            "/cascades/0/within_10ms",
            "/cascades/0/within_50ms",
            "/cascades/0/median_abs_us",
            "/cascades/0/conflicts",
            "/cascades/0/transit",
            "/task/price_uftns",
            "/task/carbon_ug",
            "/task/receipts_verified",
            "/task/is_correct",
            "/task/liar",
            "/vote/executed",
            "/freeze/paused_ms",
            "/programs/events",
            "/final_height",
            "/peak_rss_kib_max",
        ];
        for pointer in promised {
            assert!(
                object.pointer(pointer).is_some(),
                "{pointer} is missing in {object}"
            );
        }
    }

    #[test]
    fn failure_names_its_step() {
        let mut report = Report::default();
        report.fail("vote", &["not executed".to_owned()]);
        assert_eq!(report.failures, ["vote: not executed"]);
    }
}
