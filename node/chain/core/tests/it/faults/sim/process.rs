//! A simulated validator process: the production code on a seeded network and an in-memory disk.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use mesh30k_chain_core::order;
use mesh30k_chain_core::{
    BlockRequest, CatchUp, Core, Effect, Hooks, LedgerApp, LedgerStore, Mempool, Proposal,
    SharedCore, StoredBlock, Validator, Watchdog, run_watchdog,
};
use mesh30k_consensus::app::{
    AppSnapshot, Application, CapacityCheck, EntryPolicy, LogPosition, RestoreRefused,
};
use mesh30k_consensus::finality::{
    ChainTracker, FinalTip, Proposer, SignLog, SignLogExpectation, TrackerConfig, VoteAnswer,
};
use mesh30k_consensus::group::GroupId;
use mesh30k_consensus::raft::{Electorate, Group, GroupSet, Timing};
use mesh30k_consensus::storage::KvStore;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::execute::{assess, count_signed, urgency};
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateRead;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Epoch, Hash, Height, NodeId, TimeMs, TxId};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;
use parking_lot::Mutex;

use super::clock::Clock;
use super::disk::{DiskLatency, wait_for_fsync};
use super::genesis::validator_key;
use super::net::Net;
use super::oracle::Oracle;
use super::sign_file::SimFile;
use super::world::Common;
use super::{malice, now_ms};

/// A running validator. Clones are handles to the same process.
#[derive(Clone)]
pub struct Process {
    pub me: NodeId,
    /// The epoch in which this process validates. Each epoch starts a new process.
    pub epoch: Epoch,
    pub shared: Arc<SharedCore>,
    pub store: LedgerStore,
    pub pool: Arc<Mutex<Mempool>>,
    pub group: Group<SimRuntime>,
    pub set: GroupSet<SimRuntime>,
    pub clock: Clock,
    /// Set when the process has ended by a crash or a storage failure.
    pub ended: Arc<AtomicBool>,
    disk_latency: Arc<Mutex<DiskLatency>>,
    woken: Arc<AtomicBool>,
    pub common: Common,
}

/// Wraps the Raft application to record every applied entry.
struct Watched {
    app: LedgerApp,
    me: NodeId,
    epoch: Epoch,
    truth: Arc<Mutex<Oracle>>,
    ended: Arc<AtomicBool>,
}

impl Application for Watched {
    fn capacity_check(&self) -> Option<CapacityCheck> {
        let has_room = self.app.capacity_check()?;
        let ended = Arc::clone(&self.ended);
        Some(Arc::new(move || {
            ended.load(Ordering::Relaxed) || has_room()
        }))
    }

    fn entry_policy(&self) -> Option<EntryPolicy> {
        self.app.entry_policy()
    }

    fn apply(&mut self, position: LogPosition, entry: &[u8]) -> Vec<u8> {
        if self.ended.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let answer = self.app.apply(position, entry);
        if !self.ended.load(Ordering::Relaxed) {
            let executed = matches!(decode::<Result<u64, String>>(&answer, 4_096), Ok(Ok(_)));
            self.truth
                .lock()
                .on_applied(self.me, self.epoch, position, Some(entry), executed);
        }
        answer
    }

    fn skip(&mut self, position: LogPosition) {
        self.app.skip(position);
        if !self.ended.load(Ordering::Relaxed) {
            self.truth
                .lock()
                .on_applied(self.me, self.epoch, position, None, true);
        }
    }

    fn durable_position(&self) -> Option<LogPosition> {
        self.app.durable_position()
    }

    fn snapshot(&mut self) -> io::Result<AppSnapshot> {
        self.app.snapshot()
    }

    fn admits(&self, position: LogPosition, bytes: &[u8]) -> Result<(), RestoreRefused> {
        self.app.admits(position, bytes)
    }

    fn restore(&mut self, position: LogPosition, bytes: &[u8]) -> Result<(), RestoreRefused> {
        self.app.restore(position, bytes)
    }
}

