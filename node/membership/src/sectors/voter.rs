//! The voter loop. It handles all voter work except applying log entries. Most of that work runs
//! only on the Raft leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_backoff::Backoff;
use mesh30k_consensus::raft::{
    Electorate, Group, GroupError, GroupSet, Leadership, LeadershipWatch, OffenceKind,
};
use mesh30k_ledger::types::{NodeId, SectorId};
use mesh30k_membership_core::fencing::{FencingToken, generation_of, sector_term};
use mesh30k_membership_core::heartbeat::Pace;
use mesh30k_membership_core::lead::{
    ALIVE_EVERY_US, CoordinatorAction, SectorDelta, SectorEntry, summary_period_us,
};
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::roster::Roster;
use mesh30k_runtime::{lanes, shared_tick, supervise};
use mesh30k_types::time::TimeUs;
use tokio::sync::Semaphore;
use tokio::time::Sleep;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::app::{SectorApp, SharedVoterState};
use super::handle::SectorHandle;
use super::replica::{Replica, Trust};
use super::role_spread::{Advice, RoleSpread};
use super::stall::{STALL_US, StallWatch};
use super::summary_repeats::SummaryRepeats;
use super::{member_updates, members, sector_span};
use crate::control::{ControlNotice, Coordinator, CoordinatorClaim, MeshTransport, SectorGossip};
use crate::mesh_ledger::MeshLedger;

/// Maximum number of Raft proposals in flight. Further proposals are dropped. This is safe because
/// hosts resend uncommitted heartbeats and the coordinator proposes missing leases again.
const PROPOSALS_MAX: usize = 16;
/// After this timeout the outcome of a Raft proposal is unknown. The coordinator proposes again if
/// the change is still needed.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for new Raft members to catch up with the log.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum interval between iterations.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum interval between iterations, so that the loop does not spin in a busy group.
const MIN_POLL_GAP_US: i64 = 5_000;
/// Interval at which a new coordinator repeats its announcement.
const ANNOUNCE_BACKOFF: Backoff = Backoff::from_millis(1_000, 8_000);
/// Duration for which announcements are repeated. Early announcements can be lost, because the
/// topic may have no subscribers while the mesh is forming.
const ANNOUNCE_FOR_US: i64 = 10_000_000;
/// Retry interval for initialising a group's membership.
const INITIALIZE_EVERY: Duration = Duration::from_secs(1);
/// Time for a Raft leader to step down by itself once a later coordinator is known. Gossip can be
/// faster than Raft.
const STEP_DOWN_GRACE_US: i64 = 2_000_000;
/// How long a voluntary handover is awaited, only in order to log its failure.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// A running voter.
pub(super) struct Voter {
    sector: SectorId,
    sectors: SectorHandle,
    voter_state: SharedVoterState,
    group: Group<RaftRuntime>,
    ledger: Arc<dyn MeshLedger>,
    proposals: Arc<Semaphore>,
    announce: Option<Announce>,
    /// Allows one membership change at a time.
    changing: Arc<Semaphore>,
    /// The Raft leader and its votes, and the leadership and roster for which they were read.
    claim: Option<CoordinatorClaim>,
    claim_for: Option<(Leadership, Arc<Roster>)>,
    stall_watch: StallWatch,
    role_spread: RoleSpread,
    summary_repeats: SummaryRepeats,
    /// The time since which this node has been the Raft leader although a later coordinator is
    /// known.
    superseded_since: Option<TimeUs>,
}

#[derive(Clone, Copy)]
struct Announce {
    next: TimeUs,
    sent: u32,
    until: TimeUs,
}

