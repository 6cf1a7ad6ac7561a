//! `mesh30k model add --replace --check`: replaces a model only after the new file has passed a
//! check.
//!
//! The file is first listed as a candidate. The model's hosts serve it under a temporary name that
//! is in no list, so only the check calls it. One transaction then gives it the model's name, or
//! closes its listing. If the command is killed before that, the listing expires.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mesh30k_api::models::ModelParams;
use mesh30k_api::routes;
use mesh30k_api::scores::{Marks, Score, ScoreRequest};
use mesh30k_client::ApiClient;
use mesh30k_ledger::operation::{Operation, Unlist};
use mesh30k_ledger::types::{AccountId, Hash};
use mesh30k_models::files::{ModelListing, Stage};
use mesh30k_models_core::calls::candidate_name;
use mesh30k_models_core::score::DECISIVE_QUESTIONS_MIN;

use super::check::{QuestionSet, measure};
use super::publication::Publication;
use super::stored;
use crate::cmd::agent::unless_interrupted;
use crate::output::note;
use crate::session::{NODE_KEY, Session};
use crate::when::DAY_MS;

/// The nodes drop a candidate after this time, even if its command could not withdraw it.
const CANDIDATE_LIFETIME_MS: u64 = DAY_MS;
/// How often and how long the command looks for a host that offers the new file under its name.
const OFFER_POLL_INTERVAL: Duration = Duration::from_millis(250);
const OFFER_POLLS_MAX: u32 = 80;

/// The reason why a candidate does not replace the current file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Rejection {
    #[error("the new file is significantly worse")]
    Worse,
    #[error(
        "{0} questions are too few to decide; use a set with at least {DECISIVE_QUESTIONS_MIN}, or \
         replace the model without --check"
    )]
    TooFewQuestions(usize),
    #[error(
        "the new file has fewer right answers, although chance could explain that; use a larger \
         set, or replace the model without --check"
    )]
    FewerRight,
}

/// A comparison of a candidate with the current file. It runs on a thread of its own, so that a
/// signal can end the command.
struct Comparison {
    session: Session,
    set: QuestionSet,
    /// This node's account, on a public network. Requests then use `NAME@ACCOUNT`, because anybody
    /// could serve a model with the same name.
    own_if_public: Option<AccountId>,
    candidate_name: String,
    candidate_file: Hash,
    current: Option<ModelListing>,
}

/// Checks the files of `publication` on `set`, and publishes them under the model's name if they
/// are at least as good as `current`. Without a current file, they only have to complete the check.
pub(super) fn after_check(
    session: &Session,
    node: &ApiClient,
    publication: &Publication,
    current: Option<&ModelListing>,
    set: QuestionSet,
) -> Result<ModelListing> {
    let name = &publication.name;
    let id = publication.listing_id(session)?;
    let account = session.sender(NODE_KEY)?.0;
    let own_if_public = (!node.status()?.kind.is_membership_closed()).then_some(account);
    let stage = Stage::Candidate {
        replaces: name.clone(),
        expires: session.now()?.plus_ms(CANDIDATE_LIFETIME_MS),
    };
    let comparison = Comparison {
        session: session.clone(),
        set,
        own_if_public,
        candidate_name: candidate_name(id),
        candidate_file: publication.blob.hash,
        current: current.cloned(),
    };

    let passed = unless_interrupted(
        || publication.list(session, node, &stage).map(drop),
        move || comparison.run(),
    );
    let passed = passed.and_then(|score| {
        let holder = stored::named(session, node, name)?;
        ensure!(
            holder.as_ref().map(|it| it.blob) == current.map(|it| it.blob),
            "another command has changed {name} during the check; run this one again"
        );
        Ok((score, holder))
    });
    let (mut score, holder) = passed.inspect_err(|_| match withdraw(session, node, id) {
        Ok(()) => note(format_args!("This command has not changed {name}.")),
        Err(error) => note(format_args!(
            "This command has not changed {name}. The candidate expires within a day, because its \
             listing cannot be closed now: {error:#}"
        )),
    })?;

    // Do not withdraw the candidate if this fails. The transaction may still become final, and
    // withdrawing would then close the model's listing, which has the same id.
    let model = publication.publish(session, node, holder.as_ref())?;

    score.model.clone_from(name);
    let request = ScoreRequest {
        score,
        is_baseline: false,
    };
    if let Err(error) = node.call(routes::RECORD_MODEL_SCORE.with(&request)) {
        note(format_args!(
            "Warning: cannot record the score of {name}: {error}"
        ));
    }
    await_offer(node, &model);
    Ok(model)
}

