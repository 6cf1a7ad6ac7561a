//! The background work of contexts: anti-entropy rounds, catching up, saving and garbage
//! collection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mesh30k_agents_core::contexts::{Switch, Version};
use mesh30k_api::agents::ContextRow;
use mesh30k_arrival::ArrivalHandle;
use mesh30k_arrival_core::event::SignedEvent;
use mesh30k_blobs::Ticket;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::types::{AccountId, AgentId, Hash, NodeId, TimeMs};
use mesh30k_runtime::clock::{monotonic, wall_ms};
use mesh30k_runtime::shared_tick::sleep;
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_tasks_wire::{ContextDigest, ContextListRequest, ContextNews, ContextsRequest};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::Failure;
use tokio_util::sync::CancellationToken;

use super::error::ContextError;
use super::handle::{Contexts, Missed, PreparedContext};
use super::peers::Peers;
use crate::kill_switch::KillSwitch;

const TICK: Duration = Duration::from_millis(250);
const ROUND_RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Interval between periodic rounds, which discover switches missed during a network partition.
const ROUND_INTERVAL_MS: u64 = 15_000;
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// Maximum number of events in one answer. The next round brings the rest.
const SWITCHES_MAX: usize = 4;

/// Keeps this node's contexts current, and answers other hosts.
pub struct ContextService {
    contexts: Contexts,
    peers: Arc<Peers>,
    kill_switch: Arc<KillSwitch>,
    arrival: ArrivalHandle,
}

impl ContextService {
    /// Connects the contexts to the other nodes, and starts their background task.
    pub fn start(
        contexts: Contexts,
        peers: Peers,
        kill_switch: Arc<KillSwitch>,
        arrival: ArrivalHandle,
        shutdown: CancellationToken,
    ) -> Arc<Self> {
        let peers = Arc::new(peers);
        contexts.0.peers.get_or_init(|| Arc::downgrade(&peers));
        let service = Arc::new(Self {
            contexts,
            peers,
            kill_switch,
            arrival,
        });
        spawn_restarted(
            "contexts",
            (Arc::clone(&service), shutdown),
            |(service, shutdown)| Box::pin(service.run(shutdown)),
        );
        service
    }

    /// Gives `host` a ticket for a context that this node has sent to one of its agents, unless the
    /// switch was cancelled.
    pub async fn grant(
        &self,
        host: NodeId,
        signed: &SignedEvent,
    ) -> Result<Option<Ticket>, Failure> {
        if self
            .contexts
            .state()
            .registers
            .is_cancelled(signed.event.id)
        {
            return Ok(None);
        }
        self.peers.grant(host, signed).await.map(Some)
    }

    /// Tells `host`, whose account is `caller`, which switches its agents have missed.
    pub fn news(&self, host: NodeId, caller: AccountId, digests: &[ContextDigest]) -> ContextNews {
        // A host has one agent of each name. This also bounds the work under the lock.
        let digests: BTreeMap<AgentName, &ContextDigest> =
            digests.iter().map(|it| (it.name, it)).collect();
        let listed = self
            .list(caller)
            .into_iter()
            .filter(|(_, name, _)| digests.contains_key(name));
        let current = listed.map(|(_, name, tree)| (name, tree)).collect();

        let mut state = self.contexts.state();
        if digests.values().any(|it| it.known.is_some()) {
            state.doubts.on_use();
        }

        let is_missed = |switch: &&Switch<SignedEvent>| {
            let event = &switch.certificate.event;
            let mut named = event.names.iter().filter_map(|name| digests.get(name));
            named.any(|it| {
                it.known < Some(switch.version) && self.peers.selects(event, host, it.agent)
            })
        };
        let missed = state
            .registers
            .switches()
            .iter()
            .rev()
            .filter(is_missed)
            .take(SWITCHES_MAX);

        ContextNews {
            missed: missed.map(|switch| switch.certificate.clone()).collect(),
            current,
        }
    }

    /// Returns the context of each of this node's agents that `caller` may use.
    pub fn list(&self, caller: AccountId) -> Vec<(AgentId, AgentName, Option<Hash>)> {
        let owner = self.peers.ledger.wallet().account();
        let state = self.contexts.state();
        let allowed = state
            .agents
            .iter()
            .filter(|(_, (_, allow))| allow.allows(&owner, &caller));
        allowed
            .map(|(agent, (name, _))| {
                (
                    *agent,
                    *name,
                    state.registers.current(*name).map(|it| it.tree),
                )
            })
            .collect()
    }

