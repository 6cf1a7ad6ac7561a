//! Reads the packages of a conda environment from its `conda-meta` directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context as _, Result, bail};
use mesh30k_native::environment::{CondaPackage, without_credentials};
use serde::Deserialize;

pub(super) const CONDA_META: &str = "conda-meta";

/// What conda has installed. It is empty for a virtual environment.
#[derive(Default)]
pub(super) struct Records {
    /// Each comes after its dependencies, unless they form a cycle.
    pub(super) packages: Vec<CondaPackage>,
    pub(super) files: Files,
}

/// The files of conda's packages, by their paths relative to the prefix.
pub(super) type Files = BTreeMap<String, Installed>;

/// What conda has recorded about a file.
pub(super) struct Installed {
    pub(super) package: String,
    pub(super) at: SystemTime,
    /// Its SHA-256 hashes in each package that has it, before and after conda wrote its prefix into it.
    pub(super) hashes: Vec<String>,
}

#[derive(Deserialize)]
struct Record {
    name: String,
    url: Option<String>,
    sha256: Option<String>,
    depends: Option<Vec<String>>,
    #[serde(default)]
    files: Vec<String>,
    paths_data: Option<PathsData>,
    #[serde(skip)]
    written_at: Option<SystemTime>,
}

#[derive(Deserialize)]
struct PathsData {
    #[serde(default)]
    paths: Vec<PathData>,
}

#[derive(Deserialize)]
struct PathData {
    #[serde(rename = "_path")]
    path: String,
    sha256: Option<String>,
    sha256_in_prefix: Option<String>,
}

impl Records {
    pub(super) fn read(prefix: &Path) -> Result<Self> {
        let mut records = Self::default();
        let dir = prefix.join(CONDA_META);
        if !dir.is_dir() {
            return Ok(records);
        }

        let mut pending = BTreeMap::new();
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|it| it == "json") {
                let mut record: Record = serde_json::from_slice(&fs::read(&path)?)
                    .with_context(|| format!("{} is malformed", path.display()))?;
                record.written_at = Some(path.metadata()?.modified()?);
                if !record.is_uninstalled(prefix) {
                    pending.insert(record.name.clone(), record);
                }
            }
        }
        while let Some((_, record)) = pending.pop_first() {
            records.add(record, &mut pending)?;
        }
        Ok(records)
    }

    /// Adds a package after those of its dependencies that are `pending`.
    fn add(&mut self, record: Record, pending: &mut BTreeMap<String, Record>) -> Result<()> {
        for spec in record.depends.iter().flatten() {
            let name = spec.split([' ', '=', '<', '>']).next().unwrap_or_default();
            if let Some(dependency) = pending.remove(name) {
                self.add(dependency, pending)?;
            }
        }

        let (Some(url), Some(sha256)) = (record.url, record.sha256) else {
            bail!(
                "conda has recorded no address or no SHA-256 hash of {}; use --environment with \
                 the file from `conda env export`",
                record.name
            );
        };
        self.packages.push(CondaPackage {
            url: without_credentials(&url),
            sha256,
        });

        let paths = record.paths_data.into_iter().flat_map(|data| data.paths);
        let mut hashes: BTreeMap<_, _> = paths
            .map(|it| (it.path, [it.sha256, it.sha256_in_prefix]))
            .collect();
        let at = record.written_at.unwrap_or(SystemTime::UNIX_EPOCH);
        for file in record.files {
            // A package for every version of Python may list its files below `site-packages/`.
            let in_site = file.find("site-packages/").map(|start| &file[start..]);
            let own = hashes.remove(&file).or_else(|| hashes.remove(in_site?));
            let installed = self.files.entry(file).or_insert_with(|| Installed {
                package: record.name.clone(),
                at,
                hashes: Vec::new(),
            });
            installed.at = installed.at.max(at);
            installed.hashes.extend(own.into_iter().flatten().flatten());
        }
        Ok(())
    }
}

impl Record {
    /// Returns whether pip has removed or replaced the package. It leaves conda's record behind.
    fn is_uninstalled(&self, prefix: &Path) -> bool {
        let is_metadata = |file: &&String| {
            let inner = file.split_once("/site-packages/").map(|(_, inner)| inner);
            let name = inner.and_then(|inner| inner.split_once('/'));
            matches!(name, Some((_, "METADATA" | "PKG-INFO")))
        };
        let mut metadata = self.files.iter().filter(is_metadata).peekable();
        metadata.peek().is_some() && metadata.all(|file| !prefix.join(file).exists())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn packages_are_ordered_without_credentials_and_without_what_pip_has_replaced() {
        let prefix = tempfile::tempdir().unwrap();
        let dir = prefix.path().join(CONDA_META);
        fs::create_dir(&dir).unwrap();
        let replaced = "lib/python3.12/site-packages/six-1.0.dist-info/METADATA";
        for (name, depends, file) in [
            ("app", "python >=3", "bin/app"),
            ("python", "app", "bin/python"),
            ("six", "python", replaced),
        ] {
            let url = format!("https://me:pw@a.org/t/token/{name}.conda");
            let record = json!({ "name": name, "url": url, "sha256": "0", "depends": [depends], "files": [file] });
            fs::write(dir.join(format!("{name}.json")), record.to_string()).unwrap();
        }

        let records = Records::read(prefix.path()).unwrap();
        let urls: Vec<_> = records.packages.iter().map(|it| it.url.as_str()).collect();
        assert_eq!(
            urls,
            ["https://a.org/python.conda", "https://a.org/app.conda"]
        );
    }
}
