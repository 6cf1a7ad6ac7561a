//! Background loops of the conflict service: request handling, reporting, context review and
//! quarantine tracking.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::event_log::ChangeKind;
use mesh30k_arrival::ArrivalHandle;
use mesh30k_chain::LedgerReader;
use mesh30k_consensus::raft::GroupSet;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentId, Scope, SectorId};
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_membership_core::conflict::ReportKind;
use mesh30k_membership_core::health::ContextWatch;
use mesh30k_p2p::{AcceptError, Inbound, Inbox};
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::supervise::{spawn, spawn_restarted};
use mesh30k_runtime::{access, lanes, shared_tick};
use mesh30k_tasks::TaskHandle;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::handle::ConflictHandle;
use super::handover;
use super::wire::ConflictRequest;

const REVIEW_EVERY: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the conflict service. It keeps its copies of conflict logs in `dir`.
///
/// # Errors
/// Fails if the "conflict" lane already has a handler.
pub fn start(
    dir: PathBuf,
    ledger: &LedgerReader,
    groups: &GroupSet<RaftRuntime>,
    mesh: &MeshHandle,
    arrival: &ArrivalHandle,
    tasks: &TaskHandle,
    stop: &CancellationToken,
) -> Result<ConflictHandle, AcceptError> {
    let inbox = mesh.transport().control().accept(lanes::CONFLICT)?;
    let handle = ConflictHandle {
        ledger: ledger.clone(),
        groups: groups.clone(),
        mesh: mesh.clone(),
        arrival: arrival.clone(),
        tasks: tasks.clone(),
        cooldowns: Arc::default(),
        tallies: Arc::default(),
    };
    spawn_restarted(
        "conflicts",
        (handle.clone(), dir, inbox, stop.clone()),
        |(handle, dir, inbox, stop)| Box::pin(run(handle, dir, inbox, stop)),
    );
    Ok(handle)
}

async fn run(handle: &ConflictHandle, dir: &Path, inbox: &mut Inbox, stop: &CancellationToken) {
    tokio::select! {
        () = stop.cancelled() => {}
        () = serve(handle, inbox) => {}
        () = every(POLL_INTERVAL, || handle.report(ReportKind::Batch)) => {}
        () = every(POLL_INTERVAL, || handle.report(ReportKind::Task)) => {}
        () = review(handle) => {}
        () = follow(handle) => {}
        () = handover::run(handle, dir) => {}
    }
}

async fn every<F: Future<Output = ()>>(period: Duration, work: impl Fn() -> F) {
    loop {
        shared_tick::sleep(period).await;
        work().await;
    }
}

async fn serve(handle: &ConflictHandle, inbox: &mut Inbox) {
    while let Some(mut inbound) = handle.ledger.recv_from_members(inbox).await {
        let Some(request) = handle.mesh.transport().decode_inbound(&mut inbound) else {
            continue;
        };

        let rule = match &request {
            Ok(ConflictRequest::Challenge(_)) => &access::CONFLICT_CHALLENGE,
            Ok(ConflictRequest::Report { .. }) | Err(_) => &access::CONFLICT_REPORT,
            Ok(_) => &access::CONFLICT_LOG,
        };
        let admitted = inbound.admit(&rule.quota);
        let Inbound {
            peer,
            reply: Some(reply),
            ..
        } = inbound
        else {
            continue;
        };

        let span = tracing::debug_span!("peer", %peer);
        let reason = match (admitted, request, handle.mesh.roster().node_of(&peer)) {
            (Err(over), ..) => over.to_string(),
            (_, Err(error), _) => error.to_string(),
            (.., None) => "the requesting node is not registered in this node's ledger".to_owned(),
            (Ok(pass), Ok(request), Some(from)) => {
                let handle = handle.clone();
                let respond = async move {
                    let answer = handle.answer(from, request).await.unwrap_or_else(|error| {
                        tracing::debug!(node = %from, reason = error.excerpt(), "refused a conflict request");
                        encode(&Err::<(), _>(error))
                    });
                    handle.mesh.transport().reply(reply, answer);
                    drop(pass);
                };
                spawn("conflict", respond.instrument(span));
                continue;
            }
        };

        tracing::debug!(parent: &span, reason, "refused a conflict request");
        reply.refuse(&reason);
    }
}

/// Periodically checks the sectors that this node coordinates for agents whose context has diverged
/// or recovered.
async fn review(handle: &ConflictHandle) {
    let mut watches: BTreeMap<SectorId, ContextWatch> = BTreeMap::new();
    loop {
        shared_tick::sleep(REVIEW_EVERY).await;

        let mesh = &handle.mesh;
        let coordinated = handle.mesh.sectors().voter_groups().coordinated();
        watches.retain(|sector, _| coordinated.contains(sector));
        for sector in coordinated {
            let view = mesh.sectors().registry().view(sector);
            let expected = handle.arrival.context_hash(mesh.transport().context());
            for suspicion in
                watches
                    .entry(sector)
                    .or_default()
                    .look(&view, mesh.me(), expected, mesh.now())
            {
                handle.arrival.suspect(suspicion);
            }

            if let Ok(log_writer) = handle.log_writer(sector)
                && let Err(error) = log_writer.reload(None).await
            {
                tracing::debug!(%error, %sector, "context reload failed; agents stay quarantined");
            }
        }
    }
}

/// Passes the quarantine set to event delivery and records changes in the event log.
async fn follow(handle: &ConflictHandle) {
    let journal = handle.mesh.journal();
    let mut urgent = 0;
    loop {
        let quarantined = handle.mesh.sectors().registry().quarantined();
        let counts = handle.counts();

        let before = handle.arrival.set_quarantined(&quarantined);
        if let Some((subject, reason)) =
            describe_difference(&quarantined, &before, "a conflict was upheld")
        {
            journal.warn(ChangeKind::Quarantine, subject, "quarantined", reason);
        }
        if let Some((subject, reason)) =
            describe_difference(&before, &quarantined, "the conflict was closed")
        {
            journal.info(ChangeKind::Quarantine, subject, "released", reason);
        }

        if counts.urgent > std::mem::replace(&mut urgent, counts.urgent) {
            let reason = format!(
                "urgent conflicts waiting for an operator: {urgent}; see \
                 `mesh30k mesh conflict list`"
            );
            journal.warn(ChangeKind::Conflict, Scope::Global, "urgent", reason);
        }

        handle.mesh.transport().metrics().set_conflicts(
            counts.open,
            counts.urgent,
            counts.quarantined,
        );
        shared_tick::sleep(POLL_INTERVAL).await;
    }
}

/// Builds a single event log entry for all agents that are in `these` but not in `those`.
fn describe_difference(
    these: &BTreeSet<AgentId>,
    those: &BTreeSet<AgentId>,
    why: &str,
) -> Option<(Scope, String)> {
    let mut agents = these.difference(those);
    let subject = Scope::Agent(*agents.next()?);
    Some(match agents.count() {
        0 => (subject, why.to_owned()),
        others => (
            subject,
            format!("{why}; also applies to {others} more agents"),
        ),
    })
}