    /// Asks `host` for its [`Self::list`].
    pub async fn rows_of(&self, host: NodeId) -> Result<Vec<ContextRow>, Failure> {
        let listed = if host == self.peers.mesh.me() {
            self.list(self.peers.ledger.wallet().account())
        } else {
            self.peers.ask(host, ContextListRequest).await?
        };
        let roster = self.peers.ledger.reader().roster();
        let rows = listed.into_iter().map(|(agent, name, context)| ContextRow {
            agent,
            name,
            context,
        });
        Ok(rows
            .filter(|row| {
                roster
                    .agents
                    .get(&row.agent)
                    .is_some_and(|it| it.node == host)
            })
            .collect())
    }

    async fn run(&self, shutdown: &CancellationToken) {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = self.watch_clock() => {}
            () = self.run_rounds() => {}
            () = self.run_catch_ups() => {}
            () = self.maintain_disk() => {}
        }
    }

    async fn watch_clock(&self) {
        loop {
            self.contexts
                .state()
                .doubts
                .tick(monotonic(), TimeMs(wall_ms()));
            if self.peers.mesh.clock().is_synced() {
                self.contexts.redate(self.peers.mesh.now());
            }
            // A wait can run out in the middle of a round.
            if self.contexts.state().doubts.needs_round(monotonic()) {
                self.contexts.0.changes.send_replace(());
            }
            sleep(TICK).await;
        }
    }

    async fn run_rounds(&self) {
        let mut due = monotonic();
        for round in 0..usize::MAX {
            while !self.is_round_due(due) {
                sleep(TICK).await;
            }
            let began = monotonic();
            let is_complete = self.ask_peers(round).await;
            self.contexts.state().doubts.on_round(began, is_complete);
            self.contexts.0.changes.send_replace(());
            due = began.plus_ms(ROUND_INTERVAL_MS);
            if !is_complete {
                sleep(ROUND_RETRY_PAUSE).await;
            }
        }
    }

    fn is_round_due(&self, periodic_at: TimeMs) -> bool {
        let now = monotonic();
        let state = self.contexts.state();
        state.doubts.needs_round(now) || (state.doubts.is_in_use() && periodic_at <= now)
    }

    /// Runs one round of queries. Returns `true` if every chosen host gave a complete answer.
    async fn ask_peers(&self, round: usize) -> bool {
        let digests = self.digests();
        let names: BTreeSet<AgentName> = digests.iter().map(|it| it.name).collect();

        // One event may name several agents of this host, of which only some have switched.
        let own = self.news(
            self.peers.mesh.me(),
            self.peers.ledger.wallet().account(),
            &digests,
        );
        let mut is_complete = self.learn(own.missed);

        let request = ContextsRequest(digests);
        let hosts = self.peers.choose(&names, round).await;
        let asked = monotonic();
        let mut answers: FuturesUnordered<_> = hosts
            .into_iter()
            .map(|host| self.peers.ask(host, request.clone()))
            .collect();

        let mut elsewhere = Vec::new();
        while let Some(answer) = answers.next().await {
            let Ok(news) = answer else {
                is_complete = false;
                continue;
            };
            is_complete &= self.learn(news.missed);
            self.contexts.state().doubts.on_answer(asked, monotonic());
            elsewhere.extend(
                news.current
                    .into_iter()
                    .filter(|(name, _)| names.contains(name)),
            );
        }

        // Note the names whose context differs on another host.
        let mut state = self.contexts.state();
        elsewhere.retain(|(name, tree)| state.registers.current(*name).map(|it| it.tree) != *tree);
        state.differing = elsewhere.into_iter().map(|(name, _)| name).collect();
        is_complete
    }

    fn digests(&self) -> Vec<ContextDigest> {
        let state = self.contexts.state();
        let agents = state.agents.iter();
        agents
            .map(|(&agent, &(name, _))| ContextDigest {
                agent,
                name,
                known: state.latest_version(name),
            })
            .collect()
    }

    /// Records the switches that another host reports having made. A peer cannot make a switch take
    /// effect before its scheduled time. Returns `false` if that host must be queried again.
    fn learn(&self, events: Vec<SignedEvent>) -> bool {
        if events.is_empty() {
            return true;
        }
        self.contexts.state().doubts.on_use();

        // The system clock cannot tell whether T has passed.
        if !self.peers.mesh.clock().is_synced() {
            return false;
        }

        let is_complete = events.len() < SWITCHES_MAX;
        for signed in events.into_iter().take(SWITCHES_MAX) {
            let Some(version) =
                Version::of(&signed.event).filter(|it| it.at <= self.peers.mesh.now())
            else {
                continue;
            };

            match self.peers.verify(&signed) {
                Ok(()) => self.note_missed(&Arc::new(Switch {
                    version,
                    certificate: signed,
                })),
                Err(failure) => tracing::debug!(%failure, "ignored a context switch from a peer"),
            }
        }
        is_complete
    }

    fn note_missed(&self, switch: &Arc<Switch<SignedEvent>>) {
        let event = &switch.certificate.event;
        let owner = self.peers.ledger.wallet().account();
        let caller = KeyPolicy::single(switch.certificate.authority()).account();

        let state = &mut *self.contexts.state();
        if state.registers.is_cancelled(event.id) {
            return;
        }

        for (agent, (name, allow)) in &state.agents {
            let is_selected = event.names.contains(name)
                && self.peers.selects(event, self.peers.mesh.me(), *agent);
            if is_selected
                && allow.allows(&owner, &caller)
                && state.latest_version(*name) < Some(switch.version)
            {
                state.missed.insert(
                    *name,
                    Missed {
                        switch: Arc::clone(switch),
                        failing_since: None,
                        failure: None,
                    },
                );
            }
        }
    }

    async fn run_catch_ups(&self) {
        loop {
            let mut pause = TICK;
            for (agent, name, switch) in self.agents_behind() {
                let version = switch.version;
                let event = switch.certificate.event.id;
                match self.obtain_missed(switch).await {
                    // A freeze blocks catching up on a missed switch, just as it blocks a scheduled
                    // one.
                    Ok(_) if self.kill_switch.is_frozen(agent) => {}
                    Ok(prepared) => match self.contexts.switch(agent, &prepared) {
                        Ok(_) => {
                            tracing::info!(%name, context = %version.tree, "caught up with a context switch")
                        }
                        Err(miss) => {
                            tracing::debug!(%name, ?miss, "a missed context is no longer needed")
                        }
                    },
                    Err(ContextError::Cancelled) => self.contexts.cancel(event),
                    Err(error) => {
                        self.note_failure(name, version, &error);
                        pause = RETRY_PAUSE;
                    }
                }
            }
            sleep(pause).await;
        }
    }

    /// Fetches the context of a missed switch. The sender is contacted even if the files are
    /// already stored locally, because a dishonest host may relay a cancelled switch.
    async fn obtain_missed(
        &self,
        switch: Arc<Switch<SignedEvent>>,
    ) -> Result<PreparedContext, ContextError> {
        let is_in_force = self.contexts.state().registers.switches().contains(&switch);
        if !is_in_force {
            self.peers.ticket(&switch.certificate).await?;
        }
        self.contexts.obtain(&self.peers, switch).await
    }

    fn agents_behind(&self) -> Vec<(AgentId, AgentName, Arc<Switch<SignedEvent>>)> {
        let state = self.contexts.state();
        if state.missed.is_empty() {
            return Vec::new();
        }
        let agents = state.agents.iter();
        let behind = agents.filter_map(|(agent, (name, _))| {
            Some((*agent, *name, Arc::clone(&state.missed.get(name)?.switch)))
        });
        behind
            .filter(|(agent, ..)| !self.kill_switch.is_frozen(*agent))
            .collect()
    }

    fn note_failure(&self, name: AgentName, version: Version, error: &ContextError) {
        let mut state = self.contexts.state();
        let Some(missed) = state
            .missed
            .get_mut(&name)
            .filter(|it| it.switch.version == version)
        else {
            return;
        };
        if missed.failing_since.is_none() {
            tracing::warn!(%name, %error, "cannot fetch a context that the agent has missed; retrying");
            missed.failing_since = Some(monotonic());
        }
        missed.failure = Some(error.to_string());
    }

    async fn maintain_disk(&self) {
        loop {
            // The arrival thread holds back the reports of switches until they are saved.
            if let Err(error) = self
                .contexts
                .save_and_collect(|| self.arrival.nudge())
                .await
            {
                tracing::warn!(rate_limited = true, %error, "cannot update the agents' contexts on disk; retrying");
            }
            tokio::select! {
                () = self.contexts.0.save_wanted.notified() => {}
                () = sleep(RETRY_PAUSE) => {}
            }
        }
    }
}
