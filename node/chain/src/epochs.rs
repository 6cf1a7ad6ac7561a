//! Epoch supervisor. In each epoch it runs the node as a validator if the node is in the validator
//! set, and as an observer otherwise.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_chain_core::{
    Core, FenceExit, Hooks, LedgerApp, RecoveryFollower, SharedCore, Validator,
};
use mesh30k_consensus::finality::sign_file::SignFileError;
use mesh30k_consensus::finality::{
    ChainTracker, FinalTip, HaltReport, Observer, Proposer, SignLogError, TrackerConfig,
};
use mesh30k_consensus::group::GroupId;
use mesh30k_consensus::raft::{Electorate, GroupSet, STEP_DOWN_MAX};
use mesh30k_ledger::features::upgrades::Outdated;
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AccountId, Epoch, Hash, NodeId, Round, TimeMs};
use mesh30k_p2p::{Control, Inbox};
use mesh30k_runtime::raft::{ProcessGroups, RaftRuntime};
use mesh30k_runtime::{clock, lanes, supervise};
use tokio::sync::{Notify, mpsc};

use super::handle::LedgerHandle;
use super::observer::{Feed, ObserverDriver};
use super::peers::Peers;
use super::reader::FinalBlockTip;
use super::role::ValidatorSide;
use super::start::{LedgerStartError, open_sign_log};
use super::{database, halt, key_rotation, upgrade};
use crate::recovery::fencing;
use crate::recovery::member_recovery::{self, RecoveryOrder};
use crate::sync::hub_sync::HubSync;
use crate::sync::snapshot_sync::SnapshotSync;
use crate::sync::{chain_gap, fork_check};
use crate::validator::driver::{Ended, ValidatorDriver};

/// Grace period before the Raft group of a finished epoch stops. It lets lagging members receive
/// the last block.
const GROUP_LINGERS: Duration = Duration::from_secs(3);

/// Runs the node's validator or observer loop for each epoch in turn.
pub(super) struct Epochs {
    pub(super) ledger: LedgerHandle,
    pub(super) key: SecretKey,
    /// The node's own account.
    pub(super) account: AccountId,
    /// The key of that account, which signs a recovery.
    pub(super) account_key: SecretKey,
    /// The node's data directory.
    pub(super) dir: PathBuf,
    pub(super) sign_log: PathBuf,
    /// Whether the node was fenced when its current role began.
    pub(super) was_fenced: bool,
    pub(super) snapshot_after_blocks: u64,
    pub(super) peers: Peers,
    pub(super) control: Control,
    pub(super) feeder: mpsc::Sender<Feed>,
    pub(super) feed: mpsc::Receiver<Feed>,
    /// The queue of incoming votes and complaints, opened when the node first becomes a validator.
    pub(super) votes: Option<Inbox>,
}

/// The ledger state at the start of an epoch, from one consistent read.
struct EpochStart {
    epoch: Epoch,
    round: Round,
    validators: ValidatorSet,
    tip: FinalTip,
    halted: Option<HaltReport>,
}

/// This node's role in an epoch.
enum EpochRole {
    Validator(Box<ValidatorDriver>, Seat),
    Observer(Box<ObserverDriver>),
    /// A validator that observes, because its branch does not allow it to vote in this round.
    Suspended(Box<ObserverDriver>, Round),
    /// Looking for a snapshot that is at least `after_blocks` ahead.
    Syncing {
        after_blocks: u64,
    },
    /// No role in this or any later epoch, because the protocol version is unsupported.
    Outdated(Outdated),
}

/// The reason why a role ended.
#[allow(
    clippy::large_enum_variant,
    reason = "a role ends once, and its outcome is handled at once"
)]
enum Outcome {
    Ended(Ended),
    /// No peer serves the blocks that this node needs.
    Stuck,
    /// The node's owner has confirmed a recovery.
    Recover(RecoveryOrder),
    /// This fenced node may sign again.
    Unfence(FenceExit),
    /// Because of a recovery or a fork, this node must stop, or may vote again.
    BranchChanged,
}

