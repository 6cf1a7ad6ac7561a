//! Pipelines: sequences of gather events. Each stage's result is the payload of the next stage.

use mesh30k_api::events::GatherAnswer;
use mesh30k_arrival_core::event::{EventId, Pipeline, PipelineNext, QuestionKind, gathered_text};
use mesh30k_types::time::MeshTimeUs;
use serde::Serialize;

use super::OperationError;
use super::gather::{GatherSpec, gather};
use crate::clock::wall_us;
use crate::events::{self, EVENT_SLACK_US};
use crate::wallet::Wallet;

/// Parameters of one pipeline stage.
#[derive(Clone, Debug)]
pub struct StageSpec {
    /// The question to ask the agents. Its input is the previous stage's result.
    pub question: QuestionKind,
    /// The agents to ask and the share that must be ready.
    pub gather: GatherSpec,
}

/// Result of one pipeline stage.
#[derive(Clone, Debug, Serialize)]
pub struct StageRow {
    pub question: String,
    pub event: EventId,
    /// The initial forecast of this stage's T, made before the pipeline started, in microseconds of mesh time.
    pub first_forecast_us: i64,
    /// The updated forecast of this stage's T, made when the previous stage ended.
    pub forecast_us: i64,
    /// The actual T.
    pub at_us: i64,
    /// The gathered answers, which become the payload of the next stage.
    pub gathered: String,
    /// The stage's gather outcome and event report.
    pub judged: GatherAnswer,
}

/// Result of a pipeline.
#[derive(Clone, Debug, Serialize)]
pub struct PipelineResult {
    /// `done` or `stopped`. A pipeline stops early if too few agents are on time in a stage.
    pub state: String,
    /// The stages, in order.
    pub stages: Vec<StageRow>,
}

/// Runs the stages in sequence and calls `on_stage` after each one. If `continue_on_partial` is true, a partial result does
/// not stop the pipeline.
///
/// # Errors
/// Fails if a request fails or the node refuses a stage.
pub fn pipeline(
    wallet: &Wallet,
    orders: &[StageSpec],
    continue_on_partial: bool,
    on_stage: &dyn Fn(&StageRow),
) -> Result<PipelineResult, OperationError> {
    let mut needs_us = Vec::with_capacity(orders.len());
    let mut offset_us = 0;
    for order in orders {
        let plan = events::plan(wallet.client(), &order.gather.event)?;
        offset_us = plan.now_us.saturating_sub(wall_us());
        needs_us.push(plan.needs_us.saturating_add(EVENT_SLACK_US));
    }
    let now = || MeshTimeUs(wall_us().saturating_add(offset_us));
    let mut machine = Pipeline::new(now(), &needs_us)?;
    let first = machine.forecast();
    let mut stages: Vec<StageRow> = Vec::with_capacity(orders.len());
    let state = loop {
        let stage = match machine.next() {
            PipelineNext::Start(stage) => stage,
            PipelineNext::Stopped => break "stopped",
            PipelineNext::Done => break "done",
        };
        let Some(order) = orders.get(stage) else { break "done" };
        let at = |forecast: &[MeshTimeUs]| forecast.get(stage).map_or(0, |at| at.0);
        let forecast_us = at(&machine.forecast());
        let mut wanted = order.gather.clone();
        let before = stages.last().map(|row| row.gathered.as_str()).unwrap_or_default();
        wanted.event.payload = format!("{}\n{before}", order.question).into_bytes();
        let (started, judged) = gather(wallet, &wanted)?;
        machine.on_started(MeshTimeUs(started.at_us));
        machine.on_gathered(now(), continue_on_partial || judged.outcome == "SUCCESS");
        let report = &judged.report;
        let row = StageRow {
            question: order.question.to_string(),
            event: started.id,
            first_forecast_us: at(&first),
            forecast_us,
            at_us: started.at_us,
            gathered: gathered_text(report.enrolled, report.ready, &report.answers),
            judged,
        };
        on_stage(&row);
        stages.push(row);
    };
    Ok(PipelineResult { state: state.to_owned(), stages })
}
