//! The host role: runs this node's agents, releases their results at the target time T, and sends
//! their answers to their cluster leads.

mod actions;
mod direct;
mod latencies;
mod lead_claims;
mod pace;
mod quiet;

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use mesh30k_api::harness::{Fault, PauseRow};
use mesh30k_arrival_core::event::{
    AnswerBody, EventId, HostMessage, HostReply, MissReason, Strategy,
};
use mesh30k_arrival_core::hosted::{Emulation, HostedAction, HostedAgent, HostedAgents};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AgentId, Capabilities, ClusterId, Hash, NodeId, Scope};
use mesh30k_membership_core::lead::Tenure;
use mesh30k_types::time::TimeUs;
use tracing::debug;

use self::actions::Actions;
pub(super) use self::actions::SubscriberInput;
use self::latencies::AgentLatencies;
use self::lead_claims::LeadClaims;
use self::pace::WakePolicy;
use self::quiet::{QuietPeriod, QuietSchedule};
use super::bundle::Bundles;
use super::context::Context;
use super::fifo_cache::{EVENTS_MAX, FifoCache};
use super::question::{AgentFacts, Question};
use super::refusal::Refusal;
use super::shared::Shared;
use super::view::{Now, Rules};
use super::wire::{AnswerGroup, Bundled, Estimate, EventAnswers, Message};

/// The host's record of a received event.
#[derive(Clone, Copy)]
struct StagedEvent {
    target: TimeUs,
    question: Option<Question>,
    weightless: bool,
    /// Only actions count towards an agent's reliability and the timing metrics.
    is_action: bool,
}

pub(super) struct Host {
    agents: HostedAgents<Emulation>,
    /// The ledger records of the hosted agents.
    list: BTreeMap<AgentId, HostedAgent>,
    frozen: BTreeSet<AgentId>,
    latencies: AgentLatencies,
    quiet: QuietSchedule,
    actions: Actions,
    staged: FifoCache<EventId, StagedEvent>,
    claims: LeadClaims,
    /// The context hash that the hosted agents report.
    context_hash: Hash,
}

impl Host {
    pub(super) fn new(context: &Context, agents: HostedAgents<Emulation>) -> Self {
        Self {
            agents,
            list: BTreeMap::new(),
            frozen: BTreeSet::new(),
            latencies: AgentLatencies::default(),
            quiet: QuietSchedule::new(context.me.0),
            actions: Actions::new(),
            staged: FifoCache::new(EVENTS_MAX),
            claims: LeadClaims::default(),
            context_hash: context_hash(&context.chain, &context.rules),
        }
    }

    pub(super) fn on_rules(&mut self, context: &Context) {
        self.context_hash = context_hash(&context.chain, &context.rules);
    }

    /// Handles a roster change: adds and removes hosted agents to match the ledger.
    pub(super) fn on_roster_changed(&mut self, context: &Context, now: &Now) {
        let hosted = context
            .topology
            .roster()
            .hosted_by(context.me)
            .map(|agent| {
                let spec = HostedAgent {
                    agent: agent.id,
                    class: agent.class,
                    capabilities: agent.capabilities.0,
                    cluster: agent.cluster,
                };
                (agent.id, spec)
            });
        let wanted: BTreeMap<AgentId, HostedAgent> = hosted.collect();

        for gone in self
            .list
            .keys()
            .filter(|agent| !wanted.contains_key(*agent))
        {
            self.agents.remove(*gone);
        }
        for spec in wanted.values() {
            self.agents.add(now.wall_us, *spec);
        }

        self.latencies.retain(wanted.keys().copied());
        context
            .shared
            .metrics
            .agents
            .set(i64::try_from(wanted.len()).unwrap_or(i64::MAX));
        self.list = wanted;
    }

    /// Pauses and resumes agents according to the active freezes and the safety policy.
    pub(super) fn apply_freezes(&mut self, context: &Context, now: &Now) {
        let freezes = &context.freezes;
        self.frozen = self
            .list
            .values()
            .filter(|a| {
                freezes.is_stopped(a.agent, Capabilities(a.capabilities), a.cluster, now.mesh)
            })
            .map(|a| a.agent)
            .collect();

        self.stop_actions(context, now);
        let change = self
            .agents
            .set_frozen(|agent, _| self.frozen.contains(&agent));

        if let Some((order, _)) = context.freezes.last_command
            && (change.paused > 0 || change.resumed > 0)
        {
            let paused = change.total_paused as u64;
            let in_scope = paused.max(change.resumed as u64);
            let paused_at_us = context.clock.now().wall_us;
            context.shared.harness.note_pause(PauseRow {
                freeze: order,
                in_scope,
                paused,
                paused_at_us,
            });
        }
    }

