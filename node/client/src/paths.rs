//! Typed methods for routes with a fixed response. For routes that take filters or pagination, use
//! [`ApiClient::get`].

use mesh30k_api::accounts::{AccountRow, KeysAnswer};
use mesh30k_api::blocks::BlockRow;
use mesh30k_api::carbon::{CarbonAccount, CreditsAnswer};
use mesh30k_api::delegations::Delegations;
use mesh30k_api::escrows::EscrowAnswer;
use mesh30k_api::event_log::Change;
use mesh30k_api::events::EventReport;
use mesh30k_api::feeds::EmergencyRow;
use mesh30k_api::health::HealthReport;
use mesh30k_api::mesh::MeshTree;
use mesh30k_api::nodes::NodeRow;
use mesh30k_api::parameters::{ConstitutionAnswer, ParameterRow};
use mesh30k_api::proposals::{
    BallotRow, ProposalDetail, ProposalPage, ProposalSimulation, ProposalsQuery, SimulateProposal,
    voter_list,
};
use mesh30k_api::roles::RoleHolderRow;
use mesh30k_api::stakes::StakeAnswer;
use mesh30k_api::status::Status;
use mesh30k_api::transactions::{HexBody, TransactionRow};
use mesh30k_api::validators::ValidatorsAnswer;
use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::features::governance::ProposalKind;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::types::{AccountId, EscrowId, Height, NodeId, ProposalId, TxId};

use crate::{ApiClient, ClientError};

impl ApiClient {
    /// `GET /v1/status`.
    pub fn status(&self) -> Result<Status, ClientError> {
        self.get("/v1/status")
    }

    /// `GET /v1/health`.
    pub fn health(&self) -> Result<HealthReport, ClientError> {
        self.get("/v1/health")
    }

    /// `POST /v1/breakers`.
    pub fn send_breaker_command(&self, order: &HexBody) -> Result<HealthReport, ClientError> {
        self.post("/v1/breakers", order)
    }

    /// `GET /v1/event-log`.
    pub fn event_log(&self) -> Result<Vec<Change>, ClientError> {
        self.get("/v1/event-log")
    }

    /// `GET /v1/mesh/tree`.
    pub fn mesh_tree(&self) -> Result<MeshTree, ClientError> {
        self.get("/v1/mesh/tree")
    }

    /// Fetches all pages of `GET /v1/mesh/nodes`.
    pub fn nodes(&self) -> Result<Vec<NodeRow>, ClientError> {
        let mut nodes: Vec<NodeRow> = Vec::new();
        loop {
            let from = nodes.last().map_or(0, |row| row.node.0.saturating_add(1));
            let page: Vec<NodeRow> = self.get(&format!("/v1/mesh/nodes?from={from}"))?;
            if page.last().is_none_or(|row| row.node.0 < from) {
                return Ok(nodes);
            }
            nodes.extend(page);
        }
    }

    /// `GET /v1/genesis`.
    pub fn genesis(&self) -> Result<Genesis, ClientError> {
        self.get("/v1/genesis")
    }

    /// `GET /v1/transactions/{id}`.
    pub fn transaction(&self, id: &TxId) -> Result<TransactionRow, ClientError> {
        self.get(&format!("/v1/transactions/{id}"))
    }

    /// `GET /v1/receipts/{id}`.
    pub fn receipt(&self, id: &TxId) -> Result<Receipt, ClientError> {
        self.get(&format!("/v1/receipts/{id}"))
    }

    /// `GET /v1/blocks/{height}`.
    pub fn block(&self, height: Height) -> Result<BlockRow, ClientError> {
        self.get(&format!("/v1/blocks/{height}"))
    }

    /// `GET /v1/accounts/{account}`.
    pub fn account(&self, account: &AccountId) -> Result<AccountRow, ClientError> {
        self.get(&format!("/v1/accounts/{account}"))
    }

    /// `GET /v1/accounts/{account}/keys`.
    pub fn account_keys(&self, account: &AccountId) -> Result<KeysAnswer, ClientError> {
        self.get(&format!("/v1/accounts/{account}/keys"))
    }

