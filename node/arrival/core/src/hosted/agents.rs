//! The state machine that runs all agents of one host.

mod programs;
mod slots;

use std::collections::BTreeMap;

use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId, NodeId};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs, next_multiple};
use tracing::debug;

use self::slots::Slot;
use super::counters::HostedCounters;
use super::due::{DueQueue, HostedAction, Item, MAX_DUE, SlotKey, Step};
use super::environment::{AgentEnvironment, Environment};
use super::releases::Releases;
use super::rounds::round_us;
use crate::clock::ClockReport;
use crate::event::{
    AgentAnswer, AnswerBody, Event, EventId, HostMessage, HostPrepare, HostReply, PrepareEntry,
    Probe, SignedEvent, Strategy,
};

/// Batching interval for probe answers, which saves the host a wake-up per answer. Each answer
/// reports how long it was buffered.
const PROBE_BATCH_US: i64 = 250_000;
/// Maximum number of events that one host stores (stages) at a time.
const MAX_STAGED: usize = 512;
/// How long the host keeps an event's state after the event expires. This lets the host recognise a
/// late prepare message as a duplicate.
const EXPIRY_SLACK_US: i64 = 5_000_000;

/// An agent that this host runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostedAgent {
    pub agent: AgentId,
    pub class: AgentClass,
    pub capabilities: u64,
    /// The agent's cluster on the ledger.
    pub cluster: ClusterId,
}

/// The number of agents affected by a freeze or thaw.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PauseChange {
    /// Number of agents newly paused.
    pub paused: usize,
    /// Number of agents resumed.
    pub resumed: usize,
    /// Total number of paused agents after the change.
    pub total_paused: usize,
}

#[derive(Debug)]
struct Hosted<S> {
    spec: HostedAgent,
    agent_env: S,
    frozen: bool,
}

impl<S: AgentEnvironment> Hosted<S> {
    /// Reads the agent's clock. An attached agent's clock is its host's mesh time.
    fn read(&self, at_us: i64, clock: MeshEstimate) -> LocalTimeUs {
        if self.spec.is_attached() {
            LocalTimeUs(clock.mesh_at(at_us).0)
        } else {
            self.agent_env.read(at_us)
        }
    }

    fn true_time_of(&self, local: LocalTimeUs, clock: MeshEstimate) -> i64 {
        if self.spec.is_attached() {
            clock.wall_at(MeshTimeUs(local.0))
        } else {
            self.agent_env.true_time_of(local)
        }
    }
}

/// The host's estimate of mesh time. Without an offset, mesh time is the wall clock, as in the
/// simulator.
#[derive(Clone, Copy, Debug, Default)]
struct MeshEstimate {
    /// Mesh time minus the wall clock.
    offset_us: Option<i64>,
    bound_us: Option<u32>,
}

impl MeshEstimate {
    fn mesh_at(self, wall_us: i64) -> MeshTimeUs {
        MeshTimeUs(wall_us).plus_us(self.offset_us.unwrap_or(0))
    }

    fn wall_at(self, mesh: MeshTimeUs) -> i64 {
        mesh.minus_us(self.offset_us.unwrap_or(0)).0
    }
}

/// The host's record of a received (staged) event.
#[derive(Clone, Copy, Debug)]
struct Staged {
    /// Time at which this host received the event.
    at_us: i64,
    target: MeshTimeUs,
    forget_at: MeshTimeUs,
    is_action: bool,
    strategy: Strategy,
    effects: bool,
    weight_milli: u32,
    capabilities: u64,
    classes: crate::event::ClassSet,
    /// Whether this host's agents cannot do the requested work.
    is_unsupported: bool,
}

/// Sans-IO state machine for all agents of one host.
///
/// `now_us` is always true time, meaning the host's wall clock. Each agent sees it through its own
/// virtual clock.
#[derive(Debug)]
pub struct HostedAgents<H: Environment> {
    host: NodeId,
    environment: H,
    clock: MeshEstimate,
    agents: BTreeMap<AgentId, Hosted<H::AgentEnv>>,
    staged: BTreeMap<EventId, Staged>,
    slots: BTreeMap<SlotKey, Slot>,
    due: DueQueue,
    releases: Releases,
    counters: HostedCounters,
}

