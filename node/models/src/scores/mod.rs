//! The results of `mesh30k model check`, and what the node does with them.
//!
//! Only this node's owner and the operators of a private mesh add scores. A host's claim about its
//! own model never counts as a measurement.
//!
//! - `book` is the stored state: this node's scores, the operators' shared ones, and the faults
//!   that wait for a second check.
//! - `steering` keeps calls away from a server that is worse than another one of its model.
//! - `outvoted` finds the servers that councils often outvote.
//! - [`schedule`] repeats checks, and starts one early for such a server.
//!
//! The questions and the replies never reach the node's API or another member. Members only fetch
//! the scores that an operator shares.

mod book;
mod outvoted;
pub mod schedule;
mod steering;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::models::ModelRow;
use mesh30k_api::scores::{ReviewRequest, ScoreRequest, ScoreRow, ShareRequest};
use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs};
use mesh30k_models_core::review::Review;
use mesh30k_runtime::private_file;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::Failure;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use self::book::{Publication, SHARED_BYTES_MAX, ScoreBook};
use self::outvoted::Outvoted;
pub(crate) use self::steering::Candidate;
use self::steering::Steering;

/// An alert ends this long after its check, because a model that was removed cannot be checked
/// again.
const ALERT_MS: u64 = 7 * 24 * 3_600_000;

/// The latest score of each server on each set. Clones share the same state.
#[derive(Clone)]
pub struct Scores(Arc<Shared>);

struct Shared {
    /// The file of the scores. Its lock serialises writers, while requests keep reading `view`.
    path: Mutex<PathBuf>,
    view: watch::Sender<Arc<View>>,
    /// Why the last run of each repeated check has failed.
    failed_checks: Mutex<BTreeMap<AgentName, String>>,
    outvoted: Mutex<Outvoted>,
}

/// The stored state, and what requests need from it.
struct View {
    book: ScoreBook,
    rows: Arc<[ScoreRow]>,
    steering: Steering,
    publication: Publication,
}

impl View {
    fn of(book: ScoreBook) -> Arc<Self> {
        let latest = book.latest();
        Arc::new(Self {
            steering: Steering::of(&latest),
            rows: book::with_latest_questions(latest).into(),
            publication: book.publication(),
            book,
        })
    }
}

impl Scores {
    /// Reads the scores in the file at `path`. A damaged file is moved aside, because a check can
    /// be repeated.
    pub fn open(path: PathBuf) -> Self {
        let book: ScoreBook = private_file::load_or_move_aside(&path).unwrap_or_else(|error| {
            tracing::warn!(%error, "the scores of the models are lost; run `mesh30k model check` again");
            ScoreBook::default()
        });
        Self(Arc::new(Shared {
            path: Mutex::new(path),
            view: watch::Sender::new(View::of(book)),
            failed_checks: Mutex::default(),
            outvoted: Mutex::default(),
        }))
    }

    /// Returns this node's own scores and the shared ones, the oldest first. All scores on one set
    /// are for the same questions.
    pub fn rows(&self) -> Arc<[ScoreRow]> {
        Arc::clone(&self.view().rows)
    }

    /// Describes each recent own score that is significantly worse than its baseline, and each
    /// problem with a repeated or shared check. The scores of `replaced` files raise no alert.
    pub(crate) fn alerts(&self, now: TimeMs, replaced: &[Hash]) -> Vec<String> {
        let view = self.view();
        let own = view.book.own.iter();
        let recent = own
            .filter(|row| now.since_ms(row.checked) < ALERT_MS)
            .filter(|row| row.score.file.is_none_or(|file| !replaced.contains(&file)));
        let mut alerts: Vec<String> = recent.filter_map(ScoreRow::regression).collect();

        for (set, reason) in self.0.failed_checks.lock().iter() {
            alerts.push(format!("the repeated check of {set} reports: {reason}"));
        }
        if let omitted @ 1.. = view.publication.omitted {
            alerts.push(format!(
                "the shared scores exceed {SHARED_BYTES_MAX} bytes, so members lack the oldest \
                 {omitted}; use fewer questions, or end a set with `mesh30k model check SET --stop`"
            ));
        }
        alerts
    }

