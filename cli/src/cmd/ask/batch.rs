//! `mesh30k ask --input`: a file of questions.
//!
//! A repeated command overwrites its output, so the answers are also kept in a journal in the
//! user's cache until every line has one. An answer is found by its request, so a line that was
//! edited meanwhile is asked again.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use mesh30k_api::models::ModelBill;
use mesh30k_client::ClientError;
use mesh30k_client::models::ChatAnswer;
use mesh30k_files::journal::{Format, Journal};
use mesh30k_ledger::types::Hash;
use mesh30k_models::RequestBody;
use mesh30k_terminal::count;
use mesh30k_types::failure::FailureCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::show;
use crate::cmd::questions::file::{self, Line};
use crate::cmd::questions::{Pool, failure_code};
use crate::exit::RefusedError;
use crate::files::cache_folder;
use crate::output::note;
use crate::progress::Progress;
use crate::render::{Output, emit};
use crate::session::Session;

const FORMAT: Format = Format {
    name: "answers",
    version: 1,
};

#[derive(Serialize, Deserialize)]
struct Saved {
    key: Hash,
    answer: Value,
}

/// A line that has no answer yet.
struct Pending {
    /// An index into [`Batch::rows`].
    row: usize,
    key: Hash,
}

/// One line of the output.
struct Row {
    line: usize,
    id: Value,
    /// The answer, or an object with `error`. `None` until the question has been asked.
    result: Option<Value>,
}

pub(super) struct Batch<'a> {
    session: &'a Session,
    journal: Journal<Saved>,
    /// The file whose lock keeps a second command away from the journal, and its path.
    lock: (File, PathBuf),
    rows: Vec<Row>,
    /// Number of rows that have been printed. They are printed in order.
    printed: usize,
    pending: Vec<Pending>,
    /// The request of each of `pending`.
    requests: Vec<RequestBody>,
    bill: Option<ModelBill>,
}

impl<'a> Batch<'a> {
    /// Reads the questions, and the answers of an interrupted run. `complete` adds the model and
    /// the options to a request.
    pub(super) fn open(
        session: &'a Session,
        path: &Path,
        complete: impl Fn(RequestBody) -> RequestBody,
    ) -> Result<Self> {
        let lines = file::read(path)?;
        // A higher spending limit is a way to resume, and changes no answer.
        let identity = |request: &RequestBody| {
            let thorough = request.value("mesh30k")["thorough"].clone();
            request.clone().with("mesh30k", &thorough).to_bytes()
        };
        let place = std::path::absolute(path)?;
        let settings = identity(&complete(RequestBody::default()));
        let name = Hash::derive(
            "mesh30k ask journal v1",
            &[place.as_os_str().as_encoded_bytes(), &settings],
        );
        let journal_path = cache_folder("answers")?.join(name.to_string());
        let lock_path = journal_path.with_extension("lock");
        let lock = File::create(&lock_path)
            .with_context(|| format!("cannot create {}", lock_path.display()))?;
        lock.try_lock().map_err(|_| {
            RefusedError(format!(
                "another command is asking the questions of {}",
                path.display()
            ))
        })?;
        let (journal, saved) = match Journal::open(journal_path.clone(), FORMAT) {
            Err(error) if error.is_not_found() => {
                (Journal::create(journal_path, FORMAT, &[])?, Vec::new())
            }
            opened => {
                opened.context("cannot resume; delete this file to ask all questions again")?
            }
        };
        let mut saved: BTreeMap<Hash, Value> = saved
            .into_iter()
            .map(|Saved { key, answer }| (key, answer))
            .collect();

        let mut batch = Self {
            session,
            journal,
            lock: (lock, lock_path),
            rows: Vec::new(),
            printed: 0,
            pending: Vec::new(),
            requests: Vec::new(),
            bill: None,
        };
        // A question that occurs twice gets two answers.
        let mut occurrences = BTreeMap::<Hash, u64>::new();
        let mut resumed = 0;
        for Line { number, entry } in lines {
            let entry = match entry {
                Ok(entry) => entry,
                Err(error) => {
                    note(format_args!("Line {number} is skipped: {error}."));
                    let result = json!({ "error": format!("the line is no question: {error}") });
                    batch.rows.push(Row {
                        line: number,
                        id: Value::Null,
                        result: Some(result),
                    });
                    continue;
                }
            };
            let request = complete(entry.request);
            let content = Hash::of(&identity(&request));
            let occurrence = occurrences.entry(content).or_default();
            *occurrence += 1;
            let key = Hash::derive(
                "mesh30k ask question v1",
                &[content.as_bytes(), &occurrence.to_le_bytes()],
            );
            let result = saved.remove(&key);
            if result.is_some() {
                resumed += 1;
            } else {
                batch.pending.push(Pending {
                    row: batch.rows.len(),
                    key,
                });
                batch.requests.push(request);
            }
            batch.rows.push(Row {
                line: number,
                id: entry.id,
                result,
            });
        }
        if resumed > 0 {
            note(format_args!(
                "Resuming with {} from an earlier run.",
                count(resumed, "answer")
            ));
        }
        Ok(batch)
    }

    /// Asks the remaining questions, and prints one JSON line for each line of the file.
    pub(super) fn run(mut self, pool: &Pool, model: &str, parallel: usize) -> Result<Output> {
        self.print_ready()?;
        let requests = std::mem::take(&mut self.requests);
        let mut progress = Progress::of_questions(model, requests.len());
        let mut answered = 0;
        let mut stop = None;
        pool.ask_all(&requests, parallel, |index, result| {
            progress.hide();
            if let Err(error) = self
                .accept(index, model, result)
                .and_then(|()| self.print_ready())
            {
                stop.get_or_insert(error);
            }
            answered += 1;
            progress.show(answered);
            if stop.is_some() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        drop(progress);

        let mut out = Output::empty();
        let unanswered = self
            .rows
            .iter()
            .filter(|row| {
                row.result
                    .as_ref()
                    .is_none_or(|it| it.get("error").is_some())
            })
            .count();
        let spent = self
            .bill
            .map(|bill| format!(" This run used {}.", show::totals(bill)))
            .unwrap_or_default();
        out.note(format_args!(
            "{} of {} have an answer.{spent}",
            self.rows.len() - unanswered,
            count(self.rows.len(), "line")
        ));
        if let Some(error) = stop {
            out.fail(error.context("the run has stopped; repeat the command to resume it"));
        } else if unanswered > 0 {
            out.fail(anyhow!(
                "see `error` in the other lines; a repeated command asks only those"
            ));
        } else {
            self.journal.delete()?;
            mesh30k_files::remove(&self.lock.1)?;
        }
        Ok(out)
    }

    /// Records the result of a pending question. Fails if the other questions would fail in the
    /// same way.
    fn accept(
        &mut self,
        index: usize,
        model: &str,
        result: Result<ChatAnswer, ClientError>,
    ) -> Result<()> {
        let Pending { row, key } = self.pending[index];
        let json = match result {
            Ok(answer) => {
                self.bill = self
                    .bill
                    .into_iter()
                    .chain(answer.bill)
                    .reduce(ModelBill::plus);
                let mut json = show::to_json(self.session, model, &answer);
                if show::is_tie(&answer) {
                    json["error"] = "the models are tied".into();
                } else {
                    self.journal.append_durably(&[Saved {
                        key,
                        answer: json.clone(),
                    }])?;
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
