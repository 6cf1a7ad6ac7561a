//! Views: the answers that follow from the ledger state alone, as pure functions.
//!
//! A node's handlers run them on its own state. A light client sends a [`Question`] to a gateway,
//! gets the [witness](mesh30k_ledger::witness) of that view, and runs the same function on the
//! proven records.
//!
//! A field that only a node knows, such as a pending nonce, has a neutral value here, and the
//! handler fills it in.

pub mod accounts;
pub mod governance;
pub mod proposals;

use mesh30k_ledger::features::governance::ProposalKind;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, Epoch, NodeId, ProposalId, Round, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::proposals::Count;
use crate::proposals::{PAGE_MAX, VOTERS_MAX};
use crate::stakes::Owner;
use crate::transactions::DryRunBody;

/// Maximum number of changes in a response of `GET /v1/proofs/validators`.
pub const CHANGES_PER_PAGE: usize = 32;

/// Request of `POST /v1/proofs/answers`: a view, with its arguments.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Question {
    Account(AccountId),
    Keys(AccountId),
    Rewards(AccountId),
    Stake(AccountId),
    StakeOfNode(NodeId),
    DryRun {
        body: DryRunBody,
        now: TimeMs,
    },
    Operators {},
    Parameters {},
    Constitution {},
    Validators {},
    Roles {},
    Delegations {
        account: AccountId,
        delegators_max: usize,
    },
    /// The rows of these proposals.
    Proposals {
        counts: Vec<Count>,
        voters: Vec<AccountId>,
    },
    Proposal {
        count: Count,
        voters: Vec<AccountId>,
    },
    Votes {
        proposal: ProposalId,
        after: Option<AccountId>,
        limit: usize,
    },
    ProposalEffects(ProposalKind),
}

/// Why a view has no answer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ViewError {
    /// The state proves that the object does not exist.
    #[error("{0}")]
    NotFound(String),
    /// An argument is malformed.
    #[error("{0}")]
    Invalid(String),
    /// An argument exceeds its limit.
    #[error("{0}")]
    TooLarge(String),
    #[error(transparent)]
    State(#[from] StateError),
}

impl Question {
    /// Runs the view, and returns the answer as the route of that name would.
    ///
    /// # Errors
    /// As for the view.
    pub fn answer(&self, state: &dyn StateRead) -> Result<Value, ViewError> {
        match self {
            Self::Account(id) => json(accounts::account(state, id)?),
            Self::Keys(id) => json(accounts::keys(state, id)?),
            Self::Rewards(id) => json(accounts::rewards(state, id)?),
            Self::Stake(id) => json(accounts::stake(state, Owner::Account(*id))?),
            Self::StakeOfNode(node) => json(accounts::stake(state, Owner::Node(*node))?),
            Self::DryRun { body, now } => json(accounts::dry_run(state, body, *now)?),
            Self::Operators {} => json(query::operators(state)?),
            Self::Parameters {} => json(governance::parameters(state)?),
            Self::Constitution {} => json(governance::constitution(state)?),
            Self::Validators {} => json(governance::validators(state)?),
            Self::Roles {} => json(governance::roles(state)?),
            Self::Delegations {
                account,
                delegators_max,
            } => json(governance::delegations(state, *account, *delegators_max)?),
            Self::Proposals { counts, voters } => {
                at_most("counts", counts.len(), PAGE_MAX)?;
                at_most("voters", voters.len(), VOTERS_MAX)?;
                let mut rows = Vec::new();
                for count in counts {
                    let proposal = proposals::find(state, count.proposal)?;
                    rows.push(proposals::row(state, &proposal, count, voters)?);
                }
                json(rows)
            }
            Self::Proposal { count, voters } => {
                at_most("voters", voters.len(), VOTERS_MAX)?;
                let proposal = proposals::find(state, count.proposal)?;
                json(proposals::detail(state, proposal, count, voters)?)
            }
            Self::Votes {
                proposal,
                after,
                limit,
            } => {
                let proposal = proposals::find(state, *proposal)?;
                json(proposals::ballots(state, &proposal, *after, *limit)?)
            }
            Self::ProposalEffects(kind) => json(proposals::simulation(state, kind)?),
        }
    }
}

/// Query of `GET /v1/proofs/validators`: the epoch and round that the client has reached. An empty
/// response means that there is no later change.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ChangesQuery {
    pub epoch: Epoch,
    pub round: Round,
}

fn json(answer: impl Serialize) -> Result<Value, ViewError> {
    serde_json::to_value(answer).map_err(|error| ViewError::Invalid(error.to_string()))
}

fn at_most(field: &str, count: usize, limit: usize) -> Result<(), ViewError> {
    if count > limit {
        return Err(ViewError::TooLarge(format!(
            "`{field}` has {count} entries; the limit is {limit}"
        )));
    }
    Ok(())
}
