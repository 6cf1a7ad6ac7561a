//! State of a cluster that this node leads or recently led.

use std::collections::BTreeMap;

use mesh30k_arrival_core::event::{AgentLink, LeadMachine};
use mesh30k_ledger::types::NodeId;
use mesh30k_membership_core::lead::Tenure;
use mesh30k_types::time::TimeUs;

use super::super::wire::Estimate;

pub(in super::super) struct LedCluster {
    machine: LeadMachine,
    /// Cached next wake-up time, cleared on mutable access to `machine`. Computing it requires a
    /// scan of all agents, which costs more than handling a typical wake-up.
    wakeup: Option<Option<TimeUs>>,
    pub(super) tenure: Tenure,
    /// Time at which the lease was lost (wall clock). The measurements are kept for a while
    /// afterwards.
    pub(super) parked_us: Option<i64>,
    /// Number of live non-human agents. `warm` counts those whose latency has been measured.
    pub(super) agents: u32,
    pub(super) warm: u32,
}

impl LedCluster {
    pub(super) const fn new(machine: LeadMachine, tenure: Tenure) -> Self {
        Self {
            machine,
            wakeup: None,
            tenure,
            parked_us: None,
            agents: 0,
            warm: 0,
        }
    }

    pub(super) const fn is_held(&self) -> bool {
        self.parked_us.is_none()
    }

    pub(super) const fn machine(&self) -> &LeadMachine {
        &self.machine
    }

    pub(super) const fn machine_mut(&mut self) -> &mut LeadMachine {
        self.wakeup = None;
        &mut self.machine
    }

    pub(super) fn next_wakeup(&mut self) -> Option<TimeUs> {
        *self
            .wakeup
            .get_or_insert_with(|| self.machine.next_wakeup())
    }

    /// Returns the latency estimates of the measured agents in `agents`, grouped by host.
    pub(super) fn estimates(
        &self,
        now: TimeUs,
        agents: &[AgentLink],
    ) -> BTreeMap<NodeId, Vec<Estimate>> {
        let hosts: BTreeMap<_, NodeId> =
            agents.iter().map(|link| (link.agent, link.host)).collect();
        let mut by_host: BTreeMap<NodeId, Vec<Estimate>> = BTreeMap::new();
        for view in self
            .machine
            .model()
            .agents(now)
            .into_iter()
            .filter(|view| view.warm)
        {
            let median_us = view.median_us.max(0.0) as u32;
            let spread_us = view.spread_us.max(0.0) as u32;
            if let Some(host) = hosts.get(&view.agent) {
                by_host.entry(*host).or_default().push(Estimate {
                    agent: view.agent,
                    median_us,
                    spread_us,
                });
            }
        }
        by_host
    }
}
