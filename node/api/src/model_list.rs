//! `/v1/model-list`: the answer to "Which model should I use?", for `mesh30k model list` and the
//! dashboard.

use mesh30k_ledger::types::{AccountId, TimeMs};
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model_listing::ModelListing;
use crate::models::{ModelRow, ModelState};

/// Response of `GET /v1/model-list`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ModelList {
    /// The ranked chat models, the best first. Then the other available models, and then the
    /// unavailable ones.
    pub models: Vec<ModelEntry>,
    /// Which chat model to use, and the evidence. Absent if there are no models.
    pub advice: Option<ModelAdvice>,
    /// The scores of `council` and `auto`. Their models may have changed since.
    pub virtual_scores: Vec<ScoreSummary>,
    /// Number of matching model files that are missing here, because the market has too many.
    pub omitted_files: usize,
}

/// A recommendation, in sentences for a person. Commands are in backticks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ModelAdvice {
    pub headline: String,
    pub reasons: Vec<String>,
}

/// The files, servers and scores of one model. On a public network, each owner of a name has its
/// own entry.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ModelEntry {
    pub name: String,
    /// Absent in a private mesh.
    pub owner: Option<AccountId>,
    /// The `model` of a request to it: `NAME`, or `NAME@ACCOUNT` on a public network.
    pub address: String,
    pub files: Vec<ModelListing>,
    /// The servers whose hosts have responded just now, including the failing ones.
    pub servers: Vec<ModelRow>,
    /// The results of `mesh30k model check`. The set with the most questions comes first, and on
    /// each set the best server.
    pub scores: Vec<ScoreSummary>,
}

/// The latest score of a model's server on a set of questions.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ModelScoreSummary")]
pub struct ScoreSummary {
    /// The model's address. It also names the host if several have scores.
    pub model: String,
    pub set: AgentName,
    pub right: usize,
    pub questions: usize,
    /// The ends of the 95 % confidence interval of the share of right answers, from 0 to 1.
    pub interval: [f64; 2],
    /// False if other weights have answered than the server has now, or if it is not listed.
    pub is_current: bool,
    /// Why the score needs care, for example because the set has few questions.
    pub caveat: Option<String>,
    pub checked: TimeMs,
}

impl ModelEntry {
    /// Returns the servers that are not failing.
    pub fn healthy_servers(&self) -> impl Iterator<Item = &ModelRow> + Clone {
        self.servers
            .iter()
            .filter(|server| server.model.state != ModelState::Failing)
    }
}

/// Query parameters of `GET /v1/model-list`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ModelListParams {
    /// Words that a model's name, or the description of its file, must contain.
    #[serde(default)]
    pub words: String,
}
