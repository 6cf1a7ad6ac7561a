//! Prediction accuracy in the demo's cascades. Accuracy is shown separately for message arrival
//! times and work durations, because the demo's work durations are random.

use anyhow::Result;
use mesh30k_api::events::PredictionCounts;
use mesh30k_api::routes;
use mesh30k_terminal::percent;

use super::DemoContext;

/// Prints the prediction accuracy over all of the operator's events.
pub(super) fn show(stage: &DemoContext<'_>) -> Result<()> {
    let reports = stage.operator.client().call(routes::EVENTS)?;
    let sum = |count: fn(&PredictionCounts) -> u64| {
        reports
            .iter()
            .map(|report| count(&report.predictions))
            .sum::<u64>()
    };

    let measured = sum(|counts| counts.measured);
    stage.details.text(&format!(
        "Predicted within 50 ms: {} of message arrival times, and {} of work durations. The demo \
         picks work durations at random, so only arrival times count towards the service-level \
         objective.",
        percent(sum(|counts| counts.arrival_within_50ms), measured),
        percent(sum(|counts| counts.work_within_50ms), measured)
    ));
    Ok(())
}
