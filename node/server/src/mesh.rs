//! Mesh routes: the tree, the agent list and registry queries.
//!
//! The submodules have the routes for the mesh's members, health, reports, conflicts and repairs.

pub(crate) mod conflicts;
pub(crate) mod harness;
pub(crate) mod heal;
pub(crate) mod health;
pub(crate) mod members;
pub(crate) mod report;
pub(crate) mod tuning;
pub(crate) mod versions;

use axum::Json;
use axum::extract::State;
use mesh30k_api::mesh::{
    AgentParams, AgentRow, FindParams, FoundRow, HistoryAnswer, HistoryParams, MeshLayout,
    MeshTree, StatisticsParams, StatisticsRow,
};
use mesh30k_membership::mesh::{AgentFilter, StatisticsBy};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::registry::{Capabilities, Query, Record, Resolution, SortKey};

use super::state::ApiState;
use crate::http::extract::Params;
use crate::http::problem::ApiError;
use crate::ledger::safety::in_force;

/// Default number of agents listed.
const AGENT_ROWS: usize = 100;
/// Maximum number of agents listed.
const AGENT_ROWS_MAX: usize = 50_000;

/// Default number of search results.
pub(super) const FOUND_ROWS: usize = 10;
const FOUND_ROWS_MAX: usize = 10_000;

pub(super) async fn tree(State(state): State<ApiState>) -> Result<Json<MeshTree>, ApiError> {
    let tree = state.member()?.mesh.tree().await;
    Ok(Json(MeshTree {
        freezes: in_force(&state)?,
        ..tree
    }))
}

/// Returns the sector, cluster and host of every agent. It reads the local roster and does not
/// query other nodes.
pub(super) async fn layout(State(state): State<ApiState>) -> Result<Json<MeshLayout>, ApiError> {
    let mesh = &state.member()?.mesh;
    let roster = mesh.roster();
    Ok(Json(mesh30k_membership::mesh::layout(
        &roster,
        &mesh.detached(&roster),
    )))
}

pub(super) async fn agents(
    State(state): State<ApiState>,
    Params(params): Params<AgentParams>,
) -> Result<Json<Vec<AgentRow>>, ApiError> {
    let AgentParams {
        sector,
        cluster,
        node,
        agent,
        class,
        state: wanted,
        limit,
    } = params;
    let limit = Some(limit.unwrap_or(AGENT_ROWS).min(AGENT_ROWS_MAX));
    Ok(Json(
        state
            .member()?
            .mesh
            .agents(&AgentFilter {
                sector,
                cluster,
                node,
                agent,
                class,
                state: wanted,
                limit,
            })
            .await,
    ))
}

/// Searches the registry and returns the best matching agents.
pub(super) async fn find(
    State(state): State<ApiState>,
    Params(params): Params<FindParams>,
) -> Result<Json<Vec<FoundRow>>, ApiError> {
    let text = params.name.as_deref().map(str::to_lowercase);
    let query = query(params)?;
    let mesh = &state.member()?.mesh;
    let Some(text) = text else {
        return Ok(Json(mesh.found(&query).await));
    };

    let query = Query {
        capabilities: query.capabilities.union(Capabilities::ATTACHED),
        ..query
    };
    let matches = |record: &Record| {
        record
            .name
            .is_some_and(|name| name.as_str().to_lowercase().contains(&text))
    };
    Ok(Json(mesh.found_where(&query, matches).await))
}

/// Returns counts, scores and latencies for the whole mesh, per sector or per cluster.
pub(super) async fn statistics(
    State(state): State<ApiState>,
    Params(params): Params<StatisticsParams>,
) -> Result<Json<Vec<StatisticsRow>>, ApiError> {
    let by = match params.by.as_deref() {
        None | Some("mesh") => StatisticsBy::Mesh,
        Some("sector") => StatisticsBy::Sector,
        Some("cluster") => StatisticsBy::Cluster,
        Some(other) => return Err(unknown("by", other, "mesh, sector or cluster")),
    };
    Ok(Json(state.member()?.mesh.statistics(by).await))
}