/// A validator's vote inbox and Raft group.
struct Seat {
    votes: Inbox,
    groups: GroupSet<RaftRuntime>,
    group: GroupId,
    round: Round,
}

impl Epochs {
    /// Starts the ledger's current epoch. On a validator, the Raft group is running when this
    /// returns.
    pub(super) async fn start(
        mut self,
        groups: Arc<ProcessGroups>,
    ) -> Result<(), LedgerStartError> {
        let first_role = self.begin(&groups).await?;

        let (orders, ordered) = mpsc::channel(1);
        let ledger = self.ledger.clone();
        let serve = member_recovery::serve(
            ledger,
            self.peers.clone(),
            self.dir.clone(),
            self.account_key.clone(),
            orders,
        );
        supervise::spawn_critical("recovery", serve);
        supervise::spawn_restarted(
            "ledger-copy",
            (self.ledger.clone(), self.dir.clone()),
            |(ledger, dir)| Box::pin(database::keep_current(ledger, dir)),
        );
        if !self.ledger.reader().genesis().kind().is_work_paid() {
            supervise::spawn_critical(
                "state-size",
                self.ledger.transactions().clone().watch_state_size(),
            );
        }

        supervise::spawn_critical("ledger", self.run(first_role, groups, ordered));
        Ok(())
    }

    async fn run(
        mut self,
        mut role: EpochRole,
        groups: Arc<ProcessGroups>,
        mut orders: mpsc::Receiver<RecoveryOrder>,
    ) {
        if matches!(role, EpochRole::Observer(_)) {
            self.ledger.disk().writable().await;
            // The only validator may have no peer, and cannot start a round from a snapshot.
            let is_only_validator = matches!(
                fencing::only_seat(&self.ledger, self.ledger.reader().store()),
                Ok(Some(_))
            );
            if self.ledger.halt_state().reason().is_none()
                && !self.ledger.reader().is_archive()
                && !is_only_validator
            {
                role = EpochRole::Syncing {
                    after_blocks: self.snapshot_after_blocks,
                };
            }
        }

        // Run the current role until it ends, and then choose the next.
        loop {
            let branch = self.ledger.trust().branch();
            let outcome = match role {
                EpochRole::Validator(driver, mut seat) => {
                    let voting = supervise_role(
                        driver.run(&mut seat.votes),
                        &self.ledger,
                        &self.peers,
                        &self.feeder,
                        &mut orders,
                    );
                    let outcome = tokio::select! {
                        outcome = voting => outcome,
                        () = branch.until(|branch| !branch.may_vote(seat.round)) => Outcome::BranchChanged,
                    };
                    self.votes = Some(seat.votes);
                    // At the end of an epoch, keep the group running for lagging members.
                    // `delete_old_groups` stops it later.
                    let lingers =
                        matches!(outcome, Outcome::Ended(Ended::Closed | Ended::EpochOver));
                    if !matches!(self.ledger.reader().outdated(), Ok(None)) || !lingers {
                        leave(seat.groups, seat.group).await;
                        self.ledger.role().set_validator(None);
                    }
                    outcome
                }
                EpochRole::Observer(driver) => {
                    supervise_role(
                        driver.run(&mut self.feed),
                        &self.ledger,
                        &self.peers,
                        &self.feeder,
                        &mut orders,
                    )
                    .await
                }
                EpochRole::Suspended(driver, round) => {
                    let observing = supervise_role(
                        driver.run(&mut self.feed),
                        &self.ledger,
                        &self.peers,
                        &self.feeder,
                        &mut orders,
                    );
                    tokio::select! {
                        outcome = observing => outcome,
                        () = branch.until(|branch| branch.may_vote(round)) => Outcome::BranchChanged,
                    }
                }
                // Snapshot sync waits for a peer, and the survivor of a private mesh may have none.
                EpochRole::Syncing { after_blocks } => tokio::select! {
                    () = self.catch_up(after_blocks) => Outcome::Ended(Ended::EpochOver),
                    Some(order) = orders.recv() => Outcome::Recover(order),
                },
                EpochRole::Outdated(outdated) => {
                    // Close the queues, or votes and blocks would accumulate in them.
                    drop((self.votes, self.feed, orders));
                    return upgrade::run_outdated(self.ledger, outdated).await;
                }
            };

            role = match outcome {
                Outcome::Ended(Ended::Closed) => return,
                Outcome::Ended(Ended::EpochOver | Ended::SignLogFailed)
                | Outcome::BranchChanged => self.next_role(&groups).await,
                Outcome::Unfence(exit) => {
                    fencing::lift(
                        &self.ledger,
                        &self.dir,
                        &mut self.key,
                        &self.account_key,
                        exit,
                    )
                    .await;
                    self.next_role(&groups).await
                }
                Outcome::Stuck => EpochRole::Syncing { after_blocks: 1 },
                Outcome::Recover(order) => {
                    member_recovery::apply(&self.ledger, &self.key, order).await;
                    self.next_role(&groups).await
                }
            };
        }
    }

