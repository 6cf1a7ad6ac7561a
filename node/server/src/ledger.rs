//! Ledger routes: transactions, accounts, receipts and blocks.
//!
//! The submodules have the routes for the ledger's smaller features, such as stakes, rewards,
//! freezes and proofs.

pub(crate) mod dry_run;
pub(crate) mod earnings;
pub(crate) mod feeds;
pub(crate) mod proofs;
pub(crate) mod reserve;
pub(crate) mod rewards;
pub(crate) mod rows;
pub(crate) mod safety;
pub(crate) mod signer;
pub(crate) mod stakes;

use axum::extract::State;
use axum::{Extension, Json};
use mesh30k_api::accounts::{
    AccountFunds, AccountRow, HISTORY_LIMIT_MAX, HistoryPage, HistoryQuery, KeysAnswer, OpenTabs,
};
use mesh30k_api::blocks::{BlockName, BlockQuery, BlockRow};
use mesh30k_api::transactions::{BatchAnswer, BatchBody, HexBody, RefusedRow, TransactionRow};
use mesh30k_api::views::{ViewError, accounts};
use mesh30k_api::wait::Wait;
use mesh30k_chain::{
    EvidenceRow, HistoryCursor, LedgerHandle, MempoolError, SubmitError, TxStatus,
};
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::block::MAX_TRANSACTIONS;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::query;
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::state::StateRead;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{AccountId, Height, TxId, Uftns};
use mesh30k_ledger::validator_set_change::signers;
use mesh30k_membership::mesh::FreezeError;
use mesh30k_tasks::gate;

use self::rows::{final_row, history_row, transaction_row};
use super::routes::Submitted;
use super::state::{ApiState, Member};
use crate::gateway::ViaGateway;
use crate::http::extract::{Body, Params, Segment, unhex};
use crate::http::problem::{ApiError, sentence};
use crate::http::shares::Share;

/// Default number of history rows.
const HISTORY_ROWS: usize = 20;
/// Maximum number of records of each kind that a search for an account's funds reads.
const FUNDS_RECORDS_MAX: usize = 50_000;
/// Where to get a pruned block.
pub(super) const ASK_ARCHIVE: &str = "ask an archive node, if the network has one";

pub(super) async fn genesis(State(state): State<ApiState>) -> Json<Genesis> {
    Json(state.ledger().reader().genesis().clone())
}

/// Submits a signed transaction and optionally waits for finality.
///
/// Freezes and thaws take effect immediately and are gossiped before the ledger records them.
pub(super) async fn submit(
    State(state): State<ApiState>,
    gateway: Option<Extension<ViaGateway>>,
    Params(wait): Params<Wait>,
    Body(body): Body<HexBody>,
) -> Result<Submitted<TransactionRow>, ApiError> {
    let signed = read_signed("hex", &body.hex)?;

    let id = if signed.tx.op.needs_operators() {
        state
            .member()?
            .mesh
            .freezes()
            .submit(signed)
            .map_err(|error| freeze_problem(&error))?
    } else if gateway.is_some() {
        admit_from_stranger(&state, signed).await?
    } else {
        admit(&state, vec![signed])
            .await?
            .pop()
            .unwrap_or(Err(SubmitError::Closed))
            .map_err(|e| submit_problem(&e))?
    };

    if wait.duration().is_zero() {
        return Ok(Submitted {
            is_final: false,
            answer: transaction_row(id, TxStatus::Accepted),
        });
    }

    let status = state
        .ledger()
        .transactions()
        .wait_final(&id, wait.duration())
        .await
        .map_err(|error| ApiError::internal(&error))?;
    let is_final = matches!(status, TxStatus::Final(..));
    Ok(Submitted {
        is_final,
        answer: transaction_row(id, status),
    })
}

