//! Hedging at the cluster lead: selects standbys and decides whether the original agent (the primary) or its standby
//! may release the result (ADR 0008).
//!
//! A *slot* is the work of one enrolled agent. A *substitute* is a standby that is dispatched immediately because the
//! primary is down or unmeasured.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs, round_us};

use super::super::agent_progress::AgentProgress;
use super::super::id::EventId;
use super::super::message::{HostMessage, PrepareEntry, RightCommand, SlotRight, SlotRights};
use super::dispatch::{SlotDispatch, StandbyProgress};
use super::run::EventRun;
use super::{LeadAction, LeadMachine};
use crate::delay::kappa;

/// Maximum number of primaries per standby in one event. With more, work would queue up at the standby.
const MAX_STANDBY_SLOTS: usize = 2;

impl LeadMachine {
    /// Dispatches standbys for the agents whose hedge timer is due.
    pub(super) fn hedge_run(&mut self, now: MeshTimeUs, id: EventId) -> Vec<LeadAction> {
        let mut by_host: BTreeMap<NodeId, Vec<PrepareEntry>> = BTreeMap::new();
        while let Some(slots) = self.due_hedges(now, id) {
            for slot in slots {
                if let Some((host, entry)) = self.hedge_slot(now, id, slot) {
                    by_host.entry(host).or_default().push(entry);
                }
            }
        }
        self.prepares(now, id, by_host)
    }

    fn due_hedges(&mut self, now: MeshTimeUs, id: EventId) -> Option<Vec<AgentId>> {
        let run = self.runs.get_mut(&id)?;
        let first = run.hedges.first_entry().filter(|e| *e.key() <= now)?;
        Some(first.remove())
    }

    fn hedge_slot(&mut self, now: MeshTimeUs, id: EventId, slot: AgentId) -> Option<(NodeId, PrepareEntry)> {
        let run = self.runs.get(&id)?;
        let dispatch = run.agents.get(&slot)?;
        let served = dispatch.primary.armed.is_some() || dispatch.is_over() || now >= run.target;
        if served || self.frozen.contains(&slot) || dispatch.primary.miss.is_some() {
            return None;
        }
        let (agent, host) = self.choose_standby(now, run, slot)?;
        let target = self.members.get(&agent)?.clock.estimate(now)?.to_local(run.target);
        // A substitute replaces the primary instead of duplicating its work. It adds no load, so it consumes no hedge
        // budget.
        let has_budget = dispatch.is_substituted || {
            let so_far = run.agents.values().filter(|d| d.standby.is_some() && !d.is_substituted).count();
            self.budget.take(so_far)
        };
        // A substitute for an unavailable agent is dispatched early and gets a normal start time. A standby for a late
        // agent must start immediately.
        let start = if dispatch.is_substituted {
            target.minus_us(self.substitute_start_us(now, agent, run)?)
        } else {
            LocalTimeUs(i64::MIN)
        };
        let dispatch = self.runs.get_mut(&id)?.agents.get_mut(&slot)?;
        if !has_budget {
            dispatch.unhedged = true;
            return None;
        }
        let party = AgentProgress { sent_at: Some(now), target, ..AgentProgress::default() };
        dispatch.standby = Some(StandbyProgress { agent, party, granted: false });
        Some((host, PrepareEntry { agent, slot, target, start }))
    }

    /// Selects a standby of the same class that is enrolled in the same event.
    ///
    /// Prefers, in this order, an agent that is on a different host, is already ARMED in this event, is standby for the
    /// fewest other agents, and has the lowest latency.
    fn choose_standby(&self, now: MeshTimeUs, run: &EventRun, slot: AgentId) -> Option<(AgentId, NodeId)> {
        let class = run.agents.get(&slot)?.class;
        let own_host = self.members.get(&slot).map(|m| m.link.host);
        let kappa = kappa(run.signed.event.weight_milli, 0);
        let tails = self.tail_readings();
        let standby_count = |agent: AgentId| {
            run.agents.values().filter(|d| d.standby.as_ref().is_some_and(|s| s.agent == agent)).count()
        };
        let candidates = run
            .agents
            .iter()
            .filter(|(id, d)| **id != slot && d.class == class && !d.is_attached && d.primary.miss.is_none());
        let ranked = candidates.filter_map(|(id, dispatch)| {
            let member = self.members.get(id)?;
            let able = !self.frozen.contains(id) && !member.is_down() && member.clock.estimate(now).is_some();
            let burden = standby_count(*id);
            if !able || burden >= MAX_STANDBY_SLOTS {
                return None;
            }
            let same_domain = own_host == Some(member.link.host);
            let standby_us = round_us(self.standby_us(member, now, kappa, &tails));
            Some((same_domain, dispatch.primary.armed.is_none(), burden, standby_us, *id, member.link.host))
        });
        ranked.min().map(|(.., agent, host)| (agent, host))
    }

    /// Returns how long before the target time a substitute must start work.
    fn substitute_start_us(&self, now: MeshTimeUs, agent: AgentId, run: &EventRun) -> Option<i64> {
        let member = self.members.get(&agent)?;
        let reading = self.reading(member, now, kappa(run.signed.event.weight_milli, 0), false, &self.tail_readings());
        Some(round_us(reading.start_us).saturating_add(self.params.hold_margin_us))
    }

    /// Decides whether the primary or the standby of `slot` may release the result. Called after each answer. Returns
    /// the command to send, if any.
    pub(super) fn settle_rights(&mut self, event: EventId, slot: AgentId) -> Vec<LeadAction> {
        let Some(run) = self.runs.get_mut(&event) else { return Vec::new() };
        let effects = run.signed.event.effects;
        let Some(dispatch) = run.agents.get_mut(&slot) else { return Vec::new() };
        let order = next_command(effects, slot, dispatch);
        let Some(order) = order else { return Vec::new() };
        let Some(host) = self.members.get(&order.agent).map(|m| m.link.host) else { return Vec::new() };
        let rights = SlotRights { cluster: self.cluster, event, orders: vec![order] };
        vec![LeadAction::ToHost { host, message: HostMessage::Rights(rights) }]
    }
}

/// Returns the next command for the primary or its standby, if any, and marks it as sent.
fn next_command(effects: bool, slot: AgentId, dispatch: &mut SlotDispatch) -> Option<RightCommand> {
    let primary = &mut dispatch.primary;
    let standby = dispatch.standby.as_mut().filter(|s| s.party.is_awaited())?;
    let order = |agent, right| Some(RightCommand { agent, slot, right });
    let served = primary.has_started() || primary.miss.is_some() || primary.holds() && !primary.dismissed;
    if served && !standby.party.dismissed {
        standby.party.dismissed = true;
        return order(standby.agent, SlotRight::GiveUp);
    }
    if !effects || served || standby.granted {
        return None;
    }
    // The standby may release only if the primary cannot: either the primary has given up, or it was never sent a
    // prepare message.
    if primary.ended || primary.sent_at.is_none() {
        standby.granted = true;
        return order(standby.agent, SlotRight::Grant);
    }
    if standby.party.holds() && !primary.dismissed {
        primary.dismissed = true;
        return order(slot, SlotRight::GiveUp);
    }
    None
}
