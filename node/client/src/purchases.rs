//! Buying from attached agents by a token.

use std::time::Duration;

use mesh30k_api::mesh::FoundRow;
use mesh30k_api::purchases::{BudgetAnswer, PurchaseRequest, PurchaseRow};
use mesh30k_ledger::types::Hash;
use mesh30k_types::skill::Skill;

use crate::operations::{FindRequest, find};
use crate::{ApiClient, ClientError};

/// As many as a node lists.
const SELLERS_MAX: usize = 10_000;

impl ApiClient {
    /// The attached agents that work now, the cheapest first.
    pub fn sellers(&self, skill: Option<Skill>) -> Result<Vec<FoundRow>, ClientError> {
        let capabilities = ["attached".to_owned()].into_iter().chain(skill.map(|skill| skill.to_string())).collect();
        let order = Some("price".to_owned());
        find(self, &FindRequest { capabilities, n: Some(SELLERS_MAX), sort: order, ..FindRequest::default() })
    }

    /// `POST /v1/purchases`.
    pub fn buy(&self, request: &PurchaseRequest) -> Result<PurchaseRow, ClientError> {
        self.post("/v1/purchases", request)
    }

    /// `GET /v1/purchases/{id}`, when it has ended or after `wait`.
    pub fn purchase(&self, id: &Hash, wait: Duration) -> Result<PurchaseRow, ClientError> {
        self.get(&format!("/v1/purchases/{id}?wait_ms={}", wait.as_millis()))
    }

    /// `GET /v1/purchases/budget`.
    pub fn budget(&self) -> Result<BudgetAnswer, ClientError> {
        self.get("/v1/purchases/budget")
    }
}
