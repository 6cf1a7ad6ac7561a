//! The stored state of the scores. Sans-IO.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_api::models::{ModelRow, ModelState};
use mesh30k_api::scores::{QUESTIONS_MAX, ReviewRequest, Score, ScoreRequest, ScoreRow};
use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs};
use mesh30k_models_core::calls::{agent_name_of, is_virtual};
use mesh30k_models_core::review::{Fault, Outcome, Review, Server, review};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::Failure;
use serde::{Deserialize, Serialize};

/// Maximum number of scores per node, and of suspect servers. A new one replaces the oldest.
const ROWS_MAX: usize = 512;
/// Maximum size of the JSON with one operator's shared scores.
pub(super) const SHARED_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct ScoreBook {
    /// The results of this node's checks, the oldest first.
    pub(super) own: Vec<ScoreRow>,
    /// The sets whose own scores the members may fetch.
    pub(super) shared_sets: BTreeSet<AgentName>,
    pub(super) received: Vec<Received>,
    suspects: Vec<Suspect>,
}

/// The scores that one operator shares.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Received {
    pub(super) operator: NodeId,
    /// The hash of the JSON that the operator sent.
    hash: Hash,
    rows: Vec<ScoreRow>,
}

/// The scores that this node shares, as it sends them.
pub(super) struct Publication {
    pub(super) json: Vec<u8>,
    pub(super) hash: Hash,
    /// Number of scores that do not fit.
    pub(super) omitted: usize,
}

/// A server in which the last check of a shared set has found a fault.
#[derive(Clone, Serialize, Deserialize)]
struct Suspect {
    set: AgentName,
    model: String,
    host: NodeId,
    file: Option<Hash>,
    fault: Fault,
}

impl ScoreBook {
    pub(super) fn record(&mut self, request: ScoreRequest, now: TimeMs) -> ScoreRow {
        let ScoreRequest { score, is_baseline } = request;
        let is_outdated =
            |row: &ScoreRow| row.score.set == score.set && row.score.questions != score.questions;
        if self.own.iter().any(is_outdated) {
            self.own.retain(|row| !is_outdated(row));
            self.suspects.retain(|suspect| suspect.set != score.set);
        }

        let earlier = self
            .own
            .extract_if(.., |row| {
                row.score.set == score.set && row.score.has_same_server(&score)
            })
            .last();
        // Keep the old baseline unless the score is significantly better, or the owner resets it.
        // Many small losses then add up to an alert.
        let is_kept = |row: &ScoreRow| {
            let change = score.marks.change_from(&row.baseline);
            !is_baseline && (change.is_regression() || !change.is_significant())
        };
        let baseline = earlier
            .filter(is_kept)
            .map_or_else(|| score.marks.clone(), |row| row.baseline);

        let row = ScoreRow {
            score,
            checked: now,
            baseline,
        };
        push_bounded(&mut self.own, row.clone());
        row
    }

    /// Returns a review for each of `servers`, which all have the request's model.
    pub(super) fn review(
        &mut self,
        request: &ReviewRequest,
        servers: &[ModelRow],
        quarantined: &BTreeSet<AgentId>,
    ) -> Vec<Review> {
        let set = request.set;
        let rows: Vec<&ScoreRow> = self
            .own
            .iter()
            .filter(|row| row.score.set == set && row.score.model == request.model)
            .collect();

        let mut facts = Vec::new();
        for server in servers {
            let row = rows.iter().copied().find(|row| row.score.is_of(server));
            let suspect = self.suspects.iter().find(|it| it.is(set, server));
            facts.push(Server {
                outcome: outcome_of(request, server),
                marks: row.map(|row| &row.score.marks),
                baseline: row.map(|row| &row.baseline),
                last_fault: suspect.map(|suspect| suspect.fault),
                is_quarantined: quarantined.contains(&server.agent),
            });
        }

        // Also compare with offline servers, so that a bad server cannot pass only because a better
        // one is switched off.
        for row in rows {
            let score = &row.score;
            let is_listed = servers.iter().any(|it| score.host == Some(it.host));
            let has_current_file = servers.iter().any(|it| score.file == it.model.file);
            if !is_listed && has_current_file {
                facts.push(Server {
                    outcome: Outcome::Offline,
                    marks: Some(&score.marks),
                    baseline: None,
                    last_fault: None,
                    is_quarantined: false,
                });
            }
        }

        let mut reviews = review(&facts);
        reviews.truncate(servers.len());
        for (server, Review { fault, .. }) in servers.iter().zip(&reviews) {
            self.set_fault(set, server, *fault);
        }
        reviews
    }

    fn set_fault(&mut self, set: AgentName, server: &ModelRow, fault: Option<Fault>) {
        self.suspects.retain(|suspect| !suspect.is(set, server));
        if let Some(fault) = fault {
            let suspect = Suspect {
                set,
                model: server.model.id.clone(),
                host: server.host,
                file: server.model.file,
                fault,
            };
            push_bounded(&mut self.suspects, suspect);
        }
    }

