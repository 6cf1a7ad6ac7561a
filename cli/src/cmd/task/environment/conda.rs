//! Reads the packages of a conda environment from its `conda-meta` directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use mesh30k_native::environment::{CondaPackage, without_credentials};
use serde::Deserialize;

pub(super) const CONDA_META: &str = "conda-meta";

/// What conda has installed. It is empty for a virtual environment.
#[derive(Default)]
pub(super) struct Records {
    /// Each comes after its dependencies, unless they form a cycle.
    pub(super) packages: Vec<CondaPackage>,
    /// The paths of their files, relative to the prefix.
    pub(super) files: BTreeSet<String>,
}

#[derive(Deserialize)]
struct Record {
    name: String,
    url: Option<String>,
    sha256: Option<String>,
    depends: Option<Vec<String>>,
    #[serde(default)]
    files: Vec<String>,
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
                let record: Record = serde_json::from_slice(&fs::read(&path)?)
                    .with_context(|| format!("{} is malformed", path.display()))?;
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
        self.files.extend(record.files);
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
