//! `mesh30k model check`: measures models on questions with known answers.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::Args;
use mesh30k_api::routes;
use mesh30k_api::scores::{QUESTIONS_MAX, Score, ScoreRequest, ScoreRow};
use mesh30k_api::sources::{Duty, EMPTY_ANSWER, Outcome, Source, SourceState};
use mesh30k_client::ClientError;
use mesh30k_client::models::ChatAnswer;
use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_models::RequestBody;
use mesh30k_models_core::answer::{FinalAnswer, Question};
use mesh30k_tasks_core::models::{COUNCIL, agent_name_of, is_virtual};
use mesh30k_terminal::{grouped, millis, percent};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::FailureCode;
use serde_json::Value;

use crate::cmd::questions::file::{self, Line};
use crate::cmd::questions::{ParallelArgs, Pool, RequestArgs, failure_code};
use crate::exit::UsageError;
use crate::output::note;
use crate::progress::Progress;
use crate::render::Output;
use crate::session::Session;
use crate::units::{carbon, price};

/// Without a limit, a model that repeats itself would fill its whole context for each question.
const MAX_TOKENS_DEFAULT: u32 = 4_096;

#[derive(Args)]
pub(crate) struct CheckArgs {
    /// A file with one question on each line, such as {"question": "What is 9 * 60?", "answer":
    /// "540"}.
    file: PathBuf,
    /// Check only this model or council; repeat it for several
    /// [default: every chat model, and council]
    #[arg(long)]
    model: Vec<String>,
    /// Keep the scores under this name [default: the file's name]
    #[arg(long, value_name = "NAME")]
    set: Option<AgentName>,
    /// Compare later checks with this one, even if it is worse than before. This ends an alert.
    #[arg(long)]
    baseline: bool,
    #[command(flatten)]
    request: RequestArgs,
    #[command(flatten)]
    parallel: ParallelArgs,
}

/// A question with its known answer.
struct Exercise {
    request: RequestBody,
    question: Question,
    answer: String,
}

/// The answers of one model so far.
#[derive(Default)]
struct Tally {
    marks: Vec<bool>,
    files: BTreeSet<Option<Hash>>,
    wall_ms: u64,
    tokens: u64,
    cost: Uftns,
    carbon_ug: u64,
    cut_off: usize,
    refused: usize,
    /// Number of a council's answers for which the strongest model was called.
    escalated: usize,
}

impl CheckArgs {
    pub(super) fn run(mut self, session: &Session) -> Result<Output> {
        let max_tokens = *self.request.max_tokens.get_or_insert(MAX_TOKENS_DEFAULT);
        let exercises = self.exercises()?;
        let stem = self.file.file_stem().unwrap_or_default().to_string_lossy();
        let set = self
            .set
            .or_else(|| agent_name_of(&stem).ok())
            .ok_or_else(|| UsageError("name the set with --set".into()))?;
        let questions = digest(&exercises, max_tokens);
        let pool = Pool::connect(session, &self.request)?;
        let models = self.models(&pool, set)?;
        let earlier = pool.client.call(routes::MODEL_SCORES)?;
        if earlier
            .iter()
            .any(|row| row.score.set == set && row.score.questions != questions)
        {
            note(format_args!(
                "The questions or the token limit of {set} have changed, so its old scores are \
                 replaced."
            ));
        }

        let mut rows: Vec<ScoreRow> = Vec::new();
        let mut failures = Vec::new();
        for model in models {
            match self.measure(&pool, &model, &exercises) {
                Ok(tally) => {
                    let request = ScoreRequest {
                        score: tally.into_score(set, questions, model),
                        is_baseline: self.baseline,
                    };
                    rows.push(
                        pool.client
                            .call(routes::RECORD_MODEL_SCORE.with(&request))?,
                    );
                }
                Err(error) => failures.push(error.context(format!("{model} has no score"))),
            }
        }
        let mut out = report(&rows);
        failures.extend(
            rows.iter()
                .filter_map(ScoreRow::regression)
                .map(|regression| anyhow!(regression)),
        );
        let last = failures.pop();
        for failure in failures {
            out.note(format_args!("{failure:#}"));
        }
        Ok(out.with_verdict(last.map_or(Ok(()), Err)))
    }

