//! How a light client answers each route.

use std::str::FromStr;
use std::time::Duration;

use mesh30k_api::accounts::{AccountRow, HistoryPage};
use mesh30k_api::blocks::{BlockName, BlockRow};
use mesh30k_api::permissions::{Permission, Scope};
use mesh30k_api::problem::Problem;
use mesh30k_api::proposals::{
    BallotRow, PAGE_MAX, ProposalDetail, ProposalPage, ProposalQuery, ProposalRow, ProposalsQuery,
    SimulateProposal, VOTES_MAX, VotesQuery,
};
use mesh30k_api::routes::{self, Request, Route};
use mesh30k_api::stakes::Owner;
use mesh30k_api::transactions::HexBody;
use mesh30k_api::validators::ValidatorsAnswer;
use mesh30k_api::views::Question;
use mesh30k_api::views::proposals::Count;
use mesh30k_api::wait::Wait;
use mesh30k_ledger::features::governance::{ProposalStatus, Tally};
use mesh30k_ledger::query;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{AccountId, ProposalId, TimeMs};
use mesh30k_ledger::validator_set_change::signers;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::proofs::LISTS;
use super::{GatewayError, LightClient, UNPROVED, as_refusal, orders};
use crate::ClientError;
use crate::clock::wall_ms;

// These three keep a witness below its limit of records.
const PROPOSALS_PER_WITNESS: usize = 10;
const VOTES_PER_WITNESS: usize = 100;
const DELEGATORS_PER_TOPIC: usize = 50;

const OPEN_TALLY: &str = "the tally of an open vote";

type Answer = Result<Value, ClientError>;
type Handler = fn(&LightClient, &Call<'_>) -> Answer;

/// A request, with the route that it belongs to.
struct Call<'a> {
    route: Route,
    request: &'a Request,
}

/// The routes whose answers the client checks.
fn handlers() -> [(Route, Handler); 27] {
    [
        (routes::GENESIS.route(), |light, _| {
            json(&light.anchor.genesis)
        }),
        (routes::ACCOUNT.route(), account),
        (routes::ACCOUNT_KEYS.route(), |light, call| {
            light.prove(&Question::Keys(call.argument()?))
        }),
        (routes::ACCOUNT_REWARDS.route(), |light, call| {
            light.prove(&Question::Rewards(call.argument()?))
        }),
        (routes::ACCOUNT_HISTORY.route(), history),
        (routes::STAKE.route(), stake),
        (routes::ACCOUNT_PROOF.route(), account_proof),
        (routes::KEY_PROOF.route(), key_proof),
        (routes::BLOCK.route(), block),
        (routes::SUBMIT_TRANSACTION.route(), |light, call| {
            json(light.submit(call.request, call.signed()?.id())?)
        }),
        (routes::SIMULATE_TRANSACTION.route(), dry_run),
        (routes::TRANSACTION.route(), |light, call| {
            json(light.transaction(call.argument()?, call.query()?)?)
        }),
        (routes::RECEIPT.route(), |light, call| {
            json(light.receipt(call.argument()?).map_err(as_refusal)?)
        }),
        (routes::PROPOSALS.route(), proposals),
        (routes::PROPOSAL.route(), proposal),
        (routes::PROPOSAL_VOTES.route(), votes),
        (routes::SIMULATE_PROPOSAL.route(), proposal_effects),
        (routes::DELEGATIONS.route(), delegations),
        (routes::PARAMETERS.route(), |light, _| {
            light.prove(&Question::Parameters {})
        }),
        (routes::CONSTITUTION.route(), |light, _| {
            light.prove(&Question::Constitution {})
        }),
        (routes::ROLES.route(), |light, _| {
            light.prove(&Question::Roles {})
        }),
        (routes::OPERATORS.route(), |light, _| {
            light.prove(&Question::Operators {})
        }),
        (routes::VALIDATORS.route(), validators),
        (routes::FREEZES.route(), |light, _| json(light.freezes()?)),
        (routes::FREEZE_ORDERS.route(), |light, _| {
            json(light.orders()?)
        }),
        (routes::SIGN_FREEZE_ORDER.route(), |light, call| {
            json(light.sign_order(call.request, &call.signed()?)?)
        }),
        (routes::BLOCK_PROOF.route(), |light, call| {
            json(light.finality(call.argument()?)?)
        }),
    ]
}

impl LightClient {
    /// Answers a request in the form of its route.
    pub(crate) fn answer<A: DeserializeOwned>(&self, request: &Request) -> Result<A, ClientError> {
        let route = Route::find(request.method.as_str(), &request.target)
            .filter(|route| route.permission.is_granted_to(Scope::Gateway))
            .ok_or(GatewayError::NeedsNode)?;
        let call = Call { route, request };

        if let Some((_, handler)) = handlers().into_iter().find(|(known, _)| *known == route) {
            return serde_json::from_value(handler(self, &call)?).map_err(malformed);
        }
        if route.permission != Permission::ReadLedger {
            return Err(GatewayError::NeedsNode.into());
        }

        let LongPoll { wait_ms } = call.query()?;
        let claimed = self.claim(request, Wait { wait_ms }.duration());
        if !matches!(claimed, Err(ClientError::Gateway(_))) {
            self.mark_unproved(&subject_of(route));
        }
        claimed
    }