impl<H: Environment> HostedAgents<H> {
    /// Creates an empty host whose agents will run in `environment`.
    pub fn new(host: NodeId, environment: H) -> Self {
        Self {
            host,
            environment,
            clock: MeshEstimate::default(),
            agents: BTreeMap::new(),
            staged: BTreeMap::new(),
            slots: BTreeMap::new(),
            due: DueQueue::default(),
            releases: Releases::default(),
            counters: HostedCounters::default(),
        }
    }

    /// Sets the host's mesh time minus its wall clock. Probe answers report it for agents without a
    /// time service.
    pub const fn set_mesh_offset_us(&mut self, offset_us: i64) {
        self.clock.offset_us = Some(offset_us);
    }

    /// Sets the error bound of the host's mesh time, which accompanies the start times of attached
    /// agents.
    pub const fn set_clock_bound_us(&mut self, bound_us: Option<u32>) {
        self.clock.bound_us = bound_us;
    }

    /// Starts running an agent at `now_us`. If it is already running, updates its record and
    /// returns `false`. It then keeps its clock and its slots.
    pub fn add(&mut self, now_us: i64, spec: HostedAgent) -> bool {
        if let Some(hosted) = self.agents.get_mut(&spec.agent) {
            hosted.spec = spec;
            return false;
        }
        let agent_env = self.environment.agent_env(now_us, &spec);
        self.agents.insert(
            spec.agent,
            Hosted {
                spec,
                agent_env,
                frozen: false,
            },
        );
        true
    }

    /// Stops running an agent. Its slots stay until their events expire.
    pub fn remove(&mut self, agent: AgentId) -> bool {
        self.agents.remove(&agent).is_some()
    }

    /// Pauses the agents for which `frozen` returns `true` and resumes all others.
    pub fn set_frozen(&mut self, frozen: impl Fn(AgentId, ClusterId) -> bool) -> PauseChange {
        let mut change = PauseChange::default();
        for hosted in self.agents.values_mut() {
            let wanted = frozen(hosted.spec.agent, hosted.spec.cluster);
            change.paused = change
                .paused
                .saturating_add(usize::from(wanted && !hosted.frozen));
            change.resumed = change
                .resumed
                .saturating_add(usize::from(!wanted && hosted.frozen));
            change.total_paused = change.total_paused.saturating_add(usize::from(wanted));
            hosted.frozen = wanted;
        }
        change
    }

    /// Handles a cluster lead's message received at `now_us`. The message reaches each agent after
    /// that agent's emulated network delay, if any.
    pub fn on_message(&mut self, now_us: i64, message: &HostMessage) {
        match message {
            HostMessage::Stage(signed) => self.stage(now_us, signed),
            HostMessage::Probe(probe) => {
                for agent in &probe.agents {
                    self.deliver_probe(now_us, *agent, probe);
                }
            }
            HostMessage::Prepare(prepare) => {
                for entry in &prepare.entries {
                    self.deliver_prepare(now_us, prepare, entry);
                }
            }
            HostMessage::Rights(rights) => {
                for order in &rights.orders {
                    let key = SlotKey {
                        event: rights.event,
                        agent: order.agent,
                        slot: order.slot,
                    };
                    let item = Item::Right {
                        key,
                        cluster: rights.cluster,
                        right: order.right,
                    };
                    self.deliver(now_us, order.agent, item);
                }
            }
            HostMessage::Cancel { cluster, event } => {
                let of_cluster = self.agents.values().filter(|h| h.spec.cluster == *cluster);
                for agent in of_cluster.map(|h| h.spec.agent).collect::<Vec<_>>() {
                    self.deliver(
                        now_us,
                        agent,
                        Item::Cancel {
                            agent,
                            event: *event,
                        },
                    );
                }
            }
        }
    }

    /// Marks a stored event as unsupported. Each agent then answers its prepare message with a
    /// conflict.
    pub fn decline(&mut self, event: EventId) {
        if let Some(staged) = self.staged.get_mut(&event) {
            staged.is_unsupported = true;
        }
    }

