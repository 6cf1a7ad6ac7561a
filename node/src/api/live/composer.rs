//! Gathers what watchers are told from what the node knows anyway. Nobody else is asked, but for small meshes.

use std::sync::Arc;

use mesh30k_api::accounts::AccountRow;
use mesh30k_api::earnings::Earnings;
use mesh30k_api::events::EventReport;
use mesh30k_api::live::{LiveMesh, LiveState};
use mesh30k_api::mesh::MeshLayout;
use mesh30k_api::proposals::ProposalRow;
use mesh30k_core::time::{TimeUs, round_us};
use mesh30k_ledger::types::{Height, SectorId};
use mesh30k_runtime::clock;
use mesh30k_runtime::roster::Roster;

use super::cells::{self, Known};
use crate::api::state::{ApiState, Member};
use crate::api::{gov, ledger, status};
use crate::mesh;
use crate::sectors::SectorHandle;

/// Changes of the journal in each state.
const CHANGES_SHOWN: usize = 8;
/// Events told of.
const EVENTS: usize = 10;
/// Answers told of, of each event.
const ANSWERS: usize = 5;
/// Cells are told of each second for so many agents, each other second for twice as many, and so on.
const AGENTS_A_SECOND: usize = 15_000;
/// In a mesh of at most so many sectors those that the node does not keep are asked for, one at a time; of more it hears summaries.
const ASKED_SECTORS_MAX: usize = 10;
/// A copy of such a sector says how its agents are for so long.
const COPY_GOOD_US: i64 = 20_000_000;
/// Blocks and transactions that are read for the earnings between two frames.
const EARNINGS_BUDGET: usize = 500;

/// What is kept between two frames.
#[derive(Default)]
pub(super) struct Composer {
    /// The roster that the layout is of.
    roster: Option<Arc<Roster>>,
    layout: MeshLayout,
    /// Frames until the cells are looked at again.
    mesh_after: usize,
    /// Height that the next two were read at.
    read_at: Option<Height>,
    proposals: Vec<ProposalRow>,
    account: Option<AccountRow>,
    counted_at: Option<Height>,
    earnings: Option<Earnings>,
}

impl Composer {
    /// Goes on with the earnings, if there are blocks to read.
    pub(super) async fn count(&mut self, state: &ApiState) {
        let is_complete = self.earnings.as_ref().is_some_and(|earnings| earnings.is_complete);
        let height = Some(state.ledger().chain_status().tip.height);
        if !is_complete || self.counted_at != height {
            let read = state.live().0.earnings.read(state.ledger(), state.node(), EARNINGS_BUDGET).await;
            (self.counted_at, self.earnings) = (height, read.unwrap_or_default());
        }
    }

    pub(super) fn state(&mut self, state: &ApiState) -> LiveState {
        let (status, member) = (status::look(state), state.member().ok());
        if self.read_at != Some(status.final_height) {
            self.read_at = Some(status.final_height);
            // What can't be read is in the log by now.
            self.proposals = gov::unsettled(state).unwrap_or_default();
            self.account = own_account(state);
        }
        let now = now(state);
        let bound_us = member.map(|member| member.mesh.clock().reading().bound_us).filter(|bound| bound.is_finite());
        let targets = member.map(|member| member.arrival.targets_after(now)).unwrap_or_default();
        LiveState {
            journal: member.map(|member| member.mesh.journal().newest(CHANGES_SHOWN)).unwrap_or_default(),
            now_us: now.0,
            clock_bound_us: bound_us.map(|bound_us| round_us(bound_us).unsigned_abs()),
            next_target_us: targets.first().map(|target| target.0),
            status,
            transactions: state.metrics().transactions_final.get(),
            earnings: self.earnings.clone(),
            proposals: self.proposals.clone(),
            account: self.account.clone(),
        }
    }

    /// The cells, unless they were told of a moment ago.
    pub(super) fn mesh(&mut self, member: &Member) -> Option<LiveMesh> {
        if self.mesh_after > 0 {
            self.mesh_after -= 1;
            return None;
        }
        let (roster, now, sectors) = (member.mesh.roster(), member.mesh.now(), member.mesh.sectors());
        if !self.roster.as_ref().is_some_and(|known| Arc::ptr_eq(known, &roster)) {
            self.layout = mesh::layout(&roster);
            self.roster = Some(Arc::clone(&roster));
        }
        let numbers: Vec<SectorId> = self.layout.sectors.iter().map(|sector| sector.sector).collect();
        ask_for_one(sectors, &numbers);
        let kept = sectors.kept();
        let known: Vec<Known> =
            numbers.iter().map(|sector| known(sectors, *sector, kept.contains(sector), now)).collect();
        let cells = cells::cells(&self.layout, &known, &member.mesh.freezes().view(), now);
        self.mesh_after = cells.len() / AGENTS_A_SECOND;
        let clusters = self.layout.sectors.iter().flat_map(|sector| &sector.clusters);
        Some(LiveMesh {
            layout: self.layout.version.clone(),
            cells,
            sources: known.iter().map(Known::source).collect(),
            coordinators: numbers.iter().map(|sector| sectors.coordinator_of(*sector).map(|one| one.node)).collect(),
            leads: clusters.map(|cluster| sectors.lead_of(cluster.cluster, now).map(|(node, _)| node)).collect(),
            classes: cells::class_delays(&known),
        })
    }
}

/// Mesh time; before the node is a part of the mesh, the machine's.
pub(super) fn now(state: &ApiState) -> TimeUs {
    state.member().map_or_else(|_| TimeUs(clock::wall_us()), |member| member.mesh.now())
}

pub(super) fn events(member: &Member) -> Vec<EventReport> {
    let mut events = member.arrival.newest_reports(EVENTS);
    // Without a common instant there is nothing to show around T.
    events.retain(|event| !event.at_once);
    events.iter_mut().for_each(|event| event.answers.truncate(ANSWERS));
    events
}

fn own_account(state: &ApiState) -> Option<AccountRow> {
    ledger::account_row(state, &state.account()?).ok()
}

fn known(sectors: &SectorHandle, sector: SectorId, is_kept: bool, now: TimeUs) -> Known {
    // A copy that is not kept up to date says how things were when it was fetched.
    let at = if is_kept { Some(now) } else { sectors.refreshed(sector) };
    match at.filter(|at| now.since_us(*at) < COPY_GOOD_US) {
        Some(at) => Known::Copy { view: sectors.view(sector), at },
        None => sectors.leading(sector).and_then(|leading| leading.summary).map_or(Known::Nothing, Known::Summary),
    }
}

/// Has the sector brought up to date that was so longest ago.
fn ask_for_one(sectors: &SectorHandle, numbers: &[SectorId]) {
    if numbers.len() > ASKED_SECTORS_MAX {
        return;
    }
    let kept = sectors.kept();
    let others = numbers.iter().filter(|sector| !kept.contains(*sector));
    if let Some(oldest) = others.min_by_key(|sector| sectors.refreshed(**sector)) {
        sectors.refresh_soon(*oldest);
    }
}
