//! Reads the Python packages of a virtual or conda environment from their `.dist-info` directories,
//! without starting its interpreter.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context as _, Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mesh30k_ledger::types::Hash;
use mesh30k_native::environment::PythonVersion;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use url::Url;

use super::conda::{CONDA_META, Files};
use crate::cmd::task::input::tree::is_environment;
use crate::files::read_if_present;

const PYVENV: &str = "pyvenv.cfg";
/// What belongs to the tools that manage an environment. A host has its own, and these may hold the
/// credentials of an index. A directory has a final slash.
const TOOL_FILES: &str = "pyvenv.cfg lib64 .gitignore .lock CACHEDIR.TAG pip.conf uv.toml";
/// The same for conda.
const CONDA_FILES: &str = "conda-meta/ conda-bld/ envs/ pkgs/ etc/conda/ var/cache/ condarc.d/ \
    condarc .condarc .mambarc .messages.txt _conda uninstall.sh LICENSE.txt";
/// The same for `bin`, up to the first dot. Users keep secret variables in activation scripts.
const TOOL_PROGRAMS: &str = "python python3 \u{1d70b}thon pydoc activate Activate activate_this \
    deactivate preactivate postactivate predeactivate postdeactivate";
/// The environment's part of a directory that also holds the user's work.
const STANDARD_DIRS: [&str; 5] = ["bin/", "etc/", "include/", "lib/", "share/"];

/// Files, links and empty directories, by their paths relative to the prefix. A directory has a
/// final slash.
pub(super) type Listing = BTreeMap<String, Stamp>;

/// The directory of a virtual or conda environment, or another one below which packages are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Prefix {
    /// It is canonical.
    pub(super) dir: PathBuf,
}

/// The Python of an environment, with its files. All paths are relative to the prefix.
pub(super) struct Site<'a> {
    pub(super) prefix: &'a Path,
    pub(super) python: PythonVersion,
    /// The `site-packages` directory, with a final slash.
    pub(super) dir: String,
    pub(super) listing: Listing,
    /// Whether the prefix is not sent as a whole. The listing then has only the packages.
    pub(super) is_shared: bool,
}

/// What changes when a file does.
#[derive(Clone, Copy)]
pub(super) struct Stamp {
    bytes: u64,
    modified: (i64, i64),
}

/// An installed distribution.
pub(super) struct Package {
    /// It is normalised.
    pub(super) name: String,
    pub(super) version: String,
    /// The name of its `.dist-info` directory, without that suffix.
    pub(super) stem: String,
    pub(super) origin: Origin,
    /// The oldest patch release of the environment's Python that it accepts.
    pub(super) python_patch_min: u8,
    /// The tags of the wheel from which it was installed, such as `py3-none-any`.
    pub(super) tags: BTreeSet<String>,
    /// Its files, each with the hash from `RECORD`, which may be empty.
    pub(super) files: BTreeMap<String, String>,
}

#[derive(PartialEq, Eq)]
pub(super) enum Origin {
    /// Some index, which may be a private one.
    Index,
    /// A path, a URL or a repository.
    Direct,
    Editable(PathBuf),
}

impl Prefix {
    pub(super) fn at(dir: &Path) -> Option<Self> {
        let dir = dir.canonicalize().ok()?;
        is_environment(&dir).then_some(Self { dir })
    }

    /// Returns the environment that the shell has activated. A virtual one may be on top of conda's.
    pub(super) fn active() -> Option<Self> {
        ["VIRTUAL_ENV", "CONDA_PREFIX"]
            .into_iter()
            .find_map(|name| Self::at(Path::new(&env::var_os(name)?)))
    }

    /// Returns the environment in whose `bin` a program is.
    pub(super) fn of_program(path: &Path) -> Option<Self> {
        let bin = path.parent().filter(|dir| dir.ends_with("bin"))?;
        Self::at(&bin.join(".."))
    }

