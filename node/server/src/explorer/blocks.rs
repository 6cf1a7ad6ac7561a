//! Handlers of `/v1/blocks` and `/v1/transactions/{id}/content`.

use axum::Json;
use axum::extract::State;
use mesh30k_api::explorer::{BlockPage, BlockSummary, BlocksQuery, TransactionContent};
use mesh30k_chain::{LedgerHandle, LedgerReader, LedgerStore, TxStatus};
use mesh30k_client::transaction_file::describe;
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::types::{Height, TimeMs, TxId};

use super::page_size;
use crate::http::extract::{Params, Segment};
use crate::http::problem::ApiError;
use crate::ledger::rows::transaction_row;
use crate::ledger::{ASK_ARCHIVE, blocking};
use crate::state::ApiState;

pub(super) async fn list(
    State(state): State<ApiState>,
    Params(query): Params<BlocksQuery>,
) -> Result<Json<BlockPage>, ApiError> {
    let page = blocking(move || page(state.ledger().reader(), &query)).await?;
    page.map(Json).map_err(|error| ApiError::internal(&error))
}

fn page(reader: &LedgerReader, query: &BlocksQuery) -> Result<BlockPage, StoreError> {
    let store = reader.store();
    let complete_from = store.complete_from()?;
    let above_tip = reader.tip().height.next();
    let end = query.before.unwrap_or(above_tip).min(above_tip).0;
    let start = end
        .saturating_sub(page_size(query.limit) as u64)
        .max(complete_from.0);

    let mut blocks = Vec::new();
    for height in (start..end).rev().map(Height) {
        // The block may have been pruned meanwhile.
        if let Some(head) = store.block_head(height)? {
            blocks.push(BlockSummary {
                height,
                id: head.header.id(),
                time: head.header.time,
                proposer: head.header.proposer,
                transactions: head.transactions as usize,
            });
        }
    }

    Ok(BlockPage {
        blocks,
        next: (start > complete_from.0).then_some(Height(start)),
        complete_from,
    })
}

pub(super) async fn content(
    State(state): State<ApiState>,
    Segment(id): Segment<TxId>,
) -> Result<Json<TransactionContent>, ApiError> {
    let content = blocking(move || {
        let ledger = state.ledger();
        let found = read_content(ledger.reader().store(), id);
        let found = found.map_err(|error| ApiError::internal(&error))?;
        found.ok_or_else(|| no_content(ledger, id))
    });
    content.await?.map(Json)
}

fn read_content(store: &LedgerStore, id: TxId) -> Result<Option<TransactionContent>, StoreError> {
    let Some((height, index)) = store.transaction(&id)? else {
        return Ok(None);
    };
    let Some((signed, outcome)) = store.executed(height, index)? else {
        return Ok(None);
    };
    let Some(time) = block_time(store, height, index)? else {
        return Ok(None);
    };

    Ok(Some(TransactionContent {
        result: transaction_row(id, TxStatus::Final(height, outcome)),
        time,
        description: describe(&signed.tx.op),
        recipients: signed.tx.op.receivers().collect(),
        transaction: signed.tx,
    }))
}

/// Returns the time of a transaction's block, also if only its receipt is left.
fn block_time(
    store: &LedgerStore,
    height: Height,
    index: usize,
) -> Result<Option<TimeMs>, StoreError> {
    if let Some(head) = store.block_head(height)? {
        return Ok(Some(head.header.time));
    }
    let receipt = store.kept_receipt(height, index)?;
    Ok(receipt.map(|receipt| receipt.finality.header.time))
}

fn no_content(ledger: &LedgerHandle, id: TxId) -> ApiError {
    let complete_from = match ledger.reader().store().complete_from() {
        Ok(height) => height,
        Err(error) => return ApiError::internal(&error),
    };

    ApiError::not_found(match ledger.transactions().status_of(&id) {
        Ok(TxStatus::Final(height, _)) if height < complete_from => format!(
            "block {height} was pruned on this node, so it lacks the content of transaction {id}; \
             {ASK_ARCHIVE}"
        ),
        Ok(TxStatus::Unknown) if complete_from > Height(1) => format!(
            "the blocks below {complete_from} were pruned on this node, and transaction {id} is \
             in no later final block; if it is older, {ASK_ARCHIVE}"
        ),
        Ok(_) => format!("transaction {id} is not final on this node"),
        Err(error) => return ApiError::internal(&error),
    })
}
