//! Routes messages, requests and timers to this node's orchestrator, coordinator, cluster lead and
//! host.
//!
//! [`Router::on_input`] handles what other threads send, and [`Router::work`] runs the timers.
//! Messages from peers and from the node itself both pass through [`Router::accept`]. The host's
//! timers need the most precision, so the router polls the host between its other steps.

use mesh30k_arrival_core::event::{DownMessage, HostMessage, UpMessage};
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{ClusterId, NodeId, Scope, SectorId};
use mesh30k_membership_core::lead::Tenure;

use super::bundle::ITEMS_MAX;
use super::context::Context;
use super::coordinator::Coordinator;
use super::host::Host;
use super::lead::{Lead, REPORTS_MAX};
use super::orchestrator::Orchestrator;
use super::refusal::Refusal;
use super::span::peer_span;
use super::thread::Input;
use super::view::Now;
use super::warm_up::WarmUp;
use super::wire::{AnswerCount, Bundled, ClusterLeadTimes, Message};

/// Interval for reloading the roster, leases and coordinators.
pub(super) const REFRESH_US: i64 = 500_000;
/// Interval for publishing shared state. The next constant is the shorter interval used during
/// warm-up.
const PUBLISH_US: i64 = 2_000_000;
const PUBLISH_FORMING_US: i64 = 500_000;

/// Owns all event roles of a node and their shared context. Runs on a single thread.
pub(super) struct Router {
    context: Context,
    orchestrator: Orchestrator,
    coordinator: Coordinator,
    lead: Lead,
    host: Host,
    next_refresh_us: i64,
    next_publish_us: i64,
}

impl Router {
    pub(super) fn new(context: Context, host: Host) -> Self {
        let mut router = Self {
            orchestrator: Orchestrator::new(context.rules.planning_params(None)),
            coordinator: Coordinator::default(),
            lead: Lead::default(),
            host,
            context,
            next_refresh_us: i64::MIN,
            next_publish_us: i64::MIN,
        };
        router.refresh();
        router
    }

    /// Handles one input from another thread.
    pub(super) fn on_input(&mut self, input: Input) {
        self.lead.follow_clock(&self.context);

        match input {
            Input::Frame {
                from,
                arrived_us,
                frame,
                permit,
            } => {
                self.on_frame(from, arrived_us, &frame);
                drop(permit);
            }
            Input::OrchestratorRequest(request) => {
                self.refresh();
                self.orchestrator.watch_all(&mut self.context);
                // The set of subscribed sectors may have grown. Publish the warm-up state soon so
                // that readers do not see stale progress.
                self.next_publish_us = self.context.clock.now().wall_us;
                self.deliver_local();
                self.orchestrator.enqueue(&mut self.context, request);
            }
            Input::Cancel { event, answer } => {
                let _ = answer.send(self.orchestrator.cancel(&mut self.context, event));
            }
            Input::Subscriber(input) => self.host.on_subscriber(&self.context, input),
            Input::Nudge => self.refresh(),
            Input::Stop => {}
        }

        self.deliver_local();
        self.host.poll(&mut self.context);
    }

    /// Returns whether a quiet period is due. During this short period around the target time, the
    /// thread only releases agents' results.
    pub(super) fn is_quiet_due(&self) -> bool {
        self.host.is_quiet_due(self.context.clock.now().wall_us)
    }

    /// Runs all due timers. During a quiet period, other work waits until the results are released.
    pub(super) fn work(&mut self) {
        self.host.release_around_target(&mut self.context);
        self.lead.follow_clock(&self.context);
        self.host.poll(&mut self.context);

        let now_us = self.context.clock.now().wall_us;
        let was_clock_set_back = self.next_refresh_us.saturating_sub(now_us) > REFRESH_US;
        if was_clock_set_back {
            self.next_publish_us = now_us;
        }
        if was_clock_set_back || now_us >= self.next_refresh_us {
            self.refresh();
        }

        self.poll_leads();
        self.poll_parents();
        self.deliver_local();
        self.orchestrator.answer_waiting(&mut self.context);
        self.host.poll(&mut self.context);
    }

    /// Polls the clusters that this node leads. Between clusters, it also runs the hosted agents'
    /// timers, which need the most precision.
    fn poll_leads(&mut self) {
        for cluster in self.lead.clusters() {
            if self.lead.poll(&mut self.context, cluster) {
                self.deliver_local();
                self.host.poll(&mut self.context);
            }
        }
        self.lead.send_planned(&mut self.context);
    }

    /// Polls the coordinator and orchestrator roles.
    fn poll_parents(&mut self) {
        for sector in self.coordinator.sectors() {
            if self.coordinator.poll(&mut self.context, sector) {
                self.host.poll(&mut self.context);
            }
        }
        self.orchestrator.poll(&mut self.context);
    }

    /// Returns whether a stop was requested.
    pub(super) fn is_stopped(&self) -> bool {
        self.context.shared.is_stopped()
    }