    /// Returns the environment among the entries of `dir`, unless there are several.
    pub(super) fn only_one_in(dir: &Path) -> Option<Self> {
        let entries = fs::read_dir(dir).ok()?.flatten();
        let mut found = entries.filter_map(|entry| Self::at(&entry.path()));
        found.next().filter(|_| found.next().is_none())
    }

    /// Returns a value from the `pyvenv.cfg` of a virtual environment.
    pub(super) fn setting(&self, name: &str) -> Option<String> {
        let settings = fs::read_to_string(self.dir.join(PYVENV)).ok()?;
        let mut pairs = settings.lines().filter_map(|line| line.split_once('='));
        let (_, value) = pairs.find(|(key, _)| key.trim() == name)?;
        Some(value.trim().to_owned())
    }

    /// Returns the version of Python for which the environment has packages.
    pub(super) fn python(&self) -> Option<PythonVersion> {
        let has_site = |python: &PythonVersion| self.dir.join(site_dir(*python)).is_dir();

        // The interpreter may be a copy, or a link to a Python that has been upgraded.
        let mut versions = (0..=u8::MAX).map(|minor| PythonVersion { minor });
        let python = python_version(&self.dir.join("bin/python")).filter(has_site);
        python.or_else(|| versions.rfind(has_site))
    }

    /// Lists the packages in the directory `dir` of a prefix that also holds other things, such as
    /// `~/.local`.
    pub(super) fn shared_site(&self, python: PythonVersion, dir: &str) -> Result<Site<'_>> {
        let mut site = Site {
            prefix: &self.dir,
            python,
            dir: dir.to_owned(),
            listing: self.list(&[dir])?,
            is_shared: true,
        };
        let packages = site.packages(&Files::new())?;
        for name in packages.into_iter().flat_map(|it| it.files.into_keys()) {
            if !name.starts_with(dir)
                && let Ok(metadata) = self.dir.join(&name).symlink_metadata()
            {
                site.listing.insert(name, Stamp::of(&metadata));
            }
        }
        Ok(site)
    }

    /// Lists the environment's Python. Returns `None` if it has none.
    pub(super) fn site(&self) -> Result<Option<Site<'_>>> {
        if self.dir.join(CONDA_META).is_dir() && !self.dir.join("bin/python").exists() {
            return Ok(None);
        }
        let Some(python) = self.python() else {
            bail!(
                "it has no lib/python3.N/site-packages; hosts provide only the standard CPython 3"
            );
        };

        Ok(Some(Site {
            prefix: &self.dir,
            python,
            dir: site_dir(python),
            listing: self.listing()?,
            is_shared: false,
        }))
    }

    /// Lists the whole environment, without cached bytecode and the files of its tools.
    pub(super) fn listing(&self) -> io::Result<Listing> {
        // `python -m venv .` puts the environment into the project.
        if env::current_dir()?.starts_with(&self.dir) {
            self.list(&STANDARD_DIRS)
        } else {
            self.list(&[""])
        }
    }

    /// Returns a hash that changes whenever `pyvenv.cfg`, a conda package, a file in `listing` or
    /// one of the `requested` paths in the environment does.
    pub(super) fn fingerprint(&self, listing: &Listing, requested: &[PathBuf]) -> Result<Hash> {
        let records = self.list(&[&format!("{CONDA_META}/")])?;
        let mut hasher = blake3::Hasher::new();
        hasher.update(&read_if_present(&self.dir.join(PYVENV))?.unwrap_or_default());
        for (path, stamp) in listing.iter().chain(&records) {
            stamp.hash(path, &mut hasher);
        }
        for path in requested.iter().filter(|it| it.starts_with(&self.dir)) {
            hasher.update(path.as_os_str().as_encoded_bytes());
        }
        Ok(Hash(hasher.finalize().into()))
    }

    /// Lists the directories `tops`, which need not exist.
    pub(super) fn list(&self, tops: &[&str]) -> io::Result<Listing> {
        let is_conda = self.dir.join(CONDA_META).is_dir();
        let mut listing = Listing::new();
        let mut pending: Vec<_> = tops.iter().copied().map(str::to_owned).collect();
        while let Some(dir) = pending.pop() {
            let entries = match fs::read_dir(self.dir.join(&dir)) {
                // A local run cannot read it either.
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::NotFound | ErrorKind::PermissionDenied
                    ) =>
                {
                    continue;
                }
                entries => entries?,
            };
            for entry in entries {
                let entry = entry?;
                let is_dir = entry.file_type()?.is_dir();
                let slash = if is_dir { "/" } else { "" };
                let path = format!("{dir}{}{slash}", entry.file_name().to_string_lossy());
                if belongs_to_tool(&path, is_conda) {
                    continue;
                }
                if is_dir && !is_added_empty_dir(&entry.path(), &path) {
                    pending.push(path);
                } else {
                    listing.insert(path, Stamp::of(&entry.metadata()?));
                }
            }
        }
        Ok(listing)
    }
}

