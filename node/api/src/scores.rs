//! `/v1/model-scores`: the results of `mesh30k model check`, by which this node ranks models.

use mesh30k_ledger::types::{Hash, TimeMs, Uftns};
pub use mesh30k_models_core::score::{Change, Marks};
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::models::ModelRow;

/// Maximum number of questions in a set.
pub const QUESTIONS_MAX: usize = 10_000;

/// How one model did on a set of questions with known answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ModelScore")]
pub struct Score {
    /// The name of the set.
    pub set: AgentName,
    /// A hash of the questions, their answers and the token limit. Only scores with the same hash
    /// are compared.
    pub questions: Hash,
    /// The `model` of the requests.
    pub model: String,
    /// The model file that answered. Absent for a council, and for a server that its owner runs.
    pub file: Option<Hash>,
    pub marks: Marks,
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

/// One row of `GET /v1/model-scores`: the latest score of a model on a set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ModelScoreRow")]
pub struct ScoreRow {
    pub score: Score,
    pub checked: TimeMs,
    /// The marks of the model's first check, or of a later one that was significantly better.
    pub baseline: Marks,
}

impl Score {
    /// Returns whether this is a score of the weights that a server has now, as far as the server
    /// says.
    pub fn is_of(&self, server: &ModelRow) -> bool {
        let owner = self.model.strip_prefix(&server.model.id);
        let is_named =
            owner.is_some_and(|owner| owner.is_empty() || owner == format!("@{}", server.owner));
        is_named && self.file == server.model.file
    }
}

impl ScoreRow {
    /// Describes the loss if the score is significantly worse than its baseline.
    pub fn regression(&self) -> Option<String> {
        let Score {
            set, model, marks, ..
        } = &self.score;
        marks.change_from(&self.baseline).is_regression().then(|| {
            format!(
                "model {model} now answers {} of the {} questions of the set {set} correctly, \
                 against {} before; find the cause and check it again, or accept the score with \
                 `mesh30k model check --baseline`",
                marks.right(),
                marks.questions(),
                self.baseline.right()
            )
        })
    }
}