    /// Reads the file. A score on a part of it would be a wrong result, so every line must be
    /// valid.
    fn exercises(&self) -> Result<Vec<Exercise>> {
        let path = self.file.display();
        let mut exercises = Vec::new();
        for Line { number, entry } in file::read(&self.file)? {
            let entry = entry.map_err(|error| {
                UsageError(format!("line {number} of {path} is no question: {error}"))
            })?;
            let answer = entry
                .known_answer
                .ok_or_else(|| UsageError(format!("line {number} of {path} has no `answer`")))?;
            exercises.push(Exercise {
                request: entry.request,
                question: Question::new(&entry.question),
                answer,
            });
        }
        let count = exercises.len();
        ensure!(
            count <= QUESTIONS_MAX,
            UsageError(format!(
                "{path} has {count} questions, but the limit is {QUESTIONS_MAX}"
            ))
        );
        Ok(exercises)
    }

    fn models(&self, pool: &Pool, set: AgentName) -> Result<Vec<String>> {
        if !self.model.is_empty() {
            return self.model.iter().map(|model| pool.resolve(model)).collect();
        }
        let mut models = pool.trusted_models();
        if models.is_empty() {
            bail!(UsageError(
                "there is no chat model to check; serve one, or name one with --model NAME@ACCOUNT"
                    .into()
            ));
        }
        // It comes last, so that the new scores choose its models.
        models.push(format!("{COUNCIL}#{set}"));
        Ok(models)
    }

    /// Asks one model all questions. Fails if an answer is missing for a reason that says nothing
    /// about the model.
    fn measure(&self, pool: &Pool, model: &str, exercises: &[Exercise]) -> Result<Tally> {
        // Greedy decoding makes two checks of one model comparable.
        let greedy = |request: &RequestBody| match request.raw("temperature") {
            Some(_) => request.clone(),
            None => request.clone().with("temperature", &0),
        };
        let requests: Vec<_> = exercises
            .iter()
            .map(|it| self.request.apply(greedy(&it.request), model, Value::Null))
            .collect();
        let mut tally = Tally {
            marks: vec![false; exercises.len()],
            ..Tally::default()
        };
        let mut progress = Progress::of_questions(model, exercises.len());
        let mut answered = 0;
        let mut stop = None;
        let mut refusal = None;
        pool.ask_all(
            &requests,
            pool.parallel(&self.parallel, model),
            |index, result| {
                answered += 1;
                progress.show(answered);
                match result {
                    Ok(answer) => match missing_model(&answer) {
                        Some(error) => _ = stop.get_or_insert(error),
                        None => tally.add(index, &exercises[index], &answer),
                    },
                    Err(error) if is_wrong_answer(&error) => {
                        tally.refused += 1;
                        refusal = Some(error);
                    }
                    Err(error) => _ = stop.get_or_insert(error.into()),
                }
                if stop.is_some() {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            },
        );
        drop(progress);

        if let Some(error) = stop {
            return Err(error);
        }
        match refusal {
            Some(error) if tally.refused == exercises.len() => {
                return Err(error).context("every question was refused");
            }
            Some(error) => note(format_args!(
                "{model} refused {} questions, which count as wrong: {error}",
                tally.refused
            )),
            None => {}
        }
        ensure!(
            is_virtual(model) || tally.files.len() == 1,
            "different model files have answered under this name"
        );
        if tally.cut_off > 0 {
            note(format_args!(
                "{model}: {} answers were cut off by --max-tokens or the context size, and count \
                 as wrong.",
                tally.cut_off
            ));
        }
        if tally.escalated > 0 {
            note(format_args!(
                "{model} needed its strongest model for {} of {} questions.",
                tally.escalated,
                exercises.len()
            ));
        }
        Ok(tally)
    }
}

impl Tally {
    fn add(&mut self, index: usize, exercise: &Exercise, answer: &ChatAnswer) {
        let outcome = answer.sources.as_ref().map(|sources| sources.outcome);
        self.marks[index] = match outcome {
            Some(Outcome::Tied) => false,
            // An unfinished reply has no final answer, unless the limit allows just that, as one
            // token does for a letter.
            _ if answer.is_cut_off => {
                FinalAnswer::of_text(&answer.text) == FinalAnswer::of_text(&exercise.answer)
            }
            _ => exercise
                .question
                .is_answered_by(&answer.text, &exercise.answer),
        };
        self.cut_off += usize::from(answer.is_cut_off && !self.marks[index]);
        self.escalated += usize::from(matches!(
            outcome,
            Some(Outcome::Escalated | Outcome::Merged)
        ));
        self.wall_ms += answer.wall_ms;
        self.files.insert(answer.bill.and_then(|bill| bill.file));
        if let Some(bill) = answer.bill {
            self.tokens += bill.usage.tokens();
            self.cost = self.cost.saturating_add(bill.cost_uftns);
            self.carbon_ug = self.carbon_ug.saturating_add(bill.carbon_ug);
        }
    }

