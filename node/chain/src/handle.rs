//! The ledger's interface to the rest of the node.

use std::path::Path;
use std::sync::Arc;

use mesh30k_ledger::keys::SecretKey;
use mesh30k_p2p::Control;
use mesh30k_runtime::disk::DiskHandle;
use mesh30k_runtime::telemetry::Metrics;

use crate::evidence::EvidenceStore;
use crate::halt::HaltState;
use crate::health::ChainHealth;
use crate::reader::LedgerReader;
use crate::replication::Replication;
use crate::role::ConsensusRole;
use crate::transactions::Transactions;
use crate::transactions::submission_queue::SubmissionQueue;
use crate::trust::ChainTrust;
use crate::validator::signing_records::SigningRecords;
use crate::wallet::NodeWallet;

/// The parts of this node's ledger. Each part is cheap to clone, so code that needs only one holds
/// only that one.
#[derive(Clone)]
pub struct LedgerHandle(Arc<Parts>);

struct Parts {
    reader: LedgerReader,
    transactions: Transactions,
    wallet: NodeWallet,
    health: ChainHealth,
    halt_state: HaltState,
    trust: ChainTrust,
    evidence: EvidenceStore,
    disk: DiskHandle,
    metrics: Metrics,
    role: ConsensusRole,
    replication: Replication,
    control: Control,
}

/// The inputs for creating a [`LedgerHandle`].
pub(crate) struct HandleInputs<'a> {
    pub(crate) reader: LedgerReader,
    pub(crate) trust: ChainTrust,
    /// The node's data directory.
    pub(crate) dir: &'a Path,
    pub(crate) control: Control,
    pub(crate) metrics: Metrics,
    pub(crate) submissions: SubmissionQueue,
    pub(crate) disk: DiskHandle,
    /// The key of the node's account.
    pub(crate) account_key: SecretKey,
    pub(crate) validator_key: SecretKey,
}

impl LedgerHandle {
    /// Returns the interval for a routine request to every member of a private mesh. It grows with
    /// the mesh, from 30 s for three members, so that the traffic does not.
    ///
    /// A validator asks at least every two minutes, and another member every ten. That member gets
    /// its blocks from validators, so it asks within seconds once they stop for a fork.
    pub fn survey_interval_ms(&self) -> u64 {
        const PER_MEMBER_MS: u64 = 30_000;
        let minutes_max = if self.role().validator().is_some() {
            2
        } else {
            10
        };
        let members = self.reader().roster().nodes.len() as u64;
        (PER_MEMBER_MS * members.saturating_sub(2)).clamp(PER_MEMBER_MS, minutes_max * 60_000)
    }

    pub(crate) fn new(inputs: HandleInputs<'_>) -> Self {
        let HandleInputs {
            reader,
            trust,
            dir,
            control,
            metrics,
            submissions,
            disk,
            account_key,
            validator_key,
        } = inputs;

        let signing_records = SigningRecords::load(reader.store()).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the signing records; counting from zero");
            SigningRecords::default()
        });
        let role = ConsensusRole::new(disk.clone(), signing_records);
        let halt_state = HaltState::new(dir);
        let transactions = Transactions::new(
            reader.clone(),
            role.clone(),
            halt_state.clone(),
            submissions,
            disk.clone(),
            metrics.clone(),
        );
        let wallet = NodeWallet::new(
            reader.clone(),
            transactions.clone(),
            account_key,
            validator_key,
        );
        let evidence = EvidenceStore::new(
            reader.clone(),
            wallet.clone(),
            control.clone(),
            metrics.clone(),
            dir,
        );
        let health = ChainHealth::new(
            reader.clone(),
            transactions.clone(),
            role.clone(),
            halt_state.clone(),
            evidence.clone(),
            disk.clone(),
            metrics.clone(),
        );
        let replication = Replication::new(
            reader.clone(),
            transactions.clone(),
            role.clone(),
            halt_state.clone(),
            evidence.clone(),
            control.clone(),
            metrics.clone(),
        );

        Self(Arc::new(Parts {
            reader,
            transactions,
            wallet,
            health,
            halt_state,
            trust,
            evidence,
            disk,
            metrics,
            role,
            replication,
            control,
        }))
    }

    /// Returns read access to the final state and its proofs.
    pub fn reader(&self) -> &LedgerReader {
        &self.0.reader
    }

    /// Returns the part that submits transactions and waits for them.
    pub fn transactions(&self) -> &Transactions {
        &self.0.transactions
    }

    /// Returns the wallet of the node's own account.
    pub fn wallet(&self) -> &NodeWallet {
        &self.0.wallet
    }

    /// Returns the chain's status and diagnostics.
    pub fn health(&self) -> &ChainHealth {
        &self.0.health
    }

    /// Returns the halt state.
    pub fn halt_state(&self) -> &HaltState {
        &self.0.halt_state
    }

    /// Returns the trusted checkpoint and branch.
    pub fn trust(&self) -> &ChainTrust {
        &self.0.trust
    }

    /// Returns the evidence against validators.
    pub fn evidence(&self) -> &EvidenceStore {
        &self.0.evidence
    }

    /// Returns the free disk space monitor.
    pub fn disk(&self) -> &DiskHandle {
        &self.0.disk
    }

    /// Returns the metrics registry.
    pub fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    pub(crate) fn role(&self) -> &ConsensusRole {
        &self.0.role
    }

    pub(crate) fn replication(&self) -> &Replication {
        &self.0.replication
    }

    pub(crate) fn control(&self) -> &Control {
        &self.0.control
    }
}
