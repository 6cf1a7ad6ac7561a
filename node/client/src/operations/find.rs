//! Searches the mesh's agent registry.

use mesh30k_api::mesh::{FindParams, FoundRow};
use mesh30k_api::routes;
use mesh30k_ledger::types::Skill;

use crate::{ApiClient, ClientError};

/// The most results that a node returns for one search.
pub const FOUND_MAX: usize = 10_000;

impl ApiClient {
    /// Lists up to 10,000 active attached agents, cheapest first. To look for a name, use
    /// [`routes::FIND_AGENTS`].
    pub fn sellers(&self, skill: Option<Skill>) -> Result<Vec<FoundRow>, ClientError> {
        let capability = match skill {
            Some(skill) => format!("attached,{skill}"),
            None => "attached".to_owned(),
        };
        self.call(routes::FIND_AGENTS.query(&FindParams {
            capability,
            n: Some(FOUND_MAX),
            sort: Some("price".to_owned()),
            ..FindParams::default()
        }))
    }
}