    /// Runs the due timers of hosted agents and attached programs.
    pub(super) fn poll(&mut self, context: &mut Context) {
        self.poll_actions(context);
        let now_us = context.clock.now().wall_us;
        if self.agents.next_wakeup_us().is_some_and(|at| at <= now_us) {
            let actions = self.agents.poll(now_us);
            self.act(context, actions);
        }
    }

    /// Returns the time of the next timer (wall clock).
    pub(super) fn next_wakeup_us(&self, context: &Context) -> Option<i64> {
        [
            self.agents.next_wakeup_us(),
            self.quiet.next_us(),
            self.actions.next_wakeup_us(context),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Returns whether a quiet period is due. During this short period around the target time, the
    /// thread only releases agents' results.
    pub(super) fn is_quiet_due(&self, now_us: i64) -> bool {
        self.quiet.next_us().is_some_and(|at| at <= now_us)
    }

    /// Runs a quiet period around the target time. The host releases agents' results, but sends
    /// their replies only afterwards.
    ///
    /// Blocks until the period ends. Returns immediately if no quiet period is due.
    pub(super) fn release_around_target(&mut self, context: &mut Context) {
        let entered_us = context.clock.now().wall_us;
        let Some(QuietPeriod {
            due_us,
            released_us,
            end_us,
        }) = self.quiet.enter(entered_us)
        else {
            return;
        };

        let length = time_between(entered_us, end_us);
        let mut due_us = due_us;
        let mut waiting = Vec::new();

        // The period has two phases. Nearly all results are released in the first. The second has
        // a different length on each node, so that the nodes of one machine do not resume at once.
        for (end_us, mut pace) in [
            (released_us, WakePolicy::Uncontended),
            (end_us, WakePolicy::Late),
        ] {
            loop {
                let now_us = context.clock.now().wall_us;
                waiting.extend(self.agents.poll_around_target(now_us));
                self.poll_actions(context);

                let clock_was_set_back = now_us < entered_us;
                if now_us >= end_us || clock_was_set_back {
                    break;
                }

                pace = pace.woken(due_us, now_us);
                let next_us = self
                    .agents
                    .next_around_target_us(pace.together_us())
                    .unwrap_or(end_us);
                due_us = next_us
                    .max(now_us.saturating_add(pace.apart_us()))
                    .min(end_us);
                if let Some(program_us) = self.actions.next_wakeup_us(context) {
                    due_us = due_us.min(program_us);
                }
                thread::sleep(time_between(context.clock.now().wall_us, due_us).min(length));
            }
        }

        self.act(context, waiting);
    }

    fn act(&mut self, context: &mut Context, actions: Vec<HostedAction>) {
        let mut bundles = Bundles::default();
        for action in actions {
            match action {
                HostedAction::Reply(reply) => self.send_reply(context, reply, &mut bundles),
                HostedAction::Record(record) => {
                    let target_us = context.clock.now().wall_at(record.target);
                    let is_action = self
                        .staged
                        .get(&record.event)
                        .is_some_and(|staged| staged.is_action);
                    if let Some(released_us) = record.released_us
                        && is_action
                    {
                        context
                            .shared
                            .metrics
                            .observe_release(released_us.saturating_sub(target_us));
                    }
                    context.shared.participation().on_record(&record, target_us);
                    context.shared.harness.note_record(record);
                }
            }
        }

        for (to, items) in bundles.take_frames() {
            context.transport.send(to, Message::Bundle { items });
        }
    }

    /// Handles a message from a cluster lead, after checking that its lease (`tenure`) is valid.
    pub(super) fn on_message(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        (cluster, tenure): (ClusterId, Tenure),
        message: &HostMessage,
    ) -> Result<(), Refusal> {
        context.check_lead(from, cluster, tenure, now)?;

        // The lease covers one cluster, so the message may name only that cluster and its agents.
        match message {
            HostMessage::Stage(signed) => context.check_event(signed, now)?,
            HostMessage::Prepare(prepare) => {
                check_cluster(prepare.cluster, cluster)?;
                context.check_agents(cluster, prepare.entries.iter().map(|entry| entry.agent))?;
            }
            HostMessage::Probe(probe) => {
                check_cluster(probe.cluster, cluster)?;
                context.check_agents(cluster, probe.agents.iter().copied())?;
            }
            HostMessage::Cancel { cluster: named, .. } => check_cluster(*named, cluster)?,
            HostMessage::Rights(rights) => {
                check_cluster(rights.cluster, cluster)?;
                context.check_agents(cluster, rights.orders.iter().map(|order| order.agent))?;
            }
        }

        self.claims.note(now.wall_us, cluster, from, tenure);
        self.apply(context, now, message);
        self.poll(context);
        Ok(())
    }

    /// Passes an authorised message to the agents.
    fn apply(&mut self, context: &Context, now: &Now, message: &HostMessage) {
        self.record_message(context, now, message);

        self.agents
            .set_mesh_offset_us(now.mesh.since_us(TimeUs(now.wall_us)));
        self.agents.on_message(now.wall_us, message);
        self.notify_programs(context, now, message);

        if let HostMessage::Stage(signed) = message
            && Question::of(&signed.event) == Some(Question::Unknown)
        {
            self.agents.decline(signed.event.id);
        }
    }

    /// Updates the host's own records from a message addressed to its agents.
    fn record_message(&mut self, context: &Context, now: &Now, message: &HostMessage) {
        if let HostMessage::Cancel { event, .. } = message {
            context.shared.forget(*event);
        }

        if let HostMessage::Stage(signed) = message
            && !self.agents.is_staged(signed.event.id)
        {
            let event = &signed.event;
            context.shared.expect(event.id, event.target, now.mesh);
            if event.is_action() {
                context
                    .shared
                    .participation()
                    .on_announced(event.id, event.target, now.mesh);
            }

            let question = Question::of(event);
            if event.strategy == Strategy::Hold {
                self.quiet.expect(now.wall_at(event.target));
            }
            let staged = StagedEvent {
                target: event.target,
                question,
                weightless: event.weight_milli == 0,
                is_action: event.is_action(),
            };
            self.staged.insert_first(event.id, staged);
        }

        // For tests, record how far each agent's target time is from the true one.
        let harness = &context.shared.harness;
        if let HostMessage::Prepare(prepare) = message
            && harness.is_enabled()
            && let Some(staged) = self.staged.get(&prepare.event)
        {
            let target_us = staged.target.0;
            for entry in &prepare.entries {
                if let Some(offset_us) = self.agents.true_offset_us(entry.agent, target_us) {
                    let error_us = entry
                        .target
                        .0
                        .saturating_sub(target_us.saturating_add(offset_us));
                    harness.note_target(prepare.event, entry.slot, entry.agent, error_us);
                }
            }
        }
    }

    /// Handles a cluster lead's latency estimates for this node's agents.
    pub(super) fn on_estimates(
        &mut self,
        context: &Context,
        now: &Now,
        from: NodeId,
        (cluster, tenure): (ClusterId, Tenure),
        estimates: &[Estimate],
    ) -> Result<(), Refusal> {
        context.check_lead(from, cluster, tenure, now)?;
        context.check_agents(cluster, estimates.iter().map(|estimate| estimate.agent))?;
        for estimate in estimates {
            self.latencies.on_estimate(estimate);
        }
        Ok(())
    }

    /// Returns the holder of the cluster's newest known lease. The lease may come from the lease
    /// table or from an incoming message.
    fn lead_of(&self, context: &Context, cluster: ClusterId) -> Option<NodeId> {
        let listed = context.view.lead(cluster, context.clock.now().mesh);
        self.claims.lead(cluster, listed)
    }

    /// Sends a reply immediately if it answers a question. Otherwise batches the reply with other
    /// items for the same cluster lead.
    fn send_reply(&mut self, context: &mut Context, reply: HostReply, bundles: &mut Bundles) {
        self.copy_to_orchestrators(&reply, bundles);
        let said = self.collect_answers(&context.shared, &reply);
        match self.lead_of(context, reply.cluster) {
            Some(lead) if said.is_empty() => bundles.push(lead, Bundled::Answers(reply)),
            Some(lead) => context.transport.send(lead, Message::Reply { reply, said }),
            None => {
                debug!(cluster = %reply.cluster, "answers not sent: the cluster has no lead");
                context.shared.count("no_lead");
            }
        }
    }

    /// Computes the agents' answers to event questions. Also records their processing times and
    /// whether they were late.
    fn collect_answers(&mut self, shared: &Shared, reply: &HostReply) -> Vec<EventAnswers> {
        let mut answers: BTreeMap<EventId, BTreeMap<String, Vec<AgentId>>> = BTreeMap::new();
        for answer in &reply.answers {
            let staged = answer
                .body
                .event()
                .and_then(|event| self.staged.get(&event));
            self.latencies
                .on_answer(answer, staged.is_some_and(|staged| staged.weightless));

            // A program's outcome is recorded when its action ends.
            if let AnswerBody::Released {
                late,
                is_running: false,
                ..
            } = answer.body
                && answer.agent == answer.slot
                && staged.is_some_and(|staged| staged.is_action)
            {
                shared.note_outcome(answer.agent, !late);
            }

            if let AnswerBody::Released { event, .. } = answer.body
                && let Some(question) = staged.and_then(|staged| staged.question)
                && let Some(spec) = self.list.get(&answer.agent)
            {
                let frozen = self.frozen.contains(&answer.agent);
                let vacant = spec.is_attached()
                    && !shared
                        .programs
                        .get()
                        .is_some_and(|all| all.is_connected(spec.agent));
                let context =
                    shared
                        .harness
                        .distort(spec.agent, Fault::WrongContext, self.context_hash);

                let question = match question {
                    Question::Digest(truth) => Question::Digest(shared.harness.distort(
                        spec.agent,
                        Fault::WrongOutput,
                        truth,
                    )),
                    other => other,
                };

                let facts = AgentFacts {
                    context,
                    class: spec.class,
                    frozen,
                    vacant,
                };
                if let Some(text) = question.answer(&facts) {
                    answers
                        .entry(event)
                        .or_default()
                        .entry(text)
                        .or_default()
                        .push(answer.slot);
                }
            }
        }

        answers
            .into_iter()
            .map(|(event, groups)| EventAnswers {
                event,
                groups: groups
                    .into_iter()
                    .map(|(answer, slots)| AnswerGroup { answer, slots })
                    .collect(),
            })
            .collect()
    }

    /// Publishes the agents' metrics for the heartbeat.
    pub(super) fn publish(&mut self, shared: &Shared) {
        let latencies = self.latencies.impedances().into_iter();
        let agents = latencies
            .map(|(agent, impedance)| {
                (
                    agent,
                    (
                        impedance,
                        self.latencies.drift_ppm(agent),
                        self.frozen.contains(&agent),
                    ),
                )
            })
            .collect();
        shared.set_measured(self.context_hash, agents);
    }

    /// Returns the fault counters of the hosted agents, by kind.
    pub(super) fn faults(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        self.agents.counters().rows().into_iter()
    }
}

/// Refuses a message that names a cluster other than the `leased` one.
fn check_cluster(named: ClusterId, leased: ClusterId) -> Result<(), Refusal> {
    if named != leased {
        return Err(Refusal::NoRight {
            scope: Scope::Cluster(named),
        });
    }
    Ok(())
}

/// Returns why an agent may neither act nor answer.
fn stop_reason(
    context: &Context,
    frozen: &BTreeSet<AgentId>,
    agent: AgentId,
) -> Option<MissReason> {
    if frozen.contains(&agent) {
        return Some(MissReason::Frozen);
    }
    context
        .quarantined
        .contains(&agent)
        .then_some(MissReason::Quarantined)
}

fn time_between(from_us: i64, to_us: i64) -> Duration {
    Duration::from_micros(to_us.saturating_sub(from_us).max(0).cast_unsigned())
}

/// Computes an agent's context hash from the chain and the current rules. Two hosts get the same
/// hash if they have applied the same governance decisions. It leaves out canaries, so that sectors
/// do not conflict while one runs.
pub(super) fn context_hash(chain: &ChainContext, rules: &Rules) -> Hash {
    let params = [
        rules.params.arm_probability.to_le_bytes(),
        rules.params.hold_margin_us.to_le_bytes(),
    ]
    .concat();
    Hash::derive(
        "mesh30k agent context v1",
        &[&encode(chain), &encode(&rules.operators), &params],
    )
}
