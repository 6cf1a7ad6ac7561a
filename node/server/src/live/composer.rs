//! Builds live stream messages, mostly from local data. Other nodes are queried only if the mesh is
//! small.

use std::collections::BTreeSet;
use std::sync::Arc;

use mesh30k_api::accounts::AccountRow;
use mesh30k_api::earnings::Earnings;
use mesh30k_api::events::EventReport;
use mesh30k_api::live::{LiveMesh, LiveState};
use mesh30k_api::mesh::MeshLayout;
use mesh30k_api::proposals::ProposalPage;
use mesh30k_ledger::types::{AgentId, Height, SectorId};
use mesh30k_membership::mesh;
use mesh30k_membership::sectors::SectorHandle;
use mesh30k_runtime::clock;
use mesh30k_runtime::roster::Roster;
use mesh30k_types::time::{TimeUs, round_us};

use super::cells::{self, SectorData};
use crate::http::problem::ApiError;
use crate::state::{ApiState, Member};
use crate::status::hub_status::hub_status;
use crate::{gov, ledger, status};

/// Number of event log entries in each `state` message.
const CHANGES_SHOWN: usize = 8;
/// Number of events in each `events` message.
const EVENTS: usize = 10;
/// Maximum number of answers included per event.
const ANSWERS: usize = 5;
/// The interval between `mesh` messages grows with the size of the mesh, by one second per this
/// many agents.
const AGENTS_PER_SECOND_OF_DELAY: usize = 15_000;
/// In a mesh with at most this many sectors, the node fetches per-agent data for the sectors that
/// it does not replicate. It fetches one sector at a time. Larger meshes use per-cluster summaries
/// instead.
const ASKED_SECTORS_MAX: usize = 10;
/// Maximum age of per-agent data fetched from another sector.
const COPY_MAX_AGE_US: i64 = 20_000_000;
/// Maximum number of blocks plus transactions to scan for earnings per stream update.
const EARNINGS_BUDGET: usize = 500;

/// State cached between updates of the live stream.
#[derive(Default)]
pub(super) struct Composer {
    /// The roster from which `layout` was built.
    roster: Option<Arc<Roster>>,
    /// The ids that `layout` leaves out.
    detached: BTreeSet<AgentId>,
    layout: MeshLayout,
    /// Number of updates to skip before the `mesh` message is rebuilt.
    mesh_after: usize,
    /// Height at which `account` was read.
    read_at: Option<Height>,
    proposals: ProposalPage,
    account: Option<AccountRow>,
    counted_at: Option<Height>,
    earnings: Option<Earnings>,
}

impl Composer {
    /// Updates the earnings if some blocks have not been scanned yet. After a read error, which is
    /// logged where it occurs, the last value stays and the next update tries again.
    pub(super) async fn update_earnings(&mut self, state: &ApiState) {
        let is_complete = self
            .earnings
            .as_ref()
            .is_some_and(|earnings| earnings.is_complete);
        let height = Some(state.ledger().reader().tip().height);
        if !is_complete || self.counted_at != height {
            let read = state
                .live()
                .0
                .earnings
                .read(state.ledger().reader(), state.node(), EARNINGS_BUDGET)
                .await;
            if let Ok(earnings) = read {
                self.counted_at = height;
                self.earnings = earnings;
            }
        }
    }

    /// Updates the unsettled proposals.
    ///
    /// # Errors
    /// Fails if the ledger cannot be read. The last list stays.
    pub(super) async fn update_proposals(&mut self, state: &ApiState) -> Result<(), ApiError> {
        self.proposals = gov::unsettled(state).await?;
        Ok(())
    }

    pub(super) fn state(&mut self, state: &ApiState) -> LiveState {
        let status = status::current_status(state);
        let member = state.member().ok();
        if let Some(member) = member {
            member.mesh.sectors().slis().store().watch();
        }

        // After a read error, the last account stays and the next update tries again.
        if self.read_at != Some(status.final_height)
            && let Ok(account) = own_account(state)
        {
            self.read_at = Some(status.final_height);
            self.account = account;
        }

        let now = now(state);
        let bound_us = member
            .map(|member| member.mesh.clock().reading().bound_us)
            .filter(|bound| bound.is_finite());
        let targets = member
            .map(|member| member.arrival.targets_after(now))
            .unwrap_or_default();
        LiveState {
            event_log: member
                .map(|member| member.mesh.journal().newest(CHANGES_SHOWN))
                .unwrap_or_default(),
            now_us: now.0,
            clock_bound_us: bound_us.map(|bound_us| round_us(bound_us).unsigned_abs()),
            next_target_us: targets.first().map(|target| target.0),
            status,
            transactions: state.metrics().transactions_final.get(),
            earnings: self.earnings.clone(),
            proposals: self.proposals.proposals.clone(),
            more_proposals: self.proposals.more,
            account: self.account.clone(),
            hub: hub_status(state),
        }
    }

