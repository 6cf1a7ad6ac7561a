//! Turns an installed environment into a lock file, and the wheels that hosts cannot download.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Hash;
use mesh30k_native::environment::{
    Changes, LocalTools, Lock, PipLock, Wheel, glibc_minor, platform, without_credentials,
};
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};
use mesh30k_types::native::{Environment, EnvironmentKind};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::Stored;
use super::cache::Entry;
use super::changes::Conda;
use super::conda::{Files, Records};
use super::editable::{self, Editable};
use super::index::Index;
use super::installed::{Origin, Package, Prefix, Site, record_hash};
use super::interpreter::Interpreter;
use super::wheel::WheelWriter;
use crate::cmd::task::input::tree::{Omissions, Reason, first_omitted, summary};
use crate::output::note;

/// The package that holds the files that belong to no other one.
const LOOSE_FILES: &str = "mesh30k-loose-files";
/// What an installer writes into a `.dist-info` directory. It may have an address with credentials.
const INSTALLER_FILES: [&str; 7] = [
    "RECORD",
    "WHEEL",
    "INSTALLER",
    "REQUESTED",
    "direct_url.json",
    "uv_cache.json",
    "uv_build.json",
];
const NOT_A_FILE: &str = "only files, and links to files in the environment, are sent; replace it \
    with a copy";
/// After the index has failed, it is asked again this much later.
const LIFETIME_WITHOUT_INDEX: Duration = Duration::from_secs(3_600);
/// Maximum number of names in a notice.
const SHOWN_MAX: usize = 8;

/// What a host needs in order to rebuild an environment.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Snapshot {
    pub(super) lock: Lock,
    /// The sent wheels, by the names of their packages. Their files are in the cache.
    pub(super) wheels: BTreeMap<String, BlobRef>,
    pub(super) glibc_minor: Option<u8>,
    pub(super) editable: Vec<Editable>,
    pub(super) omitted: Omissions,
    /// They are printed at each submission.
    pub(super) notices: Vec<String>,
    /// How long it stays in the cache, if it depends on more than its fingerprint.
    pub(super) lifetime: Option<Duration>,
}

/// The copy of a project in which its environment was built, and the project itself.
#[derive(Clone, Copy)]
pub(super) struct Copied<'a> {
    pub(super) copy: &'a Path,
    pub(super) original: &'a Path,
}

/// Packs the wheels of one snapshot.
struct Packer<'a> {
    entry: &'a Entry,
    site: &'a Site<'a>,
    copied: Option<Copied<'a>>,
    requested: &'a [PathBuf],
    snapshot: Snapshot,
}

/// Stores an environment. `has_system_packages` says whether its Python also sees those.
pub(super) fn store_installed(
    client: &ApiClient,
    prefix: &Prefix,
    has_system_packages: bool,
    requested: &[PathBuf],
) -> Result<Stored> {
    note(format_args!(
        "using the packages in {}",
        prefix.dir.display()
    ));
    let entry = Entry::open(Hash::of(prefix.dir.as_os_str().as_encoded_bytes()))?;
    let site = prefix.site()?;
    let listing = match &site {
        Some(site) => &site.listing,
        None => &prefix.listing()?,
    };
    let mut snapshot = entry.get_or_take(prefix.fingerprint(listing, requested)?, || {
        let records = Records::read(&prefix.dir)?;
        let mut snapshot = Snapshot::default();
        if let Some(site) = &site {
            let tools = entry.tools(Vec::new())?;
            snapshot = take(&entry, &tools, site, &records.files, None, requested)?;
        }
        entry.remove_tools()?;
        if records.packages.is_empty() {
            return Ok(snapshot);
        }

        let conda = Conda {
            prefix: &prefix.dir,
            records: &records,
            listing,
            has_python: site.is_some(),
            requested,
        };
        if let Some(changes) = conda.pack_changes(&entry.wheel_path(Changes::NAME))? {
            snapshot.lock.changes = Some(changes.hash);
            snapshot.wheels.insert(Changes::NAME.to_owned(), changes);
        }

        // Without wheels, a host of a conda environment needs no uv.
        snapshot.lock.pip.take_if(|pip| pip.wheels.is_empty());
        snapshot.lock.conda = records.packages;
        Ok(snapshot)
    })?;

    if let Some(pip) = &mut snapshot.lock.pip {
        pip.has_system_packages = has_system_packages;
    }
    entry.upload(client, &snapshot)?;
    snapshot.store(client)
}

