//! Aggregation of many runs into one receipt, so that the ledger verifies and stores only one.

use mesh30k_ledger::features::escrow::{MAX_RECEIPT_RUNS, ModelCalls, TaskReport};
use mesh30k_ledger::types::Hash;

/// Aggregates `reports` into one report. The sum of a single report is that report.
///
/// Returns `None` unless there are 1 to [`MAX_RECEIPT_RUNS`] reports of single runs, which have the
/// same task, module and agent, and whose sums do not overflow. Reports for a model's tokens cannot
/// be aggregated.
pub fn sum_reports(reports: &[TaskReport]) -> Option<TaskReport> {
    let (first, others) = reports.split_first()?;
    if reports.len() > MAX_RECEIPT_RUNS as usize || !reports.iter().all(is_single_run) {
        return None;
    }
    others.iter().try_fold(*first, |sum, next| add(&sum, next))
}

/// Returns whether a report is for a model's tokens. It names no job, like a sum, but has one run.
///
/// A host credits such a payment to a model's tab, and any other to its runs, so that none counts
/// twice.
pub fn is_for_tokens(report: &TaskReport) -> bool {
    report.runs == 1 && report.input == Hash::ZERO
}

fn is_single_run(report: &TaskReport) -> bool {
    report.runs == 1 && !is_for_tokens(report)
}

fn add(sum: &TaskReport, next: &TaskReport) -> Option<TaskReport> {
    let is_alike = (next.task, next.part, next.module) == (sum.task, sum.part, sum.module)
        && (next.host, next.agent) == (sum.host, sum.agent);
    if !is_alike {
        return None;
    }

    // A receipt names one listing. As on a model's tab, that of the last answer counts.
    let model = match (sum.model, next.model) {
        (Some(earlier), Some(last)) => Some(ModelCalls {
            calls: earlier.calls.checked_add(last.calls)?,
            ..last
        }),
        (earlier, last) => last.or(earlier),
    };

    Some(TaskReport {
        model,
        runs: sum.runs.checked_add(1)?,
        // An aggregate has no input or output hash, so no fraud proof can refer to it.
        input: Hash::ZERO,
        output: Hash::ZERO,
        exit_code: 0,
        fuel: sum.fuel.checked_add(next.fuel)?,
        tokens: sum.tokens.checked_add(next.tokens)?,
        price: sum.price.checked_add(next.price)?,
        wall_us: sum.wall_us.checked_add(next.wall_us)?,
        peak_memory_bytes: sum.peak_memory_bytes.max(next.peak_memory_bytes),
        energy_mj: sum.energy_mj.checked_add(next.energy_mj)?,
        // The least accurate method, and the highest reading.
        energy_method: sum.energy_method.max(next.energy_method),
        intensity_mg_per_kwh: sum.intensity_mg_per_kwh.max(next.intensity_mg_per_kwh),
        ..*sum
    })
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{AgentId, Uftns};

    use super::*;
    use crate::simulated_ledger::receipt;

    #[test]
    fn sum_states_the_totals_and_names_no_job() {
        let one = receipt().report;
        assert_eq!(sum_reports(&[one]), Some(one));

        let sum = sum_reports(&[one; 3]).unwrap();
        assert_eq!((sum.runs, sum.fuel, sum.price), (3, 3, Uftns(21)));
        assert_eq!(sum.input, Hash::ZERO);
    }

    #[test]
    fn sum_counts_the_calls_of_a_listed_model() {
        let listing = Hash([7; 32]);
        let model = |calls| Some(ModelCalls { listing, calls });
        let one = TaskReport {
            model: model(1),
            ..receipt().report
        };
        assert_eq!(sum_reports(&[one; 3]).unwrap().model, model(3));
    }

    #[test]
    fn only_single_runs_of_one_task_and_agent_are_summed() {
        let one = receipt().report;
        let strangers = [
            TaskReport { runs: 2, ..one },
            TaskReport {
                input: Hash::ZERO,
                ..one
            },
            TaskReport {
                task: Hash([1; 32]),
                ..one
            },
            TaskReport {
                agent: AgentId(9),
                ..one
            },
            TaskReport {
                price: Uftns(u64::MAX),
                ..one
            },
        ];
        for stranger in strangers {
            assert_eq!(sum_reports(&[one, stranger]), None);
            assert_eq!(sum_reports(&[stranger, one]), None);
        }
        assert_eq!(sum_reports(&[]), None);
        assert_eq!(sum_reports(&vec![one; MAX_RECEIPT_RUNS as usize + 1]), None);
    }
}