    /// Like [`Self::prove`], for a caller that reads the answer.
    pub(super) fn prove_as<A: DeserializeOwned>(
        &self,
        question: &Question,
    ) -> Result<A, ClientError> {
        serde_json::from_value(self.prove(question)?).map_err(malformed)
    }
}

/// Names what a route tells, for the list of what is not proved.
fn subject_of(route: Route) -> String {
    if route == routes::CHAIN.route() {
        "the verdict on health".to_owned()
    } else if route == routes::NODES.route() || route == routes::NODE.route() {
        "the names and records of nodes".to_owned()
    } else if route == routes::EVENT_LOG.route() || route == routes::EVENT_LOG_NEXT.route() {
        "the feed of changes".to_owned()
    } else {
        format!("the answer to {route}")
    }
}

/// The parameter of any query that lets a gateway hold the request.
#[derive(Deserialize)]
struct LongPoll {
    #[serde(default)]
    wait_ms: u64,
}

fn account(light: &LightClient, call: &Call<'_>) -> Answer {
    let id: AccountId = call.argument()?;
    let mut row: AccountRow = light.prove_as(&Question::Account(id))?;

    // A thaw follows a freeze that the ledger may not have recorded, and only nodes know its nonce.
    // That is a time in the past. A later one would let the gateway end a future freeze.
    if id.scope().is_some() {
        let claimed: AccountRow = light.claim(call.request, Duration::ZERO)?;
        let highest = light.head()?.mesh_time.0.saturating_add(1);
        row.pending_nonce = claimed.pending_nonce.min(highest).max(row.next_nonce);
    }
    json(row)
}

/// No root covers the movements of money. The rows therefore lose what would read as a balance, or
/// as a final payment.
fn history(light: &LightClient, call: &Call<'_>) -> Answer {
    light.mark_unproved("the history (`mesh30k wallet show ID` proves a transaction)");
    let mut page: HistoryPage = light.claim(call.request, Duration::ZERO)?;
    for row in &mut page.rows {
        row.balance_uftns = None;
        if let Some(transaction) = &mut row.transaction {
            UNPROVED.clone_into(&mut transaction.result.status);
        }
    }
    json(page)
}

fn stake(light: &LightClient, call: &Call<'_>) -> Answer {
    light.prove(&match call.argument()? {
        Owner::Account(account) => Question::Stake(account),
        Owner::Node(node) => Question::StakeOfNode(node),
    })
}

fn account_proof(light: &LightClient, call: &Call<'_>) -> Answer {
    let key = query::account_key(&call.argument()?);
    json(light.state_receipt(call.request, &key)?)
}

fn key_proof(light: &LightClient, call: &Call<'_>) -> Answer {
    let key = hex::decode(call.argument::<String>()?).map_err(malformed)?;
    json(light.state_receipt(call.request, &key)?)
}

fn block(light: &LightClient, call: &Call<'_>) -> Answer {
    let proof = light.finality(call.argument()?)?;
    let header = proof.header;

    light.mark_unproved("the list of the block's transactions");
    let request = routes::BLOCK
        .at(&BlockName::At(header.height))
        .query(&call.query()?);
    let claimed: BlockRow = light.claim(&request.into_request()?, Duration::ZERO)?;
    json(BlockRow {
        height: header.height,
        id: header.id(),
        parent: header.parent,
        time: header.time,
        term: header.term,
        proposer: header.proposer,
        transactions: claimed.transactions,
        transaction_count: claimed.transaction_count,
        certified_by: signers(&proof.certificate),
    })
}

fn dry_run(light: &LightClient, call: &Call<'_>) -> Answer {
    light.prove(&Question::DryRun {
        body: call.body()?,
        now: TimeMs(wall_ms()),
    })
}

/// A gateway chooses the proposals and counts their open votes. All else is proved.
fn proposals(light: &LightClient, call: &Call<'_>) -> Answer {
    let query: ProposalsQuery = call.query()?;
    let voters = voters(query.voters.as_deref())?;
    light.mark_unproved(LISTS);
    let claimed: ProposalPage = light.claim(call.request, Duration::ZERO)?;
    let counts: Vec<Count> = claimed.proposals.iter().take(PAGE_MAX).map(count).collect();

    let mut rows: Vec<ProposalRow> = Vec::new();
    for counts in counts.chunks(PROPOSALS_PER_WITNESS) {
        rows.append(&mut light.prove_as(&Question::Proposals {
            counts: counts.to_vec(),
            voters: voters.clone(),
        })?);
    }
    if rows.iter().any(|row| row.status == ProposalStatus::Active) {
        light.mark_unproved(OPEN_TALLY);
    }
    json(ProposalPage {
        proposals: rows,
        more: claimed.more,
    })
}

