//! Handler of `/v1/search`. It only looks up keys and indexes, and never scans the ledger.

use axum::Json;
use axum::extract::State;
use mesh30k_api::explorer::{PAGE_DEFAULT, Page, SEARCH_BYTES_MAX, SearchHit, SearchQuery};
use mesh30k_chain::{LedgerHandle, TxStatus};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, Height, NodeId, ProposalId, TxId};

use super::nodes::name_of;
use crate::http::extract::Params;
use crate::http::problem::ApiError;
use crate::ledger::blocking;
use crate::state::ApiState;

/// The length to which pages and commands abbreviate an id.
const SHORT_ID_BYTES: usize = 4;

pub(super) async fn search(
    State(state): State<ApiState>,
    Params(SearchQuery { text }): Params<SearchQuery>,
) -> Result<Json<Vec<SearchHit>>, ApiError> {
    if text.len() > SEARCH_BYTES_MAX {
        return Err(ApiError::bad_request(format!(
            "`text` has {} bytes; the limit is {SEARCH_BYTES_MAX}",
            text.len()
        )));
    }
    blocking(move || find(state.ledger(), text.trim()))
        .await?
        .map(Json)
}

fn find(ledger: &LedgerHandle, text: &str) -> Result<Vec<SearchHit>, ApiError> {
    if text.is_empty() {
        return Ok(Vec::new());
    }

    let transactions = find_transactions(ledger, text)?.into_iter();
    let mut hits: Vec<SearchHit> = transactions
        .map(|id| untitled(Page::Transaction(id)))
        .collect();

    let roster = ledger.reader().roster();
    let by_peer = text.parse().ok().and_then(|peer| roster.node_of(&peer));
    let in_state = ledger
        .reader()
        .read(|view| find_in_state(view, text, by_peer));
    hits.extend(in_state.map_err(|error| ApiError::internal(&error))?);

    // Pages and commands write `node 2` or `node:2`.
    if let Some((kind, number)) = text.split_once([' ', ':'])
        && let Ok(number) = number.trim().parse::<u64>()
    {
        let wanted = format!("{}/{number}", kind.to_ascii_lowercase());
        let numbered = find(ledger, &number.to_string())?.into_iter();
        hits.extend(numbered.filter(|hit| hit.page.to_string() == wanted));
    }
    Ok(hits)
}

/// Returns the transaction with this id, or the final ones whose id begins with the text.
fn find_transactions(ledger: &LedgerHandle, text: &str) -> Result<Vec<TxId>, ApiError> {
    if let Ok(id) = text.parse::<TxId>() {
        return Ok(Vec::from_iter(is_known(ledger, &id)?.then_some(id)));
    }

    let whole_bytes = text.get(..text.len() / 2 * 2).unwrap_or_default();
    let Some(start) = hex::decode(whole_bytes)
        .ok()
        .filter(|it| it.len() >= SHORT_ID_BYTES)
    else {
        return Ok(Vec::new());
    };
    let ids = ledger
        .reader()
        .store()
        .transactions_starting(&start, PAGE_DEFAULT);
    let mut ids = ids.map_err(|error| ApiError::internal(&error))?;
    ids.retain(|id| id.to_string().starts_with(&text.to_ascii_lowercase()));
    Ok(ids)
}

fn is_known(ledger: &LedgerHandle, id: &TxId) -> Result<bool, ApiError> {
    let place = ledger.reader().store().transaction(id);
    if place.map_err(|error| ApiError::internal(&error))?.is_some() {
        return Ok(true);
    }

    let status = ledger.transactions().status_of(id);
    let status = status.map_err(|error| ApiError::internal(&error))?;
    Ok(!matches!(status, TxStatus::Unknown))
}

fn find_in_state(
    view: &dyn StateRead,
    text: &str,
    by_peer: Option<NodeId>,
) -> Result<Vec<SearchHit>, StateError> {
    let mut hits = Vec::new();
    let mut nodes = Vec::from_iter(by_peer);

    if let Ok(account) = text.parse::<AccountId>() {
        if query::account(view, &account)?.is_some() {
            hits.push(untitled(Page::Account(account)));
        }
        nodes.extend(query::node_of_account(view, &account)?);
    }

    if let Ok(number) = text.parse::<u64>() {
        // The page of a pruned block says that it was pruned.
        if (1..=query::tip(view)?.height.0).contains(&number) {
            hits.push(untitled(Page::Block(Height(number))));
        }
        if let Some(proposal) = query::proposal(view, ProposalId(number))? {
            hits.push(SearchHit {
                page: Page::Proposal(proposal.id),
                title: Some(proposal.title),
            });
        }
        nodes.extend(query::node(view, NodeId(number))?.map(|record| record.id));
    }

    for node in nodes_named(view, text)? {
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }

    let validators = query::validator_set(view)?;
    for node in nodes {
        let title = name_of(view, node)?;
        if validators.get(node).is_some() {
            hits.push(SearchHit {
                page: Page::Validator(node),
                title: title.clone(),
            });
        }
        hits.push(SearchHit {
            page: Page::Node(node),
            title,
        });
    }
    Ok(hits)
}

/// Returns one page of the nodes whose published names or member names begin with `start`.
fn nodes_named(view: &dyn StateRead, start: &str) -> Result<Vec<NodeId>, StateError> {
    let start = start.to_ascii_lowercase();
    let mut nodes = query::nodes_named(view, &start, PAGE_DEFAULT)?;
    for member in query::members(view)? {
        if member.name.to_string().starts_with(&start) {
            nodes.push(member.node);
        }
    }
    nodes.truncate(PAGE_DEFAULT);
    Ok(nodes)
}

const fn untitled(page: Page) -> SearchHit {
    SearchHit { page, title: None }
}