/// Submits a batch of independent transactions and optionally waits until all accepted ones are
/// final.
pub(super) async fn submit_batch(
    State(state): State<ApiState>,
    Params(wait): Params<Wait>,
    Body(body): Body<BatchBody>,
) -> Result<Submitted<BatchAnswer>, ApiError> {
    if body.hex.len() > MAX_TRANSACTIONS {
        let count = body.hex.len();
        return Err(ApiError::too_large(format!(
            "`hex` has {count} transactions; the limit is {MAX_TRANSACTIONS}"
        )));
    }

    let batch = body
        .hex
        .iter()
        .map(|hex| read_signed("hex", hex))
        .collect::<Result<Vec<_>, _>>()?;
    if batch.iter().any(|signed| signed.tx.op.needs_operators()) {
        return Err(ApiError::bad_request(
            "freezes and thaws cannot be batched; send each to /v1/transactions",
        ));
    }

    let answers = admit(&state, batch).await?;
    let mut ids = Vec::with_capacity(answers.len());
    let mut refused = Vec::new();
    for (index, answer) in answers.into_iter().enumerate() {
        match answer {
            Ok(id) => ids.push(id),
            Err(error) => refused.push(RefusedRow {
                index,
                detail: sentence(&error),
            }),
        }
    }

    let accepted = ids.len();
    let done = if wait.duration().is_zero() {
        Vec::new()
    } else {
        state
            .ledger()
            .transactions()
            .wait_all(ids, wait.duration())
            .await
    };

    let answer = BatchAnswer {
        accepted,
        refused,
        finalised: done.len(),
        succeeded: done
            .iter()
            .filter(|(_, outcome)| outcome.is_executed())
            .count(),
        height: done.iter().map(|(height, _)| *height).max(),
    };
    let is_final = answer.finalised == accepted && accepted > 0;
    Ok(Submitted { is_final, answer })
}

fn read_signed(field: &str, hex: &str) -> Result<SignedTransaction, ApiError> {
    SignedTransaction::from_bytes(&unhex(field, hex)?).map_err(|error| {
        ApiError::bad_request(format!(
            "`{field}` is not a signed transaction: {}",
            sentence(&error)
        ))
    })
}

async fn admit(
    state: &ApiState,
    batch: Vec<SignedTransaction>,
) -> Result<Vec<Result<TxId, SubmitError>>, ApiError> {
    state
        .ledger()
        .transactions()
        .admit(batch)
        .await
        .map_err(|error| submit_problem(&error))
}

/// Unlike [`admit`], this does not exempt the sender's history from pruning. Otherwise strangers
/// could fill the disk.
async fn admit_from_stranger(
    state: &ApiState,
    signed: SignedTransaction,
) -> Result<TxId, ApiError> {
    let ledger = state.ledger().clone();
    let submitted = match ledger.disk().refusal() {
        Some(reason) => Err(SubmitError::ReadOnly(reason)),
        None => blocking(move || ledger.transactions().submit(signed)).await?,
    };
    submitted.map_err(|error| submit_problem(&error))
}

fn submit_problem(error: &SubmitError) -> ApiError {
    match error {
        SubmitError::Rejected(_) | SubmitError::Unverified | SubmitError::NotKept(_) => {
            ApiError::refused(sentence(error))
        }
        SubmitError::Pool(MempoolError::NonceTaken { .. }) => ApiError::conflict(sentence(error)),
        SubmitError::Pool(
            MempoolError::Full | MempoolError::AccountFull { .. } | MempoolError::RateLimited,
        ) => ApiError::unavailable(sentence(error)),
        SubmitError::Pool(_) => ApiError::refused(sentence(error)),
        SubmitError::Halted(_)
        | SubmitError::Outdated(_)
        | SubmitError::ReadOnly(_)
        | SubmitError::Closed => ApiError::unavailable(sentence(error)),
        SubmitError::State(_) => ApiError::internal(error),
    }
}

fn freeze_problem(error: &FreezeError) -> ApiError {
    match error {
        FreezeError::Order(_)
        | FreezeError::Rejected(_)
        | FreezeError::Refused(_)
        | FreezeError::NotOneSignature => ApiError::refused(sentence(error)),
        FreezeError::State(_) => ApiError::internal(error),
    }
}

pub(super) async fn transaction(
    State(state): State<ApiState>,
    Segment(id): Segment<TxId>,
    Params(wait): Params<Wait>,
) -> Result<Json<TransactionRow>, ApiError> {
    let archived = state.ledger().reader().store().archived_transaction(&id);
    if let Some((height, summary)) = archived.map_err(|error| ApiError::internal(&error))? {
        return Ok(Json(final_row(id, height, summary.outcome)));
    }

    let status = state
        .ledger()
        .transactions()
        .wait_final(&id, wait.duration())
        .await
        .map_err(|error| ApiError::internal(&error))?;
    Ok(Json(transaction_row(id, status)))
}

pub(super) async fn account(
    State(state): State<ApiState>,
    Segment(id): Segment<AccountId>,
) -> Result<Json<AccountRow>, ApiError> {
    account_row(&state, &id).map(Json)
}

