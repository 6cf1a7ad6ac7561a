//! What a requester remembers across tasks: its trust in hosts, the owners of agent names, and
//! earlier results.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use hashlink::LruCache;
use mesh30k_agents_core::names::Reach;
use mesh30k_ledger::types::{AccountId, Hash, NodeId, TimeMs, Uftns};
use mesh30k_runtime::private_file::{self, FileError};
use mesh30k_tasks_core::placement::trust::Trust;
use mesh30k_tasks_core::spec::Verify;
use mesh30k_tasks_core::status::PartResult;
use mesh30k_types::agent_name::AgentName;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::services::now;

const FILE: &str = "trust.json";
/// Maximum number of results in the cache.
const RESULTS_MAX: usize = 100_000;
/// Maximum number of pinned names. Pins are never evicted, because that would free the name for an
/// impostor.
const PINS_MAX: usize = 10_000;

/// The requester's memory.
pub(super) struct Memory {
    path: PathBuf,
    persistent: Mutex<Persistent>,
    /// Serialises writes of the file.
    saving: Mutex<()>,
    /// Results by job hash. After a restart, they are rebuilt from the tasks' journals.
    results: Mutex<LruCache<Hash, Cached>>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Persistent {
    hosts: BTreeMap<NodeId, Trust>,
    pins: BTreeMap<AgentName, AccountId>,
    /// The members that each short agent name refers to, unless that is everyone.
    #[serde(default)]
    reaches: BTreeMap<AgentName, Reach>,
}

struct Cached {
    result: PartResult,
    /// The strictest verification that the result satisfies.
    verify: Verify,
    at: TimeMs,
}

impl Memory {
    pub(super) fn open(dir: &Path) -> Result<Self, FileError> {
        let path = dir.join(FILE);
        let persistent = Mutex::new(private_file::load(&path)?);
        let results = Mutex::new(LruCache::new(RESULTS_MAX));
        Ok(Self {
            path,
            persistent,
            saving: Mutex::default(),
            results,
        })
    }

    pub(super) fn trust(&self, host: NodeId) -> Trust {
        self.persistent
            .lock()
            .hosts
            .get(&host)
            .copied()
            .unwrap_or_default()
    }

    /// Returns the hosts that have recently signed a false receipt.
    pub(super) fn banned(&self) -> Vec<NodeId> {
        let at = now();
        self.persistent
            .lock()
            .hosts
            .iter()
            .filter(|(_, trust)| trust.is_banned(at))
            .map(|(host, _)| *host)
            .collect()
    }

    /// Records a matching result. Returns whether to call [`Self::save`]. Losing a few matches in a
    /// crash is harmless.
    pub(super) fn on_match(&self, host: NodeId, price: Uftns) -> bool {
        let mut persistent = self.persistent.lock();
        let trust = persistent.hosts.entry(host).or_default();
        trust.on_match(price);
        trust.matches.is_multiple_of(10)
    }

    pub(super) fn on_lie(&self, host: NodeId) {
        self.persistent
            .lock()
            .hosts
            .entry(host)
            .or_default()
            .on_lie(now());
    }

    pub(super) fn pinned(&self, name: AgentName) -> Option<AccountId> {
        self.persistent.lock().pins.get(&name).copied()
    }

    /// Pins a name unless it is already pinned. Returns whether to call [`Self::save`].
    pub(super) fn pin(&self, name: AgentName, owner: AccountId) -> bool {
        let mut persistent = self.persistent.lock();
        let is_new = persistent.pins.len() < PINS_MAX && !persistent.pins.contains_key(&name);
        if is_new {
            persistent.pins.insert(name, owner);
        }
        is_new
    }

    pub(super) fn reach(&self, name: AgentName) -> Reach {
        let persistent = self.persistent.lock();
        persistent.reaches.get(&name).copied().unwrap_or_default()
    }

    /// Records which members a short name stands for. Returns whether to call [`Self::save`].
    pub(super) fn set_reach(&self, name: AgentName, reach: Reach) -> bool {
        let reaches = &mut self.persistent.lock().reaches;
        if reach == Reach::Everyone {
            return reaches.remove(&name).is_some();
        }
        let has_room = reaches.len() < PINS_MAX || reaches.contains_key(&name);
        has_room && reaches.insert(name, reach) != Some(reach)
    }

    /// Writes trust and pins to disk. This function blocks.
    pub(super) fn save(&self) {
        let _saving = self.saving.lock();
        let persistent = self.persistent.lock().clone();
        if let Err(error) = private_file::save(&self.path, &persistent) {
            tracing::warn!(%error, "cannot save the trust in hosts and the pinned agent names");
        }
    }

    /// Adds the result of a job whose task was submitted at `at`, and used `verify`.
    pub(super) fn remember(&self, job: Hash, result: &PartResult, verify: Verify, at: TimeMs) {
        let Some(run) = result.run else { return };
        let verify = if run.is_verified {
            Verify::Always
        } else {
            verify
        };
        self.results.lock().insert(
            job,
            Cached {
                result: result.clone(),
                verify,
                at,
            },
        );
    }

    /// Returns a job's cached result, and when its task was submitted. The result must have been
    /// verified at least as strictly as `verify`. Unless it was verified itself, its host must not
    /// have lied since.
    pub(super) fn recall(&self, job: &Hash, verify: Verify) -> Option<(PartResult, TimeMs)> {
        let mut results = self.results.lock();
        let cached = results.get(job)?;

        let has_lied = |host| self.trust(host).lied.is_some_and(|lied| lied >= cached.at);
        let is_good = match (cached.verify, verify) {
            (Verify::Always, _) => true,
            (_, Verify::Always) | (Verify::Never, Verify::Sampled) => false,
            _ => !cached.result.run.is_some_and(|run| has_lied(run.host)),
        };
        is_good.then(|| (cached.result.clone(), cached.at))
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::escrow::EnergyMethod;
    use mesh30k_tasks_core::status::PartRun;
    use mesh30k_types::blob::BlobRef;
    use mesh30k_types::output::Exit;

    use super::*;

    #[test]
    fn cache_never_weakens_verification_and_forgets_a_liars_unverified_results() {
        let dir = tempfile::tempdir().unwrap();
        let host = NodeId(2);
        let memory = Memory::open(dir.path()).unwrap();
        for (job, verify, is_verified) in [
            (0, Verify::Sampled, true),
            (1, Verify::Sampled, false),
            (2, Verify::Never, false),
        ] {
            let run = PartRun {
                host,
                agent: None,
                fuel: 1,
                wall_us: 1,
                cpu_us: 0,
                peak_memory_bytes: 0,
                reported_energy_mj: 1,
                energy_method: EnergyMethod::Tdp,
                footprint: None,
                usage: None,
                cost_uftns: Uftns(1),
                payment: Some(Hash::ZERO),
                is_verified,
            };
            let result = PartResult {
                output: BlobRef::of(b""),
                exit: Exit::Code(0),
                run: Some(run),
            };
            memory.remember(Hash([job; 32]), &result, verify, TimeMs(1));
        }
        let hits = |verify| {
            (0..3)
                .filter(|job| memory.recall(&Hash([*job; 32]), verify).is_some())
                .count()
        };
        assert_eq!(
            [Verify::Always, Verify::Sampled, Verify::Never].map(hits),
            [1, 2, 3]
        );
        memory.on_lie(host);
        assert_eq!(
            [Verify::Always, Verify::Sampled, Verify::Never].map(hits),
            [1, 1, 1]
        );
    }
}
