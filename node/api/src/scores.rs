//! `/v1/model-scores`: the results of `mesh30k model check`, by which this node ranks models and
//! chooses among their servers.

use mesh30k_ledger::types::{Hash, NodeId, TimeMs, Uftns};
pub use mesh30k_models_core::answer::Fingerprint;
use mesh30k_models_core::council::Results;
pub use mesh30k_models_core::review::{Fault, Verdict};
pub use mesh30k_models_core::score::{Change, Marks};
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::models::ModelRow;

/// Maximum number of questions in a set.
pub const QUESTIONS_MAX: usize = 10_000;

/// How one server of a model did on a set of questions with known answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ModelScore")]
pub struct Score {
    /// The name of the set.
    pub set: AgentName,
    /// A hash of the questions, their answers, the token limit and the way of grading. Only scores
    /// with the same hash are compared.
    pub questions: Hash,
    /// The model's name, without an owner. For `auto` and `council`, the `model` of the requests.
    pub model: String,
    /// The server's host. Absent for `auto` and `council`.
    pub host: Option<NodeId>,
    /// The model file that answered. Absent for a council, and for a server that its owner runs.
    pub file: Option<Hash>,
    /// The number of the model's parameters, if its server says.
    pub parameters: Option<u64>,
    pub marks: Marks,
    /// A short hash of the final answer to each question. Null if the reply was cut off or has no
    /// final answer.
    pub answers: Vec<Option<Fingerprint>>,
    /// The sum of the times from each question to its answer.
    pub wall_ms: u64,
    /// The prompt tokens and the generated tokens of all calls.
    pub tokens: u64,
    pub cost_uftns: Uftns,
    /// Emissions in micrograms of CO2e.
    pub carbon_ug: u64,
}

/// Request body of `POST /v1/model-scores`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ModelScoreRequest")]
pub struct ScoreRequest {
    pub score: Score,
    /// Makes this score the baseline, which ends an alert.
    #[serde(default)]
    pub is_baseline: bool,
}

/// One row of `GET /v1/model-scores`: the latest score of a server on a set. It is this node's own,
/// or an operator has shared it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ModelScoreRow")]
pub struct ScoreRow {
    pub score: Score,
    pub checked: TimeMs,
    /// The marks of the server's first check, or of a later one that was significantly better.
    pub baseline: Marks,
}

/// Request body of `POST /v1/model-scores/share`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ModelScoreShareRequest")]
pub struct ShareRequest {
    pub set: AgentName,
    /// Whether all members act on this node's scores on the set, now and after later checks.
    pub is_shared: bool,
}

/// Request body of `POST /v1/model-scores/review`: the end of one model's check.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ModelReviewRequest")]
pub struct ReviewRequest {
    pub set: AgentName,
    /// The model's name, without an owner.
    pub model: String,
    /// The hosts whose scores this check has stored.
    pub scored: Vec<NodeId>,
    /// The hosts that responded, but whose servers failed the questions without any reply.
    pub unanswered: Vec<NodeId>,
}

/// One row of the response of `POST /v1/model-scores/review`. There are none unless the set is
/// shared.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ModelReviewRow")]
pub struct ReviewRow {
    pub host: NodeId,
    pub verdict: Verdict,
}

impl Score {
    /// Returns whether this is a score of that server, with the weights that it says it has now.
    pub fn is_of(&self, server: &ModelRow) -> bool {
        self.host == Some(server.host)
            && self.model == server.model.id
            && self.file == server.model.file
    }

    /// Returns whether `other` is a score of the same server, with any weights and on any set.
    pub fn has_same_server(&self, other: &Self) -> bool {
        self.host == other.host && self.model == other.model
    }

    /// Returns whether `other` is a significantly better score of another server of this model, for
    /// the same questions. Calls then avoid this server while that one is available.
    pub fn loses_to_twin(&self, other: &Self) -> bool {
        self.model == other.model
            && self.host != other.host
            && self.questions == other.questions
            && self.marks.change_from(&other.marks).is_regression()
    }
}

/// Returns the scores of several models in one check, in the form from which a council is chosen.
/// A model's cost is its parameters times its tokens. If any size is unknown, it is its time.
pub fn results<'a>(scores: &[&'a Score]) -> Vec<Results<'a>> {
    let has_sizes = scores.iter().all(|score| score.parameters.is_some());
    let mut results = Vec::new();
    for score in scores {
        let cost = match score.parameters {
            Some(parameters) if has_sizes => parameters as f64 * score.tokens as f64,
            _ => score.wall_ms as f64,
        };
        results.push(Results {
            marks: &score.marks,
            answers: &score.answers,
            cost: cost.max(1.0),
        });
    }
    results
}

impl ScoreRow {
    /// Describes the loss if the score is significantly worse than its baseline.
    pub fn regression(&self) -> Option<String> {
        let Score {
            set,
            model,
            host,
            marks,
            ..
        } = &self.score;
        marks.change_from(&self.baseline).is_regression().then(|| {
            let place = host.map_or_else(String::new, |host| format!(" on node {host}"));
            format!(
                "model {model}{place} now answers {} of the {} questions of the set {set} \
                 correctly, against {} before; find the cause and check it again, or accept the \
                 score with `mesh30k model check {set} --baseline`",
                marks.right(),
                marks.questions(),
                self.baseline.right()
            )
        })
    }
}
