//! `mesh30k ask --input`: a file of questions.
//!
//! A repeated command overwrites its output, so the answers are also kept in a journal in the
//! user's cache until every line has one.

use std::path::Path;

use anyhow::{Result, anyhow};
use mesh30k_api::models::ModelBill;
use mesh30k_client::ClientError;
use mesh30k_client::models::ChatAnswer;
use mesh30k_ledger::types::Hash;
use mesh30k_models::RequestBody;
use mesh30k_terminal::count;
use mesh30k_types::failure::FailureCode;
use serde_json::{Value, json};

use super::show;
use crate::cmd::questions::batch::{Batch, Slot, identity};
use crate::cmd::questions::file::{self, Line, Unused};
use crate::cmd::questions::{Pool, failure_code};
use crate::files::cache_folder;
use crate::output::note;
use crate::render::{Output, emit};
use crate::session::Session;

/// Maximum number of questions in a file. All of them are held in memory.
const QUESTIONS_MAX: usize = 1_000_000;

/// One line of the output.
struct Row {
    line: usize,
    id: Value,
    /// The answer, or an object with `error`. `None` until the question has been asked.
    result: Option<Value>,
}

/// The output so far.
struct Answers<'a> {
    session: &'a Session,
    model: &'a str,
    rows: Vec<Row>,
    /// For each request, an index into `rows`. A damaged line has no request.
    row_of_request: Vec<usize>,
    /// For each request, whether it limits the length of its answer.
    has_limit: Vec<bool>,
    /// Number of rows that have been printed. They are printed in order.
    printed: usize,
    bill: Option<ModelBill>,
}

/// Asks the questions that an earlier run has not answered, and prints one JSON line for each line
/// of the file. `complete` adds the model and the options to a request.
pub(super) fn run(
    session: &Session,
    path: &Path,
    pool: &Pool,
    model: &str,
    parallel: usize,
    complete: impl Fn(RequestBody) -> RequestBody,
) -> Result<Output> {
    let mut answers = Answers {
        session,
        model,
        rows: Vec::new(),
        row_of_request: Vec::new(),
        has_limit: Vec::new(),
        printed: 0,
        bill: None,
    };
    let lines = file::lines_of(&file::read(path)?, path, QUESTIONS_MAX, Unused::Refuse)?;
    let requests = answers.add_lines(lines);
    let requests: Vec<_> = requests.into_iter().map(&complete).collect();
    answers.has_limit = requests.iter().map(has_token_limit).collect();

    let absolute_path = std::path::absolute(path)?;
    let settings = identity(&complete(RequestBody::default()));
    let name = Hash::derive(
        "mesh30k ask journal v1",
        &[absolute_path.as_os_str().as_encoded_bytes(), &settings],
    );
    let journal = cache_folder("answers")?.join(name.to_string());
    // If the model was replaced since the earlier run, its answers do not count.
    let file = pool
        .servers
        .iter()
        .filter(|row| pool.trusted_name(row).is_some_and(|name| name == model))
        .filter_map(|row| row.model.file)
        .max();
    let (mut batch, saved) = Batch::<Value>::open(journal, requests, file)?;
    for (row, result) in answers.row_of_request.iter().zip(saved) {
        answers.rows[*row].result = result;
    }

    answers.print_ready()?;
    let ended = batch.run(pool, model, parallel, |slot, result| {
        answers.accept(slot, result)?;
        answers.print_ready()
    });

    let mut out = Output::empty();
    let answered = answers.rows.iter().filter(|row| row.is_answered()).count();
    let spent = answers
        .bill
        .map(|bill| format!(" This run used {}.", show::totals(bill)))
        .unwrap_or_default();
    out.note(format_args!(
        "{answered} of {} have an answer.{spent}",
        count(answers.rows.len(), "line")
    ));
    if let Err(error) = ended {
        out.fail(error.context("the run has stopped; repeat the command to resume it"));
    } else if answered < answers.rows.len() {
        out.fail(anyhow!(
            "see `error` in the other lines; a repeated command asks only those"
        ));
    } else {
        batch.finish()?;
    }
    Ok(out)
}

impl Row {
    fn is_answered(&self) -> bool {
        self.result
            .as_ref()
            .is_some_and(|result| result.get("error").is_none())
    }
}

fn has_token_limit(request: &RequestBody) -> bool {
    ["max_tokens", "max_completion_tokens"]
        .iter()
        .any(|name| request.raw(name).is_some())
}

impl Answers<'_> {
    /// Adds a row for each line, and returns the requests of the valid lines.
    fn add_lines(&mut self, lines: Vec<Line>) -> Vec<RequestBody> {
        let mut requests = Vec::new();
        for Line { number, entry } in lines {
            let mut row = Row {
                line: number,
                id: Value::Null,
                result: None,
            };
            match entry {
                Ok(entry) => {
                    row.id = entry.id;
                    self.row_of_request.push(self.rows.len());
                    requests.push(entry.request);
                }
                Err(error) => {
                    note(format_args!("Line {number} is skipped: {error}."));
                    row.result =
                        Some(json!({ "error": format!("the line is no question: {error}") }));
                }
            }
            self.rows.push(row);
        }
        requests
    }

    /// Records the result of a question. Fails if the other questions would fail in the same way.
    fn accept(
        &mut self,
        slot: Slot<'_, Value>,
        result: Result<ChatAnswer, ClientError>,
    ) -> Result<()> {
        let row = self.row_of_request[slot.index];
        let json = match result {
            Ok(answer) => {
                self.bill = self
                    .bill
                    .into_iter()
                    .chain(answer.bill)
                    .reduce(ModelBill::plus);
                let mut json = show::to_json(self.session, self.model, &answer);
                if show::is_tie(&answer) {
                    json["error"] = "the models are tied".into();
                } else if answer.is_cut_off && !self.has_limit[slot.index] {
                    json["error"] = show::CUT_OFF.into();
                } else {
                    slot.save(&json)?;
                }
                json
            }
            Err(error) => match failure_code(&error) {
                None
                | Some(FailureCode::Frozen | FailureCode::Forbidden | FailureCode::NotFound) => {
                    return Err(error.into());
                }
                Some(_) => json!({ "error": error.to_string() }),
            },
        };

        self.rows[row].result = Some(json);
        Ok(())
    }

    fn print_ready(&mut self) -> Result<()> {
        while let Some(Row {
            line,
            id,
            result: Some(result),
        }) = self.rows.get(self.printed)
        {
            let mut json = result.clone();
            json["line"] = (*line).into();
            json["id"] = id.clone();
            emit(Output::json_document(&json.to_string()))?;
            self.printed += 1;
        }
        Ok(())
    }
}
