//! Adapters between the event delivery service (`mesh30k-arrival`) and the mesh service.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_api::event_log::ChangeKind;
use mesh30k_arrival::{ArrivalHandle, MeshView};
use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, Scope, SectorId};
use mesh30k_membership_core::freeze::FreezeView;
use mesh30k_membership_core::health::HealthView;
use mesh30k_membership_core::heartbeat::AgentReport;
use mesh30k_membership_core::lead::{LeaseError, Tenure};
use mesh30k_membership_core::sli::EventOutcome;
use mesh30k_types::time::TimeUs;

use super::{AgentReports, FreezeSink, MeshHandle};

impl MeshView for MeshHandle {
    fn coordinator(&self, sector: SectorId) -> Option<NodeId> {
        self.sectors()
            .coordinators()
            .find(sector)
            .map(|coordinator| coordinator.node)
    }

    fn count_event(&self, sector: SectorId, outcome: EventOutcome, now: TimeUs) {
        self.sectors()
            .slis()
            .store()
            .write(sector, |history| history.on_event(now, outcome));
    }

    fn log_calibration_lock(&self, locked: u32, own: &[AgentId]) {
        if locked == 0 {
            return self.journal().info(
                ChangeKind::Calibration,
                "agents",
                "unlocked",
                "this node knows of no lock",
            );
        }
        let named: String = own
            .iter()
            .map(|agent| format!(" {}", Scope::Agent(*agent)))
            .collect();
        let named = if own.is_empty() {
            named
        } else {
            format!("; in this node's clusters:{named}")
        };
        let reason = format!(
            "suspected timing attack: {locked} agents reported false processing times{named}"
        );
        self.journal()
            .warn(ChangeKind::Calibration, "agents", "locked", reason);
    }

    fn lead(&self, cluster: ClusterId, now: TimeUs) -> Option<(NodeId, Tenure)> {
        self.sectors().leases().lead_of(cluster, now)
    }

    fn led_by(&self, node: NodeId, now: TimeUs) -> BTreeMap<ClusterId, Tenure> {
        self.sectors().leases().led_by(node, now)
    }

    fn is_gone(&self, sector: SectorId, host: NodeId, now: TimeUs) -> bool {
        self.sectors()
            .registry()
            .gone(sector, now)
            .iter()
            .any(|gone| gone.host == host)
    }

    fn health(&self) -> Arc<HealthView> {
        self.sectors().health().view()
    }

    fn check_lead(
        &self,
        cluster: ClusterId,
        node: NodeId,
        tenure: Tenure,
        now: TimeUs,
    ) -> Result<(), LeaseError> {
        self.sectors()
            .leases()
            .check_tenure(cluster, node, tenure, now)
            .inspect_err(|_| self.sectors().feeds().dispute(cluster.sector))
    }
}

impl FreezeSink for ArrivalHandle {
    fn on_change(&self, view: &FreezeView) {
        self.set_freezes(view);
    }
}

impl AgentReports for ArrivalHandle {
    fn reports(&self) -> Vec<AgentReport> {
        Self::reports(self)
    }
}