    /// Runs each due timer once and returns the resulting actions.
    pub fn poll(&mut self, now_us: i64) -> Vec<HostedAction> {
        self.run_due(now_us, true)
    }

    /// Polls during the time-critical period around the target time. Releases the results due by
    /// `now_us`, but defers the expensive bookkeeping to the next [`Self::poll`].
    pub fn poll_around_target(&mut self, now_us: i64) -> Vec<HostedAction> {
        self.releases.release_due(now_us);
        self.run_due(now_us, false)
    }

    fn run_due(&mut self, now_us: i64, does_bookkeeping: bool) -> Vec<HostedAction> {
        let mut answers: BTreeMap<ClusterId, Vec<AgentAnswer>> = BTreeMap::new();
        let mut actions = Vec::new();
        loop {
            let item_us = self.due.next_us();
            let release_us = self.releases.next_us();

            // Handle releases and other items in the order of their times.
            if does_bookkeeping
                && release_us.is_some_and(|release| item_us.is_none_or(|item| release < item))
            {
                let Some((at_us, key)) = self.releases.pop(now_us) else {
                    break;
                };
                actions.extend(self.on_release_due(at_us, key));
                continue;
            }

            let Some(item) = self.due.pop_due(now_us) else {
                break;
            };
            match item {
                Item::Leave {
                    cluster,
                    ready_us,
                    answer,
                } => {
                    answers
                        .entry(cluster)
                        .or_default()
                        .push(answer.waited(now_us.saturating_sub(ready_us)));
                }
                Item::Probe {
                    agent,
                    cluster,
                    seq,
                    work,
                } => self.on_probe(now_us, agent, cluster, seq, work),
                Item::ProbeDone {
                    agent,
                    cluster,
                    seq,
                    received,
                    work,
                } => {
                    self.on_probe_done(now_us, (agent, cluster), seq, received, work);
                }
                Item::Step { step, as_of_us } => {
                    actions.extend(self.run_step(as_of_us.unwrap_or(now_us), step))
                }
                Item::Right {
                    key,
                    cluster,
                    right,
                } => self.on_right(now_us, key, cluster, right),
                Item::Cancel { agent, event } => {
                    // Process earlier releases first, so that the cancellation does not affect
                    // them.
                    while let Some((at_us, key)) = self.releases.pop_released() {
                        actions.extend(self.on_release_due(at_us, key));
                    }
                    self.on_cancel(now_us, agent, event);
                }
                Item::Expire { event } => self.expire(now_us, event),
            }
        }

        for (cluster, answers) in answers {
            actions.push(HostedAction::Reply(HostReply {
                cluster,
                host: self.host,
                answers,
            }));
        }
        actions
    }

    /// Returns the time at which to poll next, in true time.
    pub fn next_wakeup_us(&self) -> Option<i64> {
        self.due
            .next_us()
            .into_iter()
            .chain(self.releases.next_us())
            .min()
    }

    /// Returns the next wake-up time during the period around the target time, in true time. Timers
    /// may be delayed by up to `together_us` so that they coalesce.
    pub fn next_around_target_us(&self, together_us: i64) -> Option<i64> {
        let item_us = self
            .due
            .next_us()
            .map(|due_us| due_us.saturating_add(together_us));
        item_us
            .into_iter()
            .chain(self.releases.next_held_together_us(together_us))
            .min()
    }

    /// Returns whether the host has stored the event, and has not forgotten it yet.
    pub fn is_staged(&self, event: EventId) -> bool {
        self.staged.contains_key(&event)
    }

    /// Returns the number of agents.
    pub fn len(&self) -> usize {
        self.agents.len()
    }

    /// Returns whether the host has no agents.
    pub fn is_empty(&self) -> bool {
        self.agents.is_empty()
    }

    /// Returns the number of pending timers.
    pub fn waiting(&self) -> usize {
        self.due.len().saturating_add(self.releases.len())
    }

    pub fn counters(&self) -> HostedCounters {
        self.counters
    }