/// Stores all packages of an interpreter as one environment. None of its layers is conda's.
pub(super) fn store_layers(
    client: &ApiClient,
    python: &Interpreter,
    requested: &[PathBuf],
) -> Result<Stored> {
    let mut all = Snapshot::default();
    let mut pip = PipLock {
        python: python.version,
        python_patch_min: 0,
        python_patch: None,
        has_system_packages: python.has_system_packages,
        wheels: Vec::new(),
    };

    for layer in &python.layers {
        let dir = layer.dir();
        note(format_args!("using the packages in {}", dir.display()));
        let entry = Entry::open(Hash::of(dir.as_os_str().as_encoded_bytes()))?;
        let site = layer.prefix.shared_site(python.version, &layer.site)?;
        let fingerprint = layer.prefix.fingerprint(&site.listing, requested)?;
        let mut own = entry.get_or_take(fingerprint, || {
            let tools = entry.tools(Vec::new())?;
            take(&entry, &tools, &site, &Files::new(), None, requested)
        })?;
        entry.remove_tools()?;

        // Python imports a package from the first layer that has it.
        let is_new = |name: &String| pip.wheels.iter().all(|wheel| wheel.name != *name);
        own.wheels.retain(|name, _| is_new(name));
        entry.upload(client, &own)?;
        if let Some(mut added) = own.lock.pip {
            added.wheels.retain(|wheel| is_new(&wheel.name));
            pip.wheels.extend(added.wheels);
            pip.python_patch_min = pip.python_patch_min.max(added.python_patch_min);
            pip.python_patch = pip.python_patch.or(added.python_patch);
        }
        all.wheels.extend(own.wheels);
        all.glibc_minor = all.glibc_minor.max(own.glibc_minor);
        all.editable.extend(own.editable);
        all.omitted.extend(own.omitted);
    }
    all.lock.pip = Some(pip);
    all.store(client)
}

impl Snapshot {
    /// Stores the lock file, and the listing of the wheels. The node must have those already.
    pub(super) fn store(self, client: &ApiClient) -> Result<Stored> {
        let lock = client.put_blob_bytes(&self.lock.to_bytes()?)?;
        let mut wheels = None;
        if !self.wheels.is_empty() {
            let entries = self.wheels.into_iter();
            let entries = entries.map(|(name, blob)| (name, TreeEntry::File(blob)));
            wheels = Some(client.put_blob_bytes(&Tree::new(entries.collect())?.to_bytes())?);
        }

        let kind = if self.lock.conda.is_empty() {
            EnvironmentKind::Python
        } else {
            EnvironmentKind::Conda
        };
        Ok(Stored {
            environment: Some(Environment {
                kind,
                platform: platform(),
                lock,
                wheels,
                glibc_minor: self.glibc_minor,
            }),
            editable: self.editable,
            omitted: self.omitted,
        })
    }
}

