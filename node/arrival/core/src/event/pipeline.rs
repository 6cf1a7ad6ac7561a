//! Pipelines: sequences of events in which each stage's result is the next stage's input. Each target time is predicted
//! from the previous one.

use std::fmt::Write as _;

use mesh30k_types::time::MeshTimeUs;
use thiserror::Error;

/// Maximum number of stages in a pipeline.
pub const MAX_STAGES: usize = 16;
/// Initial estimate of the delay between a stage's target time and its result. It covers 300 ms for hosts to send their
/// answers, plus aggregation at two tree levels.
pub const FIRST_GATHER_US: i64 = 600_000;
/// Cap on the estimated delay between a stage's target time and its result. A longer delay is an outlier and does not
/// predict the next stage.
const MAX_GATHER_US: i64 = 60_000_000;

/// Error returned for an invalid pipeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum PipelineError {
    /// Too few or too many stages.
    #[error("a pipeline has 1 to {MAX_STAGES} stages, not {0}")]
    Stages(usize),
}

/// The next action in a pipeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PipelineNext {
    /// Start the stage with this zero-based index.
    Start(usize),
    /// A stage's result was insufficient, so the pipeline stopped.
    Stopped,
    /// All stages are complete.
    Done,
}

#[derive(Clone, Copy, Debug)]
struct Stage {
    /// The planned lead time of the stage.
    needs_us: i64,
    target: Option<MeshTimeUs>,
}

/// Sans-IO state machine for a pipeline. The caller starts the events and reports their results.
#[derive(Clone, Debug)]
pub struct Pipeline {
    stages: Vec<Stage>,
    done: usize,
    stopped: bool,
    begun: MeshTimeUs,
    /// Delay between the previous stage's target time and its result.
    gather_us: i64,
}

impl Pipeline {
    /// Creates a pipeline that starts at `now`. `needs_us` holds the lead time of each stage.
    ///
    /// # Errors
    /// Returns a [`PipelineError`] if there are no stages or too many.
    pub fn new(now: MeshTimeUs, needs_us: &[i64]) -> Result<Self, PipelineError> {
        if needs_us.is_empty() || needs_us.len() > MAX_STAGES {
            return Err(PipelineError::Stages(needs_us.len()));
        }
        let stages = needs_us.iter().map(|needs| Stage { needs_us: (*needs).max(0), target: None }).collect();
        Ok(Self { stages, done: 0, stopped: false, begun: now, gather_us: FIRST_GATHER_US })
    }

    /// Returns the target time of every stage.
    ///
    /// For a stage that has not started, the time is a forecast. It is the sum of the previous target time, the delay
    /// until the previous result, and this stage's lead time.
    #[must_use]
    pub fn forecast(&self) -> Vec<MeshTimeUs> {
        let mut ready = self.begun;
        let mut forecast = Vec::with_capacity(self.stages.len());
        for stage in &self.stages {
            let target = stage.target.unwrap_or_else(|| ready.plus_us(stage.needs_us));
            ready = target.plus_us(self.gather_us);
            forecast.push(target);
        }
        forecast
    }

    /// Returns the next action.
    #[must_use]
    pub fn next(&self) -> PipelineNext {
        match self.stages.get(self.done) {
            _ if self.stopped => PipelineNext::Stopped,
            Some(_) => PipelineNext::Start(self.done),
            None => PipelineNext::Done,
        }
    }

    /// Records the target time with which the current stage was started.
    pub fn on_started(&mut self, target: MeshTimeUs) {
        if let Some(stage) = self.stages.get_mut(self.done) {
            stage.target = Some(target);
        }
    }

    /// Records that the current stage's result has arrived. If `suffices` is `false`, the pipeline stops.
    pub fn on_gathered(&mut self, now: MeshTimeUs, suffices: bool) -> PipelineNext {
        let target = self.stages.get(self.done).and_then(|stage| stage.target);
        if let Some(target) = target {
            self.gather_us = now.since_us(target).clamp(0, MAX_GATHER_US);
            self.done = self.done.saturating_add(1);
            self.stopped = !suffices;
        }
        self.next()
    }
}

/// Formats a stage's result as input for the next stage: a line with the ready and enrolled counts, then one line per
/// answer.
#[must_use]
pub fn gathered_text(enrolled: u64, ready: u64, answers: &[(String, u64)]) -> String {
    let mut text = format!("{ready} of {enrolled} ready\n");
    for (answer, count) in answers {
        // Writing to a string cannot fail. Replace line breaks to keep each answer on one line.
        let _ = writeln!(text, "{count}\t{}", answer.replace(['\n', '\r'], " "));
    }
    text
}