    /// Builds the `mesh` message, or returns `None` if it is not due yet.
    pub(super) fn mesh(&mut self, member: &Member) -> Option<LiveMesh> {
        if self.mesh_after > 0 {
            self.mesh_after -= 1;
            return None;
        }

        let roster = member.mesh.roster();
        let now = member.mesh.now();
        let sectors = member.mesh.sectors();
        let detached = member.mesh.detached(&roster);
        if detached != self.detached
            || !self
                .roster
                .as_ref()
                .is_some_and(|cached| Arc::ptr_eq(cached, &roster))
        {
            self.layout = mesh::layout(&roster, &detached);
            self.detached = detached;
            self.roster = Some(Arc::clone(&roster));
        }

        let numbers: Vec<SectorId> = self
            .layout
            .sectors
            .iter()
            .map(|sector| sector.sector)
            .collect();
        refresh_stalest_sector(sectors, &numbers);
        let replicated = sectors.registry().kept();
        let data: Vec<SectorData> = numbers
            .iter()
            .map(|sector| sector_data(sectors, *sector, replicated.contains(sector), now))
            .collect();

        let cells = cells::cells(&self.layout, &data, &member.mesh.freezes().view(), now);
        self.mesh_after = cells.len() / AGENTS_PER_SECOND_OF_DELAY;

        let clusters = self
            .layout
            .sectors
            .iter()
            .flat_map(|sector| &sector.clusters);
        Some(LiveMesh {
            layout: self.layout.version.clone(),
            cells,
            sources: data.iter().map(SectorData::source).collect(),
            coordinators: numbers
                .iter()
                .map(|sector| sectors.coordinators().get(*sector).map(|one| one.node))
                .collect(),
            leads: clusters
                .map(|cluster| {
                    sectors
                        .leases()
                        .lead_of(cluster.cluster, now)
                        .map(|(node, _)| node)
                })
                .collect(),
            classes: cells::class_delays(&data),
        })
    }
}

/// Returns mesh time, or the system time if the node has not joined the mesh yet.
pub(super) fn now(state: &ApiState) -> TimeUs {
    match state.member() {
        Ok(member) => member.mesh.now(),
        Err(_) => TimeUs(clock::wall_us()),
    }
}

pub(super) fn events(member: &Member) -> Vec<EventReport> {
    let mut events = member.arrival.newest_actions(EVENTS);
    for event in &mut events {
        event.answers.truncate(ANSWERS);
    }
    events
}

fn own_account(state: &ApiState) -> Result<Option<AccountRow>, ApiError> {
    state
        .account()
        .map(|id| ledger::account_row(state, &id))
        .transpose()
}

fn sector_data(
    sectors: &SectorHandle,
    sector: SectorId,
    is_replicated: bool,
    now: TimeUs,
) -> SectorData {
    // A fetched copy is not updated with new heartbeats. Evaluate it as of its fetch time.
    // Otherwise its agents would appear to go offline.
    let at = if is_replicated {
        Some(now)
    } else {
        sectors.registry().refreshed(sector)
    };
    match at.filter(|at| now.since_us(*at) < COPY_MAX_AGE_US) {
        Some(at) => SectorData::Copy {
            view: sectors.registry().view(sector),
            at,
        },
        None => sectors
            .coordinators()
            .recent_summary(sector)
            .map_or(SectorData::Nothing, SectorData::Summary),
    }
}

/// Requests a refresh of the least recently refreshed sector that this node does not replicate. In
/// a large mesh, only this node's own sectors are refreshed.
fn refresh_stalest_sector(sectors: &SectorHandle, numbers: &[SectorId]) {
    // An ordinary node does not replicate even its own sector.
    let replicated = sectors.registry().kept();
    let own = sectors.registry().own();
    let is_large = numbers.len() > ASKED_SECTORS_MAX;
    let others = numbers
        .iter()
        .filter(|sector| !replicated.contains(*sector) && (!is_large || own.contains(*sector)));
    if let Some(oldest) = others.min_by_key(|sector| sectors.registry().refreshed(**sector)) {
        sectors.fetcher().refresh_soon(*oldest);
    }
}
