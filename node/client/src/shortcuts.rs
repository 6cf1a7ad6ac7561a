//! Short names for the requests that many callers make. For all others, use [`ApiClient::call`].

use mesh30k_api::accounts::AccountRow;
use mesh30k_api::blocks::{BlockName, BlockRow};
use mesh30k_api::events::EventReport;
use mesh30k_api::market::{ListingParams, ListingRow};
use mesh30k_api::nodes::{NodeParams, NodeRow};
use mesh30k_api::parameters::ParameterRow;
use mesh30k_api::proposals::{
    ProposalDetail, ProposalQuery, ProposalSimulation, SimulateProposal, voter_list,
};
use mesh30k_api::routes;
use mesh30k_api::stakes::Owner;
use mesh30k_api::status::Status;
use mesh30k_api::transactions::TransactionRow;
use mesh30k_api::validators::ValidatorsAnswer;
use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::features::governance::ProposalKind;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::types::{AccountId, Height, NodeId, ProposalId, TxId};

use crate::{ApiClient, ClientError};

impl ApiClient {
    /// `GET /v1/status`.
    pub fn status(&self) -> Result<Status, ClientError> {
        self.call(routes::STATUS)
    }

    /// Fetches all pages of `GET /v1/mesh/nodes`.
    pub fn nodes(&self) -> Result<Vec<NodeRow>, ClientError> {
        let mut nodes: Vec<NodeRow> = Vec::new();
        loop {
            let from = nodes.last().map_or(0, |row| row.node.0.saturating_add(1));
            let page = self.call(routes::MESH_NODES.query(&NodeParams {
                from: Some(NodeId(from)),
            }))?;
            if page.last().is_none_or(|row| row.node.0 < from) {
                return Ok(nodes);
            }
            nodes.extend(page);
        }
    }

    /// `GET /v1/genesis`.
    pub fn genesis(&self) -> Result<Genesis, ClientError> {
        self.call(routes::GENESIS)
    }

    /// `GET /v1/transactions/{id}`.
    pub fn transaction(&self, id: &TxId) -> Result<TransactionRow, ClientError> {
        self.call(routes::TRANSACTION.at(id))
    }

    /// `GET /v1/receipts/{id}`.
    pub fn receipt(&self, id: &TxId) -> Result<Receipt, ClientError> {
        self.call(routes::RECEIPT.at(id))
    }

    /// `GET /v1/blocks/{height}`.
    pub fn block(&self, height: Height) -> Result<BlockRow, ClientError> {
        self.call(routes::BLOCK.at(&BlockName::At(height)))
    }

    /// `GET /v1/accounts/{account}`.
    pub fn account(&self, account: &AccountId) -> Result<AccountRow, ClientError> {
        self.call(routes::ACCOUNT.at(account))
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
        let voters = Some(voter_list(voters));
        self.call(routes::PROPOSAL.at(&id).query(&ProposalQuery { voters }))
    }

    /// `POST /v1/proposals/simulate`.
    pub fn simulate_proposal(&self, kind: ProposalKind) -> Result<ProposalSimulation, ClientError> {
        self.call(routes::SIMULATE_PROPOSAL.with(&SimulateProposal { kind }))
    }

    /// `GET /v1/parameters`.
    pub fn parameters(&self) -> Result<Vec<ParameterRow>, ClientError> {
        self.call(routes::PARAMETERS)
    }

    /// `GET /v1/operators`.
    pub fn operators(&self) -> Result<Operators, ClientError> {
        self.call(routes::OPERATORS)
    }

    /// `GET /v1/validators`.
    pub fn validators(&self) -> Result<ValidatorsAnswer, ClientError> {
        self.call(routes::VALIDATORS)
    }

    /// Returns the account that owns a node, from `GET /v1/stakes/node:{node}`.
    pub fn node_account(&self, node: NodeId) -> Result<AccountId, ClientError> {
        Ok(self
            .call(routes::STAKE.at(&Owner::Node(node)))?
            .stake
            .account)
    }

    /// `GET /v1/events/{id}`.
    pub fn event(&self, id: EventId) -> Result<EventReport, ClientError> {
        self.call(routes::EVENT.at(&id))
    }

    /// Returns a listing, with what `buyer` has paid for it. `id` may be abbreviated.
    ///
    /// # Errors
    /// Fails with status 404 if there is no such listing.
    pub fn listing(&self, id: &str, buyer: Option<AccountId>) -> Result<ListingRow, ClientError> {
        self.call(routes::LISTING.at(id).query(&ListingParams { buyer }))
    }
}
