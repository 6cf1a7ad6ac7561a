//! Availability and the recovery of hosts, sampled from the registry.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::NodeId;

use super::counts::{Counts, Share, millis};
use crate::registry::{AgentState, Capabilities, SectorView};
use crate::time::TimeUs;

/// One census speaks for at most so long: a coordinator that slept knows nothing of that time.
const CENSUS_SPAN_MAX_US: i64 = 15_000_000;

/// Who is there in a sector.
#[derive(Clone, Debug, Default)]
pub struct Census {
    /// The agents that can be given work, of those that should.
    pub agents: Share,
    /// Every host; those that are gone with their last heartbeat.
    pub hosts: BTreeMap<NodeId, Option<TimeUs>>,
}

impl Census {
    /// By the registry, and by the hosts confirmed `down`, which is known sooner.
    /// Frozen agents and seats that nobody is attached to are idle by somebody's will, and not counted.
    #[must_use]
    pub fn of(view: &SectorView, down: &BTreeSet<NodeId>, now: TimeUs) -> Self {
        let mut agents = Share::default();
        for record in view.iter() {
            let is_vacant = record.capabilities.contains(Capabilities::ATTACHED) && record.name.is_none();
            let state = view.state(record, now);
            if !is_vacant && state != AgentState::Frozen {
                let works = matches!(state, AgentState::Active | AgentState::Degraded) && !down.contains(&record.host);
                agents = Share::new(agents.part.saturating_add(works.into()), agents.whole.saturating_add(1));
            }
        }
        let hosts = view.hosts().map(|(host, heard)| {
            (host, (!heard.is_live(now) || down.contains(&host)).then_some(heard.last_heartbeat.wall))
        });
        Self { agents, hosts: hosts.collect() }
    }
}

/// Turns the censuses of one term of office into counts.
#[derive(Debug)]
pub struct UptimeMeter {
    counted_until: TimeUs,
    gone_since: BTreeMap<NodeId, TimeUs>,
}

impl UptimeMeter {
    /// Counts from `now` on.
    #[must_use]
    pub const fn new(now: TimeUs) -> Self {
        Self { counted_until: now, gone_since: BTreeMap::new() }
    }

    /// What the time since the last census adds.
    pub fn count(&mut self, now: TimeUs, census: &Census) -> Counts {
        let span_ms = millis(now.since_us(self.counted_until).min(CENSUS_SPAN_MAX_US));
        let Share { part, whole } = census.agents;
        let availability = Share::new(part.saturating_mul(span_ms), whole.saturating_mul(span_ms));
        let mut counts = Counts { availability, ..Counts::default() };
        for (host, since) in &self.gone_since {
            if census.hosts.get(host).is_some_and(Option::is_none) {
                counts.host_recovery_ms.add(millis(now.since_us(*since)));
            }
        }
        self.counted_until = now;
        self.gone_since = census.hosts.iter().filter_map(|(host, since)| Some((*host, (*since)?))).collect();
        counts
    }
}
