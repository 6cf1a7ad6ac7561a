//! A voter's loop: what it does beside applying the log, most of it only while it leads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_consensus::group::GroupId;
use mesh30k_consensus::raft::{Group, GroupError, GroupSet, LeadershipWatch, VoterCheck};
use mesh30k_core::lead::{CoordinatorAction, SectorEntry, SectorNews};
use mesh30k_core::time::TimeUs;
use mesh30k_ledger::types::{NodeId, SectorId};
use mesh30k_runtime::lanes;
use mesh30k_runtime::pulse;
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::supervise;
use tokio::sync::Semaphore;
use tokio::time::Sleep;
use tokio_util::sync::CancellationToken;

use super::app::{SectorApp, SharedSeat};
use super::handle::SectorHandle;
use super::members;
use super::replica::Trust;
use super::wire::{ControlNotice, Coordinator, SectorGossip};

/// Proposals under way, at most; what finds no place is told again by its host or decided again.
const PROPOSALS_MAX: usize = 16;
/// After this a proposal's fate is unknown, and it is decided anew.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long new members may take to catch up.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The loop looks at least this often.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// And at most this often, so that a busy group does not spin.
const LOOK_GAP_US: i64 = 5_000;
/// A new coordinator says so again after a second, then after twice as long each time,
const ANNOUNCE_AGAIN_US: i64 = 1_000_000;
/// for ten seconds: the mesh may still be forming, and gossip is lost where nobody listens yet.
const ANNOUNCE_FOR_US: i64 = 10_000_000;
/// How often a group that has no members yet is given them, until it has.
const INITIALIZE_EVERY: Duration = Duration::from_secs(1);

/// A running voter.
pub(super) struct Voter {
    sector: SectorId,
    hub: SectorHandle,
    seat: SharedSeat,
    group: Group<RaftRuntime>,
    proposals: Arc<Semaphore>,
    announce: Option<Announce>,
    /// The leader, if it was connected at the last look.
    connected_leader: Option<u64>,
    /// One change of members at a time.
    changing: Arc<Semaphore>,
}

#[derive(Clone, Copy)]
struct Announce {
    next: TimeUs,
    gap_us: i64,
    until: TimeUs,
}

/// Starts this node's member of a sector's group and its loop; the loop ends when cancelled or when the group stops.
pub(super) async fn start(
    sector: SectorId,
    voters: &[NodeId],
    founds: bool,
    hub: &SectorHandle,
    groups: &GroupSet<RaftRuntime>,
    stop: CancellationToken,
) -> Result<SharedSeat, GroupError> {
    let seat = SharedSeat::new(sector);
    let app = SectorApp::new(sector, seat.clone());
    let config = groups.preset(GroupId::sector(sector.0, 0, 0));
    let group = groups.start(config, voters_by_ledger(hub, sector), Box::new(app)).await?;
    let members = voters.iter().map(|voter| voter.0).collect();
    let initializer = group.clone();
    let cancelled = stop.clone();
    supervise::spawn_vital("sector-members", async move {
        while founds && let Err(error) = initializer.initialize(&members).await {
            tracing::warn!(%error, "the sector's group could not be initialised");
            if matches!(error, GroupError::NotAMember { .. } | GroupError::Stopped { .. }) {
                return;
            }
            tokio::select! {
                () = cancelled.cancelled() => return,
                () = tokio::time::sleep(INITIALIZE_EVERY) => {}
            }
        }
    });
    let voter = Voter {
        sector,
        hub: hub.clone(),
        seat: seat.clone(),
        group,
        proposals: Arc::new(Semaphore::new(PROPOSALS_MAX)),
        announce: None,
        connected_leader: None,
        changing: Arc::new(Semaphore::new(1)),
    };
    supervise::spawn_vital("sector-voter", voter.run(stop));
    Ok(seat)
}

/// Whoever the ledger names now.
fn voters_by_ledger(hub: &SectorHandle, sector: SectorId) -> VoterCheck {
    let hub = hub.clone();
    Arc::new(move |member| members::voters(&hub.roster(), sector).contains(&NodeId(member)))
}