    /// Returns the true offset of the agent's clock at `now_us`. For the test harness only.
    pub fn true_offset_us(&self, agent: AgentId, now_us: i64) -> Option<i64> {
        self.agents
            .get(&agent)
            .map(|h| h.read(now_us, self.clock).0.saturating_sub(now_us))
    }

    /// Returns an agent's environment. For the test harness only.
    pub fn agent_env(&self, agent: AgentId) -> Option<&H::AgentEnv> {
        self.agents.get(&agent).map(|h| &h.agent_env)
    }

    fn stage(&mut self, now_us: i64, signed: &SignedEvent) {
        let event: &Event = &signed.event;
        if self.staged.contains_key(&event.id) {
            return;
        }
        if self.staged.len() >= MAX_STAGED {
            let _span = event.id.span().entered();
            debug!(
                limit = MAX_STAGED,
                "event dropped: the host has too many events"
            );
            bump(&mut self.counters.overflow);
            return;
        }

        let staged = Staged {
            at_us: now_us,
            target: event.target,
            forget_at: event.expires().plus_us(EXPIRY_SLACK_US),
            is_action: event.is_action(),
            strategy: event.strategy,
            effects: event.effects,
            weight_milli: event.weight_milli,
            capabilities: event.capabilities,
            classes: event.classes,
            is_unsupported: false,
        };

        self.staged.insert(event.id, staged);
        self.plan(
            self.clock.wall_at(staged.forget_at),
            Item::Expire { event: event.id },
        );
    }

    fn deliver(&mut self, now_us: i64, agent: AgentId, item: Item) {
        let Some(hosted) = self.agents.get_mut(&agent) else {
            return bump(&mut self.counters.foreign);
        };
        if let Some(delay_us) = hosted.agent_env.forward_us(now_us) {
            self.plan(now_us.saturating_add(delay_us), item);
        }
    }

    fn deliver_prepare(&mut self, now_us: i64, prepare: &HostPrepare, entry: &PrepareEntry) {
        let key = SlotKey {
            event: prepare.event,
            agent: entry.agent,
            slot: entry.slot,
        };
        if self.is_for_program(key) {
            return self.prepare_program(now_us, key, prepare.cluster);
        }

        let hold_us = self.hold_us(prepare.event, entry.agent, entry.target);
        let Some(hosted) = self.agents.get_mut(&entry.agent) else {
            return bump(&mut self.counters.foreign);
        };
        let Some(delay_us) = hosted.agent_env.forward_us(now_us) else {
            return;
        };

        let step = Step::Prepare {
            key,
            cluster: prepare.cluster,
            target: entry.target,
            start: entry.start,
        };
        self.plan_step(now_us.saturating_add(delay_us), hold_us, step);
    }

    /// Returns the agent's release time in true time, or `i64::MIN` if the event does not use the
    /// hold strategy.
    fn hold_us(&self, event: EventId, agent: AgentId, target: LocalTimeUs) -> i64 {
        let holds = self
            .staged
            .get(&event)
            .is_some_and(|staged| staged.strategy == Strategy::Hold);
        match self.agents.get(&agent) {
            Some(hosted) if holds => hosted.true_time_of(target, self.clock),
            _ => i64::MIN,
        }
    }

    /// Schedules a step for `at_us`. If the environment is `PREDICTABLE`, the step may run later in
    /// a batch, but it is processed as if the time were `at_us`.
    fn plan_step(&mut self, at_us: i64, hold_us: i64, step: Step) {
        let round_us = if H::PREDICTABLE {
            round_us(self.host, at_us, hold_us)
        } else {
            None
        };
        self.plan(
            round_us.unwrap_or(at_us),
            Item::Step {
                step,
                as_of_us: round_us.map(|_| at_us),
            },
        );
    }

    fn run_step(&mut self, now_us: i64, step: Step) -> Option<HostedAction> {
        match step {
            Step::Prepare {
                key,
                cluster,
                target,
                start,
            } => self.on_prepare(now_us, key, cluster, (target, start)),
            Step::Start { key } => {
                self.start(now_us, key);
                None
            }
            Step::WorkDone { key } => self.on_work_done(now_us, key),
        }
    }

