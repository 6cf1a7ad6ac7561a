//! Heartbeat batches. A host reports all its agents in one message with one signature.

use std::collections::BTreeSet;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec;
use mesh30k_ledger::keys::{self, PublicKey, SecretKey, Signature};
use mesh30k_ledger::operation::{MAX_AGENTS_PER_BATCH, MAX_AGENTS_PER_HOST};
use mesh30k_ledger::signing::{ChainContext, Domain, signing_hash};
use mesh30k_ledger::types::{AgentId, Hash, NodeId};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::wire::Hlc;
use serde::{Deserialize, Serialize};

use super::MAX_LIVE_BATCHES;
use crate::agent_state::{AgentState, EnergySource};
use crate::impedance::Impedance;
use crate::varint;
use crate::work::WorkTotals;

/// Maximum number of reports in a batch, equal to the maximum number of agents per host.
pub const MAX_REPORTS: usize = MAX_AGENTS_PER_HOST as usize;
/// Maximum size of an encoded signed batch, in bytes.
pub const MAX_BATCH_BYTES: usize = 192 * MAX_REPORTS;
/// Maximum delay that a report may state (one week), in microseconds.
pub const MAX_DELAY_US: u64 = 7 * 24 * 3_600 * 1_000_000;

const PPM: u32 = 1_000_000;
/// Number of reports that a delta may contain beyond its host's registered agents. It is small
/// enough that all stored deltas of a host together exceed that count by at most one registration.
const EXTRA_DELTA_REPORTS_MAX: usize = MAX_AGENTS_PER_BATCH / MAX_LIVE_BATCHES;

/// A host's status report for one of its agents. The agent's identity is stored on the ledger.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize,
)]
pub struct AgentReport {
    pub agent: AgentId,
    /// Measured delays and load.
    pub impedance: Impedance,
    /// Success rate in the last hour, smoothed with a Beta prior, in ppm. `None` without data.
    pub reliability_ppm: Option<u32>,
    /// Drift of the agent's impedance, in ppm. This is the 95th percentile of the impedance's
    /// relative changes, and may exceed one million.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub drift_ppm: u32,
    /// The agent's state according to its host: active, offline, quarantined or frozen.
    pub state: AgentState,
    /// The agent's context hash.
    pub context: Hash,
    /// The agent's energy source.
    pub energy: EnergySource,
    /// Price per unit of work.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub price_uftns: u64,
    /// The name of an attached agent, chosen by its owner.
    pub name: Option<AgentName>,
    /// The members that an attached agent allows, if it is in a private mesh and has an allowlist.
    pub callers: Option<NodeFilter>,
    /// The running totals of the agent's jobs or calls. `None` before the first one.
    pub work: Option<WorkTotals>,
}

/// A Bloom filter of nodes, with one bit for each id modulo 64.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize,
)]
pub struct NodeFilter(u64);

impl NodeFilter {
    /// Returns `false` only if the node is not in the set.
    pub fn may_contain(self, node: NodeId) -> bool {
        self.0 & Self::bit(node) != 0
    }

    fn bit(node: NodeId) -> u64 {
        1 << (node.0 % 64)
    }
}

impl FromIterator<NodeId> for NodeFilter {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        Self(
            nodes
                .into_iter()
                .fold(0, |bits, node| bits | Self::bit(node)),
        )
    }
}

impl AgentReport {
    /// Returns the initial report for an unmeasured agent. The agent is active, its delays are
    /// zero, and its reliability is unknown.
    pub fn unmeasured(agent: AgentId) -> Self {
        Self {
            agent,
            impedance: Impedance::default(),
            reliability_ppm: None,
            drift_ppm: 0,
            state: AgentState::Active,
            context: Hash::ZERO,
            energy: EnergySource::Grid,
            price_uftns: 0,
            name: None,
            callers: None,
            work: None,
        }
    }
}

/// Distinguishes full batches, deltas and shutdown notices.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize,
)]
pub enum BatchKind {
    /// Reports every agent of the host and depends on no earlier batch.
    Full,
    /// Reports the changes since the host's committed batch `base`.
    Delta {
        /// Sequence number of the base batch.
        base: u64,
    },
    /// The host is shutting down gracefully. Its agents go offline immediately, and it is not
    /// suspected of failure.
    Leave,
}

/// A heartbeat: a host's status reports for its agents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize)]
pub struct HostBatch {
    pub host: NodeId,
    /// Sequence number. It increases with every batch of the host, even across restarts.
    pub sequence: u64,
    /// Creation time, from the host's hybrid logical clock.
    pub sent: Hlc,
    /// Full batch, delta or shutdown notice.
    pub kind: BatchKind,
    /// The reports, sorted by agent id. A delta contains only agents that changed.
    pub reports: Vec<AgentReport>,
}

/// A batch signed with its host's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize)]
pub struct SignedHostBatch {
    pub batch: HostBatch,
    /// Signature over the batch's hash, in the host batch signing domain.
    pub signature: Signature,
}

/// A batch whose content and signature have been validated. Only validated batches are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedBatch(SignedHostBatch);