/// Starts this node's member of a sector's Raft group, and its loop. The loop ends on cancellation
/// or when the group stops. If the member fails, the loop removes it from `groups`, and the sector
/// service starts it again.
pub(super) async fn start(
    sector: SectorId,
    roster: &Roster,
    sectors: &SectorHandle,
    groups: &GroupSet<RaftRuntime>,
    ledger: Arc<dyn MeshLedger>,
    stop: CancellationToken,
) -> Result<SharedVoterState, GroupError> {
    let voter_state = SharedVoterState::new(sector);
    let config = groups.preset(members::group_of(roster, sector));
    let generation = config.id.generation;

    // Only a generation's original voters bootstrap its group. Later voters are added by its
    // existing members.
    let is_founder = roster
        .sectors
        .get(&sector)
        .is_some_and(|record| record.replaced == 0);
    if sectors.transport().control().is_membership_closed() {
        let coordinator = &mut voter_state.lock().coordinator;
        coordinator.defer_routine_heartbeats();
        coordinator.send_member_updates();
    }

    let app = SectorApp::new(sector, generation, voter_state.clone());
    let group = groups
        .start(
            config,
            electorate(sectors.transport(), sector),
            Box::new(app),
        )
        .await?;

    let members = members::voters(roster, sector)
        .iter()
        .map(|voter| voter.0)
        .collect();
    let initializer = group.clone();
    let cancelled = stop.clone();
    supervise::spawn_critical("sector-members", async move {
        while is_founder && let Err(error) = initializer.initialize(&members).await {
            tracing::warn!(%error, "cannot initialise the sector's Raft group");
            if matches!(
                error,
                GroupError::NotAMember { .. } | GroupError::Stopped { .. }
            ) {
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
        sectors: sectors.clone(),
        voter_state: voter_state.clone(),
        group,
        ledger,
        proposals: Arc::new(Semaphore::new(PROPOSALS_MAX)),
        announce: None,
        changing: Arc::new(Semaphore::new(1)),
        claim: None,
        claim_for: None,
        stall_watch: StallWatch::default(),
        role_spread: RoleSpread::default(),
        summary_repeats: SummaryRepeats::default(),
        superseded_since: None,
    };
    supervise::spawn_critical(
        "sector-voter",
        voter
            .run(groups.clone(), stop)
            .instrument(sector_span(sector)),
    );
    Ok(voter_state)
}

/// Returns the sector's current voters on the ledger. They sign their votes with their host keys.
fn electorate(transport: &MeshTransport, sector: SectorId) -> Electorate {
    let context = *transport.context();
    let signer = transport.clone();
    let roster = transport.roster().clone();
    Electorate::changing(
        context,
        move || signer.key(),
        move || members::voter_keys(&roster.load(), sector),
    )
}

impl Voter {
    async fn run(mut self, groups: GroupSet<RaftRuntime>, stop: CancellationToken) {
        tracing::debug!(group = %self.group.id(), "joined the sector's Raft group");
        let mut leadership = self.group.watch();
        loop {
            if !self.is_current(&self.sectors.transport().roster().load()) {
                return;
            }

            self.tick();
            if self.leads_without_proof() {
                tracing::info!(sector = %self.sector, "voters or their keys changed; restarting \
                    the Raft group for a new election");
                groups.stop(self.group.id()).await.ok();
                return;
            }
            if self.poll_stale_leadership() {
                tracing::warn!(sector = %self.sector, "still the Raft leader after a later \
                    election; restarting the Raft group");
                groups.stop(self.group.id()).await.ok();
                return;
            }

            let until = self.until_due();
            tokio::select! {
                () = stop.cancelled() => return,
                alive = changed(&mut leadership) => if !alive {
                    // Stopping is expected if this node has been replaced as a voter.
                    let roster = self.sectors.transport().roster().load();
                    if self.is_current(&roster) && members::voters(&roster, self.sector).contains(&self.sectors.transport().me()) {
                        tracing::error!(sector = %self.sector, "sector's Raft group stopped unexpectedly; restarting it");
                        groups.stop(self.group.id()).await.ok();
                    }
                    return;
                },
                () = self.voter_state.changed() => {}
                () = until => {}
            }
        }
    }

    /// Returns `false` once a later generation has replaced this group.
    fn is_current(&self, roster: &Roster) -> bool {
        members::group_of(roster, self.sector) == self.group.id()
    }

    /// Returns the group's leadership, with a term that increases across generations.
    fn leadership(&self) -> Leadership {
        let leadership = self.group.leadership();
        Leadership {
            term: sector_term(self.group.id().generation, leadership.term),
            ..leadership
        }
    }

    /// Sleeps until the next deadline, or until the next shared tick if no deadline is near.
    fn until_due(&self) -> Sleep {
        let now = self.sectors.transport().now();
        let voter_state = self.voter_state.lock();
        let due = voter_state.coordinator.next_wakeup(&voter_state.state, now);
        // Without a claim nothing is announced, so a past deadline must not keep this loop busy.
        let announce = self
            .announce
            .map(|announce| announce.next)
            .filter(|next| *next > now);
        let wait_us = due
            .into_iter()
            .chain(announce)
            .min()
            .map(|due| due.since_us(now));

        match wait_us
            .map(|wait_us| Duration::from_micros(wait_us.max(MIN_POLL_GAP_US).unsigned_abs()))
        {
            Some(wait) if wait < POLL_INTERVAL => tokio::time::sleep(wait),
            _ => shared_tick::sleep(POLL_INTERVAL),
        }
    }

    fn tick(&mut self) {
        let now = self.sectors.transport().now();
        self.follow_leadership(now);
        self.follow_claim();
        self.follow_members();
        self.refresh_replica(now);
        self.watch_progress(now);
        self.spread_roles(now);

        let stamp = self.sectors.transport().stamp();
        let view = self.sectors.registry().view(self.sector);
        let actions = {
            let mut voter_state = self.voter_state.lock();
            let voter_state = &mut *voter_state;
            // Mark this node as alive, so that it stays a candidate for cluster lead. A voter
            // without agents sends no heartbeats, but it may have to lead a cluster whose hosts are
            // all behind NAT.
            if !self.sectors.is_retired() {
                voter_state
                    .coordinator
                    .on_seen(self.sectors.transport().me(), now);
            }
            voter_state
                .coordinator
                .poll(now, stamp, &voter_state.state, &view)
        };

        // Only an elected coordinator acts, because its messages carry the proof of its election.
        let Some(claim) = self
            .claim
            .clone()
            .filter(|claim| claim.coordinator.node == self.sectors.transport().me())
        else {
            return;
        };

        for action in actions {
            self.act(action, &claim);
        }
        self.announce(now, claim);
    }

    /// Publishes the Raft leader as the coordinator. Its votes are read again if the leader or the
    /// ledger has changed.
    fn follow_claim(&mut self) {
        let leadership = self.group.leadership();
        let roster = self.sectors.transport().roster().load();
        if !self
            .claim_for
            .as_ref()
            .is_some_and(|(checked, seen)| *checked == leadership && Arc::ptr_eq(seen, &roster))
        {
            if self
                .claim_for
                .as_ref()
                .is_none_or(|(checked, _)| *checked != leadership)
            {
                tracing::debug!(term = leadership.term, leader = ?leadership.leader, "Raft term or leader changed");
            }

            self.claim_for = Some((leadership, roster));
            self.claim = self.group.election_proof().map(|proof| {
                let term = sector_term(self.group.id().generation, proof.term);
                let votes = proof
                    .grants
                    .into_iter()
                    .map(|(voter, signature)| (NodeId(voter), signature))
                    .collect();
                CoordinatorClaim {
                    coordinator: Coordinator {
                        term,
                        node: NodeId(proof.candidate),
                    },
                    votes,
                }
            });
        }

        if let Some(claim) = &self.claim {
            self.sectors.coordinators().on_leader(self.sector, claim);
        }
    }

    /// Returns whether this node leads, but the votes for it are no longer a majority of the
    /// ledger's voters.
    fn leads_without_proof(&self) -> bool {
        let leadership = self.group.leadership();
        let is_checked = self
            .claim_for
            .as_ref()
            .is_some_and(|(checked, _)| *checked == leadership);
        leadership.is_leader
            && is_checked
            && self.claim.is_none()
            && self.is_current(&self.sectors.transport().roster().load())
    }

    /// Returns whether this node is still the Raft leader although a majority has elected a later
    /// coordinator.
    ///
    /// openraft sends no heartbeats during a leadership transfer, and only its own election timer,
    /// which is off, would abort one. No response then tells the old leader of the new term, so it
    /// keeps its role for as long as it does not hear or accept the new leader.
    fn poll_stale_leadership(&mut self) -> bool {
        let now = self.sectors.transport().now();
        let own = self.leadership();

        let is_later = |coordinator: Coordinator| {
            coordinator.term > own.term
                && generation_of(coordinator.term) == self.group.id().generation
        };
        let is_superseded = own.is_leader
            && self
                .sectors
                .coordinators()
                .get(self.sector)
                .is_some_and(is_later);

        if !is_superseded {
            self.superseded_since = None;
            return false;
        }
        let since = *self.superseded_since.get_or_insert(now);
        now.since_us(since) >= STEP_DOWN_GRACE_US
    }

    /// Suspends a leader that sends heartbeats but commits no leases, and publishes the group's
    /// offences.
    fn watch_progress(&mut self, now: TimeUs) {
        let roster = self.sectors.transport().roster().load();
        let Leadership {
            term,
            leader,
            is_leader,
        } = self.group.leadership();

        let voters = members::voters(&roster, self.sector);
        let is_up = |voter: &&NodeId| {
            **voter == self.sectors.transport().me() || self.sectors.transport().reaches(**voter)
        };

        // Expect leases only if an honest leader could commit them. That needs a quorum, a cluster
        // with agents, and a candidate for its lead, such as the leader itself.
        let expects_leases = |leader: &u64| {
            !(is_leader || self.group.is_read_only() || self.sectors.is_retired())
                && voters.iter().filter(is_up).count() > voters.len() / 2
                && roster
                    .clusters_of(self.sector)
                    .any(|cluster| !cluster.agents.is_empty())
                && roster.is_connectable(NodeId(*leader))
        };

        let newest = self
            .voter_state
            .lock()
            .state
            .leases()
            .iter()
            .map(|lease| lease.fencing)
            .max()
            .unwrap_or_default();

        if let Some(stalled) = self.stall_watch.poll(
            now,
            leader.filter(expects_leases),
            self.group.heard(),
            newest,
        ) {
            let evidence = format!(
                "it sent heartbeats for {} s but committed no cluster lease",
                STALL_US / 1_000_000
            );
            tracing::debug!(
                leader = stalled,
                term,
                limit_us = STALL_US,
                "suspending the leader: it commits no leases"
            );
            self.group
                .suspend(stalled, OffenceKind::Stalled, term, evidence);
        }

        let offences = self.group.offences();
        self.voter_state.lock().offences = offences;
    }

    /// On the coordinator of a private mesh, moves roles away from a machine that has several.
    fn spread_roles(&mut self, now: TimeUs) {
        let transport = self.sectors.transport();
        if !transport.control().is_membership_closed() || !self.group.is_leader() {
            return;
        }

        let members = transport.roster().load().nodes.len();
        let leader = self.ledger.leader();
        match self.role_spread.poll(now, transport.me(), members, leader) {
            Some(Advice::Relieve(busy)) => self.voter_state.lock().coordinator.set_busy(busy),
            Some(Advice::HandOver) => {
                tracing::info!(sector = %self.sector, "handing over the sector, because this node also leads the ledger");
                let group = self.group.clone();
                supervise::spawn("sector-handover", async move {
                    group.step_down(HANDOVER_TIMEOUT).await;
                });
            }
            None => {}
        }
    }

    /// On the leader, reconciles the group's membership with the ledger. New voters catch up as
    /// learners, and replaced voters are removed.
    fn follow_members(&self) {
        let roster = self.sectors.transport().roster().load();
        if !self.group.is_leader() || !self.is_current(&roster) {
            return;
        }

        let named: BTreeSet<u64> = members::voters(&roster, self.sector)
            .iter()
            .map(|node| node.0)
            .collect();
        let present = self.group.voters();
        if named.is_empty() || named == present {
            return;
        }

        // Only one change of membership runs at a time.
        let Ok(permit) = Arc::clone(&self.changing).try_acquire_owned() else {
            return;
        };
        let group = self.group.clone();
        let sector = self.sector;
        supervise::spawn("sector-members", async move {
            let change = async {
                for newcomer in named.difference(&present) {
                    group.add_learner(*newcomer).await?;
                }
                group.set_voters(&named).await
            };
            match tokio::time::timeout(CHANGE_TIMEOUT, change).await {
                Ok(Ok(())) => {
                    tracing::info!(%sector, voters = ?named, "updated sector voters to match the ledger")
                }
                // Whichever node is the leader retries in its next iteration.
                Ok(Err(error)) => {
                    tracing::warn!(%error, %sector, "failed to change sector voters; will retry")
                }
                Err(_) => {
                    tracing::warn!(%sector, "new sector voters did not catch up in time; will retry")
                }
            }
            drop(permit);
        });
    }

    /// Starts the coordinator once this node is leader and has applied all entries from earlier
    /// terms. Stops it when leadership is lost.
    fn follow_leadership(&mut self, now: TimeUs) {
        let leadership = self.leadership();
        let mut voter_state = self.voter_state.lock();
        let voter_state = &mut *voter_state;
        let term = voter_state.coordinator.term();
        let has_applied_all = voter_state.state.applied().term == leadership.term;

        if leadership.is_leader && has_applied_all {
            if term != Some(leadership.term) {
                let roster = self.sectors.transport().roster().load();
                let (clusters, others) = members::candidates(&roster, self.sector);
                voter_state.coordinator.set_members(clusters, others, now);
                voter_state.coordinator.set_sectors(roster.sectors.len());
                voter_state
                    .coordinator
                    .on_elected(leadership.term, &voter_state.state, now);

                // This node dialled every voter during the election, so treat a disconnected voter
                // as down. Otherwise a crashed coordinator's cluster leases would be renewed once
                // more. In a private mesh, the same holds for every member.
                let voters = members::voters(&roster, self.sector);
                let dials_all = self.sectors.transport().control().is_membership_closed();
                let dialled = roster
                    .nodes
                    .keys()
                    .filter(|node| dials_all || voters.contains(node));
                for &node in dialled {
                    if !self.sectors.transport().reaches(node) {
                        voter_state.coordinator.on_down(node);
                    }
                }

                // The sector had no coordinator since its last lease ended, which counts against
                // its SLOs.
                if let Some(leased_until) = voter_state
                    .state
                    .leases()
                    .iter()
                    .map(|lease| lease.until)
                    .max()
                {
                    let agents = roster
                        .clusters_of(self.sector)
                        .map(|cluster| cluster.agents.len() as u64)
                        .sum();
                    self.sectors.slis().store().write(self.sector, |history| {
                        history.on_takeover(now, leased_until, agents)
                    });
                }

                let until = now.plus_us(ANNOUNCE_FOR_US);
                self.announce = Some(Announce {
                    next: now,
                    sent: 0,
                    until,
                });
                tracing::info!(sector = %self.sector, term = self.group.term(), "became coordinator of the sector");
                self.sectors
                    .voter_groups()
                    .set_coordinated(self.sector, true);
            }
        } else if term.is_some() && !leadership.is_leader {
            voter_state.coordinator.on_deposed();
            self.announce = None;
            tracing::info!(sector = %self.sector, "stepped down as coordinator of the sector");
            self.sectors
                .voter_groups()
                .set_coordinated(self.sector, false);
        }
    }

    /// Updates the local replica from the voter's state.
    fn refresh_replica(&self, now: TimeUs) {
        let have = self.sectors.registry().complete(self.sector);
        let has_peer_updates = self
            .sectors
            .registry()
            .is_public_replica(self.sector, Replica::has_peer_updates);

        let delta = {
            let voter_state = self.voter_state.lock();
            // A peer may have forged the replica's position, so replace the replica once this voter
            // has caught up.
            let replaces = has_peer_updates
                && voter_state
                    .state
                    .leases()
                    .iter()
                    .any(|lease| lease.until > now);
            let have = if replaces { FencingToken::NONE } else { have };
            if voter_state.state.applied() <= have {
                return;
            }
            SectorDelta::of(&voter_state.state, have)
        };

        if let Err(error) = self.sectors.registry().follow(delta, Trust::OwnVoter, now) {
            tracing::warn!(%error, sector = %self.sector, "failed to update the sector replica from the local voter");
        }
    }

    fn act(&mut self, action: CoordinatorAction, claim: &CoordinatorClaim) {
        match action {
            CoordinatorAction::Propose(entry) => self.propose(&entry),
            CoordinatorAction::GossipDelta(delta)
                if self.sectors.transport().control().is_membership_closed() =>
            {
                member_updates::send_delta(self.sectors.transport(), &delta);
            }
            CoordinatorAction::UpdateMembers(update) => {
                member_updates::send(self.sectors.transport(), &self.voter_state, &update);
            }
            // Skip gossip if all nodes are voters, because they get updates from the Raft group.
            CoordinatorAction::GossipDelta(_)
                if !members::has_followers(
                    &self.sectors.transport().roster().load(),
                    self.sector,
                ) => {}
            CoordinatorAction::GossipDelta(delta) => {
                let topic = lanes::topic_sector(self.sector);
                self.sectors.transport().publish(
                    &topic,
                    &SectorGossip::Delta {
                        claim: claim.clone(),
                        delta,
                    },
                );
            }
            CoordinatorAction::GossipSummary(mut summary) => {
                // Statistics serve only nodes that do not replicate the sector.
                let roster = self.sectors.transport().roster().load();
                let is_private = self.sectors.transport().control().is_membership_closed();
                if is_private && roster.sectors.len() == 1 {
                    summary.clusters.clear();
                }

                let health = self.sectors.health().own(self.sector).map(Box::new);
                if self
                    .sectors
                    .coordinators()
                    .on_summary(claim.coordinator, summary.clone())
                {
                    self.sectors.on_health(self.sector, health.clone());
                }

                let term = claim.coordinator.term;
                if members::pace(self.sectors.transport()) == Pace::Sparing
                    && self
                        .summary_repeats
                        .skips(term, &summary, health.as_deref())
                {
                    return;
                }

                let message = SectorGossip::Summary {
                    claim: claim.clone(),
                    summary,
                    health,
                };
                self.sectors
                    .transport()
                    .publish(lanes::TOPIC_SUMMARY, &message);
            }
            CoordinatorAction::AskFull { host, newest } => {
                let notice = ControlNotice::AskFull {
                    sector: self.sector,
                    newest,
                };
                self.sectors.transport().notify(host, notice);
            }
        }
    }

    fn propose(&self, entry: &SectorEntry) {
        let Ok(permit) = Arc::clone(&self.proposals).try_acquire_owned() else {
            tracing::debug!(
                limit = PROPOSALS_MAX,
                "dropped Raft proposal: too many are in flight"
            );
            self.sectors
                .transport()
                .metrics()
                .count_drops("sector-proposals", 1);
            return;
        };

        let group = self.group.clone();
        let bytes = entry.encode();
        let sector = self.sector;
        supervise::spawn("sector-proposal", async move {
            match tokio::time::timeout(PROPOSAL_TIMEOUT, group.propose(bytes)).await {
                Ok(Ok(_)) => {}
                // Hosts resend uncommitted batches, and leases are decided again from the current
                // state.
                Ok(Err(error)) => tracing::debug!(%error, %sector, "proposal failed"),
                Err(_) => tracing::debug!(%sector, "proposal was not committed in time"),
            }
            drop(permit);
        });
    }

    fn announce(&mut self, now: TimeUs, claim: CoordinatorClaim) {
        let Some(announce) = self.announce.filter(|announce| announce.next <= now) else {
            return;
        };

        let is_new = now <= announce.until;
        // In a large mesh summaries are rare, so announcements continue as keepalives.
        if is_new
            || summary_period_us(self.sectors.transport().roster().load().sectors.len())
                > ALIVE_EVERY_US
        {
            self.sectors.transport().publish(
                lanes::TOPIC_SUMMARY,
                &SectorGossip::Leads {
                    sector: self.sector,
                    claim,
                },
            );
            self.sectors
                .health()
                .state()
                .mesh
                .on_announcement(now, self.sector);
        }

        let gap_us = if is_new {
            ANNOUNCE_BACKOFF.delay_us(announce.sent).cast_signed()
        } else {
            ALIVE_EVERY_US
        };
        self.announce = Some(Announce {
            next: now.plus_us(gap_us),
            sent: announce.sent.saturating_add(1),
            ..announce
        });
    }
}

async fn changed(leadership: &mut LeadershipWatch<RaftRuntime>) -> bool {
    leadership.changed().await.is_some()
}