    /// Returns the time until the next timer, in microseconds.
    pub(super) fn idle_us(&mut self) -> i64 {
        if self.context.transport.has_local() {
            return 0;
        }

        let now = self.context.clock.now();
        let mesh = [
            self.lead.next_wakeup(),
            self.coordinator.next_wakeup(),
            self.orchestrator.next_wakeup(),
        ];
        let mesh_us = mesh.into_iter().flatten().map(|at| now.wall_at(at));
        let wall_us = [
            Some(self.next_refresh_us),
            self.host.next_wakeup_us(&self.context),
            self.orchestrator.next_answer_us(),
        ];

        let next_us = mesh_us
            .chain(wall_us.into_iter().flatten())
            .min()
            .unwrap_or(now.wall_us);
        next_us.saturating_sub(now.wall_us).max(0)
    }

    /// Reloads external state: rules, freezes, roster, leases and coordinators.
    fn refresh(&mut self) {
        let context = &mut self.context;
        let now = context.clock.now();
        self.next_refresh_us = now.wall_us.saturating_add(REFRESH_US);

        if context.refresh_rules() {
            self.host.on_rules(context);
            self.orchestrator.on_rules(context);
            self.coordinator.on_rules(context);
            self.lead.on_rules(context, &now);
        }

        let roster_changed = context.refresh_topology();
        if roster_changed {
            self.orchestrator.on_roster_changed();
            self.host.on_roster_changed(context, &now);
        }
        let added = self.lead.refresh(context, &now, roster_changed);
        self.coordinator.refresh(context, &now);

        let freezes_changed = context.refresh_freezes();
        if context.refresh_quarantine() || freezes_changed || roster_changed || added {
            self.host.apply_freezes(context, &now);
            self.lead.apply_freezes(context, &now);
        }

        self.orchestrator.watch(context, &now);
        if now.wall_us >= self.next_publish_us || freezes_changed {
            self.publish(&now);
        }
    }

    /// Publishes the warm-up state, the hosted agents' measurements and the metrics.
    fn publish(&mut self, now: &Now) {
        let (led, led_warm) = self.lead.measured_agents();
        let mesh = self.orchestrator.warm_up(&self.context, now);
        let before = self.context.shared.warm();
        let own_locked = self.lead.locked_agents();
        // A subscribed sector's count may include this node's own clusters.
        let locked = mesh
            .locked
            .max(u32::try_from(own_locked.len()).unwrap_or(u32::MAX));
        let warm = WarmUp {
            led,
            led_warm,
            locked,
            ..mesh
        }
        .after(&before);

        if (locked > 0) != (before.locked > 0) {
            self.context.view.log_calibration_lock(locked, &own_locked);
        }

        let every_us = if warm.is_formed() {
            PUBLISH_US
        } else {
            PUBLISH_FORMING_US
        };
        self.next_publish_us = now.wall_us.saturating_add(every_us);

        let shared = &self.context.shared;
        shared.set_warm(warm);
        shared.metrics.locked_agents.set(locked.into());
        self.host.publish(shared);
        let count = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        shared
            .metrics
            .set_leads("lead", count(self.lead.held().count()));
        shared
            .metrics
            .set_leads("coordinator", count(self.coordinator.sectors().len()));

        let faults = self.lead.faults().chain(self.coordinator.faults());
        shared.set_faults(
            faults
                .chain(self.orchestrator.faults())
                .chain(self.host.faults()),
        );
    }

    /// Handles a frame received from `from` at `arrived_us` (wall clock).
    fn on_frame(&mut self, from: NodeId, arrived_us: i64, frame: &[u8]) {
        let arrived = self.context.clock.at(arrived_us);
        let outcome = self.context.open(from, &arrived, frame);
        let _span = outcome
            .as_ref()
            .ok()
            .map(|opened| opened.message.span().entered());
        let _peer = peer_span(from).entered();

        let outcome =
            outcome.and_then(|opened| self.accept(from, opened.message, opened.signer, &arrived));
        if let Err(refusal) = outcome {
            self.context.refuse(from, &refusal);
        }
    }

    /// Delivers the messages that this node sent to itself, in order.
    fn deliver_local(&mut self) {
        while let Some(message) = self.context.transport.next_local() {
            let _span = message.span().entered();
            let me = self.context.me;
            let now = self.context.clock.now();
            if let Err(refusal) = self.accept(me, message, None, &now) {
                self.context.refuse(me, &refusal);
            }
        }
    }

