//! The parts that a node starts once it is on the ledger.

use std::sync::{Arc, OnceLock};

use mesh30k_arrival::{self as arrival, ArrivalClock, ArrivalHandle, ArrivalParts, Harness, P2pLink, Rules};
use mesh30k_config::Config;
use mesh30k_config::datadir::DataDir;
use mesh30k_consensus::raft::GroupSet;
use mesh30k_core::heartbeat::AgentReport;
use mesh30k_grid::GridHandle;
use mesh30k_keys::host_keys::KeyInForce;
use mesh30k_keys::identity::NodeIdentity;
use mesh30k_ledger::types::NodeId;
use mesh30k_ledger_service::LedgerHandle;
use mesh30k_ledger_service::foundation::Foundation;
use mesh30k_p2p::AcceptError;
use mesh30k_runtime::lanes;
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_runtime::telemetry::Metrics;
use tokio_util::sync::CancellationToken;

use super::NodeError;
use crate::agents;
use crate::api::Member;
use crate::attached::{Attached, Seating, Tokens};
use crate::checkpoints::{Checkpoints, OWN_FOLDER};
use crate::duties::{self, DutyParts};
use crate::health;
use crate::join::{HostProfile, Registrar};
use crate::mesh::{AgentReports, MeshHandle, MeshParts, MeshService};
use crate::sectors::{FigureBooks, LeftBehind};
use crate::tasks::{self, RunningParts, TaskParts};

pub(super) struct MemberParts<'a> {
    pub(super) config: &'a Config,
    pub(super) api: std::net::SocketAddr,
    pub(super) me: NodeId,
    pub(super) identity: Arc<NodeIdentity>,
    pub(super) groups: &'a GroupSet<RaftRuntime>,
    pub(super) harness: Harness,
    pub(super) metrics: Metrics,
    pub(super) grid: Option<GridHandle>,
    pub(super) stop: &'a CancellationToken,
}

/// Starts what a registered node adds: arrival, sectors, tasks.
pub(super) fn start_member(
    foundation: &Foundation,
    data: &DataDir,
    profile: HostProfile,
    parts: MemberParts<'_>,
) -> Result<(MeshService, Member), NodeError> {
    let MemberParts { config, api, me, identity, groups, harness, metrics, grid, stop } = parts;
    let (ledger, control, roster) = (&foundation.ledger, &foundation.control, &foundation.roster);
    let registrar = Registrar::new(ledger.clone(), control.clone(), Arc::clone(&identity), profile);
    let checkpoints = Checkpoints::open(data.path().join(OWN_FOLDER), identity.checkpoint_key());
    let seating = Seating::open(&data.attached(), me, ledger.clone(), registrar, checkpoints)?;
    let (attached, tokens) = (seating.attached().clone(), Tokens::open(&data.attached(), api)?);
    let reports = Arc::new(MeasuredReports::new(&attached, roster));
    let host_key = ledger.follow_host_key(me, Arc::clone(&identity), stop.clone());
    let service = MeshService::start(MeshParts {
        me,
        key: host_key.clone(),
        control: control.clone(),
        roster: roster.clone(),
        groups: groups.clone(),
        ledger: Arc::new(ledger.clone()),
        is_left_behind: left_behind(ledger.clone()),
        books: FigureBooks::open(data.figures()),
        reports: Arc::clone(&reports) as Arc<dyn AgentReports>,
        metrics: metrics.clone(),
    })?;
    let mesh = service.handle().clone();
    health::start(mesh.sectors(), ledger, data.path(), stop);
    let arrival = start_arrival(foundation, config, &mesh, host_key.clone(), harness)?;
    reports.set(arrival.clone());
    let healer = crate::heal::start(data, ledger, &mesh, &attached, stop)?;
    attached.join_events(&arrival);
    mesh.freezes().set_sink(Arc::new(arrival.clone()));
    serve_events(foundation, &arrival, stop)?;
    let duties = duties::start(DutyParts {
        me,
        identity: Arc::clone(&identity),
        ledger: ledger.clone(),
        sectors: mesh.sectors().clone(),
        grid: grid.clone().filter(|_| config.carbon.report),
        metrics: metrics.clone(),
        stop: stop.clone(),
    });
    let tasks = tasks::start(TaskParts {
        ledger: ledger.clone(),
        control: control.clone(),
        mesh: mesh.clone(),
        identity,
        host_key,
        attached: attached.clone(),
        arrival: arrival.clone(),
        running: reports.running.clone(),
        settings: config.tasks.clone(),
        grid,
        metrics,
        shutdown: stop.clone(),
    })?;
    let conflicts = crate::conflicts::start(ledger, groups, &mesh, &arrival, &tasks, stop)?;
    Ok((service, Member { mesh, arrival, tasks, conflicts, attached, healer, seating, tokens, duties }))
}