    /// `GET /v1/proposals`.
    pub fn proposals(&self, query: &ProposalsQuery) -> Result<ProposalPage, ClientError> {
        let ProposalsQuery {
            before,
            limit,
            unsettled,
            offset,
            voters,
            needs_vote,
        } = query;
        let mut path =
            format!("/v1/proposals?unsettled={unsettled}&needs_vote={needs_vote}&offset={offset}");
        path.extend(before.map(|before| format!("&before={before}")));
        path.extend(limit.map(|limit| format!("&limit={limit}")));
        path.extend(voters.as_ref().map(|voters| format!("&voters={voters}")));
        self.get(&path)
    }

    /// `GET /v1/proposals/{id}`.
    pub fn proposal(&self, id: ProposalId) -> Result<ProposalDetail, ClientError> {
        self.proposal_for(id, &[])
    }

    /// Like [`Self::proposal`], and also reports how the power of each of `voters` votes.
    pub fn proposal_for(
        &self,
        id: ProposalId,
        voters: &[AccountId],
    ) -> Result<ProposalDetail, ClientError> {
        self.get(&format!("/v1/proposals/{id}?voters={}", voter_list(voters)))
    }

    /// `GET /v1/proposals/{id}/votes`.
    pub fn votes(&self, id: ProposalId) -> Result<Vec<BallotRow>, ClientError> {
        self.get(&format!("/v1/proposals/{id}/votes"))
    }

    /// `POST /v1/proposals/simulate`.
    pub fn simulate_proposal(&self, kind: ProposalKind) -> Result<ProposalSimulation, ClientError> {
        self.post("/v1/proposals/simulate", &SimulateProposal { kind })
    }

    /// `GET /v1/delegations/{account}`.
    pub fn delegations(&self, account: &AccountId) -> Result<Delegations, ClientError> {
        self.get(&format!("/v1/delegations/{account}"))
    }

    /// `GET /v1/constitution`.
    pub fn constitution(&self) -> Result<ConstitutionAnswer, ClientError> {
        self.get("/v1/constitution")
    }

    /// `GET /v1/parameters`.
    pub fn parameters(&self) -> Result<Vec<ParameterRow>, ClientError> {
        self.get("/v1/parameters")
    }

    /// `GET /v1/roles`.
    pub fn roles(&self) -> Result<Vec<RoleHolderRow>, ClientError> {
        self.get("/v1/roles")
    }

    /// `GET /v1/operators`.
    pub fn operators(&self) -> Result<Operators, ClientError> {
        self.get("/v1/operators")
    }

    /// `GET /v1/validators`.
    pub fn validators(&self) -> Result<ValidatorsAnswer, ClientError> {
        self.get("/v1/validators")
    }

    /// Returns the account that owns a node, from `GET /v1/stakes/node:{node}`.
    pub fn node_account(&self, node: NodeId) -> Result<AccountId, ClientError> {
        Ok(self
            .get::<StakeAnswer>(&format!("/v1/stakes/node:{node}"))?
            .stake
            .account)
    }

    /// `GET /v1/carbon/credits`.
    pub fn credits(&self) -> Result<CreditsAnswer, ClientError> {
        self.get("/v1/carbon/credits")
    }

    /// `GET /v1/carbon/accounts/{account}`.
    pub fn carbon_account(&self, account: &AccountId) -> Result<CarbonAccount, ClientError> {
        self.get(&format!("/v1/carbon/accounts/{account}"))
    }

    /// `GET /v1/carbon/emergencies`.
    pub fn emergencies(&self) -> Result<Vec<EmergencyRow>, ClientError> {
        self.get("/v1/carbon/emergencies")
    }

    /// `GET /v1/escrows/{escrow}`.
    pub fn escrow(&self, escrow: &EscrowId) -> Result<EscrowAnswer, ClientError> {
        self.get(&format!("/v1/escrows/{escrow}"))
    }

    /// `GET /v1/events/{id}`.
    pub fn event(&self, id: EventId) -> Result<EventReport, ClientError> {
        self.get(&format!("/v1/events/{id}"))
    }
}
