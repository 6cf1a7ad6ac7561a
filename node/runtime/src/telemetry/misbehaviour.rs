//! Metrics of misbehaviour, such as leaders that censor transactions and nodes that send invalid
//! evidence.

use prometheus::{IntCounter, IntCounterVec, IntGauge, Registry};

use super::metrics::{MetricError, counter, counters, gauge};

/// Counters of misbehaviour observed by this node.
#[derive(Debug, Clone)]
pub struct MisbehaviourMetrics {
    /// Number of complaints sent by this validator about another.
    pub complaints: IntCounter,
    /// Number of suspensions after enough validators complained.
    pub recalls: IntCounter,
    /// Number of offenders that the node's status lists.
    pub offenders: IntGauge,
    /// Number of invalid pieces of evidence received by gossip.
    pub false_evidence: IntCounter,
    /// 1 while this validator refuses to sign blocks.
    pub silent: IntGauge,
    /// Number of other validators whose votes are missing.
    pub missed: IntGauge,
    sponsored: IntCounterVec,
}

impl MisbehaviourMetrics {
    pub(super) fn new(registry: &Registry) -> Result<Self, MetricError> {
        Ok(Self {
            complaints: counter(
                registry,
                "mesh30k_leader_complaints_total",
                "Complaints that this validator has sent about a leader or candidate.",
            )?,
            recalls: counter(
                registry,
                "mesh30k_leader_deposed_total",
                "Validators suspended from leadership after enough validators complained.",
            )?,
            offenders: gauge(
                registry,
                "mesh30k_raft_offenders",
                "Misbehaving validators and sector voters that `mesh30k status` names.",
            )?,
            false_evidence: counter(
                registry,
                "mesh30k_evidence_refused_total",
                "Invalid evidence received from other nodes; the relaying peer is penalised.",
            )?,
            silent: gauge(
                registry,
                "mesh30k_validator_signing_disabled",
                "1 while this validator refuses to sign, for example after a restore or while a \
                 second instance uses its key.",
            )?,
            missed: gauge(
                registry,
                "mesh30k_validators_not_voting",
                "Other validators whose votes this node is not receiving.",
            )?,
            sponsored: counters(
                registry,
                "mesh30k_sponsor_requests_total",
                "Requests from joining nodes for this validator to sponsor their registration, by \
                 response.",
                "answer",
            )?,
        })
    }

    /// Counts a sponsorship request by its response. `answer` must be a constant.
    pub fn count_sponsor_request(&self, answer: &'static str) {
        self.sponsored.with_label_values(&[answer]).inc();
    }
}
