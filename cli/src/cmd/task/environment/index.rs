//! Finds out which packages the hosts can download from PyPI.
//!
//! A name and a version do not identify a package. Debian patches its pip, and a private index may
//! reuse a public name. So an installed package must also equal one of the release's wheels.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use mesh30k_native::environment::{LocalTools, PythonVersion, Wheel};
use mesh30k_native::remove_tree;
use mesh30k_types::failure::{Failure, FailureCode};
use serde::Deserialize;

use super::installed::{Origin, Package, Site, expand_tags};

/// Hosts may lack the address or the credentials of any other index.
const PUBLIC_FILES: &str = "https://files.pythonhosted.org/";

/// Whether an installed package equals a wheel, by a hash of its files and of the wheel's address. So
/// a large wheel is downloaded only once for an environment.
pub(super) type Verdicts = BTreeMap<String, bool>;

/// The wheels of one version of a package.
#[derive(Deserialize)]
pub(super) struct Release {
    pub(super) name: String,
    version: String,
    #[serde(default)]
    wheels: Vec<File>,
}

#[derive(Deserialize)]
struct File {
    #[serde(default)]
    url: String,
    #[serde(default)]
    hashes: BTreeMap<String, String>,
}

/// A `pylock.toml` (PEP 751).
#[derive(Deserialize)]
struct Pylock {
    #[serde(default)]
    packages: Vec<Release>,
}

pub(super) struct Index<'a> {
    tools: &'a LocalTools,
    /// The options that select the version of Python.
    python: [String; 2],
}

impl Release {
    /// Returns the entry of a lock file.
    pub(super) fn locked(&self) -> Wheel {
        let hashes = self.wheels.iter().filter_map(|it| it.hashes.get("sha256"));
        Wheel {
            name: self.name.clone(),
            version: self.version.clone(),
            sha256: hashes.cloned().collect(),
            is_sent: false,
        }
    }

    /// Returns the address of the wheel from which `package` may have been installed.
    fn url_of(&self, package: &Package) -> Option<&str> {
        let has_same_tags = |url: &&str| {
            let name = url.trim_end_matches(".whl");
            let start = name.rmatch_indices('-').nth(2).map_or(0, |(at, _)| at + 1);
            expand_tags(&name[start..])
                .iter()
                .any(|tag| package.tags.contains(tag))
        };
        self.wheels
            .iter()
            .map(|file| file.url.as_str())
            .find(has_same_tags)
    }
}

impl<'a> Index<'a> {
    pub(super) fn new(tools: &'a LocalTools, version: PythonVersion) -> Result<Self, Failure> {
        let python = [
            format!("--python={}", tools.any_python(version)?),
            format!("--python-version={version}"),
        ];
        Ok(Self { tools, python })
    }

    /// Returns those among `pins`, such as `six==1.17.0`, that PyPI has as a wheel for this machine.
    pub(super) fn look_up(&self, pins: Vec<String>) -> Result<Vec<Release>, Failure> {
        let mut releases = Vec::new();
        let mut pending = vec![pins];
        while let Some(mut pins) = pending.pop() {
            if pins.is_empty() {
                continue;
            }
            let command = ["compile", "--only-binary=:all:", "--format=pylock.toml"];
            match self.uv_pip(&command, &pins) {
                Ok(text) => {
                    let lock: Pylock = toml::from_str(&text).map_err(|error| {
                        Failure::failed(format!("the output of uv is malformed: {error}"))
                    })?;
                    releases.extend(lock.packages);
                }
                Err(failure) if failure.code != FailureCode::Invalid => return Err(failure),
                Err(_) if pins.len() == 1 => {}
                // One missing wheel fails the whole request, so bisect. uv's message only shortens
                // the search.
                Err(failure) => {
                    let is_named = |pin: &String| failure.detail.contains(pin.as_str());
                    let rest = match pins.iter().position(is_named) {
                        Some(position) => vec![pins.remove(position)],
                        None => pins.split_off(pins.len() / 2),
                    };
                    pending.extend([pins, rest]);
                }
            }
        }

        for release in &mut releases {
            release
                .wheels
                .retain(|file| file.url.starts_with(PUBLIC_FILES));
        }
        releases.retain(|release| !release.locked().sha256.is_empty());
        Ok(releases)
    }

    /// Returns the entries of a lock file for the `packages` that PyPI has as they are installed.
    /// Replaces the earlier `verdicts`.
    pub(super) fn find_equal(
        &self,
        site: &Site<'_>,
        packages: &[Package],
        verdicts: &mut Verdicts,
    ) -> Result<Vec<Wheel>, Failure> {
        let candidates: BTreeMap<_, _> = packages
            .iter()
            .filter(|package| package.origin == Origin::Index && !site.is_modified(package))
            .map(|package| (package.name.as_str(), package))
            .collect();
        let pins = candidates
            .values()
            .map(|package| format!("{}=={}", package.name, package.version));

        let own_dir = site.prefix.join(&site.dir);
        let mut compared = Vec::new();
        let mut downloads = Vec::new();
        for release in self.look_up(pins.collect())? {
            let Some(&package) = candidates.get(release.name.as_str()) else {
                continue;
            };
            let Some(url) = release.url_of(package) else {
                continue;
            };
            let own = digest(site, package, url, &own_dir);
            if !verdicts.contains_key(&own) {
                downloads.push(format!("{} @ {url}", release.name));
            }
            compared.push((package, url.to_owned(), own, release.locked()));
        }

        let target = self.tools.dir().join("compared");
        remove_tree(&target)?;
        if !downloads.is_empty() {
            let option = format!("--target={}", target.display());
            self.uv_pip(
                &["install", "--no-compile-bytecode", &option, "-r"],
                &downloads,
            )?;
        }

        let earlier = std::mem::take(verdicts);
        let mut equal = Vec::new();
        for (package, url, own, wheel) in compared {
            let known = earlier.get(&own).copied();
            let is_equal = known.unwrap_or_else(|| digest(site, package, &url, &target) == own);
            verdicts.insert(own, is_equal);
            if is_equal {
                equal.push(wheel);
            }
        }
        remove_tree(&target)?;
        Ok(equal)
    }

    /// Runs `uv pip COMMAND FILE` for exactly these `requirements`.
    fn uv_pip(&self, command: &[&str], requirements: &[String]) -> Result<String, Failure> {
        let file = self.tools.write("pins.txt", &requirements.join("\n"))?;
        let [interpreter, version] = &self.python;
        let options = [file.as_str(), "--no-deps", interpreter, version];
        self.tools
            .uv(&[["pip"].as_slice(), command, &options].concat())
    }
}

/// Hashes a wheel's `url`, and what `dir` has under the names of the files of `package`.
fn digest(site: &Site<'_>, package: &Package, url: &str, dir: &Path) -> String {
    let names = package.files.keys();
    let names = names.filter_map(|path| path.strip_prefix(&site.dir));
    let mut hasher = blake3::Hasher::new();
    hasher.update(url.as_bytes());

    // Each installer adds its own records.
    for name in names.filter(|it| !it.contains(".dist-info/") || it.ends_with("/METADATA")) {
        let content = fs::read(dir.join(name)).ok();
        let hash = content.map(|content| blake3::hash(&content));
        hasher.update(format!("{name:?} {hash:?}").as_bytes());
    }
    hasher.finalize().to_string()
}