fn site_dir(python: PythonVersion) -> String {
    format!("lib/python{python}/site-packages/")
}

fn belongs_to_tool(path: &str, is_conda: bool) -> bool {
    let is_among = |name: &str, names: &str| names.split(' ').any(|known| known == name);
    match path.split_once('/') {
        _ if path.ends_with("/__pycache__/") => true,
        Some(("lib", inner)) => inner.contains("/site-packages/_virtualenv."),
        Some(("bin", name)) => is_among(name.split('.').next().unwrap_or(name), TOOL_PROGRAMS),
        _ => is_among(path, TOOL_FILES) || is_conda && is_among(path, CONDA_FILES),
    }
}

/// Returns whether a directory is empty, and is not one that a new environment has. `path` is its
/// name in a listing.
fn is_added_empty_dir(location: &Path, path: &str) -> bool {
    let is_standard = STANDARD_DIRS.contains(&path)
        || path.starts_with("include/python")
        || path.ends_with("/site-packages/");
    !is_standard && fs::read_dir(location).is_ok_and(|mut entries| entries.next().is_none())
}

impl Stamp {
    pub(super) fn of(metadata: &fs::Metadata) -> Self {
        Self {
            bytes: metadata.len(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
        }
    }

    pub(super) fn hash(self, path: &str, hasher: &mut blake3::Hasher) {
        hasher.update(path.as_bytes());
        hasher.update(&self.bytes.to_le_bytes());
        hasher.update(&self.modified.0.to_le_bytes());
        hasher.update(&self.modified.1.to_le_bytes());
    }
}

/// Returns the version in the name of the file to which `interpreter` leads.
pub(super) fn python_version(interpreter: &Path) -> Option<PythonVersion> {
    let real = interpreter.canonicalize().ok()?;
    let name = real.file_name()?.to_str()?;
    name.strip_prefix("python")?.parse().ok()
}

/// Returns the oldest patch release of `python` from which on a package's `Requires-Python` has no
/// objection.
fn patch_min(metadata: &str, python: PythonVersion) -> u8 {
    let mut headers = metadata.lines().take_while(|line| !line.is_empty());
    let specifiers = headers.find_map(|line| line.strip_prefix("Requires-Python:"));
    let bounds = specifiers.unwrap_or_default().split(',').filter_map(|it| {
        let (operator, patch) = it.split_once(&format!("{python}."))?;
        let patch: u8 = patch.trim().parse().ok()?;
        match operator.trim() {
            ">=" | "~=" | "==" => Some(patch),
            ">" | "!=" => patch.checked_add(1),
            _ => None,
        }
    });
    bounds.max().unwrap_or(0)
}

/// Returns a hash in the form that `RECORD` uses.
pub(super) fn record_hash(content: &[u8]) -> String {
    format!("sha256={}", URL_SAFE_NO_PAD.encode(Sha256::digest(content)))
}

impl Site<'_> {
    /// Returns the patch release with which a virtual environment was created, or that of an
    /// installation of Python.
    pub(super) fn python_patch(&self) -> Option<u8> {
        let prefix = Prefix {
            dir: self.prefix.to_owned(),
        };
        // venv writes `version`, and uv and virtualenv write `version_info`.
        let version = prefix.setting("version");
        if let Some(version) = version.or_else(|| prefix.setting("version_info")) {
            let rest = version.strip_prefix(&format!("{}.", self.python))?;
            return rest.split('.').next()?.parse().ok();
        }

        // conda installs its own Python.
        let header = format!("include/python{}/patchlevel.h", self.python);
        let header = self.is_shared.then(|| self.prefix.join(header))?;
        let text = fs::read_to_string(header).ok()?;
        let (_, rest) = text.split_once("#define PY_MICRO_VERSION")?;
        rest.split_whitespace().next()?.parse().ok()
    }

