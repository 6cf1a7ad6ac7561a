//! The handle to a running Raft group.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, InitializeError, RaftError};
use openraft::impls::EmptyNode;
use openraft::type_config::{AsyncRuntime, TypeConfigExt};
use openraft::{ChangeMembers, Instant as _, Raft};

use crate::app::{Application, LogPosition};
use crate::group::{GroupId, MemberId};
use crate::raft::election_timer::ElectionTimer;
use crate::raft::elections::Elections;
use crate::raft::format::Vote;
use crate::raft::frame::{PeerCheck, Sender};
use crate::raft::gate::Gate;
use crate::raft::log_check::LEARNERS_MAX;
use crate::raft::network::Network;
use crate::raft::serve::Server;
use crate::raft::type_config::{RaftConfig, position};
use crate::raft::{
    Electorate, GroupConfig, GroupError, Leadership, LeadershipWatch, LogStore, Offence,
    OffenceKind, Opaque, Proof, ProposeError, RaftLog, RefusedEntry, Stage, StateMachine,
};
use crate::storage::KvStore;
use crate::transport::{MAX_ENTRY_BYTES, RaftLane, Transport};

/// Maximum number of in-flight proposals per group.
pub const MAX_PROPOSALS_IN_FLIGHT: usize = 1024;
/// Maximum time that a stopping leader waits for its successor. The request has arrived by then,
/// and the election continues without this member.
pub const STEP_DOWN_MAX: Duration = Duration::from_secs(1);

/// The result of a committed and applied proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposed {
    /// The entry's position in the log.
    pub position: LogPosition,
    /// The application's response.
    pub response: Bytes,
}

/// A handle to one Raft group on this node. Clones refer to the same group.
pub struct Group<RT: AsyncRuntime> {
    config: GroupConfig,
    raft: Raft<RaftConfig<RT>, StateMachine<RT>>,
    machine: StateMachine<RT>,
    check: PeerCheck,
    elections: Arc<Elections>,
    gate: Arc<Gate>,
    in_flight: Arc<AtomicUsize>,
    vote_at_start: Option<Vote>,
}

impl<RT: AsyncRuntime> Clone for Group<RT> {
    fn clone(&self) -> Self {
        Self {
            config: self.config,
            raft: self.raft.clone(),
            machine: self.machine.clone(),
            check: Arc::clone(&self.check),
            elections: Arc::clone(&self.elections),
            gate: Arc::clone(&self.gate),
            in_flight: Arc::clone(&self.in_flight),
            vote_at_start: self.vote_at_start,
        }
    }
}

/// Releases a proposal's in-flight slot when dropped.
struct InFlightSlot<'a>(&'a AtomicUsize);

impl Drop for InFlightSlot<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<RT: AsyncRuntime> Group<RT> {
    /// Opens the group's log, replays the entries known to be committed and starts Raft. The group
    /// accepts requests only from the voters of `electorate`.
    pub async fn start(
        config: GroupConfig,
        store: Arc<dyn KvStore>,
        transport: Arc<dyn Transport>,
        check: PeerCheck,
        electorate: Electorate,
        app: Box<dyn Application>,
    ) -> Result<Self, GroupError> {
        let group = config.id;
        let log_error = |source| GroupError::Log { group, source };
        let openraft_config = Arc::new(config.openraft()?);
        let log = RaftLog::open(Arc::clone(&store), group, config.durability).map_err(log_error)?;
        let gate = Arc::new(Gate::new(group, app.entry_policy()));
        let started_at = RaftConfig::<RT>::now();
        let clock = Box::new(move || started_at.elapsed());
        let elections = Arc::new(
            Elections::open(&config, electorate, Arc::clone(&store), clock).map_err(log_error)?,
        );
        let machine = StateMachine::open(store, group, app).map_err(log_error)?;

        let me = Sender {
            member: config.me,
            store_id: config.store_id,
        };
        let network = Network::<RT> {
            group,
            me,
            transport,
            check: Arc::clone(&check),
            elections: Arc::clone(&elections),
            runtime: PhantomData,
        };

        let vote_at_start = log.read_vote().map_err(log_error)?;
        let log = LogStore::<RT>::new(Arc::new(log)).hide_leader(vote_at_start);
        let log = if machine.may_wait() {
            log.hide_committed()
        } else {
            log
        };

        let started = Raft::new(config.me, openraft_config, network, log, machine.clone()).await;
        let raft = started.map_err(|e| GroupError::Stopped {
            group,
            reason: e.to_string(),
        })?;

        let timer = ElectionTimer {
            config,
            raft: raft.clone(),
            gate: Arc::downgrade(&gate),
            elections: Arc::downgrade(&elections),
        };
        drop(RaftConfig::<RT>::spawn(timer.run()));
        Ok(Self {
            config,
            raft,
            machine,
            check,
            elections,
            gate,
            in_flight: Arc::new(AtomicUsize::new(0)),
            vote_at_start,
        })
    }

