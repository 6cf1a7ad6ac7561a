//! Agent reports that a node has fetched from their hosts, bypassing the sector's Raft log.
//!
//! A sector without a quorum commits no heartbeats, so all its agents would soon count as offline.
//! The reports fill that gap in one node's view. They are never replicated.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_types::time::MeshTimeUs;
use mesh30k_types::wire::Hlc;

use super::{AgentRegistration, HostHeartbeat, Record, SectorView};
use crate::agent_state::AgentState;
use crate::heartbeat::{AgentReport, HEARTBEAT_INTERVAL_US};

/// A sector is stalled if it has committed no heartbeat for this long.
const STALLED_AFTER_US: i64 = 2 * HEARTBEAT_INTERVAL_US;

/// The agent reports that were fetched directly from one host.
#[derive(Clone, Debug)]
pub struct DirectReports {
    /// When the host was asked. The reports expire like a heartbeat of that time.
    pub asked_at: MeshTimeUs,
    /// Empty if the host has not answered.
    pub reports: BTreeMap<AgentId, AgentReport>,
}

impl SectorView {
    /// Returns whether the sector has stopped committing heartbeats, as it does without a quorum.
    pub fn is_stalled(&self, now: MeshTimeUs) -> bool {
        self.hosts().all(|(_, heartbeat)| {
            now.since_us(heartbeat.last_heartbeat.wall).saturating_abs() >= STALLED_AFTER_US
        })
    }

    /// Returns a copy with the direct reports that are newer than their hosts' heartbeats.
    ///
    /// A host can report only the agents that `registrations` give it, and cannot end a quarantine.
    #[must_use]
    pub fn with_direct_reports(
        &self,
        registrations: &[AgentRegistration],
        direct: &BTreeMap<NodeId, DirectReports>,
    ) -> Self {
        let mut hosts: BTreeMap<NodeId, HostHeartbeat> = self.hosts.iter().copied().collect();
        let mut records: BTreeMap<AgentId, Arc<Record>> = self
            .iter()
            .map(|record| (record.agent, Arc::clone(record)))
            .collect();

        for registration in registrations {
            let Some((heartbeat, record)) = self.newer_record(registration, direct) else {
                continue;
            };
            hosts.insert(record.host, heartbeat);
            records.insert(record.agent, Arc::new(record));
        }

        let mut view = Self {
            version: self.version,
            records: records.into_values().collect(),
            hosts: hosts.into_iter().collect(),
            ..Self::empty(self.sector)
        };
        view.rebuild_indexes();
        view
    }

    /// Builds an agent's record from a direct report, together with an equivalent heartbeat.
    /// Returns `None` if the report is missing, invalid or not newer than the committed heartbeat.
    fn newer_record(
        &self,
        registration: &AgentRegistration,
        direct: &BTreeMap<NodeId, DirectReports>,
    ) -> Option<(HostHeartbeat, Record)> {
        let answer = direct.get(&registration.host)?;
        let report = answer.reports.get(&registration.agent)?;
        let committed = self.host(registration.host);
        let is_outdated =
            committed.is_some_and(|heartbeat| heartbeat.last_heartbeat.wall >= answer.asked_at);
        if is_outdated || report.check().is_err() {
            return None;
        }

        let heartbeat = HostHeartbeat {
            sequence: committed.map_or(0, |heartbeat| heartbeat.sequence),
            last_heartbeat: Hlc {
                wall: answer.asked_at,
                logical: 0,
            },
            left: false,
        };
        let mut record = Record::new(
            registration,
            report,
            heartbeat.last_heartbeat,
            heartbeat.sequence,
        );
        let current = self.get(registration.agent);
        if current.is_some_and(|current| current.state == AgentState::Quarantined) {
            record.state = AgentState::Quarantined;
        }
        Some((heartbeat, record))
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{AgentClass, SectorId};

    use super::*;
    use crate::fencing::FencingToken;
    use crate::heartbeat::{BatchKind, VerifiedBatch};
    use crate::registry::{AGENT_OFFLINE_AFTER_US, Registry};
    use crate::test_support::{batch, context, key, registration, report};

    const COMMITTED: MeshTimeUs = MeshTimeUs(1_000_000_000);
    const LATER: MeshTimeUs = MeshTimeUs(2_000_000_000);

    /// Agent n runs on host n.
    fn registrations() -> [AgentRegistration; 2] {
        [1, 2].map(|number| registration(number, number, AgentClass::C))
    }

    /// Returns a view in which both hosts have reported their agent in `state`.
    fn committed(state: AgentState) -> Arc<SectorView> {
        let mut registry = Registry::new(SectorId(0));
        registry.set_registrations(registrations());
        for host in [1, 2] {
            let reports = vec![AgentReport {
                state,
                ..report(host, 1_000)
            }];
            let signed =
                batch(host, 1, BatchKind::Full, COMMITTED, reports).sign(&context(), &key(1));
            let verified = VerifiedBatch::trusted(signed).unwrap();
            assert!(
                registry
                    .apply(FencingToken::new(1, host), [verified])
                    .is_empty()
            );
        }
        Arc::clone(registry.view())
    }

    /// Returns the agents' states at `now`, after host 1 has claimed that both are active.
    fn states(view: &SectorView, asked_at: MeshTimeUs, now: MeshTimeUs) -> Vec<AgentState> {
        let reports = [1, 2].map(|agent| (AgentId(agent), report(agent, 1_000)));
        let answer = DirectReports {
            asked_at,
            reports: reports.into(),
        };
        let direct = BTreeMap::from([(NodeId(1), answer)]);
        let view = view.with_direct_reports(&registrations(), &direct);
        view.iter().map(|record| view.state(record, now)).collect()
    }

    #[test]
    fn sector_stalls_before_its_hosts_time_out() {
        let view = committed(AgentState::Active);
        assert!(!view.is_stalled(COMMITTED.plus_us(HEARTBEAT_INTERVAL_US)));
        assert!(view.is_stalled(COMMITTED.plus_us(AGENT_OFFLINE_AFTER_US / 2)));
    }

    #[test]
    fn direct_report_revives_only_its_own_agents_until_it_expires() {
        let view = committed(AgentState::Offline);
        assert_eq!(
            states(&view, LATER, LATER),
            [AgentState::Active, AgentState::Offline]
        );
        assert_eq!(
            states(&view, LATER, LATER.plus_us(AGENT_OFFLINE_AFTER_US)),
            [AgentState::Offline; 2]
        );
    }

    #[test]
    fn newer_heartbeat_overrides_a_direct_report() {
        let view = committed(AgentState::Offline);
        assert_eq!(
            states(&view, COMMITTED.plus_us(-1), COMMITTED),
            [AgentState::Offline; 2]
        );
    }

    #[test]
    fn direct_report_does_not_end_a_quarantine() {
        let view = committed(AgentState::Quarantined);
        assert_eq!(states(&view, LATER, LATER)[0], AgentState::Quarantined);
    }
}