    fn into_score(self, set: AgentName, questions: Hash, model: String) -> Score {
        Score {
            set,
            questions,
            file: self
                .files
                .into_iter()
                .flatten()
                .next()
                .filter(|_| !is_virtual(&model)),
            model,
            marks: self.marks.into_iter().collect(),
            wall_ms: self.wall_ms,
            tokens: self.tokens,
            cost_uftns: self.cost,
            carbon_ug: self.carbon_ug,
        }
    }
}

/// Returns whether an error is the model's own, for example because the question does not fit in
/// its context.
fn is_wrong_answer(error: &ClientError) -> bool {
    let is_empty = matches!(error, ClientError::Refused(problem) if problem.kind == EMPTY_ANSWER);
    is_empty
        || matches!(
            failure_code(error),
            Some(FailureCode::Invalid | FailureCode::Blocked)
        )
}

/// Returns the error of a council's strongest model, if it was needed and has failed.
fn missing_model(answer: &ChatAnswer) -> Option<anyhow::Error> {
    let sources = answer
        .sources
        .as_ref()
        .filter(|it| matches!(it.outcome, Outcome::Unconfirmed | Outcome::Tied))?;
    match sources.calls.last()? {
        Source {
            model,
            state: SourceState::Failed { reason },
            duty: Duty::Escalation,
            ..
        } => Some(anyhow!("{model} has failed: {reason}")),
        _ => None,
    }
}

fn digest(exercises: &[Exercise], max_tokens: u32) -> Hash {
    let start = Hash::derive("mesh30k question set v1", &[&max_tokens.to_le_bytes()]);
    exercises.iter().fold(
        start,
        |earlier,
         Exercise {
             request, answer, ..
         }| {
            Hash::derive(
                "mesh30k question set v1",
                &[earlier.as_bytes(), &request.to_bytes(), answer.as_bytes()],
            )
        },
    )
}

fn report(rows: &[ScoreRow]) -> Output {
    let mut out = Output::new(&rows);
    let scores = || rows.iter().map(|row| &row.score);
    let cells = |score: &Score| {
        let count = score.marks.questions().max(1) as u64;
        let [low, high] = score.marks.interval().map(|end| end * 100.0);
        vec![
            score.model.clone(),
            format!("{} of {count}", score.marks.right()),
            percent(score.marks.right() as u64, count),
            format!("{low:.1} to {high:.1} %"),
            millis(score.wall_ms.saturating_mul(1_000) / count),
            grouped(score.tokens),
            price(score.cost_uftns),
            carbon(score.carbon_ug),
        ]
    };
    let Some(best) = scores()
        .rev()
        .max_by_key(|score| (!is_virtual(&score.model), score.marks.right()))
    else {
        return out;
    };
    let headings = [
        "model",
        "right",
        "score",
        "95 % interval",
        "per answer",
        "tokens",
        "cost",
        "CO2e",
    ];
    out.table(
        &headings,
        &[1, 2, 3, 4, 5, 6, 7],
        scores().map(cells).collect(),
    );

    // The intervals may overlap although one model is clearly better, because both had the same
    // questions.
    for score in scores().filter(|score| score.model != best.model) {
        let change = score.marks.change_from(&best.marks);
        let verdict = match change.is_significant() {
            true if change.gained > change.lost => "is significantly better than",
            true => "is significantly worse than",
            false => "does not differ significantly from",
        };
        let detail = format!(
            "better on {} questions and worse on {}; p = {:.3}",
            change.gained,
            change.lost,
            change.p_value()
        );
        out.line(format!(
            "{} {verdict} {} ({detail}).",
            score.model, best.model
        ));
    }
    out
}