/// Returns the snapshot of the Python packages in `site`, except for the files `of_conda`. The
/// `requested` paths are sent even if they look like secrets.
pub(super) fn take(
    entry: &Entry,
    tools: &LocalTools,
    site: &Site<'_>,
    of_conda: &Files,
    copied: Option<Copied<'_>>,
    requested: &[PathBuf],
) -> Result<Snapshot> {
    let packages = site.packages(of_conda)?;
    let mut snapshot = Snapshot::default();

    let mut wheels = Vec::new();
    if packages.iter().any(|it| it.origin == Origin::Index) {
        note("asking PyPI which of your packages the hosts can download");
        let compared = entry.with_verdicts(|verdicts| {
            Index::new(tools, site.python)?.find_equal(site, &packages, verdicts)
        })?;
        match compared {
            Ok(public) => wheels = public,
            Err(failure) => {
                snapshot.lifetime = Some(LIFETIME_WITHOUT_INDEX);
                snapshot.notices.push(format!(
                    "all packages are sent from this machine, because PyPI could not \
                     be asked for them within the last hour: {}",
                    failure.detail
                ));
            }
        }
    }
    snapshot.editable = editable::find(site, &packages, copied, &mut snapshot.omitted);

    let mut packer = Packer {
        entry,
        site,
        copied,
        requested,
        snapshot,
    };
    let unpublished: Vec<_> = packages
        .iter()
        .filter(|package| wheels.iter().all(|wheel| wheel.name != package.name))
        .collect();
    if !unpublished.is_empty() {
        let names = summary(unpublished.iter().map(|it| &it.name), SHOWN_MAX);
        note(format_args!("packing {names}, to send from this machine"));
    }
    for package in unpublished {
        let packed = packer.pack(package, &BTreeMap::new());
        wheels.push(packed.with_context(|| format!("cannot pack {}", package.name))?);
    }
    wheels.extend(packer.pack_loose_files(&packages, of_conda)?);
    wheels.sort_by(|first, second| first.name.cmp(&second.name));

    let mut snapshot = packer.snapshot;
    let patches = packages.iter().map(|package| package.python_patch_min);
    snapshot.lock.pip = Some(PipLock {
        python: site.python,
        python_patch_min: patches.max().unwrap_or(0),
        // The user has not chosen the Python with which a copy was built.
        python_patch: site.python_patch().filter(|_| copied.is_none()),
        has_system_packages: false,
        wheels,
    });
    Ok(snapshot)
}