impl Voter {
    async fn run(mut self, stop: CancellationToken) {
        let mut leadership = self.group.watch();
        loop {
            self.watch_leader().await;
            self.look();
            let until = self.until_due();
            tokio::select! {
                () = stop.cancelled() => return,
                alive = changed(&mut leadership) => if !alive {
                    // Unless others vote in its place now.
                    if members::voters(&self.hub.roster(), self.sector).contains(&self.hub.me()) {
                        tracing::error!(sector = %self.sector, "the sector's group has stopped");
                    }
                    return;
                },
                () = self.seat.changed() => {}
                () = until => {}
            }
        }
    }

    /// A broken connection tells of a crash two seconds before the leader's lease would.
    async fn watch_leader(&mut self) {
        let connected = self.group.leadership().leader.filter(|leader| self.hub.post().reaches(NodeId(*leader)));
        if let (Some(gone), None) = (std::mem::replace(&mut self.connected_leader, connected), connected) {
            self.group.revoke_lease(gone).await;
        }
    }

    /// Ends when something is due; else with the process's pulse.
    fn until_due(&self) -> Sleep {
        let now = self.hub.now();
        let seat = self.seat.lock();
        let due = seat.coordinator.next_wakeup(&seat.state, now);
        let announce = self.announce.map(|announce| announce.next);
        let wait_us = due.into_iter().chain(announce).min().map(|due| due.since_us(now));
        match wait_us.map(|wait_us| Duration::from_micros(wait_us.max(LOOK_GAP_US).unsigned_abs())) {
            Some(wait) if wait < LOOK_EVERY => tokio::time::sleep(wait),
            _ => pulse::sleep(LOOK_EVERY),
        }
    }

    fn look(&mut self) {
        let now = self.hub.now();
        self.follow_leadership(now);
        self.follow_members();
        self.refresh_replica(now);
        let coordinator = Coordinator { term: self.group.term(), node: self.hub.me() };
        let stamp = self.hub.post().stamp();
        let view = self.hub.view(self.sector);
        let actions = {
            let mut seat = self.seat.lock();
            let seat = &mut *seat;
            // It leads itself where all hosts are behind routers, and without agents it sends no heartbeat.
            if !self.hub.is_retired() {
                seat.coordinator.on_seen(coordinator.node, now);
            }
            seat.coordinator.poll(now, stamp, &seat.state, &view)
        };
        for action in actions {
            self.act(action, coordinator);
        }
        self.announce(now, coordinator);
    }

    /// The leader brings the group's members in line with the ledger: who was replaced there leaves, and who came catches up and votes.
    fn follow_members(&self) {
        if !self.group.is_leader() {
            return;
        }
        let named: BTreeSet<u64> = members::voters(&self.hub.roster(), self.sector).iter().map(|node| node.0).collect();
        let present = self.group.voters();
        if named.is_empty() || named == present {
            return;
        }
        let Ok(place) = Arc::clone(&self.changing).try_acquire_owned() else { return };
        let (group, sector) = (self.group.clone(), self.sector);
        supervise::spawn("sector-members", async move {
            let change = async {
                for newcomer in named.difference(&present) {
                    group.add_learner(*newcomer).await?;
                }
                group.set_voters(&named).await
            };
            match tokio::time::timeout(CHANGE_TIMEOUT, change).await {
                Ok(Ok(())) => {
                    tracing::info!(%sector, voters = ?named, "the sector's group has the voters that the ledger names")
                }
                // Whoever leads then looks again.
                Ok(Err(error)) => {
                    tracing::warn!(%error, %sector, "the voters of the sector's group stay as they are for now")
                }
                Err(_) => {
                    tracing::warn!(%sector, "new voters of the sector's group did not catch up in time; it is tried again")
                }
            }
            drop(place);
        });
    }

