//! Editable installs: the parts of an environment that are among the job's files.
//!
//! The installer's own `.pth` file or finder travels in the package's wheel, and names the source
//! directory by its absolute path. Where the job has another one, `relocate.py` adjusts it.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use mesh30k_api::tasks::NativeProgram;
use mesh30k_client::blobs::{LocalEntry, LocalTree};
use mesh30k_native::environment::glibc_minor;
use mesh30k_platform::files::confined::is_hidden;
use serde::{Deserialize, Serialize};

use super::files::has_build_file;
use super::installed::{Origin, Package, Prefix, Site};
use super::snapshot::Copied;
use crate::cmd::task::input::tree::{Mounts, project_files, summary};
use crate::files::{cache_folder, replace};
use crate::output::note;

/// The directory in which a job finds the sources that are not in its project.
const OUTER_SOURCES: &str = ".mesh30k-editable";
/// Tells `relocate.py` where the sources are.
const PLACES_VARIABLE: &str = "MESH30K_EDITABLE";
/// Stands in for a program in the `bin` of the project's environment.
const LAUNCHER: &str = "#!/bin/sh\nexec \"${VIRTUAL_ENV:-$CONDA_PREFIX}/bin/${0##*/}\" \"$@\"\n";
/// Maximum number of names in a notice.
const SHOWN_MAX: usize = 3;

/// A directory from which an environment imports.
#[derive(Serialize, Deserialize)]
pub(super) struct Editable {
    pub(super) source: PathBuf,
    /// Where the build has left its products: `source`, or its copy.
    built_in: PathBuf,
    /// `None` if only a `.pth` file names the directory.
    version: Option<String>,
}

/// Returns the source directories of `site`, and adds a notice for each one that is not sent.
pub(super) fn find(
    site: &Site<'_>,
    packages: &[Package],
    copied: Option<Copied<'_>>,
    notices: &mut Vec<String>,
) -> Vec<Editable> {
    let mut versions = BTreeMap::new();
    for package in packages {
        if let Origin::Editable(dir) = &package.origin {
            versions.insert(dir.clone(), Some(package.version.clone()));
        }
    }
    for dir in site.outer_paths() {
        let is_known = |source: &PathBuf| source.canonicalize().is_ok_and(|it| dir.starts_with(it));
        if !versions.keys().any(is_known) {
            versions.insert(dir, None);
        }
    }

    let mut found = Vec::new();
    for (dir, version) in versions {
        // A hostile environment may name any directory, such as the user's home.
        let source = match copied {
            Some(copied) => copied.original_of(&dir).filter(|_| is_canonical(&dir)),
            None => Some(dir.clone()).filter(|dir| dir.ancestors().take(2).any(has_build_file)),
        };
        match source {
            Some(source) => found.push(Editable {
                source,
                built_in: dir,
                version,
            }),
            // A package has installed it.
            None if dir.starts_with(site.prefix) => {}
            None => notices.push(format!(
                "warning: Python also imports from {dir:?}, which is not sent with the environment"
            )),
        }
    }
    found
}

fn is_canonical(path: &Path) -> bool {
    path.canonicalize().is_ok_and(|real| real == path)
}

/// Returns the files that editable installs need in `site-packages`, by their names there.
pub(super) fn support_files(sources: &[Editable]) -> io::Result<BTreeMap<String, Vec<u8>>> {
    let mut files = BTreeMap::new();
    if sources.is_empty() {
        return Ok(files);
    }
    // Python processes `.pth` files in the order of their names.
    files.insert(
        "0_mesh30k_relocate.pth".to_owned(),
        b"import _mesh30k_relocate\n".to_vec(),
    );
    files.insert(
        "_mesh30k_relocate.py".to_owned(),
        include_bytes!("relocate.py").to_vec(),
    );

    // `setup.py develop` leaves the metadata among the sources, where git ignores it.
    for legacy in sources.iter().filter(|it| it.version.is_none()) {
        for (name, dir) in entries(&legacy.built_in, fs::FileType::is_dir)? {
            if dir.extension().is_some_and(|it| it == "egg-info") {
                for (inner, file) in entries(&dir, fs::FileType::is_file)? {
                    files.insert(format!("{name}/{inner}"), fs::read(file)?);
                }
            }
        }
    }
    Ok(files)
}

/// Returns the names and paths of the entries of one type, without hidden ones and links.
fn entries(dir: &Path, is_wanted: fn(&fs::FileType) -> bool) -> io::Result<Vec<(String, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if is_wanted(&entry.file_type()?) && !is_hidden(&entry.file_name()) {
            let name = entry.file_name().into_string();
            found.extend(name.ok().map(|name| (name, entry.path())));
        }
    }
    Ok(found)
}