impl Comparison {
    /// Returns the candidate's score if it passes.
    fn run(self) -> Result<Score> {
        // Measure the current file again. A saved score could come from a faulty server, and would
        // let a worse file pass.
        let mut current = None;
        if let Some(model) = &self.current {
            let score = self.score_of(&model.name, model.blob.hash).context(
                "cannot check the current file; to replace it anyway, leave out --check",
            )?;
            current = Some(score.marks);
        }

        let candidate = &self.candidate_name;
        let score = self
            .score_of(candidate, self.candidate_file)
            .with_context(|| {
                format!(
                    "cannot check the new file, which needs a node that serves every model or this \
                 name; there, see `mesh30k model logs {candidate}`"
                )
            })?;

        let marks = &score.marks;
        let result = format!(
            "On the set {}, the new file got {} of {} right",
            self.set.name(),
            marks.right(),
            marks.questions()
        );
        let Some(current) = current else {
            note(format_args!(
                "{result}. There is no current file to compare it with."
            ));
            return Ok(score);
        };
        note(format_args!(
            "{result}, and the current file got {} (p = {:.3}).",
            current.right(),
            marks.change_from(&current).p_value()
        ));
        judge(marks, &current)?;
        Ok(score)
    }

    /// Scores the model `name`. Fails unless the answers came from the file with the hash `file`.
    fn score_of(&self, name: &str, file: Hash) -> Result<Score> {
        let model = address(name, self.own_if_public);
        let score = measure(&self.session, &self.set, &model, None)?;
        ensure!(
            score.file == Some(file),
            "the answers of {name} did not come from its file {}",
            file.short()
        );
        Ok(score)
    }
}

/// Decides whether a candidate may replace the current file. An insignificant loss also keeps the
/// current file, because such losses would add up over several replacements.
fn judge(candidate: &Marks, current: &Marks) -> Result<(), Rejection> {
    let change = candidate.change_from(current);
    if change.is_regression() {
        return Err(Rejection::Worse);
    }
    if change.is_significant() {
        return Ok(());
    }
    if candidate.questions() < DECISIVE_QUESTIONS_MIN {
        return Err(Rejection::TooFewQuestions(candidate.questions()));
    }
    if change.lost > change.gained {
        return Err(Rejection::FewerRight);
    }
    Ok(())
}

fn address(name: &str, owner: Option<AccountId>) -> String {
    match owner {
        Some(owner) => format!("{name}@{owner}"),
        None => name.to_owned(),
    }
}

/// Closes the listing `id` if it is that of a candidate. The nodes then delete its files.
fn withdraw(session: &Session, node: &ApiClient, id: Hash) -> Result<()> {
    if stored::by_id(node, &id.to_string()).is_some_and(|model| model.is_candidate()) {
        session.submit(NODE_KEY, Operation::Unlist(Unlist { listing: id }))?;
    }
    Ok(())
}

/// Waits until a host offers the file under the model's name, so that the next command finds it.
fn await_offer(node: &ApiClient, model: &ModelListing) {
    for _ in 0..OFFER_POLLS_MAX {
        // The replacement is final, so an error here must not fail the command.
        let Ok(servers) = node.call(routes::MODEL_SERVERS.query(&ModelParams { all: true })) else {
            break;
        };
        if servers
            .iter()
            .any(|row| row.model.id == model.name && row.model.file == Some(model.blob.hash))
        {
            return;
        }
        thread::sleep(OFFER_POLL_INTERVAL);
    }
    note("No host offers the new file yet; see `mesh30k model list`.");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidate_passes_only_with_evidence_that_it_is_not_worse() {
        for (questions, candidate, current, verdict) in [
            (30, 30, 20, Ok(())),
            (30, 20, 20, Ok(())),
            (30, 19, 20, Err(Rejection::FewerRight)),
            (30, 10, 20, Err(Rejection::Worse)),
            (10, 10, 0, Ok(())),
            (10, 0, 10, Err(Rejection::Worse)),
            (10, 10, 9, Err(Rejection::TooFewQuestions(10))),
        ] {
            let marks = |right: usize| -> Marks { (0..questions).map(|at| at < right).collect() };
            assert_eq!(
                judge(&marks(candidate), &marks(current)),
                verdict,
                "{candidate} against {current} of {questions}"
            );
        }
    }
}
