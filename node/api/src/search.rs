//! `GET /v1/mesh/search`: finds attached agents by the words in their names and descriptions.

use mesh30k_agents_core::{Description, InputSchema};
use mesh30k_ledger::types::Skill;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::mesh::FoundRow;

/// Maximum number of agents in one response.
pub const SEARCH_ROWS_MAX: usize = 1_000;

/// Query parameters of `GET /v1/mesh/search`. The search covers active agents, except embedding
/// models and rerankers, which take no tasks.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AgentSearch {
    /// An agent's name or description must contain one of these words. The node sends them to no
    /// other node.
    pub words: Option<String>,
    pub skill: Option<Skill>,
    /// Maximum number of agents. The default is 10, and the node returns at most 1,000.
    pub n: Option<usize>,
}

/// Response of `GET /v1/mesh/search`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AgentMatches {
    /// The agents with the most matching words come first, and among them the cheapest.
    pub agents: Vec<DescribedRow>,
    /// Number of matches, including those beyond `n`.
    pub found: usize,
    /// Number of agents whose descriptions the node could not fetch. Only their names were
    /// searched.
    pub descriptions_unavailable: usize,
}

/// An agent, and what its owner says about it. A host tells that only to those who may call the
/// agent.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DescribedRow {
    #[serde(flatten)]
    pub listed: FoundRow,
    pub description: Option<Description>,
    pub input_schema: Option<InputSchema>,
}
