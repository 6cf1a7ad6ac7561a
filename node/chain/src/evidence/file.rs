//! Evidence persistence: one small file, rewritten whenever evidence is added.

use std::path::Path;
use std::{fs, io};

use mesh30k_consensus::finality::Evidence;
use mesh30k_ledger::types::TimeMs;
use mesh30k_platform::files::Access;
use serde::{Deserialize, Serialize};

use super::pool::EvidencePool;

#[derive(Serialize, Deserialize)]
struct Saved {
    seen_at: TimeMs,
    /// The canonical encoding in hex.
    evidence_hex: String,
}

/// Atomically replaces the file with the current contents of the pool.
pub(crate) fn write(path: &Path, entries: &EvidencePool) -> io::Result<()> {
    let saved: Vec<Saved> = entries
        .iter()
        .map(|(_, entry)| Saved {
            seen_at: entry.seen_at,
            evidence_hex: hex::encode(entry.evidence.encode()),
        })
        .collect();
    mesh30k_platform::files::replace(path, &serde_json::to_vec_pretty(&saved)?, Access::Shared)
}

/// Reads the stored evidence. Returns an empty list if the file does not exist. An undecodable
/// entry is `None`.
pub(crate) fn read(path: &Path) -> io::Result<Vec<Option<(TimeMs, Evidence)>>> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let saved: Vec<Saved> = serde_json::from_slice(&bytes)?;
    Ok(saved.iter().map(decode).collect())
}

fn decode(entry: &Saved) -> Option<(TimeMs, Evidence)> {
    let bytes = hex::decode(&entry.evidence_hex).ok()?;
    Some((entry.seen_at, Evidence::decode(&bytes).ok()?))
}
