//! Handlers of `/v1/nodes`: registered nodes with their profiles and records.

use axum::Json;
use axum::extract::State;
use mesh30k_api::explorer::{NodeEntry, NodePage, NodesQuery, SigningRecord};
use mesh30k_chain::SigningCounts;
use mesh30k_ledger::features::topology::NodeRecord;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{NodeId, TimeMs, period_of};
use mesh30k_runtime::roster::peer_of;

use super::page_size;
use crate::http::extract::{Params, Segment};
use crate::http::problem::ApiError;
use crate::ledger::blocking;
use crate::state::ApiState;

pub(super) async fn list(
    State(state): State<ApiState>,
    Params(query): Params<NodesQuery>,
) -> Result<Json<NodePage>, ApiError> {
    let limit = page_size(query.limit);
    let mut nodes = entries(state, move |view| select(view, &query, limit + 1)).await?;
    let next = nodes.get(limit).map(|entry| entry.node);
    nodes.truncate(limit);
    Ok(Json(NodePage { nodes, next }))
}

pub(super) async fn show(
    State(state): State<ApiState>,
    Segment(id): Segment<NodeId>,
) -> Result<Json<NodeEntry>, ApiError> {
    let mut found = entries(state, move |view| {
        Ok(Vec::from_iter(query::node(view, id)?))
    })
    .await?;
    found.pop().map(Json).ok_or_else(|| {
        ApiError::not_found(format!(
            "node {id} is not registered; it may have left the network"
        ))
    })
}

/// Returns the first `limit` nodes that match a query.
fn select(
    view: &dyn StateRead,
    selection: &NodesQuery,
    limit: usize,
) -> Result<Vec<NodeRecord>, StateError> {
    let from = selection.from.unwrap_or_default();
    let validators = query::validator_set(view)?;
    let mut ids: Vec<NodeId> = match &selection.account {
        Some(account) => Vec::from_iter(query::node_of_account(view, account)?),
        None if selection.validators => validators.0.iter().map(|seat| seat.node).collect(),
        None => return query::nodes_from(view, from, limit),
    };
    ids.retain(|id| *id >= from && (!selection.validators || validators.get(*id).is_some()));
    ids.sort_unstable();

    let mut records = Vec::new();
    for id in ids.into_iter().take(limit) {
        records.extend(query::node(view, id)?);
    }
    Ok(records)
}

/// Returns the entries of the nodes that `select` reads.
async fn entries(
    state: ApiState,
    select: impl FnOnce(&dyn StateRead) -> Result<Vec<NodeRecord>, StateError> + Send + 'static,
) -> Result<Vec<NodeEntry>, ApiError> {
    let entries = blocking(move || {
        let health = state.network_health().read(&state);
        state.ledger().reader().read(|view| {
            let records = select(view)?;
            records
                .iter()
                .map(|record| entry(&state, view, &health.offline, record))
                .collect::<Result<_, StateError>>()
        })
    });
    entries.await?.map_err(|error| ApiError::internal(&error))
}

fn entry(
    state: &ApiState,
    view: &dyn StateRead,
    offline: &[NodeId],
    record: &NodeRecord,
) -> Result<NodeEntry, StateError> {
    let ledger = state.ledger();
    let node = record.id;
    let contact = query::node_profile(view, node)?.map(|profile| profile.contact);
    let peer = peer_of(&record.transport_key);
    let validators = ledger.reader().shared_roster().validators();

    // Genesis nodes start with days of service that they have not served.
    let joined_at = joined_at(view, ledger.reader().genesis(), record)?;
    let today = period_of(ledger.reader().tip().time);
    let days_max = joined_at.map_or(u64::MAX, |time| today.saturating_sub(period_of(time)));

    Ok(NodeEntry {
        node,
        account: record.account,
        peer_id: peer.map(|peer| peer.to_string()).unwrap_or_default(),
        name: name_of(view, node)?,
        contact: contact.filter(|contact| !contact.is_empty()),
        region: record.region,
        joined_at,
        days_of_service: days_max.min(record.service.days.into()),
        is_online: !record.service.is_away() && !offline.contains(&node),
        is_validator: validators.contains(&node),
        signing: ledger.health().signing_counts(node).map(signing_record),
    })
}

/// Returns the name that a node has published, or else its name as a member of a private mesh.
pub(super) fn name_of(view: &dyn StateRead, node: NodeId) -> Result<Option<String>, StateError> {
    match query::node_profile(view, node)? {
        Some(profile) if !profile.name.is_empty() => Ok(Some(profile.name)),
        _ => Ok(query::member(view, node)?.map(|member| member.name.to_string())),
    }
}

fn joined_at(
    view: &dyn StateRead,
    genesis: &Genesis,
    record: &NodeRecord,
) -> Result<Option<TimeMs>, StateError> {
    if record.id.0 <= genesis.nodes.len() as u64 {
        return Ok(Some(genesis.time));
    }
    match query::member(view, record.id)? {
        Some(member) => Ok(Some(member.joined)),
        None => query::join_time(view, record.id),
    }
}

const fn signing_record(counts: SigningCounts) -> SigningRecord {
    SigningRecord {
        since: counts.since,
        signed_blocks: counts.signed_blocks,
        missed_blocks: counts.missed_blocks,
    }
}