fn proposal(light: &LightClient, call: &Call<'_>) -> Answer {
    let proposal: ProposalId = call.argument()?;
    let query: ProposalQuery = call.query()?;

    // Only the witness may say that the proposal does not exist.
    let claimed = match light.claim::<ProposalDetail>(call.request, Duration::ZERO) {
        Ok(claimed) => Some(claimed),
        Err(ClientError::Refused(_)) => None,
        Err(error) => return Err(error),
    };
    let count = Count {
        proposal,
        tally: claimed
            .as_ref()
            .map_or_else(Tally::default, |it| it.row.tally),
        is_complete: claimed.as_ref().is_some_and(|it| it.row.is_tally_complete),
    };

    let voters = voters(query.voters.as_deref())?;
    let mut detail: ProposalDetail = light.prove_as(&Question::Proposal { count, voters })?;
    if detail.row.status == ProposalStatus::Active {
        light.mark_unproved(OPEN_TALLY);
    }
    if let Some(claimed) = claimed.filter(|it| !it.conflicts.is_empty()) {
        light.mark_unproved("which proposals conflict");
        detail.conflicts = claimed.conflicts;
    }
    json(detail)
}

fn votes(light: &LightClient, call: &Call<'_>) -> Answer {
    let proposal = call.argument()?;
    let query: VotesQuery = call.query()?;
    let limit = query.limit.unwrap_or(VOTES_MAX);

    let mut rows: Vec<BallotRow> = Vec::new();
    while rows.len() < limit {
        let mut page: Vec<BallotRow> = light.prove_as(&Question::Votes {
            proposal,
            after: rows.last().map(|row| row.account).or(query.after),
            limit: VOTES_PER_WITNESS,
        })?;
        let is_last = page.len() < VOTES_PER_WITNESS;
        rows.append(&mut page);
        if is_last {
            break;
        }
    }
    rows.truncate(limit);
    json(rows)
}

fn proposal_effects(light: &LightClient, call: &Call<'_>) -> Answer {
    let SimulateProposal { kind } = call.body()?;
    light.prove(&Question::ProposalEffects(kind))
}

fn delegations(light: &LightClient, call: &Call<'_>) -> Answer {
    light.prove(&Question::Delegations {
        account: call.argument()?,
        delegators_max: DELEGATORS_PER_TOPIC,
    })
}

fn validators(light: &LightClient, call: &Call<'_>) -> Answer {
    let mut answer: ValidatorsAnswer = light.prove_as(&Question::Validators {})?;

    light.mark_unproved("the validators' addresses and missed blocks");
    let claimed: ValidatorsAnswer = light.claim(call.request, Duration::ZERO)?;
    for claim in claimed.validators {
        if let Some(row) = answer
            .validators
            .iter_mut()
            .find(|it| it.node == claim.node)
        {
            row.addresses = claim.addresses;
            row.missed_blocks = claim.missed_blocks;
        }
    }
    json(answer)
}

const fn count(row: &ProposalRow) -> Count {
    Count {
        proposal: ProposalId(row.proposal),
        tally: row.tally,
        is_complete: row.is_tally_complete,
    }
}

fn voters(list: Option<&str>) -> Result<Vec<AccountId>, ClientError> {
    let addresses = list.unwrap_or_default().split_terminator(',');
    addresses.map(|it| it.parse().map_err(malformed)).collect()
}

impl Call<'_> {
    /// Returns the argument in the path.
    fn argument<T: FromStr<Err: ToString>>(&self) -> Result<T, ClientError> {
        let segments = self.request.target.split(['/', '?']);
        let mut named = self.route.path.split('/').zip(segments);
        let found = named.find(|(name, _)| name.starts_with('{'));
        let text = percent_decode_str(found.map_or("", |(_, segment)| segment));
        text.decode_utf8_lossy().parse().map_err(malformed)
    }

    fn query<Q: DeserializeOwned>(&self) -> Result<Q, ClientError> {
        let (_, query) = self.request.target.split_once('?').unwrap_or_default();
        serde_urlencoded::from_str(query).map_err(malformed)
    }

    fn body<B: DeserializeOwned>(&self) -> Result<B, ClientError> {
        serde_json::from_slice(&self.request.body).map_err(malformed)
    }

    fn signed(&self) -> Result<SignedTransaction, ClientError> {
        let HexBody { hex } = self.body()?;
        orders::decode(&hex).ok_or_else(|| malformed("`hex` is not a signed transaction"))
    }
}

fn json(answer: impl Serialize) -> Answer {
    serde_json::to_value(answer).map_err(malformed)
}

/// Returns the error with which a node would refuse the request.
fn malformed(error: impl ToString) -> ClientError {
    ClientError::Refused(Problem::bad_request(error.to_string()))
}