    /// Dispatches a message to its role, which authorises the sender. `now` is the receive time.
    fn accept(
        &mut self,
        from: NodeId,
        message: Message,
        signer: Option<PublicKey>,
        now: &Now,
    ) -> Result<(), Refusal> {
        match message {
            Message::Down { child, message } => self.accept_down(from, child, &message, now),
            Message::Up {
                tenure,
                message,
                answers,
            } => {
                self.context.check_signer(from, signer)?;
                self.accept_up(from, tenure, message, &answers, now)
            }
            Message::Host {
                cluster,
                tenure,
                message,
            } => self
                .host
                .on_message(&mut self.context, now, from, (cluster, tenure), &message),
            Message::Reply { reply, said } => {
                self.lead
                    .on_reply(&mut self.context, now, from, &reply, &said)
            }
            // Enforce the batch limits that a correct sender observes, because handling one item
            // may scan all events or agents of a role.
            Message::Bundle { items } if items.len() > ITEMS_MAX => Err(Refusal::Oversized {
                items: items.len(),
                limit: ITEMS_MAX,
            }),
            Message::LeadTimes { reports } if reports.len() > REPORTS_MAX => {
                Err(Refusal::Oversized {
                    items: reports.len(),
                    limit: REPORTS_MAX,
                })
            }
            Message::Bundle { items } => {
                self.accept_bundle(from, items, now);
                Ok(())
            }
            Message::Watch {
                sector,
                wants_report,
            } => {
                self.follow_election(sector);
                self.coordinator
                    .on_watch(&mut self.context, now, from, sector, wants_report)
            }
            Message::LeadTimes { reports } => self.accept_lead_times(from, reports, now),
            Message::Direct(order) => self.host.on_direct(&mut self.context, now, from, *order),
        }
    }

    fn accept_down(
        &mut self,
        from: NodeId,
        child: Scope,
        message: &DownMessage,
        now: &Now,
    ) -> Result<(), Refusal> {
        match child {
            Scope::Sector(sector) => {
                self.follow_election(sector);
                self.coordinator
                    .on_down(&mut self.context, now, from, sector, message)?;
            }
            Scope::Cluster(cluster) => {
                self.follow_lease(cluster, now);
                self.lead
                    .on_down(&mut self.context, now, from, cluster, message)?;
            }
            Scope::Global | Scope::Agent(_) => return Err(Refusal::NotHere { scope: child }),
        }

        // The node keeps the target times of the events that pass through it.
        match message {
            DownMessage::Prepare(prepare) => {
                self.context.shared.expect(
                    prepare.event.event.id,
                    prepare.event.event.target,
                    now.mesh,
                );
            }
            DownMessage::Cancel(event) | DownMessage::BelowMinimum(event) => {
                self.context.shared.forget(*event)
            }
        }
        Ok(())
    }

    fn accept_up(
        &mut self,
        from: NodeId,
        tenure: Option<Tenure>,
        message: UpMessage,
        answers: &[AnswerCount],
        now: &Now,
    ) -> Result<(), Refusal> {
        match message.child() {
            Scope::Cluster(cluster) => {
                self.follow_election(cluster.sector);
                self.coordinator.on_up(
                    &mut self.context,
                    now,
                    from,
                    (cluster, tenure),
                    message,
                    answers,
                )
            }
            Scope::Sector(sector) => {
                self.orchestrator
                    .on_up(&mut self.context, now, from, sector, message, answers)
            }
            scope @ (Scope::Global | Scope::Agent(_)) => Err(Refusal::NoRight { scope }),
        }
    }

    /// Processes every report independently, then returns the first refusal, if any.
    fn accept_lead_times(
        &mut self,
        from: NodeId,
        reports: Vec<ClusterLeadTimes>,
        now: &Now,
    ) -> Result<(), Refusal> {
        let results = reports
            .into_iter()
            .map(|ClusterLeadTimes { tenure, report }| {
                self.accept_up(from, Some(tenure), UpMessage::LeadTimes(report), &[], now)
            });
        results.fold(Ok(()), Result::and)
    }

    /// Processes each item of a batch independently. A refused item does not affect the others.
    fn accept_bundle(&mut self, from: NodeId, items: Vec<Bundled>, now: &Now) {
        for item in items {
            let context = &mut self.context;
            let outcome = match item {
                Bundled::Probe { tenure, probe } => {
                    let right = (probe.cluster, tenure);
                    self.host
                        .on_message(context, now, from, right, &HostMessage::Probe(probe))
                }
                Bundled::Answers(reply) => self.lead.on_reply(context, now, from, &reply, &[]),
                Bundled::DirectAnswers(reply) => self
                    .orchestrator
                    .on_direct_reply(context, now, from, &reply),
                Bundled::Estimates {
                    cluster,
                    tenure,
                    estimates,
                } => self
                    .host
                    .on_estimates(context, now, from, (cluster, tenure), &estimates),
            };

            if let Err(refusal) = outcome {
                self.context.refuse(from, &refusal);
            }
        }
    }

    /// Refreshes the roles immediately if this node has just been elected coordinator. Peers may
    /// learn of the election before the next periodic refresh, and their messages would otherwise
    /// be dropped.
    fn follow_election(&mut self, sector: SectorId) {
        let context = &self.context;
        if !self.coordinator.coordinates(sector)
            && context.view.coordinator(sector) == Some(context.me)
        {
            self.refresh();
        }
    }

    /// Refreshes immediately if this node has just acquired the cluster's lease. See
    /// [`Self::follow_election`].
    fn follow_lease(&mut self, cluster: ClusterId, now: &Now) {
        let context = &self.context;
        if !self.lead.leads(cluster)
            && context
                .view
                .lead(cluster, now.mesh)
                .is_some_and(|(lead, _)| lead == context.me)
        {
            self.refresh();
        }
    }
}
