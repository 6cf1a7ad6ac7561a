//! The loops: serve the lane, probe, report, review contexts, follow the quarantine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::journal::ChangeKind;
use mesh30k_arrival::ArrivalHandle;
use mesh30k_consensus::raft::GroupSet;
use mesh30k_core::conflict::{ContextWatch, ReportKind};
use mesh30k_ledger::types::{AgentId, Scope, SectorId};
use mesh30k_ledger_service::LedgerHandle;
use mesh30k_p2p::{AcceptError, Inbound, Inbox};
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::supervise::{spawn, spawn_restarted};
use mesh30k_runtime::{access, lanes, pulse};
use tokio_util::sync::CancellationToken;

use super::handle::ConflictHandle;
use super::wire::{Request, SectorRequest};
use crate::mesh::MeshHandle;
use crate::tasks::TaskHandle;

const PROBE_EVERY: Duration = Duration::from_secs(20);
const REVIEW_EVERY: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Starts this node's part in conflicts.
///
/// # Errors
/// When the lane is served already.
pub fn start(
    ledger: &LedgerHandle,
    groups: &GroupSet<RaftRuntime>,
    mesh: &MeshHandle,
    arrival: &ArrivalHandle,
    tasks: &TaskHandle,
    stop: &CancellationToken,
) -> Result<ConflictHandle, AcceptError> {
    let inbox = mesh.post().control().accept(lanes::CONFLICT)?;
    let hub = ConflictHandle {
        ledger: ledger.clone(),
        groups: groups.clone(),
        mesh: mesh.clone(),
        arrival: arrival.clone(),
        tasks: tasks.clone(),
        resting: Arc::default(),
    };
    spawn_restarted("conflicts", (hub.clone(), inbox, stop.clone()), |(hub, inbox, stop)| {
        Box::pin(run(hub, inbox, stop))
    });
    Ok(hub)
}

async fn run(hub: &ConflictHandle, inbox: &mut Inbox, stop: &CancellationToken) {
    tokio::select! {
        () = stop.cancelled() => {}
        () = serve(hub, inbox) => {}
        () = every(PROBE_EVERY, || hub.probe()) => {}
        () = every(LOOK_EVERY, || hub.report(ReportKind::Batch)) => {}
        () = every(LOOK_EVERY, || hub.report(ReportKind::Task)) => {}
        () = review(hub) => {}
        () = follow(hub) => {}
    }
}

async fn every<F: Future<Output = ()>>(period: Duration, work: impl Fn() -> F) {
    loop {
        pulse::sleep(period).await;
        work().await;
    }
}

async fn serve(hub: &ConflictHandle, inbox: &mut Inbox) {
    while let Some(inbound) = inbox.recv().await {
        let request = hub.mesh.post().open_as::<Request>(&inbound.body);
        let rule = match &request {
            Ok(Request::Probe { .. } | Request::Challenge(_)) => &access::CONFLICT_PROBE,
            Ok(Request::Sector(_, SectorRequest::Report(_))) | Err(_) => &access::CONFLICT_REPORT,
            Ok(Request::Sector(..)) => &access::CONFLICT_LOG,
        };
        let admitted = inbound.admit(&rule.quota);
        let Inbound { peer, reply: Some(reply), .. } = inbound else { continue };
        match (admitted, request, hub.mesh.roster().node_of(&peer)) {
            (Err(over), ..) => reply.refuse(&over.to_string()),
            (_, Err(error), _) => reply.refuse(&error.to_string()),
            (.., None) => reply.refuse("the ledger here does not have the node that asks"),
            (Ok(pass), Ok(request), Some(from)) => {
                let hub = hub.clone();
                spawn("conflict", async move {
                    match hub.mesh.post().seal_exchange(&hub.answer(from, request).await) {
                        Some(bytes) => reply.send(bytes),
                        None => reply.refuse("the answer is too large for one message"),
                    }
                    drop(pass);
                });
            }
        }
    }
}

/// In the sectors coordinated here: who has a wrong context, and who has the right one again.
async fn review(hub: &ConflictHandle) {
    let mut watches: BTreeMap<SectorId, ContextWatch> = BTreeMap::new();
    loop {
        pulse::sleep(REVIEW_EVERY).await;
        let (mesh, coordinated) = (&hub.mesh, hub.mesh.sectors().coordinated());
        watches.retain(|sector, _| coordinated.contains(sector));
        for sector in coordinated {
            let (view, expected) = (mesh.sectors().view(sector), hub.arrival.context_hash(mesh.post().context()));
            for suspicion in watches.entry(sector).or_default().look(&view, mesh.me(), expected, mesh.now()) {
                hub.arrival.suspect(suspicion);
            }
            if let Ok(clerk) = hub.clerk(sector)
                && let Err(error) = clerk.reload(None).await
            {
                tracing::debug!(%error, %sector, "agents stay in quarantine for now");
            }
        }
    }
}

/// Tells events who is in quarantine, and the operator what has changed.
async fn follow(hub: &ConflictHandle) {
    let (journal, mut urgent) = (hub.mesh.journal(), 0);
    loop {
        let (held, counts) = (hub.mesh.sectors().quarantined(), hub.counts());
        let before = hub.arrival.set_quarantined(&held);
        if let Some((subject, reason)) = change(&held, &before, "a conflict was upheld") {
            journal.warn(ChangeKind::Quarantine, subject, "quarantined", reason);
        }
        if let Some((subject, reason)) = change(&before, &held, "its conflict is closed") {
            journal.info(ChangeKind::Quarantine, subject, "released", reason);
        }
        if counts.urgent > std::mem::replace(&mut urgent, counts.urgent) {
            let reason = format!("{urgent} waiting for a person; see `mesh30k conflict list`");
            journal.warn(ChangeKind::Conflict, Scope::Global, "urgent", reason);
        }
        hub.mesh.post().metrics().set_conflicts(counts.open, counts.urgent, counts.quarantined);
        pulse::sleep(LOOK_EVERY).await;
    }
}

/// One entry of the journal for all who are among `these` and not among `those`.
fn change(these: &BTreeSet<AgentId>, those: &BTreeSet<AgentId>, why: &str) -> Option<(Scope, String)> {
    let mut agents = these.difference(those);
    let subject = Scope::Agent(*agents.next()?);
    Some(match agents.count() {
        0 => (subject, why.to_owned()),
        others => (subject, format!("{why}; likewise for {others} more")),
    })
}
