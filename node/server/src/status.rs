//! Routes for liveness, readiness, metrics and status.
//!
//! The submodules gather the parts of the status, check readiness and record trends.

pub(crate) mod hub_status;
mod offenders;
mod offline;
mod one_party;
mod readiness;
pub(crate) mod sampler;
mod slowness;
pub(crate) mod trends;
pub(crate) mod usage;

use std::iter;

use aide::UseApi;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use mesh30k_api::members::MemberRow;
use mesh30k_api::status::{AddressRow, DiskRow, Paths, ProtocolRow, Reachability, Status};
use mesh30k_api::verdict::Verdict;
use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::query;
use mesh30k_ledger::types::TimeMs;
use mesh30k_membership::probe::network_name;
use mesh30k_membership::reachability::{address_rows, local_addresses};
use mesh30k_platform::process::{Memory, memory_kib};
use mesh30k_runtime::clock;
use mesh30k_runtime::disk::DiskReading;
use mesh30k_runtime::hubs::Role;
use mesh30k_runtime::telemetry::CONTENT_TYPE;

use self::offenders::offenders;
use self::one_party::sole_powers;
use super::alerts::{ReportedProblem, alerts};
use super::state::ApiState;
use crate::auth::MayReadMesh;
use crate::http::problem::ApiError;
use crate::ledger::safety::in_force;

/// Liveness probe. Always succeeds.
pub(super) async fn health() -> &'static str {
    "ok\n"
}

/// Readiness probe. Returns 200 with any warnings, or 503 with the reasons why the node is not
/// ready. Both can name members, addresses and paths, so a caller who may not read the mesh gets
/// only the verdict.
pub(super) async fn ready(
    State(state): State<ApiState>,
    reader: Option<Extension<MayReadMesh>>,
) -> Result<String, ApiError> {
    let missing = sentences(&state.not_ready());
    if !missing.is_empty() {
        let detail = match reader {
            Some(_) => missing.join("; "),
            None => "the node is not ready; for the reasons, run `mesh30k status` or send a token"
                .to_owned(),
        };
        return Err(match state.member() {
            Ok(_) => ApiError::unavailable(detail),
            Err(_) => ApiError::starting(detail),
        });
    }
    if reader.is_none() {
        return Ok("ready\n".to_owned());
    }

    let warnings = warning_sentences(slowness::disk(&state), &state.warnings())
        .into_iter()
        .map(|warning| format!("warning: {warning}\n"));
    Ok(iter::once("ready\n".to_owned()).chain(warnings).collect())
}

/// Lists a slow disk first, because it can cause the other warnings.
fn warning_sentences(slow_disk: Option<String>, others: &[ReportedProblem]) -> Vec<String> {
    slow_disk.into_iter().chain(sentences(others)).collect()
}

/// Returns the node's metrics followed by libp2p's, in the Prometheus text format. They need no
/// token, so no label may name a member, a token, an agent, a model, an address or a path.
pub(super) async fn metrics(
    State(state): State<ApiState>,
) -> Result<UseApi<Response, String>, ApiError> {
    let status = current_status(&state);
    state.metrics().health_level.set(status.verdict().metric());
    state
        .metrics()
        .conduct
        .offenders
        .set(i64::try_from(status.offenders.len()).unwrap_or(i64::MAX));
    if let Ok(member) = state.member() {
        member.tasks.update_pool_metrics().await;
    }
    Box::pin(crate::gov::update_metrics(&state)).await;
    let mut text = state
        .metrics()
        .encode(Some(state.control().registry()))
        .map_err(|error| ApiError::internal(&error))?;

    // libp2p labels its gossip metrics with the whole topic, which has the mesh's name.
    let reader = state.ledger().reader();
    if reader.genesis().kind().is_membership_closed() {
        let prefix = format!("/mesh30k/{}/", network_name(&reader.context()));
        text = text.replace(&prefix, "/mesh30k/");
    }
    Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], text)
        .into_response()
        .into())
}

pub(super) async fn status(State(state): State<ApiState>) -> Json<Status> {
    Json(current_status(&state))
}

