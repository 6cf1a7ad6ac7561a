//! What the explorer shows beside accounts and proposals: the chain, lists of blocks, the content of
//! transactions, nodes and search results.
//!
//! Names, contacts and memos are untrusted text.

use std::fmt;

use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{
    AccountId, ChainId, Hash, Height, NetworkKind, NodeId, ProposalId, Region, TimeMs, TxId,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::status::SolePower;
use crate::transactions::TransactionRow;
use crate::verdict::Verdict;

/// Number of rows on a page if the request has no `limit`.
pub const PAGE_DEFAULT: usize = 20;
/// Maximum number of rows on a page.
pub const PAGE_MAX: usize = 100;
/// Maximum length of a search text, in bytes.
pub const SEARCH_BYTES_MAX: usize = 128;

/// Response of `GET /v1/chain`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ChainRow {
    pub chain: ChainId,
    /// Genesis hash. A transaction names it, and the network's fingerprint is its start.
    pub genesis: Hash,
    pub kind: NetworkKind,
    /// Height of the node's newest final block.
    pub height: Height,
    /// Time of that block.
    pub time: TimeMs,
    /// Mesh time on the node.
    pub now: TimeMs,
    /// The node has every block from this height. Older ones were pruned, or never downloaded.
    pub complete_from: Height,
    /// The network's health, without the alerts about the node's own machine.
    pub verdict: Verdict,
    /// What one party can do alone. Empty after the handover.
    pub one_party: Vec<SolePower>,
}

/// Query of `GET /v1/blocks`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BlocksQuery {
    /// Lists only lower blocks.
    pub before: Option<Height>,
    /// Maximum number of rows: 1 to 100, by default 20.
    pub limit: Option<usize>,
}

/// Response of `GET /v1/blocks`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BlockPage {
    /// Newest first.
    pub blocks: Vec<BlockSummary>,
    /// The `before` of the next page. Absent if the node has no older block.
    pub next: Option<Height>,
    /// The node has every block from this height.
    pub complete_from: Height,
}

/// One row of a list of blocks.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BlockSummary {
    pub height: Height,
    pub id: Hash,
    pub time: TimeMs,
    pub proposer: NodeId,
    /// Number of transactions.
    pub transactions: usize,
}

/// Response of `GET /v1/transactions/{id}/content`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TransactionContent {
    #[serde(flatten)]
    pub result: TransactionRow,
    /// Time of the block.
    pub time: TimeMs,
    pub transaction: Transaction,
    /// What the operation does, one line each.
    pub description: Vec<String>,
    /// The accounts that it pays.
    pub recipients: Vec<AccountId>,
}

/// Query of `GET /v1/nodes`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NodesQuery {
    /// First node id of the page.
    pub from: Option<NodeId>,
    /// Maximum number of rows: 1 to 100, by default 20.
    pub limit: Option<usize>,
    /// Lists only the current validators.
    pub validators: bool,
    /// Lists only the node of this account.
    pub account: Option<AccountId>,
}

/// Response of `GET /v1/nodes`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodePage {
    /// Sorted by id.
    pub nodes: Vec<NodeEntry>,
    /// The `from` of the next page. Absent on the last page.
    pub next: Option<NodeId>,
}

/// A registered node, with what it has published and its record.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeEntry {
    pub node: NodeId,
    pub account: AccountId,
    /// The node's libp2p peer id.
    pub peer_id: String,
    /// The name that the node has published. Names are not unique, and nobody checks them.
    pub name: Option<String>,
    /// How to reach the node's owner, in their own words.
    pub contact: Option<String>,
    pub region: Region,
    /// Block time at which the node registered. Absent if the ledger has not recorded it.
    pub joined_at: Option<TimeMs>,
    /// Number of days on which the ledger has recorded the node's service, up to 100.
    pub days_of_service: u64,
    /// False if the ledger or the answering node knows that the node is offline.
    pub is_online: bool,
    /// Whether the node is in the current validator set.
    pub is_validator: bool,
    /// Absent if the answering node has never seen this node as a validator.
    pub signing: Option<SigningRecord>,
}

/// A validator's votes, as the answering node has counted them. Only a validator receives all
/// votes. Any other node counts the signatures in certificates, and no missed blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SigningRecord {
    /// The first block that was counted.
    pub since: Height,
    pub signed_blocks: u64,
    pub missed_blocks: u64,
}

/// Query of `GET /v1/search`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SearchQuery {
    /// An address, a transaction id, a peer id, a number, or the start of a node's name. At most
    /// 128 bytes.
    pub text: String,
}

/// One row of `GET /v1/search`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SearchHit {
    #[serde(flatten)]
    pub page: Page,
    /// A proposal's title, or a node's name.
    pub title: Option<String>,
}

/// Something that has a page in the explorer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", content = "id", rename_all = "snake_case")]
pub enum Page {
    Account(AccountId),
    Transaction(TxId),
    Block(Height),
    Proposal(ProposalId),
    Validator(NodeId),
    Node(NodeId),
}

impl Page {
    /// Returns the page's link on the gateway at `base`.
    pub fn url(self, base: &str) -> String {
        format!("{}/explorer#{self}", base.trim_end_matches('/'))
    }
}

/// Writes the fragment of the page's link, such as `block/7`.
impl fmt::Display for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Account(id) => write!(f, "account/{id}"),
            Self::Transaction(id) => write!(f, "transaction/{id}"),
            Self::Block(height) => write!(f, "block/{height}"),
            Self::Proposal(id) => write!(f, "proposal/{id}"),
            Self::Validator(node) => write!(f, "validator/{node}"),
            Self::Node(node) => write!(f, "node/{node}"),
        }
    }
}