    /// Returns the latest score of each server for the same questions, whoever has measured it. The
    /// oldest comes first.
    pub(super) fn latest(&self) -> Vec<ScoreRow> {
        let received = self.received.iter().flat_map(|received| &received.rows);
        let mut rows: Vec<&ScoreRow> = received.chain(&self.own).collect();
        rows.sort_by_key(|row| row.checked);

        let mut seen = BTreeSet::new();
        let mut latest = Vec::new();
        for row in rows.into_iter().rev() {
            let score = &row.score;
            if seen.insert((score.set, score.questions, &score.model, score.host)) {
                latest.push(row.clone());
            }
        }
        latest.reverse();
        latest
    }

    /// Encodes the newest shared scores that fit into [`SHARED_BYTES_MAX`].
    pub(super) fn publication(&self) -> Publication {
        let mut rows: Vec<&ScoreRow> = self.own.iter().collect();
        rows.retain(|row| self.shared_sets.contains(&row.score.set));
        let shared = rows.len();

        // The list has an opening bracket, and a comma or a bracket after each row.
        let mut bytes = 1;
        let mut fitting = Vec::new();
        for row in rows.into_iter().rev() {
            let json = serde_json::json!(row).to_string();
            bytes += json.len() + 1;
            if bytes > SHARED_BYTES_MAX {
                break;
            }
            fitting.push(json);
        }
        fitting.reverse();

        let json = format!("[{}]", fitting.join(",")).into_bytes();
        Publication {
            hash: Hash::of(&json),
            json,
            omitted: shared - fitting.len(),
        }
    }

    pub(super) fn received_hash(&self, operator: NodeId) -> Hash {
        let received = self.received.iter().find(|it| it.operator == operator);
        received.map_or(Hash::ZERO, |received| received.hash)
    }
}

impl Received {
    pub(super) fn parse(operator: NodeId, json: &[u8]) -> Result<Self, Failure> {
        if json.len() > SHARED_BYTES_MAX {
            return Err(Failure::invalid(format!(
                "the scores have {} bytes, but the limit is {SHARED_BYTES_MAX}",
                json.len()
            )));
        }
        let rows: Vec<ScoreRow> = serde_json::from_slice(json)
            .map_err(|error| Failure::invalid(format!("{:.200}", error.to_string())))?;
        if rows.len() > ROWS_MAX {
            return Err(Failure::invalid(format!(
                "there are {} scores, but the limit is {ROWS_MAX}",
                rows.len()
            )));
        }
        for row in &rows {
            validate(&row.score)?;
        }

        Ok(Self {
            operator,
            hash: Hash::of(json),
            rows,
        })
    }
}

impl Suspect {
    fn is(&self, set: AgentName, server: &ModelRow) -> bool {
        self.set == set
            && self.host == server.host
            && self.model == server.model.id
            && self.file == server.model.file
    }
}

/// Keeps only the scores for the questions of each set's latest check. Two nodes may have given one
/// name to different questions, and their scores cannot be compared. `rows` has the oldest first.
pub(super) fn with_latest_questions(mut rows: Vec<ScoreRow>) -> Vec<ScoreRow> {
    let mut questions = BTreeMap::new();
    for row in &rows {
        questions.insert(row.score.set, row.score.questions);
    }
    rows.retain(|row| questions.get(&row.score.set) == Some(&row.score.questions));
    rows
}

pub(super) fn validate(score: &Score) -> Result<(), Failure> {
    let count = score.marks.questions();
    if !(1..=QUESTIONS_MAX).contains(&count) {
        return Err(Failure::invalid(format!(
            "a set has 1 to {QUESTIONS_MAX} questions, not {count}"
        )));
    }
    if score.answers.len() != count {
        return Err(Failure::invalid(format!(
            "the score has {count} marks, but {} answers",
            score.answers.len()
        )));
    }

    if agent_name_of(&score.model).is_err() {
        return Err(Failure::invalid(format!(
            "`{:.80}` is not a valid model name",
            score.model
        )));
    }
    if score.host.is_none() != is_virtual(&score.model) {
        return Err(Failure::invalid(
            "a model's score needs a `host`, and that of `auto` or `council` has none",
        ));
    }
    Ok(())
}

fn outcome_of(request: &ReviewRequest, server: &ModelRow) -> Outcome {
    if request.scored.contains(&server.host) {
        Outcome::Scored
    } else if request.unanswered.contains(&server.host) {
        Outcome::Unanswered
    } else if server.model.state == ModelState::Failing {
        Outcome::Offline
    } else {
        Outcome::Skipped
    }
}

fn push_bounded<T>(items: &mut Vec<T>, item: T) {
    items.drain(..items.len().saturating_sub(ROWS_MAX - 1));
    items.push(item);
}