impl Packer<'_> {
    /// Packs what no `RECORD` lists, such as eggs, `easy-install.pth` and downloaded data.
    fn pack_loose_files(
        &mut self,
        packages: &[Package],
        of_conda: &Files,
    ) -> Result<Option<Wheel>> {
        let site = self.site;
        let owned: BTreeSet<_> = packages.iter().flat_map(|it| it.files.keys()).collect();
        // pip clones editable repositories into the environment.
        let sources = self.snapshot.editable.iter();
        let clones: Vec<_> = sources
            .filter_map(|it| it.source.strip_prefix(site.prefix).ok())
            .filter(|dir| dir.starts_with("src"))
            .collect();
        let files: BTreeMap<_, _> = site
            .listing
            .keys()
            .filter(|path| !owned.contains(path) && !of_conda.contains_key(*path))
            .filter(|path| !clones.iter().any(|dir| Path::new(path).starts_with(dir)))
            .map(|path| (path.clone(), String::new()))
            .collect();
        let mut generated = editable::support_files(&self.snapshot.editable)?;
        if !files.is_empty() {
            note("packing the files in the environment that belong to no package");
        } else if generated.is_empty() {
            return Ok(None);
        }

        // Each layer of an interpreter may have such files.
        let mut name = LOOSE_FILES.to_owned();
        if site.is_shared {
            let dir = site.prefix.join(&site.dir);
            name = format!(
                "{name}-{}",
                Hash::of(dir.as_os_str().as_encoded_bytes()).short()
            );
        }
        let package = Package {
            name: name.clone(),
            version: "0".to_owned(),
            stem: format!("{}-0", name.replace('-', "_")),
            origin: Origin::Direct,
            python_patch_min: 0,
            tags: BTreeSet::new(),
            files,
        };
        generated.insert(
            format!("{}.dist-info/METADATA", package.stem),
            format!("Metadata-Version: 2.1\nName: {name}\nVersion: 0\n").into_bytes(),
        );
        let packed = self.pack(&package, &generated);
        packed
            .context("cannot pack the files that belong to no package")
            .map(Some)
    }

    /// Writes the wheel of a package. The names in `generated` are relative to `site-packages`.
    fn pack(&mut self, package: &Package, generated: &BTreeMap<String, Vec<u8>>) -> Result<Wheel> {
        let stem = &package.stem;
        let info = format!("{stem}.dist-info/");
        let path = self.entry.wheel_path(&package.name);
        let mut wheel = WheelWriter::new(BufWriter::new(File::create(&path)?), stem);

        for (file, hash) in &package.files {
            if file.ends_with('/') {
                wheel.add_directory(&format!("{stem}.data/data/{file}"))?;
                continue;
            }

            let Some((mut content, is_executable)) = self.read(file, hash, &package.origin)? else {
                continue;
            };
            let name = if let Some(name) = file.strip_prefix(&self.site.dir) {
                match name.strip_prefix(&info) {
                    Some(inner) if INSTALLER_FILES.contains(&inner) => continue,
                    Some("METADATA") => {
                        content = without_private_addresses(&content);
                        name.to_owned()
                    }
                    Some(_) => name.to_owned(),
                    None if generated.contains_key(name) => continue,
                    None => format!("{stem}.data/purelib/{name}"),
                }
            } else if let Some(name) = file.strip_prefix("bin/").filter(|it| !it.contains('/')) {
                // An installer would replace an edited script with the one of its entry point.
                let (shebang, dir) = if hash.is_empty() || record_hash(&content) == *hash {
                    ("#!python\n", "scripts")
                } else {
                    ("#!/usr/bin/env python\n", "data/bin")
                };
                if let Some(code) = after_python_shebang(&content) {
                    content = [shebang.as_bytes(), code].concat();
                }
                format!("{stem}.data/{dir}/{name}")
            } else {
                format!("{stem}.data/data/{file}")
            };

            if let (Some(copied), Origin::Editable(_)) = (self.copied, &package.origin) {
                content = copied.with_original_paths(content);
            }
            self.snapshot.glibc_minor = self.snapshot.glibc_minor.max(glibc_minor(&content));
            wheel.add(&name, &content, is_executable)?;
        }
        for (name, content) in generated {
            wheel.add(name, content, false)?;
        }
        wheel.finish()?;

        let packed = fs::read(&path)?;
        self.snapshot
            .wheels
            .insert(package.name.clone(), BlobRef::of(&packed));
        Ok(Wheel {
            name: package.name.clone(),
            version: package.version.clone(),
            sha256: vec![hex::encode(Sha256::digest(&packed))],
            is_sent: true,
        })
    }

    /// Returns the content of a file and its executable bit, or `None` if it is deleted or omitted.
    ///
    /// uv can install links into its cache. Their content has the recorded `hash`, so it is no
    /// secret from whoever made the link.
    fn read(
        &mut self,
        file: &str,
        hash: &str,
        origin: &Origin,
    ) -> io::Result<Option<(Vec<u8>, bool)>> {
        let prefix = self.site.prefix;
        let path = prefix.join(file);
        let real = path.canonicalize().ok();
        let Some(real) =
            real.filter(|it| it.is_file() && (it.starts_with(prefix) || !hash.is_empty()))
        else {
            if self.site.listing.contains_key(file) {
                self.omit(path, Reason::Unsupported(NOT_A_FILE.to_owned()));
            }
            return Ok(None);
        };

        let content = fs::read(&real)?;
        let is_unchanged = !hash.is_empty() && record_hash(&content) == hash;
        let omitted = match origin {
            // What an index has published is no secret of the user, whatever its name.
            Origin::Index if is_unchanged => None,
            _ if real == path => self.first_omitted(&path),
            _ if real.starts_with(prefix) => self
                .first_omitted(&real)
                .or_else(|| self.first_omitted(&path)),
            _ if is_unchanged => self.first_omitted(&path),
            _ => Some((path, Reason::Unsupported(NOT_A_FILE.to_owned()))),
        };
        if let Some((path, reason)) = omitted {
            self.omit(path, reason);
            return Ok(None);
        }
        Ok(Some((
            content,
            real.metadata()?.permissions().mode() & 0o100 != 0,
        )))
    }

    /// Applies the rules of `--mount`, which do not judge the requested path and its parents.
    fn first_omitted(&self, path: &Path) -> Option<(PathBuf, Reason)> {
        let requested = self.requested.iter().map(PathBuf::as_path);
        let roots = requested.filter(|root| path.starts_with(root));
        first_omitted(path, roots.fold(self.site.prefix, Ord::max))
    }

    fn omit(&mut self, path: PathBuf, mut reason: Reason) {
        // The environment of a copy is deleted, so `--mount` cannot name its files.
        if self.copied.is_some() && reason == Reason::Secret {
            let problem = "it may be secret; to send it, install the environment yourself, and \
                activate it";
            reason = Reason::Unsupported(problem.to_owned());
        }
        self.snapshot.omitted.insert(path, reason);
    }
}