    /// Stores a score durably, and returns its row. The set's scores for other questions are
    /// deleted. This blocks.
    ///
    /// # Errors
    /// Fails if the score is invalid, or the file cannot be written.
    pub fn record(&self, request: ScoreRequest, now: TimeMs) -> Result<ScoreRow, Failure> {
        book::validate(&request.score)?;
        self.change(|book| book.record(request, now))
    }

    /// Starts or stops offering a set's scores to the members. This blocks.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn share(&self, ShareRequest { set, is_shared }: ShareRequest) -> Result<(), Failure> {
        self.change(|book| {
            if is_shared {
                book.shared_sets.insert(set);
            } else {
                book.shared_sets.remove(&set);
            }
        })
    }

    /// Returns whether this node offers its scores on a set to the members.
    pub fn is_shared(&self, set: AgentName) -> bool {
        self.view().book.shared_sets.contains(&set)
    }

    /// Reviews those of `servers` that have the request's model, and remembers their faults for the
    /// next check. The caller carries out the verdicts. This blocks.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn review(
        &self,
        request: &ReviewRequest,
        mut servers: Vec<ModelRow>,
        quarantined: &BTreeSet<AgentId>,
    ) -> Result<Vec<(ModelRow, Review)>, Failure> {
        servers.retain(|server| server.model.id == request.model);
        let reviews = self.change(|book| book.review(request, &servers, quarantined))?;
        Ok(servers.into_iter().zip(reviews).collect())
    }

    /// Removes each server that is significantly worse than an available one of its model.
    pub(crate) fn steer<T>(&self, servers: &mut Vec<T>, describe: impl Fn(&T) -> Candidate) {
        self.view().steering.apply(servers, describe);
    }

    /// Returns the scores that this node shares as JSON, as soon as its hash differs from `known`.
    /// Returns `None` if that has not happened after `wait`.
    pub(crate) async fn published(&self, known: Hash, wait: Duration) -> Option<Vec<u8>> {
        let mut views = self.0.view.subscribe();
        let changed = views.wait_for(|view| view.publication.hash != known);
        let view = timeout(wait, changed).await.ok()?.ok()?;
        Some(view.publication.json.clone())
    }

    /// Returns the hash of what an operator has last sent, or zero.
    pub(crate) fn received_hash(&self, operator: NodeId) -> Hash {
        self.view().book.received_hash(operator)
    }

    /// Replaces the scores of an operator with the JSON that it has sent. This blocks.
    pub(crate) fn receive(&self, operator: NodeId, json: &[u8]) -> Result<(), Failure> {
        let received = book::Received::parse(operator, json)?;
        self.change(|book| {
            book.received.retain(|old| old.operator != operator);
            book.received.push(received);
        })
    }

    /// Returns the nodes whose shared scores this node has.
    pub(crate) fn senders(&self) -> Vec<NodeId> {
        let view = self.view();
        view.book.received.iter().map(|it| it.operator).collect()
    }

    /// Deletes the scores of a node that is no longer an operator. This blocks.
    pub(crate) fn forget(&self, sender: NodeId) -> Result<(), Failure> {
        self.change(|book| book.received.retain(|it| it.operator != sender))
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.0.view.borrow())
    }

    /// Applies a change, which takes effect once it is on disk.
    fn change<T>(&self, change: impl FnOnce(&mut ScoreBook) -> T) -> Result<T, Failure> {
        let path = self.0.path.lock();
        let mut book = self.view().book.clone();
        let result = change(&mut book);
        private_file::save(&path, &book).map_err(|error| Failure::internal(error.to_string()))?;

        self.0.view.send_replace(View::of(book));
        Ok(result)
    }
}
