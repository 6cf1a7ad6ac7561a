//! Evidence of validator misbehaviour. It is stored on disk, exposed through the API, and submitted
//! to the ledger automatically by validators.

pub(crate) mod file;
mod gossip;
pub(crate) mod pool;
pub(crate) mod submitter;

pub use mesh30k_types::evidence::{EvidenceKind, EvidenceRow, EvidenceState};

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mesh30k_consensus::finality::Evidence;
use mesh30k_consensus::raft::Offence;
use mesh30k_ledger::finality::{Equivocation, SigningSlot};
use mesh30k_ledger::operation::{Operation, ProveEquivocation};
use mesh30k_ledger::query;
use mesh30k_ledger::types::{NodeId, TimeMs, TxId};
use mesh30k_p2p::Control;
use mesh30k_platform::files::set_aside;
use mesh30k_runtime::clock;
use mesh30k_runtime::telemetry::Metrics;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use self::pool::{EvidencePool, InsertResult, View};
use crate::reader::LedgerReader;
use crate::wallet::NodeWallet;

/// Stores evidence against validators on disk and gossips it. Clones share the same state.
#[derive(Clone)]
pub struct EvidenceStore(Arc<Inner>);

struct Inner {
    reader: LedgerReader,
    wallet: NodeWallet,
    control: Control,
    metrics: Metrics,
    path: PathBuf,
    entries: Mutex<EvidencePool>,
    filed: Notify,
}

impl EvidenceStore {
    pub(crate) fn new(
        reader: LedgerReader,
        wallet: NodeWallet,
        control: Control,
        metrics: Metrics,
        dir: &Path,
    ) -> Self {
        Self(Arc::new(Inner {
            path: path_in(dir),
            entries: Mutex::new(load(dir)),
            filed: Notify::new(),
            reader,
            wallet,
            control,
            metrics,
        }))
    }

    pub(crate) fn entries(&self) -> MutexGuard<'_, EvidencePool> {
        self.0.entries.lock()
    }

    /// Stores and gossips evidence found by this node. The evidence must already be verified.
    /// Blocks on disk I/O.
    pub(crate) fn keep(&self, evidence: &Evidence) {
        if self.file_evidence(evidence) == InsertResult::New {
            self.gossip_evidence(evidence);
        }
    }

    /// Stores verified evidence and writes it to disk before returning.
    fn file_evidence(&self, evidence: &Evidence) -> InsertResult {
        let mut entries = self.entries();
        let result = entries.keep(TimeMs(clock::wall_ms()), evidence.clone());
        match result {
            InsertResult::Known => {}
            InsertResult::Dropped => self.0.metrics.count_drops("evidence", 1),
            InsertResult::New => {
                if let Err(error) = file::write(&self.0.path, &entries) {
                    tracing::error!(path = %self.0.path.display(), %error, "cannot write the evidence file");
                }
                self.count_evidence(&entries);
                self.0.filed.notify_one();
            }
        }
        result
    }

    /// Returns all evidence that this node holds against validators, in height order.
    pub fn rows(&self) -> Vec<EvidenceRow> {
        let mut entries = self.entries();
        entries.settle(self);
        let row = |(key, entry): (&pool::EvidenceKey, &pool::PoolEntry)| EvidenceRow {
            height: key.height,
            kind: key.kind,
            offender: key.offender,
            seen_at: entry.seen_at,
            state: entry.state,
            tries: entry.tries,
            evidence_hex: hex::encode(entry.evidence.encode()),
        };
        entries.iter().map(row).collect()
    }

    pub(crate) fn proven_offences(&self) -> Vec<Offence> {
        let entries = self.entries();
        let now = TimeMs(clock::wall_ms());
        entries
            .iter()
            .filter_map(|(_, entry)| entry.evidence.suspension()?.offence(now))
            .collect()
    }

    /// Sets this validator's position in the staggered schedule for submitting evidence.
    pub(crate) fn set_turn(&self, me: NodeId, validators: usize) {
        self.entries().turn = (me.0, validators as u64);
    }

    fn count_evidence(&self, entries: &EvidencePool) {
        let metrics = &self.0.metrics;
        metrics
            .evidence_kept
            .set(i64::try_from(entries.iter().count()).unwrap_or(i64::MAX));
        metrics
            .evidence_unsettled
            .set(i64::try_from(entries.unsettled()).unwrap_or(i64::MAX));
    }
}

impl View for EvidenceStore {
    fn punished(&self, place: &SigningSlot) -> Option<TxId> {
        let found = self.0.reader.read(|state| query::punished(state, place));
        found.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the ledger state");
            None
        })
    }

    fn can_pay(&self, proof: &Equivocation) -> bool {
        let op = Operation::ProveEquivocation(ProveEquivocation(Box::new(*proof)));
        self.0.wallet.can_pay(op)
    }
}

/// Returns the path of the evidence file.
fn path_in(dir: &Path) -> PathBuf {
    dir.join("evidence.json")
}

/// Loads the stored evidence. A file that is not wholly readable is set aside, so that it neither
/// prevents the node from starting nor is replaced by the next write.
fn load(dir: &Path) -> EvidencePool {
    let path = path_in(dir);
    let mut entries = EvidencePool::default();
    let problem = match file::read(&path) {
        Ok(stored) => {
            let is_whole = stored.iter().all(Option::is_some);
            for (seen_at, evidence) in stored.into_iter().flatten() {
                entries.keep(seen_at, evidence);
            }
            if is_whole {
                return entries;
            }
            "an entry cannot be decoded".to_owned()
        }
        Err(error) => error.to_string(),
    };

    tracing::error!(path = %path.display(), problem, "cannot read the evidence file; setting it aside");
    if let Err(error) = set_aside(&path).and_then(|_| file::write(&path, &entries)) {
        tracing::error!(path = %path.display(), %error, "cannot replace the evidence file");
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_file_is_moved_aside() {
        let dir = tempfile::tempdir().unwrap();
        let undecodable = r#"[{"seen_at": 1, "evidence_hex": "ff"}]"#;
        for content in ["not json", undecodable] {
            std::fs::write(path_in(dir.path()), content).unwrap();
            assert_eq!(load(dir.path()).iter().count(), 0);
            assert!(file::read(&path_in(dir.path())).unwrap().is_empty());
        }

        let kept = ["evidence.json.damaged", "evidence.json.2.damaged"]
            .map(|name| std::fs::read_to_string(dir.path().join(name)).unwrap());
        assert_eq!(kept, ["not json", undecodable]);
    }
}
