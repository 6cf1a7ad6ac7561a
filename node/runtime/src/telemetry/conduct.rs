//! What is counted of those who don't do as they should: leaders that leave transactions out, nodes that send false evidence.

use prometheus::{IntCounter, IntCounterVec, IntGauge, Registry};

use super::metrics::{MetricError, counter, counters, gauge};

/// How others behave, as far as this node sees it.
#[derive(Debug, Clone)]
pub struct ConductMetrics {
    /// How often this validator told the others that the leader leaves transactions out.
    pub complaints: IntCounter,
    /// Leaders of whom so many complained that they had to go.
    pub recalls: IntCounter,
    /// Gossiped evidence that proves nothing.
    pub false_evidence: IntCounter,
    /// 1 while this validator signs nothing.
    pub silent: IntGauge,
    /// Other validators whose votes do not come.
    pub missed: IntGauge,
    sponsored: IntCounterVec,
}

impl ConductMetrics {
    pub(super) fn new(registry: &Registry) -> Result<Self, MetricError> {
        Ok(Self {
            complaints: counter(
                registry,
                "mesh30k_leader_complaints_total",
                "How often this validator told the others that the leader leaves transactions out.",
            )?,
            recalls: counter(
                registry,
                "mesh30k_leader_recalls_total",
                "Leaders of whom so many validators complained that they had to go.",
            )?,
            false_evidence: counter(
                registry,
                "mesh30k_evidence_refused_total",
                "Evidence from other nodes that proves nothing; who relayed it is held to account.",
            )?,
            silent: gauge(
                registry,
                "mesh30k_validator_silent",
                "1 while this validator signs nothing, as a restored or doubled one does.",
            )?,
            missed: gauge(registry, "mesh30k_validators_missed", "Other validators whose votes do not come here.")?,
            sponsored: counters(
                registry,
                "mesh30k_sponsor_requests_total",
                "Newcomers that asked this validator to pay for their registration, by what they were told.",
                "answer",
            )?,
        })
    }

    /// Notes what a newcomer was told that asked for a sponsor; `answer` is a constant of the program.
    pub fn count_sponsoring(&self, answer: &'static str) {
        self.sponsored.with_label_values(&[answer]).inc();
    }
}
