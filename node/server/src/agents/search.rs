//! Agent search: the registry lists the agents, their hosts describe them, and this node ranks
//! them.

use std::cmp::Reverse;

use axum::Json;
use axum::extract::State;
use mesh30k_agents_core::keywords::Keywords;
use mesh30k_api::mesh::FoundRow;
use mesh30k_api::search::{AgentMatches, AgentSearch, DescribedRow, SEARCH_ROWS_MAX};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::Skill;
use mesh30k_membership_core::registry::{Capabilities, Query, SortKey};
use mesh30k_tasks_core::placement::sybil::BOND_MAX;

use crate::http::extract::Params;
use crate::http::problem::ApiError;
use crate::mesh::FOUND_ROWS;
use crate::state::ApiState;

pub(crate) async fn agents(
    State(state): State<ApiState>,
    Params(search): Params<AgentSearch>,
) -> Result<Json<AgentMatches>, ApiError> {
    let member = state.member()?;
    let rows_max = search.n.unwrap_or(FOUND_ROWS).min(SEARCH_ROWS_MAX);
    let keywords = search
        .words
        .as_deref()
        .filter(|words| !words.trim().is_empty())
        .map(Keywords::of);

    let capabilities = search
        .skill
        .map_or(Capabilities(0), |skill| skill.capabilities())
        .union(Capabilities::ATTACHED);
    let query = Query {
        capabilities,
        n: usize::MAX,
        order: SortKey::Price,
        ..Query::default()
    };
    let mut listed = member.mesh.found(&query).await;
    listed.retain(|row| row.name.is_some());
    if listed.iter().any(|row| row.skill == Some(Skill::Infer)) {
        let cannot_chat = member.gateway.models().agents_that_cannot_chat().await;
        listed.retain(|row| !cannot_chat.contains(&row.agent));
    }

    let mut listed = bonded_first(&state, listed).map_err(|error| ApiError::internal(&error))?;
    let mut found = listed.len();
    if keywords.is_none() {
        listed.truncate(rows_max);
    }

    let undescribed = |listed| DescribedRow {
        listed,
        description: None,
        input_schema: None,
    };
    let mut agents: Vec<_> = listed.into_iter().map(undescribed).collect();
    let descriptions_unavailable = member.gateway.models().describe_agents(&mut agents).await;

    if let Some(keywords) = keywords {
        agents = keywords.search(agents, searched_text);
        found = agents.len();
        agents.truncate(rows_max);
    }
    Ok(Json(AgentMatches {
        agents,
        found,
        descriptions_unavailable,
    }))
}

/// Sorts agents by their hosts' bonds, largest first. The sort is stable. Advertising a low price
/// costs nothing, so free agents must not push the others out of the list.
fn bonded_first(state: &ApiState, rows: Vec<FoundRow>) -> Result<Vec<FoundRow>, StateError> {
    let mut bonded = Vec::new();
    for row in rows {
        let bond = state
            .ledger()
            .reader()
            .read(|state| query::host_bond(state, &row.owner))?;
        bonded.push((Reverse(bond.min(BOND_MAX)), row));
    }
    bonded.sort_by_key(|(bond, _)| *bond);
    Ok(bonded.into_iter().map(|(_, row)| row).collect())
}

fn searched_text(row: &DescribedRow) -> String {
    let name = row.listed.name.iter().map(ToString::to_string);
    let description = row.description.iter().map(ToString::to_string);
    Vec::from_iter(name.chain(description)).join(" ")
}
