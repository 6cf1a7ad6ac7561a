//! Delivery of an event to attached agents.
//!
//! An attached agent's clock is its host's mesh time, and its host decides when the program prepares. The cluster lead
//! therefore needs no measurements. It sends the prepare message at once, even to a host that looks down, and repeats
//! an action until the target time.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{ClusterId, NodeId};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};

use super::super::id::EventId;
use super::super::message::{HostMessage, HostPrepare, PrepareEntry};
use super::super::outcome::Stage;
use super::super::resend::{LATE_ENROLMENT_US, ResendTimer};
use super::dispatch::SlotDispatch;
use super::run::EventRun;
use super::{LeadAction, LeadMachine};

impl EventRun {
    /// Maps each host with unfinished attached agents to whether all of them have confirmed the last message.
    fn open_hosts(&self) -> BTreeMap<NodeId, bool> {
        let mut hosts = BTreeMap::new();
        for dispatch in self.agents.values().filter(|dispatch| dispatch.is_open_program()) {
            let is_confirmed = dispatch.primary.stage >= Stage::Received && !self.cancelled;
            *hosts.entry(dispatch.host).or_insert(true) &= is_confirmed;
        }
        hosts
    }

    pub(super) fn next_resend(&self) -> Option<MeshTimeUs> {
        let due = |(host, is_confirmed): (NodeId, bool)| self.resends.get(&host)?.due(is_confirmed);
        self.open_hosts().into_iter().filter_map(due).min()
    }

    /// Returns the prepare message for a host's attached agents, unless all of them are excluded or have ended.
    fn prepare_attached(&mut self, now: MeshTimeUs, cluster: ClusterId, host: NodeId) -> Option<LeadAction> {
        let event = &self.signed.event;
        let target = LocalTimeUs(event.target.0);
        let mut entries = Vec::new();
        for (agent, dispatch) in &mut self.agents {
            if dispatch.host != host || !dispatch.is_open_program() || dispatch.withheld.is_some() {
                continue;
            }
            dispatch.primary.sent_at.get_or_insert(now);
            dispatch.primary.target = target;
            entries.push(PrepareEntry { agent: *agent, slot: *agent, target, start: LocalTimeUs(i64::MIN) });
        }
        if entries.is_empty() {
            return None;
        }
        self.hosts.insert(host);
        let prepare = HostPrepare { cluster, event: event.id, sent_at: now, entries };
        Some(LeadAction::ToHost { host, message: HostMessage::Prepare(prepare) })
    }
}

impl LeadMachine {
    /// Returns the first prepare messages for attached agents. The event must have been sent to their hosts.
    pub(super) fn dispatch_attached(&self, now: MeshTimeUs, run: &mut EventRun) -> Vec<LeadAction> {
        let mut actions = Vec::new();
        for host in run.open_hosts().into_keys() {
            if run.signed.event.is_action() {
                run.resends.insert(host, ResendTimer::new(now, run.target));
            }
            actions.extend(run.prepare_attached(now, self.cluster, host));
        }
        actions
    }

    /// Handles a repeated action. Enrols the attached agents that this node's ledger did not have at first.
    pub(super) fn enrol_late(&mut self, now: MeshTimeUs, id: EventId) -> Vec<LeadAction> {
        let Some(mut run) = self.runs.remove(&id) else { return Vec::new() };
        let is_enrolling = !run.cancelled && now < run.target.min(run.received.plus_us(LATE_ENROLMENT_US));
        let mut hosts = BTreeSet::new();
        for (agent, member) in self.members.iter().filter(|(_, member)| is_enrolling && member.link.is_attached()) {
            let link = &member.link;
            let is_selected = run.signed.event.selects(*agent, link.class, link.capabilities, self.cluster);
            if is_selected && !run.agents.contains_key(agent) {
                let reading = self.reading(member, now, 1.0, false, &self.tail_readings());
                run.agents.insert(*agent, SlotDispatch::new(member, &reading, None));
                hosts.insert(link.host);
            }
        }
        let mut actions = Vec::new();
        for host in hosts {
            run.schedule.note_change();
            run.resends.insert(host, ResendTimer::new(now, run.target));
            if let Some(prepare) = run.prepare_attached(now, self.cluster, host) {
                actions.extend([run.stage(host), prepare]);
            }
        }
        self.runs.insert(id, run);
        actions
    }

    /// Returns the retransmissions that are due.
    pub(super) fn resend_due(&mut self, now: MeshTimeUs) -> Vec<LeadAction> {
        let cluster = self.cluster;
        let mut actions = Vec::new();
        for (id, run) in &mut self.runs {
            for (host, is_confirmed) in run.open_hosts() {
                if !run.resends.get_mut(&host).is_some_and(|timer| timer.admit(now, is_confirmed)) {
                    continue;
                }
                if run.cancelled {
                    actions.push(LeadAction::ToHost { host, message: HostMessage::Cancel { cluster, event: *id } });
                } else if let Some(prepare) = run.prepare_attached(now, cluster, host) {
                    actions.extend([run.stage(host), prepare]);
                }
            }
        }
        actions
    }
}
