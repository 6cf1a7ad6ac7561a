//! Finds the variables of the user's shell that a native job may read.
//!
//! A job gets none unasked, and a script often continues without one, with another result. This
//! searches the text of the command and the source files, so it misses names that are computed.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use mesh30k_client::blobs::FileCache;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::Hash;

/// The extensions of source files.
const SOURCES: &str = "sh bash zsh sbatch slurm mk smk r rmd qmd py pyx ipynb jl pl pm rb php js \
    mjs cjs ts lua awk m c cc cpp cu h hpp f f90 go rs java kt scala cmake nf yaml yml toml ini \
    cfg conf config json";
/// R runs this hidden file when it starts.
const R_PROFILE: &str = ".Rprofile";
/// A host sets these, or they describe the login session. `*` stands for any ending.
const MACHINE_VARIABLES: &str = "PATH HOME USER LOGNAME PWD OLDPWD TMPDIR SHELL SHLVL TERM \
    HOSTNAME TZ LANG LC_* LOCPATH XDG_* CONDA_* VIRTUAL_ENV MESH30K_* CUDA_VISIBLE_DEVICES _";
/// Compilers and interpreters read these without being told.
const TOOL_VARIABLES: &str = "PYTHONPATH PYTHONHASHSEED PYTHONOPTIMIZE PYTHONWARNINGS \
    PYTEST_ADDOPTS R_LIBS* CC CXX CFLAGS CXXFLAGS CPPFLAGS LDFLAGS MAKEFLAGS SOURCE_DATE_EPOCH";
/// So do the numerical libraries among a project's packages.
const LIBRARY_VARIABLES: &str = "OPENBLAS_* MKL_* OMP_*";
const FILES_MAX: usize = 2_000;
const FILE_BYTES_MAX: u64 = 256 << 10;

/// The code that a job runs.
pub(super) struct Code<'a> {
    pub(super) args: &'a [String],
    /// The canonical current directory.
    pub(super) current: &'a Path,
    /// The job's local files, each with its path in the job.
    pub(super) files: Vec<(&'a Path, &'a Path)>,
    pub(super) is_project: bool,
    pub(super) cache: &'a FileCache,
}

impl Code<'_> {
    /// Returns those of the `unsent` variables that this code may read.
    pub(super) fn variables(&self, mut unsent: BTreeSet<String>) -> Vec<String> {
        unsent.retain(|name| !is_among(name, MACHINE_VARIABLES));
        let mut found = BTreeSet::new();
        for name in &unsent {
            if (!self.files.is_empty() && is_among(name, TOOL_VARIABLES))
                || (self.is_project && is_among(name, LIBRARY_VARIABLES))
            {
                found.insert(name);
            }
        }

        found.extend(mentions(&self.args.join(" "), &unsent));
        // Change the version together with `mentions`.
        let question = Hash::derive("mesh30k mentioned variables v1", &[&encode(&unsent)]);
        for path in self.sources() {
            // The upload reports a file that cannot be read.
            if let Ok(file) = fs::metadata(path)
                && file.is_file()
                && file.len() <= FILE_BYTES_MAX
                && let Ok(names) = self.cache.examine(path, &file, question, |bytes| {
                    mentioned_names(bytes, &unsent)
                })
            {
                found.extend(mentions(&String::from_utf8_lossy(&names), &unsent));
            }
        }
        found.into_iter().cloned().collect()
    }

    /// Returns the source files nearest to the top. A file that the command names may be code in any
    /// language.
    fn sources(&self) -> Vec<&Path> {
        let named: BTreeSet<PathBuf> = self.args.iter().map(|arg| self.current.join(arg)).collect();
        let mut sources = Vec::new();
        for (name, local) in &self.files {
            if named.contains(&self.current.join(local)) {
                sources.push((0, *local));
            } else if is_source(name) {
                sources.push((name.iter().count(), *local));
            }
        }

        sources.sort_by_key(|(depth, _)| *depth);
        let nearest = sources.into_iter().take(FILES_MAX);
        nearest.map(|(_, local)| local).collect()
    }
}

fn is_source(path: &Path) -> bool {
    let name = path.to_string_lossy();
    if name.split('/').any(|name| name.starts_with('.')) {
        return name == R_PROFILE;
    }
    match path.extension().and_then(OsStr::to_str) {
        Some(extension) => is_among(&extension.to_lowercase(), SOURCES),
        // A Makefile has no extension, but neither has a LICENSE.
        None => name.ends_with(char::is_lowercase),
    }
}

/// Returns those of `names` that are a word in `text`, outside comment lines.
fn mentions<'a>(text: &str, names: &'a BTreeSet<String>) -> Vec<&'a String> {
    text.lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .flat_map(|line| line.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'))
        .filter_map(|word| names.get(word))
        .collect()
}

/// Returns the `names` that a file mentions, separated by spaces. A binary file mentions none.
fn mentioned_names(content: &[u8], names: &BTreeSet<String>) -> Vec<u8> {
    let text = str::from_utf8(content).unwrap_or_default();
    let found = BTreeSet::from_iter(mentions(text, names).into_iter().map(String::as_str));
    Vec::from_iter(found).join(" ").into_bytes()
}

fn is_among(word: &str, patterns: &str) -> bool {
    patterns.split(' ').any(|pattern| {
        pattern
            .strip_suffix('*')
            .map_or(word == pattern, |start| word.starts_with(start))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_code_mentions_and_this_machine_has_is_named() {
        let root = tempfile::tempdir().unwrap();
        for (name, text, is_named) in [
            ("a.py", "os.getenv('RATE', 1)", true),
            (".Rprofile", "Sys.getenv('RATE')", true),
            ("named.tcl", "puts $env(RATE)", true),
            ("a.py", "# RATE\nRATES = a / b; open(HOME)", false),
            ("README.md", "RATE", false),
        ] {
            let local = root.path().join(name);
            fs::write(&local, text).unwrap();
            let code = Code {
                args: &["./named.tcl".to_owned()],
                current: root.path(),
                files: vec![(name.as_ref(), &local)],
                is_project: false,
                cache: &FileCache::default(),
            };
            let found = code.variables(["HOME", "RATE"].map(String::from).into());
            assert_eq!(found, Vec::from_iter(is_named.then_some("RATE")), "{text}");
        }
    }

    #[test]
    fn settings_of_tools_and_libraries_are_named_although_no_code_mentions_them() {
        let found = |files: &[&str], is_project| {
            let files = files.iter().map(|name| (Path::new(name), Path::new(name)));
            let code = Code {
                args: &[],
                current: "/".as_ref(),
                files: files.collect(),
                is_project,
                cache: &FileCache::default(),
            };
            code.variables(["CFLAGS", "OPENBLAS_CORETYPE"].map(String::from).into())
        };
        assert!(found(&[], false).is_empty());
        assert_eq!(found(&["a.c"], false), ["CFLAGS"]);
        assert_eq!(found(&["a.c"], true), ["CFLAGS", "OPENBLAS_CORETYPE"]);
    }
}