fn start_arrival(
    Foundation { ledger, control, roster, .. }: &Foundation,
    config: &Config,
    mesh: &MeshHandle,
    host_key: KeyInForce,
    harness: Harness,
) -> Result<ArrivalHandle, NodeError> {
    let rules_of = ledger.clone();
    Ok(arrival::start(ArrivalParts {
        me: mesh.me(),
        context: ledger.context(),
        key: Arc::new(move || host_key.get()),
        roster: roster.clone(),
        view: Arc::new(mesh.clone()),
        link: Box::new(P2pLink::new(control.clone(), roster.clone())),
        clock: arrival_clock(mesh),
        rules: Arc::new(move || rules_of.read(Rules::read)),
        environment: agents::environment(&config.agents)?,
        harness,
        metrics: mesh.post().metrics().clone(),
    })?)
}

fn arrival_clock(mesh: &MeshHandle) -> ArrivalClock {
    let mesh_clock = mesh.clock().clone();
    ArrivalClock::new(move |wall_us| {
        let reading = mesh_clock.reading();
        arrival::Now { wall_us, mesh: reading.mesh_time(wall_us), corrected_us: reading.corrected_us }
    })
}

/// Brings messages of other nodes, and rules of the ledger, to the arrival thread.
fn serve_events(foundation: &Foundation, arrival: &ArrivalHandle, stop: &CancellationToken) -> Result<(), AcceptError> {
    let (ledger, control, roster) = (&foundation.ledger, &foundation.control, &foundation.roster);
    let inbox = control.accept(lanes::EVENT)?;
    spawn_restarted(
        "events",
        (arrival.clone(), inbox, roster.clone(), stop.clone()),
        |(arrival, inbox, roster, stop)| Box::pin(arrival::serve(arrival, inbox, roster, stop)),
    );
    spawn_restarted("event-rules", (arrival.clone(), ledger.finals(), stop.clone()), |(arrival, finals, stop)| {
        Box::pin(arrival::follow_rules(arrival, finals, stop))
    });
    Ok(())
}

fn left_behind(ledger: LedgerHandle) -> LeftBehind {
    Arc::new(move || ledger.is_left_behind())
}

/// The reports of agents, once the arrival thread runs that measures them.
struct MeasuredReports {
    running: RunningParts,
    arrival: OnceLock<ArrivalHandle>,
    attached: Attached,
    roster: SharedRoster,
}

impl MeasuredReports {
    fn new(attached: &Attached, roster: &SharedRoster) -> Self {
        Self {
            running: RunningParts::default(),
            arrival: OnceLock::new(),
            attached: attached.clone(),
            roster: roster.clone(),
        }
    }

    fn set(&self, arrival: ArrivalHandle) {
        // Set once, right after the thread was started.
        let _ = self.arrival.set(arrival);
    }
}

impl AgentReports for MeasuredReports {
    fn reports(&self) -> Vec<AgentReport> {
        let mut reports = self.arrival.get().map(AgentReports::reports).unwrap_or_default();
        for report in &mut reports {
            report.impedance.queue_depth = self.running.queue_depth(report.agent);
        }
        self.attached.describe(&self.roster.load(), &mut reports);
        reports
    }
}
