//! Mesh-wide report routes: SLIs, nodes and slow agents.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use mesh30k_api::mesh::SlowRow;
use mesh30k_api::nodes::{NodeParams, NodeRow};
use mesh30k_api::report::{ActionTimes, SliParams, SliReport, SlowParams};
use mesh30k_api::routes;
use mesh30k_ledger::types::{AgentClass, AgentId, NodeId, SectorId};
use mesh30k_membership::control::Ping;
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::impedance::Bottleneck;
use mesh30k_membership_core::sli::{Granularity, Window};
use mesh30k_p2p::{Control, PeerId};
use mesh30k_runtime::roster::RosterNode;

use super::versions::release_of;
use crate::http::extract::Params;
use crate::http::problem::ApiError;
use crate::routes::Routes;
use crate::state::ApiState;

/// Number of nodes per page. The nodes on a page are pinged concurrently.
const NODE_ROWS: usize = 16;
/// Default number of slow agents listed.
const SLOW_ROWS: u16 = 10;
const DAY_US: i64 = 24 * 3_600 * 1_000_000;

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::REPORT, report)
        .route(routes::MESH_NODES, nodes)
        .route(routes::SLOW_AGENTS, slow)
}

async fn report(
    State(state): State<ApiState>,
    Params(params): Params<SliParams>,
) -> Result<Json<SliReport>, ApiError> {
    let member = state.member()?;
    let mesh = &member.mesh;
    let mut report = mesh
        .sectors()
        .slis()
        .report(sectors(mesh, params.sector)?, Window::Each(params.by))
        .await;

    if params.sector.is_none() {
        let span_us = match params.by {
            Granularity::Hour => DAY_US,
            Granularity::Day => 30 * DAY_US,
        };
        let actions = member.arrival.newest_actions(usize::MAX);
        report.own_actions = ActionTimes::of(&actions, mesh.now().minus_us(span_us).0);
    }
    Ok(Json(report))
}

async fn nodes(
    State(state): State<ApiState>,
    Params(params): Params<NodeParams>,
) -> Result<Json<Vec<NodeRow>>, ApiError> {
    let mesh = &state.member()?.mesh;
    let roster = mesh.roster();
    let page = roster
        .nodes
        .range(params.from.unwrap_or(NodeId(0))..)
        .take(NODE_ROWS);
    let rows: Vec<_> = page
        .map(|(_, node)| node_row(state.control(), mesh, node))
        .collect();
    Ok(Json(join_all(rows).await))
}

async fn node_row(
    control: &Control,
    mesh: &MeshHandle,
    RosterNode { record, peer }: &RosterNode,
) -> NodeRow {
    let version = version_of(control, mesh, record.id, peer).await;
    NodeRow {
        node: record.id,
        peer_id: peer.to_string(),
        account: record.account,
        region: record.region,
        sector: record.sector,
        agents: mesh.roster().hosted_by(record.id).count(),
        is_reachable: record.service.is_reachable,
        version,
    }
}

/// Pings a node, which also connects to it, and returns the release that it has announced. `None`
/// if it does not answer.
async fn version_of(
    control: &Control,
    mesh: &MeshHandle,
    node: NodeId,
    peer: &PeerId,
) -> Option<String> {
    if node != mesh.me() {
        mesh.transport().ask(node, Ping).await.ok()?;
    }
    // A member of a private mesh can answer before its announcement has arrived.
    match release_of(control, peer) {
        Some(release) => Some(release.to_string()),
        None => Some("unknown".to_owned()),
    }
}

/// Lists slow agents. Agents that the mesh currently avoids when assigning work are listed first,
/// and then those that are full.
async fn slow(
    State(state): State<ApiState>,
    Params(params): Params<SlowParams>,
) -> Result<Json<Vec<SlowRow>>, ApiError> {
    let mesh = &state.member()?.mesh;
    let mut sectors = sectors(mesh, params.sector)?;
    let roster = mesh.roster();
    let of_agent = |agent: AgentId| roster.agents.get(&agent).map(|agent| agent.cluster.sector);
    sectors.retain(|sector| {
        params
            .cluster
            .is_none_or(|cluster| cluster.sector == *sector)
            && params
                .agent
                .is_none_or(|agent| of_agent(agent) == Some(*sector))
    });
    mesh.refresh(|sector| sectors.contains(&sector)).await;

    let now = mesh.now();
    let health = mesh.health().view();
    let mut rows = Vec::new();
    for sector in sectors {
        let view = mesh.sectors().registry().view(sector);
        let wanted = view.iter().filter(|record| {
            record.class != AgentClass::F
                && params
                    .cluster
                    .is_none_or(|cluster| cluster == record.cluster)
                && params.agent.is_none_or(|agent| agent == record.agent)
        });
        for record in wanted.filter(|record| !health.down.contains(&record.host)) {
            let is_routed_around = match view.state(record, now) {
                AgentState::Active => health.avoids(sector, record.host, record.agent),
                AgentState::Degraded => true,
                AgentState::Offline | AgentState::Quarantined | AgentState::Frozen => continue,
            };
            let (bottleneck, bottleneck_us) = record.impedance.bottleneck();
            rows.push(SlowRow {
                agent: record.agent,
                name: record.name,
                host: record.host,
                cluster: record.cluster,
                is_routed_around,
                z_us: record.z_us,
                bottleneck,
                bottleneck_us,
                load: record.impedance.load,
            });
        }
    }

    rows.sort_unstable_by_key(|row| {
        let severity = (row.is_routed_around, row.load.is_full(), row.z_us);
        (Reverse(severity), row.agent)
    });

    // The agents that run a host's jobs share its queue. One full host must not fill the list.
    let mut full_hosts = BTreeSet::new();
    rows.retain(|row| {
        let is_job_queue = row.name.is_none() && row.bottleneck == Bottleneck::Queue;
        !is_job_queue || full_hosts.insert(row.host)
    });
    rows.truncate(params.limit.unwrap_or(SLOW_ROWS).into());
    Ok(Json(rows))
}

/// Returns the requested sector, or all sectors if `only` is `None`.
fn sectors(mesh: &MeshHandle, only: Option<SectorId>) -> Result<Vec<SectorId>, ApiError> {
    let roster = mesh.roster();
    match only {
        None => Ok(roster.sectors.keys().copied().collect()),
        Some(sector) if roster.sectors.contains_key(&sector) => Ok(vec![sector]),
        Some(sector) => Err(ApiError::not_found(format!(
            "there is no sector {sector}; see `mesh30k mesh tree`"
        ))),
    }
}
