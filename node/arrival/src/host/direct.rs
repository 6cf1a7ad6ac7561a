//! The host's side of direct delivery from the orchestrator, which works while a coordinator or
//! cluster lead is down.

use std::collections::BTreeMap;

use mesh30k_arrival_core::event::{
    AgentAnswer, Decision, DirectOrder, HostMessage, HostPrepare, HostReply, PrepareEntry, Reach,
};
use mesh30k_ledger::types::{ClusterId, NodeId, Scope};
use mesh30k_types::time::LocalTimeUs;

use super::super::bundle::Bundles;
use super::super::context::Context;
use super::super::refusal::Refusal;
use super::super::view::Now;
use super::Host;

impl Host {
    /// Handles an order like the equivalent messages of the agents' cluster leads.
    pub(in super::super) fn on_direct(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        DirectOrder {
            event: signed,
            mut agents,
            decision,
        }: DirectOrder,
    ) -> Result<(), Refusal> {
        context.check_event(&signed, now)?;
        let event = signed.event.id;
        // Use the first copy of the event that arrived, because anyone who may sign events could
        // reuse its id.
        let orchestrator = self
            .actions
            .signed(event)
            .unwrap_or(&signed)
            .event
            .orchestrator;
        if orchestrator != Some(from) || signed.event.reach != Reach::Agents {
            return Err(Refusal::NoRight {
                scope: Scope::Global,
            });
        }
        agents.sort_unstable();
        agents.dedup();
        let target = LocalTimeUs(signed.event.target.0);
        let mut clusters: BTreeMap<ClusterId, Vec<PrepareEntry>> = BTreeMap::new();
        for hosted in agents
            .iter()
            .filter_map(|agent| self.list.get(agent))
            .filter(|hosted| hosted.is_attached())
        {
            let entry = PrepareEntry {
                agent: hosted.agent,
                slot: hosted.agent,
                target,
                start: LocalTimeUs(i64::MIN),
            };
            clusters.entry(hosted.cluster).or_default().push(entry);
        }
        self.apply(context, now, &HostMessage::Stage(signed));
        for (cluster, entries) in clusters {
            // Even a cancellation enrols the agents, so that a cluster lead that missed it cannot
            // make them act.
            let prepare = HostPrepare {
                cluster,
                event,
                sent_at: now.mesh,
                entries,
            };
            self.apply(context, now, &HostMessage::Prepare(prepare));
            if decision == Decision::Cancel {
                self.apply(context, now, &HostMessage::Cancel { cluster, event });
            }
        }
        if decision == Decision::Go {
            self.actions.subscribers.on_minimum_met(event);
        }
        self.poll(context);
        Ok(())
    }

    /// Queues a copy of each program's answer for the orchestrator that its event names.
    pub(super) fn copy_to_orchestrators(&self, reply: &HostReply, bundles: &mut Bundles) {
        let mut copies: BTreeMap<NodeId, Vec<AgentAnswer>> = BTreeMap::new();
        for answer in &reply.answers {
            if let Some(event) = answer.body.event()
                && let Some(orchestrator) = self
                    .actions
                    .signed(event)
                    .and_then(|signed| signed.event.orchestrator)
                && self.agents.has_program_slot(event, answer.agent)
            {
                copies.entry(orchestrator).or_default().push(answer.clone());
            }
        }

        for (orchestrator, answers) in copies {
            let copy = HostReply {
                cluster: reply.cluster,
                host: reply.host,
                answers,
            };
            bundles.push_copy(orchestrator, copy);
        }
    }
}