    pub const fn id(&self) -> GroupId {
        self.config.id
    }

    /// Sets the initial members of a new group, all as voters. Idempotent: every member may call
    /// this with the same list.
    ///
    /// # Errors
    /// Returns [`GroupError::NotAMember`] if the list does not include this node, or
    /// [`GroupError::Stopped`].
    pub async fn initialize(&self, members: &BTreeSet<MemberId>) -> Result<(), GroupError> {
        let nodes: BTreeMap<_, _> = members
            .iter()
            .map(|member| (*member, EmptyNode::new()))
            .collect();
        match self.raft.initialize(nodes).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotInMembers(_))) => {
                Err(GroupError::NotAMember {
                    group: self.id(),
                    me: self.config.me,
                })
            }
            Err(RaftError::APIError(other)) => Err(GroupError::Membership {
                group: self.id(),
                reason: other.to_string(),
            }),
            Err(RaftError::Fatal(fatal)) => Err(self.stopped(&fatal)),
        }
    }

    /// Proposes an entry and returns once it is committed and applied locally. If no majority is
    /// reachable, this waits indefinitely. Wrap the call in a timeout, and treat a timeout like
    /// [`ProposeError::Uncertain`].
    ///
    /// # Errors
    /// Returns [`ProposeError`]. After `Uncertain` or `Stopped`, the entry may still be committed.
    /// After any other error, it was not proposed.
    pub async fn propose(&self, entry: impl Into<Bytes>) -> Result<Proposed, ProposeError> {
        let entry = entry.into();
        if entry.len() > MAX_ENTRY_BYTES {
            return Err(ProposeError::TooLarge {
                bytes: entry.len(),
                limit: MAX_ENTRY_BYTES,
            });
        }
        if self.gate.is_read_only() {
            return Err(ProposeError::ReadOnly);
        }

        let before = self.in_flight.fetch_add(1, Ordering::Relaxed);
        let slot = InFlightSlot(&self.in_flight);
        if before >= MAX_PROPOSALS_IN_FLIGHT {
            return Err(ProposeError::Busy {
                in_flight: before,
                limit: MAX_PROPOSALS_IN_FLIGHT,
            });
        }

        let written = self.raft.client_write(Opaque(entry)).await;
        drop(slot);
        match written {
            Ok(written) => Ok(Proposed {
                position: position(written.log_id),
                response: written.data.0,
            }),
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(forward))) => {
                Err(ProposeError::Uncertain {
                    leader: forward.leader_id,
                })
            }
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(ProposeError::NotLeader {
                    leader: forward.leader_id,
                })
            }
            // The remaining errors occur only for membership changes and conditional writes.
            Err(RaftError::APIError(_)) => Err(ProposeError::NotLeader { leader: None }),
            Err(RaftError::Fatal(_)) => Err(ProposeError::Stopped),
        }
    }

    /// Handles a request from member `from`, which the transport has authenticated.
    pub async fn handle(&self, from: MemberId, lane: RaftLane, request: &[u8]) -> Bytes {
        let me = Sender {
            member: self.config.me,
            store_id: self.config.store_id,
        };
        let Self {
            raft,
            machine,
            gate,
            check,
            elections,
            ..
        } = self;
        Server {
            raft,
            machine,
            gate,
            check,
            elections,
            vote_at_start: self.vote_at_start,
        }
        .serve(me, from, lane, request)
        .await
    }

    /// Returns the current term and leader.
    pub fn leadership(&self) -> Leadership {
        Leadership::of(&self.raft.server_metrics().borrow_watched())
    }

    /// Returns the error that has stopped the group, such as a failed write. A shutdown is not a
    /// failure.
    ///
    /// A failed group keeps reporting its last leadership, so its owner must restart it.
    pub fn failure(&self) -> Option<GroupError> {
        let fatal = self
            .raft
            .metrics()
            .borrow_watched()
            .running_state
            .clone()
            .err()?;
        if matches!(fatal, Fatal::Stopped) {
            return None;
        }
        Some(self.stopped(&fatal))
    }

    /// Subscribes to leadership changes.
    pub fn watch(&self) -> LeadershipWatch<RT> {
        LeadershipWatch::new(self.raft.server_metrics())
    }

    /// Returns the leader, if known.
    pub fn leader(&self) -> Option<MemberId> {
        self.leadership().leader
    }

    pub fn term(&self) -> u64 {
        self.leadership().term
    }

    /// Returns whether this node is the leader.
    pub fn is_leader(&self) -> bool {
        self.leadership().is_leader
    }

    /// Returns whether this node is the leader and has applied all entries of earlier terms. Only
    /// then may it propose entries that depend on the current state.
    pub fn is_ready_leader(&self) -> bool {
        let leadership = self.leadership();
        leadership.is_leader
            && self
                .last_applied()
                .is_some_and(|applied| applied.term == leadership.term)
    }

    /// Returns the position of the last applied entry.
    pub fn last_applied(&self) -> Option<LogPosition> {
        self.raft
            .metrics()
            .borrow_watched()
            .last_applied
            .map(position)
    }

    /// Returns the voters in the log's latest membership configuration.
    pub fn voters(&self) -> BTreeSet<MemberId> {
        self.raft
            .server_metrics()
            .borrow_watched()
            .membership_config
            .voter_ids()
            .collect()
    }

    /// Starts a leadership transfer to another voter. Returns once the request is sent. Use `watch`
    /// to learn the outcome.
    pub async fn transfer_leader(&self, to: MemberId) -> Result<(), GroupError> {
        self.raft
            .trigger()
            .transfer_leader(to)
            .await
            .map_err(|fatal| self.stopped(&fatal))
    }

    /// Transfers leadership if this node is the leader, and waits at most `within` until another
    /// node leads. Returns `true` if this node is no longer the leader.
    ///
    /// Only one voter is asked, because a second candidate could split the vote of a slow first
    /// one. If it does not take over, the others hold an election after the usual timeout.
    pub async fn step_down(&self, within: Duration) -> bool {
        if !self.is_leader() {
            return true;
        }
        let Some(to) = self.successor() else {
            tracing::warn!(group = %self.id(), "cannot transfer leadership: no other voter can lead");
            return false;
        };

        let transfer = async {
            if self.transfer_leader(to).await.is_ok() {
                self.wait_for_other_leader().await;
            }
        };
        if RaftConfig::<RT>::timeout(within, transfer).await.is_err() {
            tracing::info!(group = %self.id(), "node {to} has not taken over leadership yet");
        }
        !self.is_leader()
    }

    /// Returns the responsive voter with the longest log that is not suspended. Among equals, the
    /// one that answered last is the most likely to be running.
    fn successor(&self) -> Option<MemberId> {
        let receiver = self.raft.metrics();
        let metrics = receiver.borrow_watched();
        let matched = metrics.replication.as_ref()?;
        let heard = metrics.heartbeat.as_ref()?;

        let mut best = None;
        for member in metrics.membership_config.voter_ids() {
            if member != self.config.me
                && !self.is_suspended(member)
                && let Some(Some(heard_at)) = heard.get(&member)
                && heard_at.elapsed() < self.config.timing.election_timeout()
            {
                best = best.max(Some((matched.get(&member), **heard_at, Reverse(member))));
            }
        }
        best.map(|(.., Reverse(member))| member)
    }

    async fn wait_for_other_leader(&self) {
        let mut watch = self.watch();
        while let Some(leadership) = watch.changed().await {
            if leadership
                .leader
                .is_some_and(|leader| leader != self.config.me)
            {
                return;
            }
        }
    }

    /// Returns the voters that have asked this member for a pre-vote within the last two election
    /// timeouts. They are running, but follow no leader.
    pub fn leaderless_voters(&self) -> Vec<MemberId> {
        self.elections
            .conduct(|conduct, now| conduct.leaderless(now))
    }

    /// Suspends a voter: this member neither votes for it nor follows it for
    /// [`SUSPENSION`](super::SUSPENSION), doubled for each earlier offence. Does nothing while the
    /// voter is already suspended. A leader that suspends itself must also
    /// [step down](Self::step_down).
    pub fn suspend(&self, member: MemberId, kind: OffenceKind, term: u64, evidence: String) {
        self.elections.suspend(member, kind, term, evidence);
    }

    /// Continues a suspension after a restart or from an earlier group. The group does not store
    /// offences.
    pub fn resume_suspension(&self, offence: Offence) {
        if self
            .elections
            .electorate
            .voters()
            .contains_key(&offence.member)
        {
            self.elections
                .conduct(|conduct, now| conduct.resume(now, offence));
        }
    }

    /// Returns the latest offence of each voter, including those whose suspension has ended.
    pub fn offences(&self) -> Vec<Offence> {
        self.elections.conduct(|conduct, now| conduct.offences(now))
    }

    /// Returns whether a voter has a suspension that has not ended.
    pub fn is_suspended(&self, member: MemberId) -> bool {
        self.elections
            .conduct(|conduct, now| conduct.is_suspended(now, member))
    }

    /// Returns the entry that the application's policy has rejected, until this member accepts
    /// another append.
    pub fn refused_entry(&self) -> Option<RefusedEntry> {
        self.gate.refused_entry()
    }

    /// Returns the votes that elected the current leader, if this member has them.
    ///
    /// On the leader, the result is `None` if voters or keys have changed and the votes are no
    /// longer a majority. A new or returning member would not follow that leader, so the caller
    /// must restart the group, which ends the term.
    pub fn election_proof(&self) -> Option<Proof> {
        let Leadership {
            term,
            leader,
            is_leader,
        } = self.leadership();
        if is_leader {
            return Some(self.elections.own_proof(Stage::Vote, term))
                .filter(|proof| self.elections.is_valid(proof));
        }
        let elects = |proof: &Proof| {
            (proof.stage, proof.term, Some(proof.candidate)) == (Stage::Vote, term, leader)
        };
        self.elections.highest().filter(elects)
    }

    /// Returns the number of appends and heartbeats accepted since startup. If the value changes
    /// between two calls, this member has heard from a leader in the meantime.
    pub fn heard(&self) -> u64 {
        self.gate.heard()
    }

    /// Enables or disables read-only mode, which is used when the disk is nearly full. A read-only
    /// member does not propose, accept entries, vote or start elections, but still receives
    /// heartbeats. A leader should also [step down](Self::step_down).
    pub fn set_read_only(&self, read_only: bool) {
        self.gate.set_read_only(read_only);
    }

    pub fn is_read_only(&self) -> bool {
        self.gate.is_read_only()
    }

    /// Adds a non-voting member and waits until it has caught up, however long that takes. Must be
    /// called on the leader.
    ///
    /// # Errors
    /// Returns [`GroupError::NotLeader`], [`GroupError::Membership`] or [`GroupError::Stopped`].
    pub async fn add_learner(&self, learner: MemberId) -> Result<(), GroupError> {
        // An earlier leader may have filled the learner list. One more learner would get this
        // leader suspended.
        let membership = Arc::clone(
            &self
                .raft
                .server_metrics()
                .borrow_watched()
                .membership_config,
        );
        let learners: BTreeSet<MemberId> = membership.membership().non_write_voter_ids().collect();
        if learners.len() >= LEARNERS_MAX {
            let removed = self
                .raft
                .change_membership(ChangeMembers::RemoveNodes(learners), false)
                .await;
            removed.map_err(|e| self.change_error(e))?;
        }

        let added = self.raft.add_learner(learner, EmptyNode::new(), true).await;
        added.map(drop).map_err(|e| self.change_error(e))
    }

    /// Replaces the voters using joint consensus. New voters must first be added as learners, and
    /// removed voters leave the group. Must be called on the leader.
    ///
    /// # Errors
    /// Returns [`GroupError::NotLeader`], [`GroupError::Membership`] or [`GroupError::Stopped`].
    pub async fn set_voters(&self, voters: &BTreeSet<MemberId>) -> Result<(), GroupError> {
        let change = ChangeMembers::ReplaceAllVoters(voters.clone());
        let changed = self.raft.change_membership(change, false).await;
        changed.map(drop).map_err(|e| self.change_error(e))
    }

    /// Triggers a snapshot immediately, for tests and for fast shutdown.
    pub async fn snapshot_now(&self) -> Result<(), GroupError> {
        self.raft
            .trigger()
            .snapshot()
            .await
            .map_err(|fatal| self.stopped(&fatal))
    }

    /// Stops the group. In-flight proposals fail with [`ProposeError::Stopped`].
    pub async fn shutdown(&self) {
        // An error means that the core task panicked. The group is stopped either way.
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::error!(group = %self.id(), %error, "raft core task terminated abnormally");
        }
    }

    fn stopped(&self, fatal: &Fatal<RaftConfig<RT>>) -> GroupError {
        GroupError::Stopped {
            group: self.id(),
            reason: fatal.to_string(),
        }
    }

    fn change_error(
        &self,
        error: RaftError<RaftConfig<RT>, ClientWriteError<RaftConfig<RT>>>,
    ) -> GroupError {
        match error {
            RaftError::Fatal(fatal) => self.stopped(&fatal),
            RaftError::APIError(
                ClientWriteError::ForwardToLeader(forward)
                | ClientWriteError::LogEntryDiscarded(forward),
            ) => GroupError::NotLeader {
                group: self.id(),
                leader: forward.leader_id,
            },
            RaftError::APIError(other) => GroupError::Membership {
                group: self.id(),
                reason: other.to_string(),
            },
        }
    }
}
