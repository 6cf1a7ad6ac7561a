//! Subscriptions: which attached agents act on events, and what the node has measured of them.

use std::collections::BTreeMap;

use mesh30k_agents_core::reconcile::Observed;
use mesh30k_api::agents::AttachedRow;
use mesh30k_home::tokens::id_of;
use mesh30k_ledger::types::AgentId;
use mesh30k_runtime::clock::monotonic_us;
use mesh30k_types::agent_name::AgentName;

use super::attachment::Attachment;
use super::handle::Attached;

/// The terms on which an agent acts on events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subscription {
    pub name: AgentName,
    /// The owner's rate limit.
    pub events_per_hour: u32,
}

/// A guard for an event poll. If the connection breaks, the token's agents become absent at once,
/// so that a restarted program can take their names.
pub(super) struct EventPoll<'a> {
    attached: &'a Attached,
    token: &'a str,
    is_answered: bool,
}

impl<'a> EventPoll<'a> {
    pub(super) const fn begin(attached: &'a Attached, token: &'a str) -> Self {
        Self {
            attached,
            token,
            is_answered: false,
        }
    }

    pub(super) fn answer(mut self) {
        self.is_answered = true;
    }
}

impl Drop for EventPoll<'_> {
    fn drop(&mut self) {
        if !self.is_answered {
            let agents = self.attached.subscribers_of(self.token);
            self.attached
                .with_each(&agents, |it| it.worker.on_disconnected(monotonic_us()));
        }
    }
}

impl Attached {
    /// Returns an agent's subscription, whether or not its program is connected.
    pub fn subscription(&self, agent: AgentId) -> Option<Subscription> {
        self.with(agent, |it| {
            let declared = &it.registration.declared;
            Some(Subscription {
                name: declared.name,
                events_per_hour: declared.event_rate_limit()?,
            })
        })?
    }

    /// Returns the subscribers that `token` authenticates, in ascending order.
    pub fn subscribers_of(&self, token: &str) -> Vec<AgentId> {
        let token = id_of(token);
        let is_covered =
            |it: &&Attachment| it.registration.token == token && it.registration.declared.on_event;
        self.agents()
            .values()
            .filter(is_covered)
            .map(|it| it.registration.agent)
            .collect()
    }

    /// Like [`Self::rows`], but lists only the first agent of each group, because one program
    /// serves the whole group.
    pub fn one_row_per_program(&self) -> Vec<AttachedRow> {
        let mut firsts = BTreeMap::new();
        for (agent, it) in self.agents().iter() {
            firsts.entry(it.registration.token).or_insert(*agent);
        }
        firsts
            .into_values()
            .filter_map(|agent| self.row(agent))
            .collect()
    }

    /// Records that the program of these agents polls for events. Each then counts as connected for
    /// its lease duration.
    pub fn note_event_poll(&self, agents: &[AgentId]) {
        let now_us = monotonic_us();
        self.with_each(agents, |it| {
            it.failure = None;
            it.worker.on_heard(now_us);
            it.supervision.on_poll();
        });
    }

    /// Records how long a subscriber took to prepare for an event.
    pub fn note_prepared(&self, agent: AgentId, took_us: u64) {
        self.with(agent, |it| it.worker.record_mut().on_prepared(took_us));
    }

    pub(super) fn note_action(&self, agent: AgentId, is_success: bool) {
        self.with(agent, |it| {
            it.worker.record_mut().on_action(monotonic_us(), is_success)
        });
    }

    pub(super) fn observed(&self) -> BTreeMap<AgentId, Observed> {
        let observe = |it: &Attachment| Observed {
            is_subscriber: it.registration.declared.on_event,
            response_us: it.worker.record().response_us(),
        };
        self.agents()
            .iter()
            .map(|(agent, it)| (*agent, observe(it)))
            .collect()
    }

    pub(super) fn with_each(&self, agents: &[AgentId], mut act: impl FnMut(&mut Attachment)) {
        let mut attachments = self.agents();
        for agent in agents {
            if let Some(attachment) = attachments.get_mut(agent) {
                act(attachment);
            }
        }
    }
}
