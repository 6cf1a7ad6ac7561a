//! Who can sit in a council, and how long they need: the ledger knows who was attached once, only a host who is there.

use std::collections::BTreeMap;

use mesh30k_api::councils::{CouncilPlan, CouncilRequest};
use mesh30k_core::council::{Candidate, InvalidMotion, MAX_MEMBERS, ToHost, foretold_lead_us};
use mesh30k_core::event::{ClassSet, sample};
use mesh30k_core::time::TimeUs;
use mesh30k_ledger::types::{AgentId, Capabilities, NodeId};

use super::super::context::Context;
use super::super::refusal::EventError;
use super::super::topology::Selection;
use super::super::wire::Message;

/// Agents whose hosts are asked: enough for a full council where half are away.
const CALLED_MAX: usize = 2 * MAX_MEMBERS;
/// How long a host may take to be dialled and to answer.
const WAIT_US: i64 = 2_000_000;

pub(super) struct RollCall {
    pub(super) until: TimeUs,
    request: CouncilRequest,
    seed: u64,
    /// Hosts that have not answered, and for whom they may.
    awaited: BTreeMap<NodeId, Vec<AgentId>>,
    needs_us: BTreeMap<AgentId, i64>,
}

impl RollCall {
    /// Asks the hosts; `seed` is also the number of the call.
    pub(super) fn send(
        context: &mut Context,
        mut request: CouncilRequest,
        only_own: bool,
        seed: u64,
    ) -> Result<Self, EventError> {
        request.agents.sort_unstable();
        request.agents.dedup();
        let members = request.sample.map_or(request.agents.len().max(1), |count| count as usize);
        if !(1..=MAX_MEMBERS).contains(&members) {
            return Err(InvalidMotion::Members(members).into());
        }
        let (topology, now) = (&context.topology, context.clock.now().mesh);
        topology.check_named(&request.agents)?;
        let classes = if request.people || !request.agents.is_empty() { ClassSet::ALL } else { ClassSet::MACHINES };
        let selection =
            Selection { sector: None, classes, capabilities: Capabilities::ATTACHED.0, agents: request.agents.clone() };
        let matching = topology.matching(&selection).filter(|agent| !only_own || agent.node == context.me);
        // Who is called by name is not passed over in silence: that council is refused.
        let (health, is_named) = (context.view.health(), !request.agents.is_empty());
        let matching = matching.filter(|agent| only_own || is_named || health.isolation(agent.cluster).is_none());
        let free = matching.map(|agent| agent.id).filter(|agent| !context.quarantined.contains(agent));
        let called = sample(free, CALLED_MAX, seed);
        let mut awaited: BTreeMap<NodeId, Vec<AgentId>> = BTreeMap::new();
        for agent in called.iter().filter_map(|agent| topology.roster().agents.get(agent)) {
            if agent.node == context.me || !context.view.is_gone(agent.cluster.sector, agent.node, now) {
                awaited.entry(agent.node).or_default().push(agent.id);
            }
        }
        for host in awaited.keys() {
            context.transport.send(*host, Message::ToHost(ToHost::RollCall { call: seed }));
        }
        Ok(Self { until: now.plus_us(WAIT_US), request, seed, awaited, needs_us: BTreeMap::new() })
    }

    /// False when that host was not waited for.
    pub(super) fn on_present(&mut self, host: NodeId, candidates: &[Candidate]) -> bool {
        let Some(called) = self.awaited.remove(&host) else { return false };
        let present = candidates.iter().filter(|candidate| called.contains(&candidate.agent));
        self.needs_us.extend(present.map(|candidate| (candidate.agent, candidate.needs_us)));
        true
    }

    pub(super) fn is_over(&self, now: TimeUs) -> bool {
        self.awaited.is_empty() || now >= self.until
    }

    pub(super) fn plan(self, now: TimeUs, convener: NodeId) -> Result<CouncilPlan, EventError> {
        if self.needs_us.is_empty() {
            return Err(EventError::NoProgram);
        }
        let agents = match self.request.sample {
            // Who is called by name is in the report, there or not.
            None if !self.request.agents.is_empty() => self.request.agents,
            count => {
                sample(self.needs_us.keys().copied(), count.map_or(MAX_MEMBERS, |count| count as usize), self.seed)
            }
        };
        let foretold_us = foretold_lead_us(agents.iter().filter_map(|agent| self.needs_us.get(agent).copied()));
        let lead_us = self.request.in_us.unwrap_or(foretold_us);
        Ok(CouncilPlan { convener, agents, at_us: now.plus_us(lead_us).0, lead_us })
    }
}