pub struct Machine {
    pub me: NodeId,
    pub kv: Arc<dyn KvStore>,
    pub ink: SimFile,
    pub clock: Clock,
    pub set: GroupSet<SimRuntime>,
    pub disk_latency: Arc<Mutex<DiskLatency>>,
    pub durability: mesh30k_consensus::raft::Durability,
    pub timing: Timing,
}

impl Process {
    /// Starts a validator as a node does: state, sign log, tracker and Raft group.
    pub async fn start(machine: Machine, common: Common) -> Result<Self, String> {
        let Machine {
            me,
            kv,
            ink,
            clock,
            set,
            disk_latency,
            durability,
            timing,
        } = machine;
        let store = LedgerStore::new(kv);
        let (core, sign_log) = open(me, &store, ink, &clock, &common)?;
        let failed = |error: mesh30k_ledger::state::StateError| error.to_string();
        let epoch = query::epoch(&store).map_err(failed)?;
        let round = query::tip(&store).map_err(failed)?.round;
        let ended = Arc::new(AtomicBool::new(false));
        let woken = Arc::new(AtomicBool::new(true));
        let hooks = {
            let clock = clock.clone();
            let woken = Arc::clone(&woken);
            let ended = Arc::clone(&ended);
            Hooks {
                now: Box::new(move || clock.now()),
                wake: Box::new(move || woken.store(true, Ordering::Relaxed)),
                work: Box::new(|work| work()),
                storage_failed: Box::new(move |_| ended.store(true, Ordering::Relaxed)),
            }
        };
        let shared = Arc::new(SharedCore::new(core, hooks));
        let app = Watched {
            app: LedgerApp::new(Arc::clone(&shared), store.clone()),
            me,
            epoch,
            truth: Arc::clone(&common.truth),
            ended: Arc::clone(&ended),
        };
        let mut config = set.preset(GroupId::global(epoch.0, round.0));
        config.durability = durability;
        config.timing = timing;
        config.retention = common.retention;
        let seats = query::validator_set(&store).map_err(failed)?;
        let members: BTreeSet<u64> = seats.0.iter().map(|seat| seat.node.0).collect();
        let keys = seats.0.iter().map(|seat| (seat.node.0, seat.key));
        let electorate = Electorate::fixed(common.genesis.context(), validator_key(me.0), keys);
        let started = set.start(config, electorate, Box::new(app)).await;
        let group = started.map_err(|error| format!("{error:?}"))?;
        // A member of a private mesh that has no seat follows the chain by block sync.
        if members.contains(&me.0) {
            group
                .initialize(&members)
                .await
                .map_err(|error| error.to_string())?;
        }
        let pool = Arc::new(Mutex::new(Mempool::default()));
        let validator = Validator::new(
            me,
            validator_key(me.0),
            common.genesis.context(),
            Arc::clone(&shared),
            sign_log,
        );
        let process = Self {
            me,
            epoch,
            shared,
            store,
            pool,
            group,
            set,
            clock,
            ended,
            disk_latency,
            woken,
            common,
        };
        SimRuntime::spawn(process.clone().drive(validator));
        Ok(process)
    }

    pub fn is_up(&self) -> bool {
        !self.ended.load(Ordering::Relaxed)
    }

    pub fn is_epoch_over(&self) -> bool {
        self.shared.core().has_ended()
    }

    /// Returns whether this process's epoch has ended and its node is not in the next validator
    /// set.
    pub fn has_left(&self) -> bool {
        let stays = |set: ValidatorSet| {
            set.get(self.me).is_some() || self.common.genesis.kind().is_membership_closed()
        };
        self.is_epoch_over() && !query::validator_set(&self.store).is_ok_and(stays)
    }

    fn net(&self) -> &Net {
        &self.common.net
    }