/// Adds to `mounts` what the job lacks of the `sources`. `current` is canonical.
pub(super) fn add_sources(
    sources: &[Editable],
    current: &Path,
    program: &mut NativeProgram,
    mounts: &mut Mounts,
) -> Result<()> {
    let mut places = Vec::new();
    for (number, editable) in sources.iter().enumerate() {
        let source = &editable.source;
        let unreadable = || format!("cannot read the editable install in {}", source.display());
        let real = source.canonicalize().with_context(unreadable)?;
        let inner = real.strip_prefix(current).ok().and_then(Path::to_str);
        let place = if let Some(inner) = inner.filter(|inner| mounts.has_project_dir(inner)) {
            inner.to_owned()
        } else {
            note(format_args!("sending {source:?}, an editable install"));
            let place = format!("{OUTER_SOURCES}/{number}");
            mounts.add_files(&place, project_files(&real).with_context(unreadable)?);
            place
        };

        let mut products = LocalTree::new();
        for (name, path) in editable.products().with_context(unreadable)? {
            if let Some(environment) = &mut program.environment {
                environment.glibc_minor =
                    environment.glibc_minor.max(glibc_minor(&fs::read(&path)?));
            }
            products.insert(name, LocalEntry::File(path));
        }
        let added = mounts.add_files(&place, products);
        if !added.is_empty() && editable.built_in == *source {
            let names = summary(added.iter(), SHOWN_MAX);
            note(format_args!("sending {names}, from an editable install"));
        }

        // With its first slash, a path would count as one that the hosts must have.
        places.push(source.to_string_lossy().trim_start_matches('/').to_owned());
        places.push(format!("./{place}"));
    }
    if !places.is_empty() {
        program
            .env
            .insert(PLACES_VARIABLE.to_owned(), places.join("\n"));
    }
    Ok(())
}

fn is_package(dir: &Path) -> bool {
    dir.join("__init__.py").exists()
}

impl Editable {
    /// Returns what the build may have put among the sources, where git usually ignores it: shared
    /// libraries, and the modules that hold the package's version.
    fn products(&self) -> io::Result<Vec<(String, PathBuf)>> {
        let mut products = Vec::new();
        let mut pending = vec![(String::new(), self.built_in.clone())];
        while let Some((start, dir)) = pending.pop() {
            for (name, path) in entries(&dir, fs::FileType::is_file)? {
                if self.is_product(&path) {
                    products.push((format!("{start}{name}"), path));
                }
            }

            // Packages start at the top, or one level down, as in `src`.
            let searches_all = start.is_empty() || is_package(&dir);
            for (name, path) in entries(&dir, fs::FileType::is_dir)? {
                if searches_all || is_package(&path) {
                    pending.push((format!("{start}{name}/"), path));
                }
            }
        }
        Ok(products)
    }

    fn is_product(&self, path: &Path) -> bool {
        match (path.extension().and_then(|it| it.to_str()), &self.version) {
            (Some("so"), _) => true,
            (Some("py"), Some(version)) => fs::read_to_string(path).is_ok_and(|text| {
                let mut lines = text.lines().filter(|line| line.contains("version"));
                lines.any(|line| line.split(['\'', '"']).any(|word| word == version))
            }),
            _ => false,
        }
    }
}

/// Lets paths such as `.venv/bin/python` work in a job, if `prefix` is below the canonical
/// directory `current`.
pub(super) fn add_launchers(prefix: &Prefix, current: &Path, mounts: &mut Mounts) -> Result<()> {
    let bin = prefix.dir.join("bin");
    let Some(place) = bin.strip_prefix(current).ok().and_then(Path::to_str) else {
        return Ok(());
    };
    let dir = cache_folder("launchers")?;
    let stand_in = |name: &str, text: &str| -> Result<LocalEntry> {
        let path = dir.join(name);
        if !fs::read_to_string(&path).is_ok_and(|known| known == text) {
            replace(&path, text)?;
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        Ok(LocalEntry::File(path))
    };

    let launcher = stand_in("launcher", LAUNCHER)?;
    let programs = entries(&bin, |kind| !kind.is_dir())?.into_iter();
    let mut files: LocalTree = programs.map(|(name, _)| (name, launcher.clone())).collect();
    // The job's environment is always active.
    files.insert(
        "activate".to_owned(),
        stand_in("activate", "deactivate() { :; }\n")?,
    );
    mounts.add_files(place, files);
    Ok(())
}