/// Returns an agent's or a sector's impedance over the last hour, day or week.
pub(super) async fn history(
    State(state): State<ApiState>,
    Params(params): Params<HistoryParams>,
) -> Result<Json<HistoryAnswer>, ApiError> {
    let resolution = match params.resolution.as_deref() {
        None | Some("hour") => Resolution::Hour,
        Some("day") => Resolution::Day,
        Some("week") => Resolution::Week,
        Some(other) => return Err(unknown("resolution", other, "hour, day or week")),
    };

    let mesh = &state.member()?.mesh;
    let (found, what) = match (params.agent, params.sector) {
        (Some(agent), None) => (
            mesh.agent_history(agent, resolution),
            format!("agent {agent}"),
        ),
        (None, Some(sector)) => (
            mesh.sector_history(sector, resolution),
            format!("sector {sector}"),
        ),
        _ => return Err(ApiError::bad_request("specify either `agent` or `sector`")),
    };

    let missing = || {
        format!(
            "this node has no history of {what}; only the voters of a sector keep its history, so \
             query one of those nodes"
        )
    };
    Ok(Json(found.ok_or_else(|| ApiError::not_found(missing()))?))
}

fn query(params: FindParams) -> Result<Query, ApiError> {
    let mut capabilities = Capabilities(0);
    for name in params.capability.split(',').filter(|name| !name.is_empty()) {
        let capability = Capabilities::named(name);
        let expected = "sense, actuate, compute, infer, store, relay, review, run or attached";
        capabilities =
            capabilities.union(capability.ok_or_else(|| unknown("capability", name, expected))?);
    }

    let order = match params.sort.as_deref() {
        None | Some("score") => SortKey::Score,
        Some("impedance") => SortKey::Impedance,
        Some("price") => SortKey::Price,
        Some("reliability") => SortKey::Reliability,
        Some("drift") => SortKey::Drift,
        Some(other) => {
            return Err(unknown(
                "sort",
                other,
                "score, impedance, price, reliability or drift",
            ));
        }
    };

    let state = match params.state.as_deref() {
        None | Some("active") => Some(AgentState::Active),
        Some("degraded") => Some(AgentState::Degraded),
        Some("offline") => Some(AgentState::Offline),
        Some("quarantined") => Some(AgentState::Quarantined),
        Some("frozen") => Some(AgentState::Frozen),
        Some("any") => None,
        Some(other) => {
            return Err(unknown(
                "state",
                other,
                "active, degraded, offline, quarantined, frozen or any",
            ));
        }
    };

    let n = params.n.unwrap_or(FOUND_ROWS);
    if n == 0 || n > FOUND_ROWS_MAX {
        return Err(ApiError::bad_request(format!(
            "`n` is {n}; expected 1 to {FOUND_ROWS_MAX}"
        )));
    }

    let FindParams {
        max_score,
        class,
        region,
        sector,
        cluster,
        green,
        ..
    } = params;
    Ok(Query {
        capabilities,
        n,
        max_score,
        class,
        region,
        sector,
        cluster,
        state,
        green,
        order,
    })
}

fn unknown(field: &str, found: &str, expected: &str) -> ApiError {
    let found: String = found.chars().take(40).collect();
    ApiError::bad_request(format!("`{field}` is {found:?}; expected {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn params() -> FindParams {
        FindParams {
            capability: String::new(),
            name: None,
            n: None,
            max_score: None,
            class: None,
            region: None,
            sector: None,
            cluster: None,
            state: None,
            green: false,
            sort: None,
        }
    }

    #[test]
    fn find_parameters_parse_or_list_valid_values() {
        let asked = FindParams {
            capability: "compute,infer".into(),
            sort: Some("price".into()),
            ..params()
        };
        let found = query(asked).unwrap();
        assert_eq!(
            found.capabilities,
            Capabilities::COMPUTE.union(Capabilities::INFER)
        );
        assert_eq!(
            (found.n, found.order, found.state),
            (FOUND_ROWS, SortKey::Price, Some(AgentState::Active))
        );
        assert_eq!(
            query(FindParams {
                state: Some("any".into()),
                ..params()
            })
            .unwrap()
            .state,
            None
        );
        let said = |asked: FindParams| query(asked).unwrap_err().0.detail;
        assert!(
            said(FindParams {
                capability: "compute,fly".into(),
                ..params()
            })
            .contains("\"fly\"; expected sense")
        );
        assert!(
            said(FindParams {
                sort: Some("luck".into()),
                ..params()
            })
            .contains("score, impedance")
        );
        assert!(
            said(FindParams {
                state: Some("asleep".into()),
                ..params()
            })
            .contains("active, degraded")
        );
        assert!(
            said(FindParams {
                n: Some(0),
                ..params()
            })
            .contains("1 to 10000")
        );
    }
}