    /// Runs the validator's event loop, mirroring the node's driver.
    async fn drive(self, mut validator: Validator<SimFile>) {
        let mut last_resend = 0;
        let mut catch_up = CatchUp::new(self.clock.now());
        let watchdog = Watchdog::new(TimeMs(now_ms()));
        SimRuntime::spawn(run_watchdog(
            self.group.clone(),
            Arc::downgrade(&watchdog),
            || TimeMs(now_ms()),
        ));
        while self.is_up() {
            SimRuntime::sleep(Duration::from_millis(1)).await;
            // Recording a vote blocks the loop while the disk stalls.
            if self.disk_latency.lock().stalled_until_ms > now_ms() {
                continue;
            }
            watchdog.mark(TimeMs(now_ms()));
            if self.net().is_frozen(self.me.0) || !self.is_up() {
                continue;
            }
            let now = self.clock.now();
            let due = self
                .shared
                .core()
                .tracker
                .next_wakeup()
                .is_some_and(|at| at <= now);
            let tick = now_ms() % 4 == self.me.0 % 4;
            if now_ms() >= last_resend + 1_000 {
                last_resend = now_ms();
                self.forward();
            }
            if !self.woken.swap(false, Ordering::Relaxed) && !due && !tick {
                continue;
            }
            let tip = self.shared.core().tracker.executed_tip().0;
            if let Some(wanted) = catch_up.due(now, tip) {
                self.ask_for_blocks(wanted);
            }
            self.shared.core().push(|tracker| tracker.tick(now));
            if !self.agree()
                || !self.drain_actions(&mut validator).await
                || !self.propose(&mut validator).await
                || !self.check_leader(&validator)
            {
                self.ended.store(true, Ordering::Relaxed);
            }
            if self.has_left() {
                return;
            }
            if self.is_epoch_over() {
                self.ended.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Executes the queued actions up to the first vote. Returns `false` on a storage failure or a
    /// crash.
    async fn drain_actions(&self, validator: &mut Validator<SimFile>) -> bool {
        loop {
            let effect = match validator.next_effect() {
                Ok(Some(effect)) => effect,
                Ok(None) => return true,
                Err(_) => return false,
            };
            self.shared.wake();
            if let Effect::SendVote(_) = effect {
                wait_for_fsync(&self.disk_latency).await;
                self.perform(effect);
                return self.is_up();
            }
            self.perform(effect);
        }
    }

    fn perform(&self, effect: Effect) {
        match effect {
            Effect::SendVote(signed) => {
                self.common.truth.lock().on_vote(self.me, &signed);
                for said in malice::votes(
                    self.common.attack_of(self.me),
                    *signed,
                    &validator_key(self.me.0),
                ) {
                    self.to_others(move |peer, from| peer.on_vote(from, said));
                }
            }
            Effect::Finalized(finalized) => {
                self.common.truth.lock().on_final(self.me, &finalized);
                self.advance_pool(&finalized.stored);
                self.common.announce(self.me, &finalized.stored);
            }
            Effect::AskForVotes { height, attempt } => self.ask_for_votes(height, attempt),
            Effect::StopSigning(_) => {}
            Effect::Report(evidence) => self.common.truth.lock().on_evidence(self.me, *evidence),
            Effect::Halt(report) => {
                self.send_disputed();
                self.common.truth.lock().on_halt(self.me, *report);
            }
        }
    }

    fn advance_pool(&self, stored: &StoredBlock) {
        let mut pool = self.pool.lock();
        for signed in &stored.block.transactions {
            if let Ok(nonce) = query::next_nonce(&self.store, &signed.tx.account) {
                pool.advance(&signed.tx.account, nonce);
            }
        }
        pool.expire(stored.block.header.time);
    }

    fn ask_for_votes(&self, height: Height, attempt: u32) {
        let others = self.common.others(self.me);
        let Some(to) = others.get(attempt as usize % others.len()).copied() else {
            return;
        };
        let common = self.common.clone();
        let me = self.me;
        self.net().send(me.0, to.0, move || {
            if let Some(peer) = common.process(to) {
                peer.answer_votes(me, height);
            }
        });
    }

    fn ask_for_blocks(&self, wanted: BlockRequest) {
        let others = self.common.others(self.me);
        let Some(to) = others.get(wanted.attempt as usize % others.len()).copied() else {
            return;
        };
        let common = self.common.clone();
        let me = self.me;
        self.net().send(me.0, to.0, move || {
            let Some(peer) = common.process(to) else {
                return;
            };
            let heights = wanted.from.0..=wanted.to.0;
            let stored =
                heights.map_while(|height| peer.store.block(Height(height)).ok().flatten());
            let blocks: Vec<_> = stored
                .map(|stored| (stored.block, stored.certificate))
                .collect();
            let common = common.clone();
            common.clone().net.send(to.0, me.0, move || {
                if let Some(asker) = common.process(me).filter(|_| !blocks.is_empty()) {
                    asker.shared.adopt(to, blocks.clone());
                }
            });
        });
    }

    /// Sends this validator's votes or certificate for `height` to `asker`.
    fn answer_votes(&self, asker: NodeId, height: Height) {
        let answer = self.shared.core().tracker.answer(height);
        let stored = || {
            self.store
                .block(height)
                .ok()
                .flatten()
                .map(|stored| stored.certificate)
        };
        let common = self.common.clone();
        let me = self.me;
        let certificate = match &answer {
            VoteAnswer::Certificate(certificate) => Some((**certificate).clone()),
            VoteAnswer::Votes(votes) if votes.is_empty() => stored(),
            VoteAnswer::Votes(_) => None,
        };
        let votes = if let VoteAnswer::Votes(votes) = answer {
            votes
        } else {
            Vec::new()
        };
        self.net().send(me.0, asker.0, move || {
            let Some(peer) = common.process(asker) else {
                return;
            };
            let now = peer.clock.now();
            if let Some(certificate) = certificate.clone() {
                peer.shared
                    .core()
                    .push(|tracker| tracker.on_certificate(now, me, certificate));
            }
            for vote in &votes {
                peer.shared
                    .core()
                    .push(|tracker| tracker.on_vote(now, me, *vote));
            }
            peer.shared.wake();
        });
    }

    pub fn on_vote(&self, from: NodeId, vote: mesh30k_ledger::finality::SignedVote) {
        let now = self.clock.now();
        self.shared
            .core()
            .push(|tracker| tracker.on_vote(now, from, vote));
        self.shared.wake();
    }

    pub(super) fn to_others(
        &self,
        deliver: impl Fn(&Self, NodeId) + Clone + Send + Sync + 'static,
    ) {
        for to in self.common.others(self.me) {
            let common = self.common.clone();
            let me = self.me;
            let deliver = deliver.clone();
            self.net().send(me.0, to.0, move || {
                if let Some(peer) = common.process(to) {
                    deliver(&peer, me);
                }
            });
        }
    }

    /// Proposes a block if one is due. Returns `false` on a storage failure.
    async fn propose(&self, validator: &mut Validator<SimFile>) -> bool {
        if !self.group.is_leader() || malice::is_idle(self) {
            return true;
        }
        malice::censor(self);
        let term = self.group.term();
        if validator.is_new_leader(term) {
            validator.record_leadership(term);
            wait_for_fsync(&self.disk_latency).await;
        }
        match validator.propose(term, &self.pool, &self.common.signatures) {
            Ok(Proposal::Block(block)) => {
                self.common
                    .truth
                    .lock()
                    .on_leader(self.me, self.epoch, term);
                self.common.truth.lock().on_header(&block.header);
                for block in malice::blocks(self, *block) {
                    let bytes = Bytes::from(encode(&block));
                    SimRuntime::spawn(order(
                        self.group.clone(),
                        Arc::clone(&self.shared),
                        bytes,
                        term,
                    ));
                }
                true
            }
            Ok(Proposal::StepDown { to }) => {
                let group = self.group.clone();
                SimRuntime::spawn(async move { group.transfer_leader(to.0).await });
                true
            }
            Ok(Proposal::Wait { .. }) => true,
            Err(_) => false,
        }
    }

    /// Accepts a transaction and forwards it to the other validators.
    pub fn submit(&self, signed: &SignedTransaction) -> Result<(), String> {
        if self.keep(signed)? {
            self.shared.wake();
            self.send_on(vec![signed.clone()]);
        }
        Ok(())
    }

    /// Validates a transaction and adds it to the mempool. Returns whether it is new.
    fn keep(&self, signed: &SignedTransaction) -> Result<bool, String> {
        let now = self.clock.now();
        let mut assessed = assess(&self.store, now, std::slice::from_ref(signed))
            .map_err(|error| error.to_string())?;
        let mut assessment = assessed
            .remove(0)
            .map_err(|rejection| rejection.to_string())?;
        if count_signed(&[signed], self.common.signatures.as_ref()) == 0 {
            return Err("it is not signed".to_owned());
        }
        assessment.urgency =
            urgency(&self.store, now, signed).map_err(|error| error.to_string())?;
        let mut pool = self.pool.lock();
        pool.insert(now, signed.id(), signed.clone(), &assessment)
            .map_err(|refusal| refusal.to_string())
    }

    fn send_on(&self, batch: Vec<SignedTransaction>) {
        let batch = Arc::new(batch);
        self.to_others(move |peer, _| {
            for signed in batch.iter() {
                peer.submit_forwarded(signed);
            }
        });
    }

    pub(super) fn submit_forwarded(&self, signed: &SignedTransaction) {
        if self.keep(signed) == Ok(true) {
            self.shared.wake();
        }
    }

    fn forward(&self) {
        let batch: Vec<SignedTransaction> = self.pool.lock().overdue(self.clock.now(), 64);
        if !batch.is_empty() {
            self.send_on(batch);
        }
    }

    /// Returns whether a transaction is in an executed block, final or not.
    pub fn ordered(&self, id: &TxId) -> bool {
        self.shared.core().ordered(id).is_some() || self.final_height(id).is_some()
    }

    pub fn final_height(&self, id: &TxId) -> Option<Height> {
        self.store
            .transaction(id)
            .ok()
            .flatten()
            .map(|(height, _)| height)
    }
}

fn open(
    me: NodeId,
    store: &LedgerStore,
    ink: SimFile,
    clock: &Clock,
    common: &Common,
) -> Result<(Core, Option<SignLog<SimFile>>), String> {
    let failed = |error: &dyn std::fmt::Display| error.to_string();
    if !query::is_initialized(store).map_err(|e| failed(&e))? {
        let changes = common.genesis.initial_changes().map_err(|e| failed(&e))?;
        store
            .replace_state(&changes, None)
            .map_err(|e| failed(&e))?;
    }
    let at = query::tip(store as &dyn StateRead).map_err(|e| failed(&e))?;
    let genesis = FinalTip {
        height: at.height,
        block: at.block,
        commitment: Hash::ZERO,
        time: at.time,
    };
    let tip = store
        .final_tip()
        .map_err(|e| failed(&e))?
        .unwrap_or(genesis);
    let validators = query::validator_set(store).map_err(|e| failed(&e))?;
    let config = TrackerConfig {
        context: common.genesis.context(),
        validators,
        epoch: query::epoch(store).map_err(|e| failed(&e))?,
        round: at.round,
        own: Some(me),
    };
    let mut tracker = ChainTracker::new(config, tip);
    let log = open_sign_log(me, store, ink, &tip)?;
    if log.is_none() {
        tracker.stop_voting();
    }
    let mut core = Core::new(
        tracker,
        Proposer::new(clock.now()),
        store.clone(),
        Arc::clone(&common.signatures),
    );
    core.set_network_kind(common.genesis.kind());
    if let Some(mistake) = common.mistake {
        core.plant(mistake);
    }
    Ok((core, log))
}

pub fn open_sign_log(
    me: NodeId,
    store: &LedgerStore,
    ink: SimFile,
    tip: &FinalTip,
) -> Result<Option<SignLog<SimFile>>, String> {
    let expected = match ink {
        SimFile::Forgetful => SignLogExpectation::Fresh {
            first_epoch: Epoch(0),
        },
        SimFile::Kept(_) => store
            .expected_sign_log(me, tip)
            .map_err(|e| e.to_string())?,
    };
    let log = SignLog::over(ink, validator_key(me.0).public(), expected).ok();
    if log.is_some() {
        store.mark_signed().map_err(|e| e.to_string())?;
    }
    Ok(log)
}
