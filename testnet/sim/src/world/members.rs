//! Tracks which agents are present and which are listed on the roster. Membership follows the churn
//! trace in the replayed scenario and is constant otherwise.

use mesh30k_arrival_core::event::AgentLink;

use super::machines::Machine;
use super::{START_US, SimEvent, World};
use crate::churn::{Churn, NOTICE_US};
use crate::config::{SimConfig, SimError};
use crate::layout::position;
use crate::schedule::WavePlan;

/// A change in one agent's membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The agent joins. It registers, so the roster is updated immediately.
    Joins(u32),
    /// The agent leaves without notice.
    Leaves(u32),
    /// The roster drops the agent.
    Dropped(u32),
}

/// Tracks which agents are present and which are on the roster.
#[derive(Debug)]
pub(crate) struct Members {
    sessions: Vec<(u32, i64, i64)>,
    here: Vec<bool>,
    rostered: Vec<bool>,
}

impl Members {
    pub(crate) fn new(config: &SimConfig, plans: &[WavePlan]) -> Result<Self, SimError> {
        let mut members = Self {
            sessions: Vec::new(),
            here: vec![true; config.agents as usize],
            rostered: Vec::new(),
        };

        if config.uses_traces() {
            let churn = Churn::embedded()?;
            let span_us = plans.last().map_or(0, |plan| plan.target_us - START_US);
            for agent in 0..config.agents {
                let sessions = churn.sessions_us(config.seed, agent, span_us);
                members.here[agent as usize] = sessions.first().is_some_and(|(from, _)| *from <= 0);
                members
                    .sessions
                    .extend(sessions.into_iter().map(|(from, to)| (agent, from, to)));
            }
        }

        members.rostered.clone_from(&members.here);
        Ok(members)
    }

    /// Returns the agents that are currently present.
    pub(crate) fn present(&self) -> Vec<u32> {
        (0..self.here.len() as u32)
            .filter(|agent| self.is_here(*agent))
            .collect()
    }

    pub(crate) fn is_here(&self, agent: u32) -> bool {
        self.here.get(agent as usize).copied().unwrap_or(false)
    }

    pub(crate) fn is_rostered(&self, agent: u32) -> bool {
        self.rostered.get(agent as usize).copied().unwrap_or(false)
    }
}

/// Returns whether an agent with these sessions is on the roster at `at_us`, measured from the
/// start of the run. An agent is added when it joins and removed `NOTICE_US` after it leaves.
pub(crate) fn rostered_at(sessions: &[(i64, i64)], at_us: i64) -> bool {
    sessions
        .iter()
        .any(|(from, to)| *from <= at_us && at_us < to.saturating_add(NOTICE_US))
}

impl World<'_> {
    /// Schedules all joins and leaves of the run.
    pub(super) fn plan_changes(&mut self) {
        for (agent, from, to) in std::mem::take(&mut self.members.sessions) {
            if from > 0 {
                self.event_queue
                    .push(START_US + from, SimEvent::Member(Change::Joins(agent)));
            }
            if to < i64::MAX - START_US - NOTICE_US {
                self.event_queue
                    .push(START_US + to, SimEvent::Member(Change::Leaves(agent)));
                self.event_queue.push(
                    START_US + to + NOTICE_US,
                    SimEvent::Member(Change::Dropped(agent)),
                );
            }
        }
    }

    pub(super) fn member(&mut self, change: Change) {
        match change {
            Change::Joins(agent) => {
                self.members.here[agent as usize] = true;
                self.members.rostered[agent as usize] = true;
                self.add_hosted(agent);
                self.send_roster(self.layout.lead_of(agent));
            }
            Change::Leaves(agent) => {
                self.members.here[agent as usize] = false;
                self.hosts[self.layout.host_of(agent) as usize]
                    .remove(self.layout.link(agent).agent);
            }
            // The agent may have rejoined before its absence was detected.
            Change::Dropped(agent) if !self.members.is_here(agent) => {
                self.members.rostered[agent as usize] = false;
                self.send_roster(self.layout.lead_of(agent));
            }
            Change::Dropped(_) => {}
        }
    }

    /// Sends a cluster lead its current roster.
    pub(super) fn send_roster(&mut self, lead: u32) {
        let links = self.roster(lead);
        let now = self.mesh_now(Machine::Lead(lead));
        self.leads[lead as usize].set_agents(now, &links);
        self.plan_wake(Machine::Lead(lead));
    }

    /// Returns the agents on a cluster's roster.
    pub(super) fn roster(&self, lead: u32) -> Vec<AgentLink> {
        let agents = self.layout.agents_of(lead);
        agents
            .filter(|agent| self.members.is_rostered(*agent))
            .map(|agent| self.layout.link(agent))
            .collect()
    }

    /// Returns whether the agent is still on the roster.
    pub(super) fn knows(&self, agent: mesh30k_ledger::types::AgentId) -> bool {
        self.members.is_rostered(position(agent))
    }
}