    fn deliver_probe(&mut self, now_us: i64, agent: AgentId, probe: &Probe) {
        let cluster = probe.cluster;
        let seq = probe.seq;
        let work = probe.work;
        if !H::PREDICTABLE {
            return self.deliver(
                now_us,
                agent,
                Item::Probe {
                    agent,
                    cluster,
                    seq,
                    work,
                },
            );
        }
        let Some(hosted) = self.agents.get_mut(&agent) else {
            return bump(&mut self.counters.foreign);
        };
        if let Some(delay_us) = hosted.agent_env.forward_us(now_us) {
            self.on_probe(now_us.saturating_add(delay_us), agent, cluster, seq, work);
        }
    }

    fn answer(
        &mut self,
        now_us: i64,
        cluster: ClusterId,
        (agent, slot): (AgentId, AgentId),
        body: AnswerBody,
    ) {
        if let Some(delay_us) = self
            .agents
            .get_mut(&agent)
            .and_then(|h| h.agent_env.return_us(now_us))
        {
            let ready_us = now_us.saturating_add(delay_us);
            let together = H::PREDICTABLE && matches!(body, AnswerBody::Probe { .. });
            let leaves_us = if together {
                next_multiple(ready_us, PROBE_BATCH_US)
            } else {
                ready_us
            };
            self.plan(
                leaves_us,
                Item::Leave {
                    cluster,
                    ready_us,
                    answer: AgentAnswer { agent, slot, body },
                },
            );
        }
    }

    fn plan(&mut self, due_us: i64, item: Item) {
        if !self.due.push(due_us, item) {
            bump(&mut self.counters.overflow);
        }
    }

    fn hold(&mut self, due_us: i64, key: SlotKey) {
        if self.releases.len() >= MAX_DUE {
            return bump(&mut self.counters.overflow);
        }
        self.releases.hold(due_us, key);
    }

    /// Handles a probe. The host itself performs the clock exchange, so this also works for a
    /// frozen agent. However, a frozen agent runs no calibration work.
    fn on_probe(&mut self, now_us: i64, agent: AgentId, cluster: ClusterId, seq: u32, work: bool) {
        let Some(hosted) = self.agents.get_mut(&agent) else {
            return;
        };
        let received = hosted.read(now_us, self.clock);
        let work = work && !hosted.frozen;
        let Some(work_us) = (if work {
            hosted.agent_env.work_us(now_us, 1.0)
        } else {
            Some(0)
        }) else {
            return;
        };
        let done_us = now_us.saturating_add(work_us);
        if H::PREDICTABLE {
            return self.on_probe_done(done_us, (agent, cluster), seq, received, work);
        }
        self.plan(
            done_us,
            Item::ProbeDone {
                agent,
                cluster,
                seq,
                received,
                work,
            },
        );
    }

    fn on_probe_done(
        &mut self,
        now_us: i64,
        (agent, cluster): (AgentId, ClusterId),
        seq: u32,
        received: LocalTimeUs,
        work: bool,
    ) {
        let Some(hosted) = self.agents.get_mut(&agent) else {
            return;
        };

        let answered = hosted.read(now_us, self.clock);
        // Like all of the agent's timestamps, the duration is measured on the agent's clock.
        let work_us = if work {
            u32::try_from(answered.since_us(received)).ok()
        } else {
            None
        };

        // The cluster lead uses this report to check its own clock.
        let mesh_now = self
            .clock
            .offset_us
            .map(|offset_us| now_us.saturating_add(offset_us));
        let by_mesh_time = mesh_now.map(|us| ClockReport::MeshTime {
            offset_us: answered.0.saturating_sub(us),
        });
        let host_clock = hosted
            .agent_env
            .host_clock(now_us)
            .map(ClockReport::TimeService)
            .or(by_mesh_time);

        let body = AnswerBody::Probe {
            seq,
            received,
            answered,
            work_us,
            host_clock,
            waited_us: 0,
        };
        self.answer(now_us, cluster, (agent, agent), body);
    }
}

fn bump(field: &mut u64) {
    *field = field.saturating_add(1);
}