pub(super) fn account_row(state: &ApiState, id: &AccountId) -> Result<AccountRow, ApiError> {
    let mut row = view(state, |state| accounts::account(state, id))?;

    // The nonce of a scope's account counts its freeze commands, including those that the ledger
    // has not recorded yet.
    row.pending_nonce = if let Some(scope) = id.scope() {
        let nonce = state.member()?.mesh.freezes().pending_nonce(scope);
        let nonce = nonce.map_err(|error| ApiError::internal(&error))?;
        // The node's view of the freezes lags slightly behind the ledger, so take the higher nonce.
        nonce.max(row.next_nonce)
    } else {
        let transactions = state.ledger().transactions();
        transactions.pending_nonce(id, row.next_nonce)
    };
    Ok(row)
}

/// Returns an account's signing policy.
pub(super) async fn keys(
    State(state): State<ApiState>,
    Segment(id): Segment<AccountId>,
) -> Result<Json<KeysAnswer>, ApiError> {
    view(&state, |state| accounts::keys(state, &id)).map(Json)
}

pub(super) async fn funds(
    State(state): State<ApiState>,
    gateway: Option<Extension<ViaGateway>>,
    Segment(id): Segment<AccountId>,
) -> Result<Json<AccountFunds>, ApiError> {
    let store = state.ledger().reader().store().clone();
    // Read the store directly. Holding a consistent view would let any client delay the next block
    // for as long as the search takes.
    let on_ledger = blocking(move || query::funds(&store, &id, FUNDS_RECORDS_MAX)).await?;
    let on_ledger = on_ledger.map_err(|error| ApiError::internal(&error))?;

    // Tabs are known only to the node, and say for whom it works.
    if gateway.is_some() {
        let tabs = None;
        return Ok(Json(AccountFunds { on_ledger, tabs }));
    }
    let tabs = blocking(move || state.member().ok().map(|member| open_tabs(member, id))).await?;
    Ok(Json(AccountFunds { on_ledger, tabs }))
}

fn open_tabs(member: &Member, account: AccountId) -> OpenTabs {
    // Any key can pay for a task, but only the node's account pays for models and earns as a host.
    let mut tabs = OpenTabs {
        tasks_uftns: member.tasks.owed_by(account),
        ..OpenTabs::default()
    };
    if account == member.tasks.account() {
        let debts = member.tasks.hosted().debts;
        tabs.models_uftns = member.gateway.models().owed();
        tabs.receivable_uftns = debts
            .into_iter()
            .map(|(_, owed)| owed)
            .fold(Uftns::ZERO, Uftns::saturating_add);
    }
    tabs
}

pub(super) async fn history(
    State(state): State<ApiState>,
    Segment(id): Segment<AccountId>,
    Params(params): Params<HistoryQuery>,
) -> Result<Json<HistoryPage>, ApiError> {
    let limit = params.limit.unwrap_or(HISTORY_ROWS).min(HISTORY_LIMIT_MAX);
    let cursor = params.cursor.as_deref().map(read_cursor).transpose()?;
    let ledger = state.ledger().clone();
    let page = blocking(move || history_page(&ledger, &id, cursor, limit)).await?;
    Ok(Json(page.map_err(|error| ApiError::internal(&error))?))
}

fn read_cursor(text: &str) -> Result<HistoryCursor, ApiError> {
    let bytes = unhex("cursor", text)?;
    decode(&bytes, bytes.len())
        .map_err(|_| ApiError::bad_request("`cursor` must be the `next` of the previous page"))
}

fn history_page(
    ledger: &LedgerHandle,
    account: &AccountId,
    cursor: Option<HistoryCursor>,
    limit: usize,
) -> Result<HistoryPage, StoreError> {
    let store = ledger.reader().store();
    let history = store.account_history(account, cursor, limit)?;
    Ok(HistoryPage {
        rows: history.rows.iter().map(history_row).collect(),
        opening_balance_uftns: history.opening_balance,
        // This is read last, because blocks may have been pruned meanwhile.
        complete_from: store.complete_from()?,
        next: history.next.map(|next| hex::encode(encode(&next))),
    })
}

pub(super) async fn receipt(
    State(state): State<ApiState>,
    Segment(id): Segment<TxId>,
) -> Result<Json<Receipt>, ApiError> {
    let ledger = state.ledger().clone();
    let receipt = blocking(move || ledger.reader().receipt(&id))
        .await?
        .map_err(|error| ApiError::internal(&error))?;
    Ok(Json(
        receipt.ok_or_else(|| no_receipt(state.ledger(), &id))?,
    ))
}

