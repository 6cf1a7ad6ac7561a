//! `mesh30k event pipeline`: runs gather events in sequence, passing each result to the next stage.

use std::str::FromStr;

use anyhow::Result;
use clap::Args;
use mesh30k_arrival_core::event::{MAX_STAGES, QuestionKind};
use mesh30k_client::operations::{self, GatherSpec, StageRow, StageSpec};
use mesh30k_ledger::types::{AgentClass, SectorId};

use super::gather::{GatherCriteria, sentence, verdict};
use super::parse_question;
use crate::output::{json, line};
use crate::session::{OPERATOR_KEY, Session};

/// Arguments of `mesh30k event pipeline`.
#[derive(Args)]
pub(crate) struct PipelineArgs {
    /// Stages, each written as QUESTION or CLASSES:QUESTION. A question is context_hash, class, state, or digest (a
    /// hash of the previous stage's result).
    #[arg(required = true, num_args = 1..=MAX_STAGES, value_name = "STAGE")]
    stages: Vec<Stage>,
    #[command(flatten)]
    criteria: GatherCriteria,
    /// Continue after a stage that only partially succeeded.
    #[arg(long)]
    continue_on_partial: bool,
    /// Include only this sector.
    #[arg(long)]
    sector: Option<SectorId>,
    /// Priority from 0 (background) to 3 (urgent); a degraded mesh refuses low priorities.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=3))]
    priority: u8,
    /// Operator key to sign with; in a private mesh, the default is the key `node`.
    #[arg(long, default_value = OPERATOR_KEY)]
    key: String,
}

/// A stage as given on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Stage {
    classes: Vec<AgentClass>,
    question: QuestionKind,
}

impl FromStr for Stage {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (classes, question) = text.split_once(':').unwrap_or(("", text));
        let classes: Result<Vec<AgentClass>, _> =
            classes.split(',').filter(|class| !class.is_empty()).map(str::parse).collect();
        let classes = classes.map_err(|error| format!("`{text}`: {error}"))?;
        if question.is_empty() {
            return Err(format!("`{text}` has no question; write QUESTION or CLASSES:QUESTION"));
        }
        Ok(Self { classes, question: parse_question(question).map_err(|error| error.to_string())? })
    }
}

impl PipelineArgs {
    pub(super) fn run(self, session: &Session) -> Result<()> {
        let stage = |stage: Stage| {
            let order = GatherSpec::new(Vec::new()).event;
            let mut gather = self.criteria.order(order);
            (gather.event.sector, gather.event.classes) = (self.sector, stage.classes);
            gather.event.priority = self.priority;
            StageSpec { question: stage.question, gather }
        };
        let orders: Vec<StageSpec> = self.stages.into_iter().map(stage).collect();
        let quiet = session.wants_json();
        let on_stage = |row: &StageRow| {
            if !quiet {
                show(row);
            }
        };
        let result =
            operations::pipeline(&session.operator_wallet(&self.key)?, &orders, self.continue_on_partial, &on_stage)?;
        if quiet {
            return json(&result);
        }
        line(format!("{}: {} of {} stages", result.state, result.stages.len(), orders.len()));
        Ok(())
    }
}

fn show(row: &StageRow) {
    let off_ms = |forecast_us: i64| row.at_us.saturating_sub(forecast_us) / 1_000;
    line(format!(
        "{} (event {}): T is {:+} ms from the previous stage's forecast, {:+} ms from the first forecast",
        row.question,
        row.event,
        off_ms(row.forecast_us),
        off_ms(row.first_forecast_us)
    ));
    line(format!("  {}", verdict(&row.judged)));
    row.judged.advice.iter().for_each(|advice| line(format!("  {}", sentence(advice))));
    row.gathered.lines().for_each(|text| line(format!("    {text}")));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_stage_with_optional_classes() {
        let stage = |text: &str| text.parse::<Stage>();
        assert_eq!(stage("digest").unwrap(), Stage { classes: Vec::new(), question: QuestionKind::Digest });
        let both = stage("A,D:class").unwrap();
        assert_eq!((both.classes, both.question.name()), (vec![AgentClass::A, AgentClass::D], "class"));
        for wrong in ["", "A:", "X:class", ":", "shout", "A:wc"] {
            assert!(stage(wrong).is_err(), "{wrong}");
        }
    }
}