pub(super) fn current_status(state: &ApiState) -> Status {
    let ledger = state.ledger();
    let control = state.control();
    let chain = ledger.health().chain_status();
    let context = ledger.reader().context();
    let node = state.node();
    let (
        disk,
        DiskReading {
            free_bytes,
            total_bytes,
        },
    ) = ledger.disk().seen();
    let alert_inputs = state.alert_inputs();
    let members = crate::mesh::members::rows(state)
        .inspect_err(|error| tracing::debug!(%error, "failed to read the members for the status"))
        .unwrap_or_default();
    let usage = state.usage().monthly();

    let mut status = Status {
        version: control.version().release.to_string(),
        chain: context.chain.to_string(),
        genesis: context.genesis,
        kind: ledger.reader().genesis().kind(),
        // Ignore a read error, because `not_ready` reports an unreadable ledger.
        one_party: ledger
            .reader()
            .read(|view| sole_powers(view, ledger.reader().genesis()))
            .unwrap_or_default(),
        name: members
            .iter()
            .find(|member| member.is_self)
            .map(|member| member.name.clone()),
        must_stay: members
            .iter()
            .filter(|member| member.must_stay)
            .map(|member| member.name.clone())
            .collect(),
        node,
        registration_failure: state.registration_failure(),
        peer_id: control.local_peer_id().to_string(),
        role: role(state, chain.is_validator).to_owned(),
        hubs: ledger.reader().shared_roster().hubs().nodes(),
        usage,
        retention_ms: ledger.reader().store().retention_ms(),
        peers: control.peers().len(),
        peer_versions: crate::mesh::versions::rows(state),
        reachability: reachability(state),
        addresses: addresses(state),
        nat: state.finding().and_then(|finding| finding.nat),
        paths: paths(state, &members),
        final_height: chain.tip.height,
        final_time: chain.tip.time,
        clock: TimeMs(clock::wall_ms()),
        mesh_offset_ms: alert_inputs.clock_offset_us / 1_000,
        ordered_height: chain.ordered_height,
        leader: chain.leader,
        halted: chain.halted,
        protocol: protocol_row(ledger).unwrap_or_default(),
        disk: DiskRow {
            state: disk.as_str().to_owned(),
            free_bytes,
            total_bytes,
            reserve_bytes: ledger.disk().limits().resume_bytes,
            is_archive: ledger.reader().is_archive(),
        },
        mempool: chain.pool,
        hosted_agents: node.map_or(0, |node| ledger.reader().roster().hosted_by(node).count()),
        health: crate::mesh::health::brief(state),
        conflicts: state
            .member()
            .map(|member| member.conflicts.counts())
            .unwrap_or_default(),
        duties: state
            .member()
            .map(|member| member.duties.rows())
            .unwrap_or_default(),
        slis: state
            .member()
            .map(|member| member.mesh.sectors().slis().store().shown())
            .unwrap_or_default(),
        replay: state.replay().to_owned(),
        verdict: None,
        offline: offline::all(state, &members),
        alerts: Vec::new(),
        not_ready: sentences(&alert_inputs.not_ready),
        warnings: warning_sentences(alert_inputs.slow_disk.clone(), &alert_inputs.warnings),
        // `in_force` fails if the node is unregistered or the ledger state is unreadable. The error
        // can be ignored, because other status fields report both cases.
        freezes: in_force(state).unwrap_or_default(),
        offenders: offenders(state),
        peak_rss_kib: memory_kib(std::process::id(), Memory::PeakResident).ok(),
    };

    status.alerts = alerts(&status, &alert_inputs);
    status.verdict = Some(Verdict::of(&status));
    status
}

fn role(state: &ApiState, is_validator: bool) -> &'static str {
    match state
        .node()
        .and_then(|node| state.ledger().reader().shared_roster().role_of(node))
    {
        _ if is_validator => "validator",
        Some(Role::Hub) => "hub",
        Some(Role::Ordinary) => "ordinary",
        // An outdated validator has a seat but does not vote.
        Some(Role::Validator) | None => "observer",
    }
}

fn sentences(problems: &[ReportedProblem]) -> Vec<String> {
    problems
        .iter()
        .map(|(_, sentence)| sentence.clone())
        .collect()
}

fn addresses(state: &ApiState) -> Vec<AddressRow> {
    let listening: Vec<String> = state
        .control()
        .listen_addresses()
        .iter()
        .map(ToString::to_string)
        .collect();
    address_rows(
        &state
            .finding()
            .map(|finding| finding.addresses)
            .unwrap_or_default(),
        &local_addresses(&listening),
    )
}

fn paths(state: &ApiState, members: &[MemberRow]) -> Paths {
    let peers = state.control().peers();
    let roster = state.ledger().reader().roster();
    let mut paths = Paths {
        relayed_peers: peers.iter().filter(|peer| peer.is_relayed()).count(),
        ..Paths::default()
    };
    for member in members {
        match peers
            .iter()
            .find(|peer| Some(peer.peer) == roster.peer_of(member.node))
        {
            Some(peer) if peer.is_relayed() => paths.relayed_members.push(member.name.clone()),
            Some(_) => paths.direct_members.push(member.name.clone()),
            None => {}
        }
    }
    paths
}

fn reachability(state: &ApiState) -> Reachability {
    match state.finding() {
        None => Reachability::Unknown,
        Some(finding) if !finding.addresses.is_empty() => Reachability::Direct,
        Some(_) if state.control().is_listening_at_relay() => Reachability::Relayed,
        Some(_) => Reachability::Outbound,
    }
}

fn protocol_row(ledger: &LedgerHandle) -> Option<ProtocolRow> {
    let record = ledger.reader().read(query::protocol).ok()?;
    let supported = ledger.reader().supported_version();
    let pending = ledger.reader().pending_upgrade();
    Some(ProtocolRow {
        version: record.version,
        since: record.since,
        supported,
        pending,
    })
}