    async fn next_role(&mut self, groups: &Arc<ProcessGroups>) -> EpochRole {
        match self.begin(groups).await {
            Ok(role) => role,
            Err(error) => super::stop_process(&error),
        }
    }

    async fn begin(&mut self, groups: &Arc<ProcessGroups>) -> Result<EpochRole, LedgerStartError> {
        let start = self.read_epoch_start()?;
        self.peers.follow(start.validators.clone());
        if let Some(outdated) = self.ledger.reader().outdated()? {
            self.ledger.role().set_validator(None);
            return Ok(EpochRole::Outdated(outdated));
        }

        key_rotation::promote(
            &self.ledger,
            &start.validators,
            &self.sign_log,
            &mut self.key,
        )
        .unwrap_or_else(|error| super::stop_process(&error));

        let current = GroupId::global(start.epoch.0, start.round.0);
        supervise::spawn("old-epoch", delete_old_groups(Arc::clone(groups), current));
        let seat = start
            .validators
            .0
            .iter()
            .find(|seat| seat.key == self.key.public())
            .map(|seat| seat.node);
        let epoch = start.epoch;
        let round = start.round;
        let validators = start.validators.len();

        let is_fenced = self.ledger.reader().store().fence()?.is_some();
        if self.was_fenced && !is_fenced {
            // The fence was lifted with a new key or a new round, so the old votes no longer
            // matter.
            let store = self.ledger.reader().store();
            tokio::task::block_in_place(|| database::retire_sign_log(store, &self.sign_log))
                .unwrap_or_else(|error| super::stop_process(&error));
        }
        self.was_fenced = is_fenced;
        if is_fenced {
            let advice = self
                .ledger
                .reader()
                .read(|state| fencing::advice(&self.ledger, state, &[]))?;
            self.ledger.health().set_silent(advice.as_deref());
        } else if seat.is_none() && !self.ledger.reader().genesis().kind().is_membership_closed() {
            // Clear the reason for not signing only on a public network. A private mesh would
            // otherwise make this node a validator again, with the same unusable sign-log.
            self.ledger.health().set_silent(None);
        }

        match seat {
            // Only an observer can apply a recovery.
            Some(_) if !self.ledger.trust().branch().may_vote(round) => {
                tracing::info!(%epoch, %round, "not voting, because of a recovery");
                Ok(EpochRole::Suspended(
                    Box::new(self.start_observer(start)?),
                    round,
                ))
            }
            Some(me) if !is_fenced => {
                tracing::info!(%epoch, validators, node = %me, "starting epoch as a validator");
                self.start_validator(me, start, groups).await
            }
            _ => {
                tracing::info!(%epoch, validators, "starting epoch as an observer");
                Ok(EpochRole::Observer(Box::new(self.start_observer(start)?)))
            }
        }
    }