    /// Returns the packages that have a `RECORD`, except those among conda's files.
    pub(super) fn packages(&self, of_conda: &Files) -> Result<Vec<Package>> {
        let mut packages: BTreeMap<String, Package> = BTreeMap::new();
        for path in self.listing.keys() {
            let inner = path.strip_prefix(&self.dir).unwrap_or_default();
            let Some(stem) = inner.strip_suffix(".dist-info/RECORD") else {
                continue;
            };
            // pip leaves names with a tilde after an interrupted upgrade.
            if stem.contains(['/', '~']) || of_conda.contains_key(path) {
                continue;
            }

            let package = self
                .package(stem)
                .with_context(|| format!("cannot read {stem}.dist-info"))?;
            if let Some(other) = packages.insert(package.name.clone(), package) {
                bail!(
                    "it has both {}.dist-info and {stem}.dist-info; uninstall {} twice, and \
                     install it again",
                    other.stem,
                    other.name
                );
            }
        }
        Ok(packages.into_values().collect())
    }

    fn package(&self, stem: &str) -> Result<Package> {
        let (name, version) = stem.rsplit_once('-').context("its name has no version")?;
        let info = self.prefix.join(format!("{}{stem}.dist-info", self.dir));

        let mut files = BTreeMap::new();
        let mut record = csv::ReaderBuilder::new()
            .has_headers(false)
            .flexible(true)
            .from_path(info.join("RECORD"))?;
        for row in record.records() {
            let row = row?;
            if let Some(path) = row.get(0).and_then(|path| self.within_prefix(path))
                && !path.contains("/__pycache__/")
            {
                files.insert(path, row.get(1).unwrap_or_default().to_owned());
            }
        }

        let origin = match read_if_present(&info.join("direct_url.json"))? {
            Some(json) => editable_source(&json).map_or(Origin::Direct, Origin::Editable),
            None => Origin::Index,
        };
        let wheel = read_if_present(&info.join("WHEEL"))?.unwrap_or_default();
        let tags = String::from_utf8_lossy(&wheel)
            .lines()
            .filter_map(|line| line.strip_prefix("Tag:"))
            .flat_map(|tag| expand_tags(tag.trim()))
            .collect();

        let metadata = read_if_present(&info.join("METADATA"))?.unwrap_or_default();
        let python_patch_min = patch_min(&String::from_utf8_lossy(&metadata), self.python);

        let words: Vec<_> = name
            .split(['-', '_', '.'])
            .filter(|it| !it.is_empty())
            .collect();
        Ok(Package {
            name: words.join("-").to_lowercase(),
            version: version.to_owned(),
            stem: stem.to_owned(),
            origin,
            python_patch_min,
            tags,
            files,
        })
    }

