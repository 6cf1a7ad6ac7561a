//! A batch of requests that resumes after an interruption.
//!
//! Each answer goes to a journal, until the caller has finished with all of them. The journal is a
//! directory with a [`Store`] of its own, because the node may be on another machine. An answer is
//! found by its request, so a request that was edited meanwhile is sent again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::marker::PhantomData;
use std::ops::ControlFlow;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use mesh30k_client::ClientError;
use mesh30k_client::models::ChatAnswer;
use mesh30k_home::store::{self, Store, Table};
use mesh30k_ledger::types::Hash;
use mesh30k_models::RequestBody;
use mesh30k_terminal::count;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Pool;
use crate::exit::RefusedError;
use crate::output::note;
use crate::progress::Progress;

/// A request that has no answer yet.
struct Pending {
    /// Index into the requests that were passed to [`Batch::open`].
    index: usize,
    key: Hash,
}

/// Requests whose answers are saved as `T`.
pub(crate) struct Batch<T> {
    path: PathBuf,
    store: Store,
    /// The lock file that keeps a second command from using the journal, and its path.
    lock: (File, PathBuf),
    pending: Vec<Pending>,
    /// The request of each of `pending`.
    requests: Vec<RequestBody>,
    answers: PhantomData<T>,
}

/// A handle for saving one request's answer. If no answer is saved, the next run asks again.
pub(crate) struct Slot<'a, T> {
    /// Index into the requests that were passed to [`Batch::open`].
    pub(crate) index: usize,
    key: Hash,
    batch: &'a Batch<T>,
}

impl<T: Serialize + DeserializeOwned> Batch<T> {
    /// Opens or creates the journal at `path`. Also returns the saved answer to each request.
    ///
    /// An answer counts only for the `model_file` for which it was saved.
    pub(crate) fn open(
        path: PathBuf,
        requests: Vec<RequestBody>,
        model_file: Option<Hash>,
    ) -> Result<(Self, Vec<Option<T>>)> {
        let lock_path = path.with_added_extension("lock");
        let lock = File::create(&lock_path)
            .with_context(|| format!("cannot create {}", lock_path.display()))?;
        lock.try_lock()
            .map_err(|_| RefusedError("another command is asking these questions".to_owned()))?;

        let cannot_resume = || {
            format!(
                "cannot resume; delete {} to ask all questions again",
                path.display()
            )
        };
        let store = Store::open(&path).with_context(cannot_resume)?;

        let mut batch = Self {
            path: path.clone(),
            store,
            lock: (lock, lock_path),
            pending: Vec::new(),
            requests: Vec::new(),
            answers: PhantomData,
        };
        let model_file = model_file.unwrap_or(Hash::ZERO);
        let mut answers = Vec::new();
        // A question that occurs twice gets two answers.
        let mut occurrences = BTreeMap::<Hash, u64>::new();
        for (index, request) in requests.into_iter().enumerate() {
            let content = Hash::of(&identity(&request));
            let occurrence = occurrences.entry(content).or_default();
            *occurrence += 1;
            let key = Hash::derive(
                "mesh30k ask question v1",
                &[
                    content.as_bytes(),
                    &occurrence.to_le_bytes(),
                    model_file.as_bytes(),
                ],
            );

            let answer: Option<T> = batch
                .store
                .get_json(Table::Answers, key.as_bytes())
                .with_context(cannot_resume)?;
            if answer.is_none() {
                batch.pending.push(Pending { index, key });
                batch.requests.push(request);
            }
            answers.push(answer);
        }

        let resumed = answers.len() - batch.pending.len();
        if resumed > 0 {
            note(format_args!(
                "Resuming with {} from an earlier run.",
                count(resumed, "answer")
            ));
        }
        Ok((batch, answers))
    }

    /// Sends the requests that have no answer, and shows the progress under `label`.
    ///
    /// The first error of `on_result` stops the run, and is returned. `on_result` still gets the
    /// results of the running requests.
    pub(crate) fn run(
        &mut self,
        pool: &Pool,
        label: &str,
        parallel: usize,
        mut on_result: impl FnMut(Slot<'_, T>, Result<ChatAnswer, ClientError>) -> Result<()>,
    ) -> Result<()> {
        let requests = std::mem::take(&mut self.requests);
        let mut progress = Progress::of_questions(label, requests.len());
        let mut answered = 0;
        let mut stop = None;
        pool.ask_all(&requests, parallel, |position, result| {
            let Pending { index, key } = self.pending[position];
            let slot = Slot {
                index,
                key,
                batch: self,
            };
            progress.hide();
            if let Err(error) = on_result(slot, result) {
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
        stop.map_or(Ok(()), Err)
    }

    /// Deletes the journal, so that the next run asks every question again.
    pub(crate) fn finish(self) -> Result<()> {
        drop(self.store);
        fs::remove_dir_all(&self.path)
            .with_context(|| format!("cannot delete {}", self.path.display()))?;
        Ok(mesh30k_platform::files::remove(&self.lock.1)?)
    }
}

impl<T: Serialize + DeserializeOwned> Slot<'_, T> {
    /// Saves the answer, and returns once it is on disk.
    pub(crate) fn save(self, answer: &T) -> Result<()> {
        let mut changes = store::Batch::default();
        changes.put_json(Table::Answers, self.key.as_bytes(), answer)?;
        self.batch.store.write(changes)?;
        Ok(self.batch.store.sync()?)
    }
}

/// Returns the parts of a request that can change its answer. The spending limit is not among them,
/// so the user can raise it and resume.
pub(crate) fn identity(request: &RequestBody) -> Vec<u8> {
    let thorough = request.value("mesh30k")["thorough"].clone();
    request.clone().with("mesh30k", &thorough).to_bytes()
}