/// The reason why a batch was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The batch reports too many agents.
    #[error("batch {sequence} of host {host} reports {count} agents, limit is {limit}")]
    TooMany {
        host: NodeId,
        sequence: u64,
        count: usize,
        /// The limit, [`MAX_REPORTS`].
        limit: usize,
    },
    /// The sequence number is invalid. Sequence numbers start at 1, and a delta's base must be an
    /// earlier batch.
    #[error("batch of host {host} has an invalid sequence number {sequence} or base {base}")]
    Sequence {
        host: NodeId,
        sequence: u64,
        /// The delta's base, or 0 for a full batch.
        base: u64,
    },
    /// The reports are not sorted by agent id.
    #[error("batch {sequence} of host {host} has agent {agent} out of order")]
    Unsorted {
        host: NodeId,
        sequence: u64,
        agent: AgentId,
    },
    /// A reported value is outside its valid range.
    #[error("agent {agent} reports {field} = {value}, limit is {limit}")]
    OutOfRange {
        agent: AgentId,
        field: &'static str,
        value: u64,
        limit: u64,
    },
    /// The signature does not match the host's key.
    #[error("batch {sequence} of host {host} has a bad signature")]
    BadSignature { host: NodeId, sequence: u64 },
}

impl AgentReport {
    /// Checks that all values are within their valid ranges.
    ///
    /// # Errors
    /// Returns [`BatchError::OutOfRange`] for the first invalid value.
    pub fn check(&self) -> Result<(), BatchError> {
        let i = &self.impedance;
        let reliability_ppm = u64::from(self.reliability_ppm.unwrap_or(0));
        let bounds = [
            ("one_way_p95_us", i.one_way_p95_us, MAX_DELAY_US),
            ("one_way_p50_us", i.one_way_p50_us, i.one_way_p95_us),
            ("processing_p95_us", i.processing_p95_us, MAX_DELAY_US),
            (
                "processing_p50_us",
                i.processing_p50_us,
                i.processing_p95_us,
            ),
            ("reliability_ppm", reliability_ppm, u64::from(PPM)),
        ];

        for (field, value, limit) in bounds {
            if value > limit {
                return Err(BatchError::OutOfRange {
                    agent: self.agent,
                    field,
                    value,
                    limit,
                });
            }
        }
        Ok(())
    }
}

impl HostBatch {
    /// Returns whether a host with this many registered agents may send the batch.
    ///
    /// The receiver's ledger may lag, so a full batch may include one more registration. A delta
    /// gets a smaller allowance, because the sector's snapshot keeps many of them. The host's next
    /// batch repeats a dropped delta.
    pub fn has_plausible_size(&self, registered_agents: usize) -> bool {
        let extra = if self.kind == BatchKind::Full {
            MAX_AGENTS_PER_BATCH
        } else {
            EXTRA_DELTA_REPORTS_MAX
        };
        self.reports.len() <= registered_agents.saturating_add(extra)
    }

    /// Validates the content of the batch.
    ///
    /// # Errors
    /// Returns any [`BatchError`] except a bad signature.
    pub fn check(&self) -> Result<(), BatchError> {
        let host = self.host;
        let sequence = self.sequence;
        if self.reports.len() > MAX_REPORTS {
            return Err(BatchError::TooMany {
                host,
                sequence,
                count: self.reports.len(),
                limit: MAX_REPORTS,
            });
        }

        let (base, lacks_base) = if let BatchKind::Delta { base } = self.kind {
            (base, base == 0)
        } else {
            (0, false)
        };
        if sequence == 0 || base >= sequence || lacks_base {
            return Err(BatchError::Sequence {
                host,
                sequence,
                base,
            });
        }

        let mut previous = None;
        for report in &self.reports {
            if previous >= Some(report.agent) {
                return Err(BatchError::Unsorted {
                    host,
                    sequence,
                    agent: report.agent,
                });
            }
            report.check()?;
            previous = Some(report.agent);
        }
        Ok(())
    }

    /// Signs the batch with the host's key.
    pub fn sign(self, context: &ChainContext, secret: &SecretKey) -> SignedHostBatch {
        let signature = secret.sign(&self.signing_hash(context).0);
        SignedHostBatch {
            batch: self,
            signature,
        }
    }

    /// Returns the agents reported in this batch.
    pub fn agents(&self) -> BTreeSet<AgentId> {
        self.reports.iter().map(|report| report.agent).collect()
    }

    fn signing_hash(&self, context: &ChainContext) -> Hash {
        signing_hash(Domain::HostBatch, context, &codec::encode(self))
    }
}

impl SignedHostBatch {
    /// Validates the content, then verifies the signature against the host's key from the ledger.
    pub fn verify(
        self,
        context: &ChainContext,
        host_key: &PublicKey,
    ) -> Result<VerifiedBatch, BatchError> {
        self.batch.check()?;
        if !keys::verify(
            host_key,
            &self.batch.signing_hash(context).0,
            &self.signature,
        ) {
            return Err(BatchError::BadSignature {
                host: self.batch.host,
                sequence: self.batch.sequence,
            });
        }
        Ok(VerifiedBatch(self))
    }

    /// Returns a sort key for the batches of one host. If the host equivocates by reusing a
    /// sequence number, the signature breaks the tie. The order is therefore independent of arrival
    /// order.
    pub(crate) fn rank(&self) -> (u64, [u8; 64]) {
        (self.batch.sequence, self.signature.0)
    }
}

impl VerifiedBatch {
    /// Validates the content of a batch but skips the signature check.
    ///
    /// Use this only for batches created locally or committed by this node's Raft group. The
    /// group's voters trust each other not to forge entries.
    ///
    /// # Errors
    /// Returns any [`BatchError`] except a bad signature.
    pub fn trusted(signed: SignedHostBatch) -> Result<Self, BatchError> {
        signed.batch.check()?;
        Ok(Self(signed))
    }

    pub const fn batch(&self) -> &HostBatch {
        &self.0.batch
    }

    /// Returns the batch with its signature.
    pub fn into_signed(self) -> SignedHostBatch {
        self.0
    }
}
