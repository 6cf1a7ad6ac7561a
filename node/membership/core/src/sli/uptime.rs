//! Agent availability and host recovery time, sampled from the registry.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::TimeUs;

use super::counts::{Counts, Share, millis};
use crate::agent_state::AgentState;
use crate::registry::SectorView;

/// Maximum time span of one sample. The cap prevents a suspended coordinator from reporting
/// availability for time that it did not observe.
const SAMPLE_SPAN_MAX_US: i64 = 15_000_000;

/// A snapshot of which agents and hosts in a sector are available.
#[derive(Clone, Debug, Default)]
pub struct AvailabilitySample {
    /// Ratio of available agents to agents that should be available.
    pub agents: Share,
    /// Maps each host to the time of its last heartbeat if it is down, or to `None` if it is up.
    pub hosts: BTreeMap<NodeId, Option<TimeUs>>,
}

impl AvailabilitySample {
    /// Takes a sample from the registry. Hosts in `down` also count as unavailable, because probes
    /// detect a failure before the registry's timeout does.
    ///
    /// Frozen agents are excluded, because they are idle on purpose. So are detached agents. An
    /// agent whose program has died counts as unavailable. If a host `may_be_absent`, its offline
    /// agents and its recoveries are excluded.
    pub fn of(
        view: &SectorView,
        down: &BTreeSet<NodeId>,
        may_be_absent: impl Fn(NodeId) -> bool,
        now: TimeUs,
    ) -> Self {
        let mut agents = Share::default();
        for record in view.iter() {
            let state = if down.contains(&record.host) {
                AgentState::Offline
            } else {
                view.state(record, now)
            };
            let is_idle = record.is_vacant() || view.state(record, now) == AgentState::Frozen;
            let has_left = state == AgentState::Offline && may_be_absent(record.host);
            if !is_idle && !has_left {
                let works = matches!(state, AgentState::Active | AgentState::Degraded);
                agents = Share::new(
                    agents.part.saturating_add(works.into()),
                    agents.whole.saturating_add(1),
                );
            }
        }

        let hosts =
            view.hosts()
                .filter(|(host, _)| !may_be_absent(*host))
                .map(|(host, heartbeat)| {
                    (
                        host,
                        (!heartbeat.is_live(now) || down.contains(&host))
                            .then_some(heartbeat.last_heartbeat.wall),
                    )
                });
        Self {
            agents,
            hosts: hosts.collect(),
        }
    }
}

/// Converts the availability samples of one coordinator term into counts.
#[derive(Debug)]
pub struct UptimeMeter {
    counted_until: TimeUs,
    gone_since: BTreeMap<NodeId, TimeUs>,
}

impl UptimeMeter {
    /// Creates a meter that starts at `now`.
    pub const fn new(now: TimeUs) -> Self {
        Self {
            counted_until: now,
            gone_since: BTreeMap::new(),
        }
    }

    /// Returns the counts for the time since the previous sample.
    pub fn count(&mut self, now: TimeUs, census: &AvailabilitySample) -> Counts {
        let span_ms = millis(now.since_us(self.counted_until).min(SAMPLE_SPAN_MAX_US));
        let Share { part, whole } = census.agents;
        let availability = Share::new(part.saturating_mul(span_ms), whole.saturating_mul(span_ms));
        let mut counts = Counts {
            availability,
            ..Counts::default()
        };

        for (host, since) in &self.gone_since {
            if census.hosts.get(host).is_some_and(Option::is_none) {
                counts.host_recovery_ms.add(millis(now.since_us(*since)));
            }
        }

        self.counted_until = now;
        self.gone_since = census
            .hosts
            .iter()
            .filter_map(|(host, since)| Some((*host, (*since)?)))
            .collect();
        counts
    }
}
