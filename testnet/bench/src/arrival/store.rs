//! Cache of completed runs, with one file per run.

use std::fs;
use std::path::{Path, PathBuf};

use mesh30k_sim::SimConfig;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::BenchError;
use super::jobs::ArrivalBench;

/// The settings that must match for a saved run to be reused. The seed, scenario and strategy are in the file name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CacheKey {
    agents: u32,
    waves: u32,
    warm_up_us: i64,
    interval_us: i64,
    fingerprint: String,
}

impl CacheKey {
    pub(super) fn new(bench: &ArrivalBench, fingerprint: String) -> Self {
        let SimConfig { agents, waves, warm_up_us, interval_us, .. } = bench.base;
        Self { agents, waves, warm_up_us, interval_us, fingerprint }
    }
}

#[derive(Serialize, Deserialize)]
struct Stored<T> {
    made_with: CacheKey,
    result: T,
}

/// A directory of saved runs.
#[derive(Debug)]
pub(super) struct Store {
    folder: PathBuf,
    made_with: CacheKey,
}

impl Store {
    pub(super) fn open(folder: &Path, made_with: CacheKey) -> Result<Self, BenchError> {
        fs::create_dir_all(folder).map_err(|source| file_error(folder, source))?;
        Ok(Self { folder: folder.to_owned(), made_with })
    }

    /// Loads a saved result. Returns `None` if the file is missing, corrupt, or from different arguments or another
    /// build.
    pub(super) fn load<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        let text = fs::read_to_string(self.path(name)).ok()?;
        let stored: Stored<T> = serde_json::from_str(&text).ok()?;
        (stored.made_with == self.made_with).then_some(stored.result)
    }

    /// Saves a result atomically, so that a killed benchmark leaves no partial file under this name.
    ///
    /// Returns the value after a JSON round trip, which may change the last digit of a float. [`Self::load`] returns
    /// the same value, so a resumed benchmark reports the same numbers as an uninterrupted one.
    pub(super) fn save<T: Serialize + DeserializeOwned>(&self, name: &str, result: &T) -> Result<T, BenchError> {
        let text = serde_json::to_string(&Stored { made_with: self.made_with.clone(), result })?;
        let path = self.path(name);
        let partial = self.folder.join(format!("{name}.partial"));
        fs::write(&partial, &text).map_err(|source| file_error(&partial, source))?;
        fs::rename(&partial, &path).map_err(|source| file_error(&path, source))?;
        Ok(serde_json::from_str::<Stored<T>>(&text)?.result)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{name}.json"))
    }
}

pub(super) fn file_error(path: &Path, source: std::io::Error) -> BenchError {
    BenchError::File { path: path.display().to_string(), source }
}