    /// Duties begin once everything older leaders left behind is applied, and end with the leadership.
    fn follow_leadership(&mut self, now: TimeUs) {
        let leadership = self.group.leadership();
        if let Some(leader) = leadership.leader {
            let coordinator = Coordinator { term: leadership.term, node: NodeId(leader) };
            self.hub.on_leader(self.sector, coordinator);
        }
        let mut seat = self.seat.lock();
        let seat = &mut *seat;
        let term = seat.coordinator.term();
        let has_applied_all = seat.state.applied().term == leadership.term;
        if leadership.is_leader && has_applied_all {
            if term != Some(leadership.term) {
                let roster = self.hub.roster();
                let (clusters, others) = members::candidates(&roster, self.sector);
                seat.coordinator.set_members(clusters, others, now);
                seat.coordinator.set_sectors(roster.sectors.len());
                seat.coordinator.on_elected(leadership.term, &seat.state, now);
                // The election dialled every voter. Else the leases of a dead predecessor would be renewed once more.
                let voters = members::voters(&roster, self.sector).iter().copied();
                voters.filter(|voter| !self.hub.post().reaches(*voter)).for_each(|gone| seat.coordinator.on_down(gone));
                if let Some(leased_until) = seat.state.leases().iter().map(|lease| lease.until).max() {
                    let agents = roster.clusters_of(self.sector).map(|cluster| cluster.agents.len() as u64).sum();
                    self.hub.books().write(self.sector, |book| book.on_takeover(now, leased_until, agents));
                }
                let until = now.plus_us(ANNOUNCE_FOR_US);
                self.announce = Some(Announce { next: now, gap_us: ANNOUNCE_AGAIN_US, until });
                tracing::info!(sector = %self.sector, term = leadership.term, "this node coordinates the sector");
                self.hub.post().metrics().set_leads("coordinator", self.hub.count_coordinated(self.sector, true));
            }
        } else if term.is_some() && !leadership.is_leader {
            seat.coordinator.on_deposed();
            self.announce = None;
            tracing::info!(sector = %self.sector, "this node no longer coordinates the sector");
            self.hub.post().metrics().set_leads("coordinator", self.hub.count_coordinated(self.sector, false));
        }
    }

    /// The node's own copy follows the voter's state.
    fn refresh_replica(&self, now: TimeUs) {
        let have = self.hub.version(self.sector);
        let news = {
            let seat = self.seat.lock();
            (seat.state.applied() > have).then(|| SectorNews::of(&seat.state, have))
        };
        if let Some(news) = news
            && let Err(error) = self.hub.follow(news, Trust::OwnVoter, now)
        {
            tracing::warn!(%error, sector = %self.sector, "this node's copy of the sector is behind its voter");
        }
    }

    fn act(&self, action: CoordinatorAction, coordinator: Coordinator) {
        match action {
            CoordinatorAction::Propose(entry) => self.propose(&entry),
            // Voters have them from the group, and first-hand.
            CoordinatorAction::GossipNews(_) if !members::has_followers(&self.hub.roster(), self.sector) => {}
            CoordinatorAction::GossipNews(news) => {
                let topic = lanes::topic_sector(self.sector);
                self.hub.post().publish(&topic, &SectorGossip::News { coordinator, news });
            }
            CoordinatorAction::GossipSummary(summary) => {
                let health = self.hub.health().own(self.sector).map(Box::new);
                if self.hub.on_summary(coordinator, summary.clone()) {
                    self.hub.on_health(self.sector, health.clone());
                }
                self.hub.post().publish(lanes::TOPIC_SUMMARY, &SectorGossip::Summary { coordinator, summary, health });
            }
            CoordinatorAction::AskFull { host, newest } => {
                let notice = ControlNotice::AskFull { sector: self.sector, newest };
                self.hub.post().notify(host, notice);
            }
        }
    }

    fn propose(&self, entry: &SectorEntry) {
        let Ok(place) = Arc::clone(&self.proposals).try_acquire_owned() else {
            self.hub.post().metrics().count_drops("sector-proposals", 1);
            return;
        };
        let (group, bytes, sector) = (self.group.clone(), entry.encode(), self.sector);
        supervise::spawn("sector-proposal", async move {
            match tokio::time::timeout(PROPOSAL_TIMEOUT, group.propose(bytes)).await {
                Ok(Ok(_)) => {}
                // Hosts send again what was not committed, and leases are decided again by what the state says.
                Ok(Err(error)) => tracing::debug!(%error, %sector, "a proposal failed"),
                Err(_) => tracing::debug!(%sector, "a proposal was not ordered in time"),
            }
            drop(place);
        });
    }

    fn announce(&mut self, now: TimeUs, coordinator: Coordinator) {
        let Some(announce) = self.announce.filter(|announce| announce.next <= now) else { return };
        let word = SectorGossip::Leads { sector: self.sector, coordinator };
        self.hub.post().publish(lanes::TOPIC_SUMMARY, &word);
        let (next, gap_us) = (now.plus_us(announce.gap_us), announce.gap_us.saturating_mul(2));
        self.announce = (next <= announce.until).then_some(Announce { next, gap_us, ..announce });
    }
}

async fn changed(leadership: &mut LeadershipWatch<RaftRuntime>) -> bool {
    leadership.changed().await.is_some()
}