    fn read_epoch_start(&self) -> Result<EpochStart, LedgerStartError> {
        let store = self.ledger.reader().store();
        let (epoch, validators, state_tip) = self.ledger.reader().read(|state| {
            Ok::<_, StateError>((
                query::epoch(state)?,
                query::validator_set(state)?,
                query::tip(state)?,
            ))
        })?;

        let genesis = FinalTip {
            height: state_tip.height,
            block: state_tip.block,
            commitment: Hash::ZERO,
            time: state_tip.time,
        };
        let tip = store.final_tip()?.unwrap_or(genesis);

        let path = self.ledger.halt_state().path();
        let halted = halt::read(&path).map_err(|source| LedgerStartError::File { path, source })?;
        if let Some(report) = &halted {
            self.ledger.halt_state().set(report);
        }
        Ok(EpochStart {
            epoch,
            round: state_tip.round,
            validators,
            tip,
            // Use the report in memory, because a full disk may have prevented writing the file.
            halted: self.ledger.halt_state().report().map(Arc::unwrap_or_clone),
        })
    }

    async fn start_validator(
        &mut self,
        me: NodeId,
        start: EpochStart,
        groups: &ProcessGroups,
    ) -> Result<EpochRole, LedgerStartError> {
        let EpochStart {
            epoch,
            round,
            validators,
            tip,
            halted,
        } = start;
        let context = self.ledger.reader().context();
        let store = self.ledger.reader().store().clone();
        let members: BTreeSet<u64> = validators.0.iter().map(|seat| seat.node.0).collect();
        let validator_count = validators.len();
        let keys = validators.0.iter().map(|seat| (seat.node.0, seat.key));
        let electorate = Electorate::fixed(context, self.key.clone(), keys);

        let mut tracker = ChainTracker::new(
            TrackerConfig {
                context,
                validators,
                epoch,
                round,
                own: Some(me),
            },
            tip,
        );

        // Without a usable sign-log, the validator follows the chain but does not vote.
        let log = open_sign_log(&self.sign_log, &store, me, &self.key, &tip)?;
        if log.is_err() {
            tracker.stop_voting();
        }
        let silent = log.as_ref().err().map(ToString::to_string);
        let is_io_error = matches!(
            log,
            Err(SignLogError::Io(_) | SignLogError::File(SignFileError::Io { .. }))
        );
        let sign_log_failed_at = is_io_error.then(clock::monotonic);
        if let Some(report) = halted {
            tracker.resume_halt(report);
        }

        let proposer = Proposer::new(TimeMs(clock::wall_ms()));
        let mut core = Core::new(
            tracker,
            proposer,
            store.clone(),
            Arc::clone(self.ledger.transactions().signatures()),
        );
        core.set_network_kind(self.ledger.reader().genesis().kind());
        let (shared, woken) =
            shared_in_process(core.supporting(self.ledger.reader().supported_version()));
        let validator =
            Validator::new(me, self.key.clone(), context, Arc::clone(&shared), log.ok());

        let votes = match self.votes.take() {
            Some(votes) => votes,
            None => self.control.accept(lanes::VOTE)?,
        };
        let groups = groups.of(me)?;
        let id = GroupId::global(epoch.0, round.0);
        // Each validator set has its own Raft group.
        let app = LedgerApp::new(Arc::clone(&shared), store);
        let group = groups
            .start(groups.preset(id), electorate, Box::new(app))
            .await?;

        self.ledger.evidence().set_turn(me, validator_count);
        let side = ValidatorSide {
            shared: Arc::clone(&shared),
            group: group.clone(),
            vote_tracker: Default::default(),
        };
        self.ledger.role().set_validator(Some(side));
        self.ledger.health().set_silent(silent.as_deref());
        self.ledger.replication().resume_suspensions();

        let initializer = group.clone();
        supervise::spawn_critical("validators", async move {
            if let Err(error) = initializer.initialize(&members).await {
                tracing::warn!(%error, "cannot initialise the validators' Raft group");
            }
        });

        let ledger = self.ledger.clone();
        let peers = self.peers.clone();
        let control = self.control.clone();
        let driver = ValidatorDriver {
            me,
            validator,
            shared,
            woken,
            group,
            ledger,
            peers,
            control,
            sign_log_failed_at,
            voted_height: tip.height,
        };
        Ok(EpochRole::Validator(
            Box::new(driver),
            Seat {
                votes,
                groups,
                group: id,
                round,
            },
        ))
    }