fn no_receipt(ledger: &LedgerHandle, id: &TxId) -> ApiError {
    // The node remembers the height of a pruned transaction only while it is among the recent ones.
    ApiError::not_found(
        match (ledger.transactions().status_of(id), pruned_below(ledger)) {
            (Ok(TxStatus::Final(height, _)), Some(below)) if height < below => {
                format!(
                    "block {height} was pruned on this node, so it has no receipt for transaction \
                     {id}; {ASK_ARCHIVE}"
                )
            }
            (Ok(TxStatus::Unknown), Some(below)) => format!(
                "the blocks below {below} were pruned on this node, and transaction {id} is in no \
                 later final block; if it is older, {ASK_ARCHIVE}"
            ),
            _ => format!("transaction {id} is not final on this node, so there is no receipt"),
        },
    )
}

/// Lists this node's evidence of validator misbehaviour, with the status of each item.
pub(super) async fn evidence(
    State(state): State<ApiState>,
) -> Result<Json<Vec<EvidenceRow>>, ApiError> {
    let ledger = state.ledger().clone();
    Ok(Json(blocking(move || ledger.evidence().rows()).await?))
}

pub(super) async fn block(
    State(state): State<ApiState>,
    Segment(name): Segment<BlockName>,
    Params(query): Params<BlockQuery>,
) -> Result<Json<BlockRow>, ApiError> {
    let ledger = state.ledger().clone();
    let height = height_of(&ledger, name);

    let from = query.from.unwrap_or(0);
    let limit = query.limit.unwrap_or(MAX_TRANSACTIONS);
    let excerpt = blocking(move || ledger.reader().store().block_excerpt(height, from, limit))
        .await?
        .map_err(|error| ApiError::internal(&error))?;
    let excerpt = excerpt.ok_or_else(|| no_block(state.ledger(), height))?;

    let header = excerpt.head.header;
    Ok(Json(BlockRow {
        height: header.height,
        id: header.id(),
        parent: header.parent,
        time: header.time,
        term: header.term,
        proposer: header.proposer,
        transactions: excerpt.ids,
        transaction_count: excerpt.head.transactions,
        certified_by: signers(&excerpt.certificate),
    }))
}

fn height_of(ledger: &LedgerHandle, name: BlockName) -> Height {
    match name {
        BlockName::Latest => ledger.reader().tip().height,
        BlockName::At(height) => height,
    }
}

fn no_block(ledger: &LedgerHandle, height: Height) -> ApiError {
    let tip = ledger.reader().tip().height;
    ApiError::not_found(match pruned_below(ledger) {
        Some(below) if (Height(1)..below).contains(&height) => format!(
            "block {height} was pruned on this node, which prunes the blocks below {below}; \
             {ASK_ARCHIVE}"
        ),
        _ => format!("this node has no final block {height}; its latest is {tip}"),
    })
}

/// Returns the height below which this node has pruned blocks, or `None` if pruning has not
/// started.
fn pruned_below(ledger: &LedgerHandle) -> Option<Height> {
    ledger
        .reader()
        .store()
        .pruned_below()
        .ok()
        .filter(|below| *below > Height(1))
}

/// Runs a view on the state after the last final block.
pub(crate) fn view<T, E: Into<ViewError>>(
    state: &ApiState,
    view: impl FnOnce(&dyn StateRead) -> Result<T, E>,
) -> Result<T, ApiError> {
    let answer = state.ledger().reader().read(view);
    answer.map_err(|error| ApiError::from(error.into()))
}

impl From<ViewError> for ApiError {
    fn from(error: ViewError) -> Self {
        match error {
            ViewError::NotFound(detail) => Self::not_found(detail),
            ViewError::Invalid(detail) => Self::bad_request(detail),
            ViewError::TooLarge(detail) => Self::too_large(detail),
            ViewError::State(error) => Self::internal(&error),
        }
    }
}

/// Runs an expensive read on the blocking thread pool, once the [`gate`] admits it. The read holds
/// the request's share until it ends.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    let share = Share::current();
    let work = move || {
        let _share = share;
        work()
    };
    gate::spawn_blocking("api-read", work)
        .await
        .map_err(|error| ApiError::internal(&error))
}