impl Copied<'_> {
    /// Returns the path in the project that corresponds to one in the copy.
    pub(super) fn original_of(self, path: &Path) -> Option<PathBuf> {
        let inner = path.strip_prefix(self.copy).ok()?;
        Some(
            self.original
                .components()
                .chain(inner.components())
                .collect(),
        )
    }

    fn with_original_paths(self, content: Vec<u8>) -> Vec<u8> {
        match str::from_utf8(&content) {
            Ok(text) => text
                .replace(
                    &*self.copy.to_string_lossy(),
                    &self.original.to_string_lossy(),
                )
                .into_bytes(),
            Err(_) => content,
        }
    }
}

/// A requirement may name a repository together with its password.
fn without_private_addresses(metadata: &[u8]) -> Vec<u8> {
    let clean = |line: &str| {
        if line.starts_with("Requires-Dist:") {
            without_credentials(line)
        } else {
            line.to_owned()
        }
    };
    let text = String::from_utf8_lossy(metadata);
    let cleaned: String = text.split_inclusive('\n').map(clean).collect();
    cleaned.into_bytes()
}

/// Returns a Python script without the lines that name its interpreter, or `None` for another file.
fn after_python_shebang(content: &[u8]) -> Option<&[u8]> {
    // Installers go through the shell if the interpreter's path is long, or has a space.
    let lines = if content.starts_with(b"#!/bin/sh\n'''exec'") {
        3
    } else {
        1
    };
    let code = content
        .splitn(lines + 1, |byte| *byte == b'\n')
        .nth(lines)?;
    let start = String::from_utf8_lossy(content.strip_suffix(code)?);
    (start.starts_with("#!") && start.contains("python")).then_some(code)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// A virtual environment with an editable install, and with what a hostile project would add.
    const SETUP: &str = r#"site=venv/lib/python3.11/site-packages; info=$site/My_Lab-1.0.dist-info
        mkdir -p venv/bin $info lab/src; touch venv/pyvenv.cfg lab/setup.py $site/egg.py
        echo hunter2 >secret; ln -s "$PWD/secret" $site/linked.py; ln -s "$PWD/secret" $site/loose.py
        echo "$PWD/lab/src" >$site/lab.pth; echo /etc >$site/other.pth
        printf '#!%s/venv/bin/python\nmain()\n' "$PWD" | tee venv/bin/lab >venv/bin/tool
        mkdir $site/secrets venv/share venv/share/tables; touch venv/share/rate venv/bin/sort
        echo hunter2 | tee $site/.env $site/secrets/db $site/en.key venv/pip.conf >venv/bin/activate
        printf '\177ELF\0GLIBC_2.34\0' >$site/fast.so
        echo 'Requires-Dist: a @ https://me:hunter2@a.org/a.whl' >$info/METADATA
        echo "{\"url\": \"file://$PWD/lab\", \"dir_info\": {\"editable\": true}}" >$info/direct_url.json
        printf '%s,sha256=0,0\n' .env lab.pth linked.py fast.so ../../../bin/lab ../../../../secret "$PWD/secret" \
            My_Lab-1.0.dist-info/METADATA My_Lab-1.0.dist-info/RECORD My_Lab-1.0.dist-info/direct_url.json >$info/RECORD"#;

    fn sh(dir: &Path, script: &str) -> String {
        let mut shell = Command::new("sh");
        let output = shell
            .args(["-ec", script])
            .current_dir(dir)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn snapshot(dir: &Path, requested: &[PathBuf]) -> Snapshot {
        let prefix = Prefix::at(&dir.join("venv")).unwrap();
        let site = prefix.site().unwrap().unwrap();
        let entry = Entry::open_in(&dir.join("cache"), Hash::of(b"")).unwrap();
        let tools = entry.tools(Vec::new()).unwrap();
        let fingerprint = prefix.fingerprint(&site.listing, requested).unwrap();
        entry
            .get_or_take(fingerprint, || {
                take(&entry, &tools, &site, &Files::new(), None, requested)
            })
            .unwrap()
    }

    /// Returns a directory with the environment, whose wheels are unpacked in `out`.
    fn unpacked() -> (tempfile::TempDir, Snapshot) {
        let dir = tempfile::tempdir().unwrap();
        sh(dir.path(), SETUP);
        let snapshot = snapshot(dir.path(), &[]);
        sh(
            dir.path(),
            "for wheel in cache/*/wheels/*; do python3 -m zipfile -e $wheel out; done",
        );
        (dir, snapshot)
    }

    #[test]
    fn wheels_have_the_installed_files_and_no_secrets() {
        let (dir, snapshot) = unpacked();
        assert_eq!(
            Vec::from_iter(snapshot.wheels.keys()),
            [LOOSE_FILES, "my-lab"]
        );
        assert_eq!(snapshot.glibc_minor, Some(34));
        assert_eq!(snapshot.editable.len(), 1);
        assert_eq!(
            omitted(&snapshot),
            ".env en.key etc linked.py loose.py secrets"
        );

        let script =
            "cd out; ls */purelib/egg.py */data/share/rate */data/share/tables */scripts/sort >&2
            grep -r hunter2 . || cat */scripts/tool */data/bin/lab";
        assert_eq!(
            sh(dir.path(), script),
            "#!python\nmain()\n#!/usr/bin/env python\nmain()\n"
        );
    }

    fn omitted(snapshot: &Snapshot) -> String {
        let paths = snapshot.omitted.keys();
        let names: BTreeSet<_> = paths.filter_map(|it| it.file_name()?.to_str()).collect();
        Vec::from_iter(names).join(" ")
    }

    #[test]
    fn requested_secrets_are_sent() {
        let (dir, _) = unpacked();
        let site = dir
            .path()
            .canonicalize()
            .unwrap()
            .join("venv/lib/python3.11/site-packages");
        let requested = ["", "en.key", "secrets"].map(|name| site.join(name));
        assert_eq!(
            omitted(&snapshot(dir.path(), &requested)),
            ".env etc linked.py loose.py"
        );
    }

    #[test]
    fn published_package_has_no_secrets_until_a_file_is_edited() {
        let files = [
            "a/test.key",
            "a-1.dist-info/entry_points.txt",
            "../../../bin/a",
        ];
        for edited in [None, Some(files[0]), Some(files[1]), Some(files[2])] {
            let dir = tempfile::tempdir().unwrap();
            let names = files.join(" ");
            let script = format!(
                "site=lib/python3.11/site-packages; mkdir -p bin $site/a $site/a-1.dist-info
                touch pyvenv.cfg; cd $site; touch {names}
                printf '%s,{},0\n' {names} >a-1.dist-info/RECORD; touch -d 2020-01-01 */RECORD
                echo edited >{}",
                record_hash(b""),
                edited.unwrap_or("/dev/null")
            );
            sh(dir.path(), &script);
            let prefix = Prefix::at(dir.path()).unwrap();
            let site = prefix.site().unwrap().unwrap();
            let package = site.packages(&Files::new()).unwrap().remove(0);
            assert_eq!(site.is_modified(&package), edited.is_some());

            let entry = Entry::open_in(&dir.path().join("cache"), Hash::of(b"")).unwrap();
            let packed = entry.get_or_take(Hash::of(b""), || {
                let mut packer = Packer {
                    entry: &entry,
                    site: &site,
                    copied: None,
                    requested: &[],
                    snapshot: Snapshot::default(),
                };
                packer.pack(&package, &BTreeMap::new())?;
                Ok(packer.snapshot)
            });
            assert_eq!(packed.unwrap().omitted.is_empty(), edited != Some(files[0]));
        }
    }

    #[test]
    fn lock_changes_only_with_the_content() {
        let (dir, first) = unpacked();
        sh(dir.path(), "touch -d 2020-01-01 venv/lib/*/*/egg.py");
        assert_eq!(snapshot(dir.path(), &[]).lock, first.lock);

        sh(dir.path(), "echo edited | tee venv/lib/*/*/egg.py");
        assert_ne!(snapshot(dir.path(), &[]).lock, first.lock);
    }

    #[test]
    fn editable_install_follows_its_sources_to_another_path() {
        let (dir, _) = unpacked();
        let script = r#"mkdir job; cp -r lab job/moved; echo 'print("moved")' >job/moved/src/lab.py
            echo 'print("original")' >lab/src/lab.py; cp out/*/purelib/lab.pth out
            export MESH30K_WORK_DIR=$PWD/job MESH30K_EDITABLE="$(printf '%s\n./moved' "${PWD#/}/lab")"
            python3 -I -c 'import site; site.addsitedir("out"); import lab'"#;
        assert_eq!(sh(dir.path(), script), "moved\n");
    }
}