    /// Makes a path from `RECORD` relative to the prefix. Returns `None` if it leads outside.
    fn within_prefix(&self, path: &str) -> Option<String> {
        if path.starts_with('/') {
            let real = Path::new(path).canonicalize().ok()?;
            return Some(real.strip_prefix(self.prefix).ok()?.to_str()?.to_owned());
        }
        let mut names = Vec::new();
        for name in self.dir.split('/').chain(path.split('/')) {
            match name {
                "" | "." => {}
                ".." => drop(names.pop()?),
                name => names.push(name),
            }
        }
        Some(names.join("/"))
    }

    /// Returns whether a file of `package` was edited or deleted after the installation.
    pub(super) fn is_modified(&self, package: &Package) -> bool {
        let record = format!("{}{}.dist-info/RECORD", self.dir, package.stem);
        let installed_at = self.listing.get(&record).map(|stamp| stamp.modified);
        package.files.iter().any(|(path, hash)| {
            let Some(stamp) = self.listing.get(path) else {
                return true;
            };
            // To hash all modules of a large package would take too long.
            let is_module = path.starts_with(&self.dir) && !path.contains(".dist-info/");
            if hash.is_empty() || is_module && Some(stamp.modified) <= installed_at {
                return false;
            }
            !fs::read(self.prefix.join(path)).is_ok_and(|content| record_hash(&content) == *hash)
        })
    }

    /// Returns the canonical directories outside `site-packages` that `.pth` files put on Python's
    /// path.
    pub(super) fn outer_paths(&self) -> BTreeSet<PathBuf> {
        let site = self.prefix.join(&self.dir);
        let names = self
            .listing
            .keys()
            .filter_map(|path| path.strip_prefix(&self.dir))
            .filter(|name| {
                !name.contains('/') && Path::new(name).extension() == Some("pth".as_ref())
            });
        let mut dirs = BTreeSet::new();
        for name in names {
            let text = fs::read_to_string(site.join(name)).unwrap_or_default();
            let paths = text.lines().map(|line| site.join(line.trim_end()));
            dirs.extend(paths.filter_map(|path| path.canonicalize().ok()));
        }
        dirs.retain(|dir| !dir.starts_with(&site));
        dirs
    }
}

/// Returns the directory that a `direct_url.json` names, if that is an editable install.
fn editable_source(json: &[u8]) -> Option<PathBuf> {
    let origin: Value = serde_json::from_slice(json).ok()?;
    if !origin.pointer("/dir_info/editable")?.as_bool()? {
        return None;
    }
    Url::parse(origin.get("url")?.as_str()?)
        .ok()?
        .to_file_path()
        .ok()
}

/// Expands a compressed set of tags, such as `py2.py3-none-any`.
pub(super) fn expand_tags(compressed: &str) -> Vec<String> {
    let mut tags = Vec::new();
    if let [pythons, abis, platforms] = compressed.split('-').collect::<Vec<_>>()[..] {
        for python in pythons.split('.') {
            for abi in abis.split('.') {
                tags.extend(
                    platforms
                        .split('.')
                        .map(|it| format!("{python}-{abi}-{it}")),
                );
            }
        }
    }
    tags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_of_conda_has_neither_its_settings_nor_other_environments() {
        let dir = tempfile::tempdir().unwrap();
        for name in [
            "conda-meta/a.json",
            "pkgs/a",
            "envs/b/c",
            ".condarc",
            "lib/R/d",
        ] {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let listing = Prefix::at(dir.path()).unwrap().listing().unwrap();
        assert_eq!(Vec::from_iter(listing.keys()), ["lib/R/d"]);
    }

    #[test]
    fn only_bounds_within_the_minor_version_ask_for_a_patch_release() {
        for (specifiers, expected) in [
            (">=3.11.5", 5),
            ("!=3.11.0, != 3.11.1,>=3.9.7", 2),
            (">=3.11,<3.11.9", 0),
            (">=3.10.4", 0),
        ] {
            let metadata = format!("Name: a\nRequires-Python: {specifiers}\n\ntext");
            assert_eq!(patch_min(&metadata, PythonVersion { minor: 11 }), expected);
        }
    }
}