    fn start_observer(&self, start: EpochStart) -> Result<ObserverDriver, LedgerStartError> {
        let EpochStart {
            validators,
            tip,
            halted,
            ..
        } = start;
        self.ledger.role().set_validator(None);
        self.ledger.metrics().conduct.missed.set(0);

        let own = self
            .ledger
            .reader()
            .read(|state| query::node_of_account(state, &self.account))?;
        let mut observer = Observer::new(self.ledger.reader().context(), validators, tip, own);
        if let Some(report) = halted {
            observer.resume_halt(report);
        }

        Ok(ObserverDriver {
            observer,
            follower: RecoveryFollower::default(),
            own,
            ledger: self.ledger.clone(),
            peers: self.peers.clone(),
            control: self.control.clone(),
            hub_sync: HubSync::new(self.peers.hubs().clone()),
            feeder: self.feeder.clone(),
            applied: None,
            // Start at a different peer on each node, to spread the load.
            polls: u32::try_from(clock::wall_ms() % 1_000).unwrap_or(0),
            is_epoch_over: false,
        })
    }

    /// Syncs from a certified snapshot if this node is at least `after_blocks` behind and a peer
    /// offers one. Otherwise the node goes on with block sync.
    async fn catch_up(&self, after_blocks: u64) {
        let ledger = &self.ledger;
        let sync = SnapshotSync::new(ledger, &self.control, &self.peers, after_blocks);
        let Some(tip) = sync.run().await else { return };
        tracing::info!(height = %tip.height, "state synced from a certified snapshot");
        ledger.replication().refresh_roster();
        ledger.reader().skip_to(FinalBlockTip {
            height: tip.height,
            time: tip.time,
            block: tip.block,
        });
    }
}

/// Runs a validator's or an observer's event loop until it ends or must be interrupted.
async fn supervise_role(
    role: impl Future<Output = Ended>,
    ledger: &LedgerHandle,
    peers: &Peers,
    feeder: &mpsc::Sender<Feed>,
    orders: &mut mpsc::Receiver<RecoveryOrder>,
) -> Outcome {
    tokio::select! {
        ended = role => Outcome::Ended(ended),
        () = chain_gap::wait(ledger, peers, feeder) => Outcome::Stuck,
        () = fork_check::wait(ledger, peers) => Outcome::BranchChanged,
        exit = fencing::wait(ledger, peers, feeder) => Outcome::Unfence(exit),
        Some(order) = orders.recv() => Outcome::Recover(order),
    }
}

/// Connects a core to this process's clock and runtime. The returned `Notify` fires when actions
/// are pending.
fn shared_in_process(core: Core) -> (Arc<SharedCore>, Arc<Notify>) {
    let woken = Arc::new(Notify::new());
    let notified = Arc::clone(&woken);
    let hooks = Hooks {
        now: Box::new(|| TimeMs(clock::wall_ms())),
        wake: Box::new(move || notified.notify_one()),
        work: Box::new(|work| tokio::task::block_in_place(work)),
        storage_failed: Box::new(|error| super::stop_process(error)),
    };
    (Arc::new(SharedCore::new(core, hooks)), woken)
}

/// Stops this node's member of a Raft group that is still in use. A leader steps down first.
/// Otherwise the group would stall under a leader that proposes nothing.
async fn leave(groups: GroupSet<RaftRuntime>, id: GroupId) {
    if let Some(group) = groups.get(id) {
        group.step_down(STEP_DOWN_MAX).await;
    }
    groups.stop(id).await.ok();
}

/// Stops the Raft groups of earlier epochs and deletes their logs. A validator that returns later
/// uses block sync.
async fn delete_old_groups(groups: Arc<ProcessGroups>, current: GroupId) {
    tokio::time::sleep(GROUP_LINGERS).await;
    if let Some(groups) = groups.made()
        && let Err(error) = groups.delete_before(current).await
    {
        tracing::warn!(%error, "cannot delete the Raft logs of earlier epochs");
    }
}
