//! Warns about what a project's code takes from the user's shell: variables and the locale.
//!
//! A job has neither, and a script often continues without them, with another result. This
//! searches the text of the command and the source files, so it misses names that are computed.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::path::Path;

use mesh30k_client::blobs::{LocalEntry, LocalTree};

use super::{relative, summary};

/// The extensions of shell scripts, and of other code whose usual commands follow the locale.
const SCRIPTS: &str = "sh bash zsh sbatch slurm mk smk r rmd qmd";
const OTHER_SOURCES: &str = "py pyx ipynb jl pl pm rb php js mjs cjs ts lua awk m c cc cpp cu h \
    hpp f f90 go rs java kt scala cmake nf yaml yml toml ini cfg conf config json";
/// R runs this hidden file when it starts.
const R_PROFILE: &str = ".Rprofile";
const LOCALE_COMMANDS: &str = "sort ls join comm order factor";
/// A host sets these, or they describe the login session. `*` stands for any ending.
const MACHINE_VARIABLES: &str = "PATH HOME USER LOGNAME PWD OLDPWD TMPDIR SHELL SHLVL TERM \
    HOSTNAME TZ LANG LC_* XDG_* CONDA_* VIRTUAL_ENV MESH30K_* CUDA_VISIBLE_DEVICES _";
/// Tools and numerical libraries read these without being told.
const TOOL_VARIABLES: &str = "PYTHONPATH PYTHONHASHSEED PYTHONOPTIMIZE PYTHONWARNINGS \
    PYTEST_ADDOPTS R_LIBS* CC CXX CFLAGS CXXFLAGS CPPFLAGS LDFLAGS MAKEFLAGS SOURCE_DATE_EPOCH \
    OPENBLAS_* MKL_* OMP_*";
const FILES_MAX: usize = 2_000;
const FILE_BYTES_MAX: u64 = 256 << 10;
const NAMES_MAX: usize = 12;

/// What the searched code refers to.
#[derive(Default)]
struct Mentions {
    variables: BTreeSet<String>,
    locale: bool,
}

impl Mentions {
    fn search(&mut self, text: &str, is_script: bool, unsent: &BTreeMap<String, String>) {
        for line in text
            .lines()
            .filter(|line| !line.trim_start().starts_with('#'))
        {
            for word in line
                .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
                .filter(|word| !word.is_empty())
            {
                if unsent.contains_key(word) && !is_among(word, MACHINE_VARIABLES) {
                    self.variables.insert(word.to_owned());
                }
                self.locale |=
                    word == "setlocale" || (is_script && is_among(word, LOCALE_COMMANDS));
            }
        }
    }
}

/// Returns the warnings for a project. `unsent` has the variables of this process that the job does
/// not get.
pub(super) fn notices(
    files: &LocalTree,
    args: &[String],
    unsent: &BTreeMap<String, String>,
) -> Vec<String> {
    let mut mentions = Mentions::default();
    mentions.search(&args.join(" "), true, unsent);
    for (path, is_script) in sources(files, args) {
        // The upload reports a file that cannot be read.
        if fs::metadata(path).is_ok_and(|file| file.len() <= FILE_BYTES_MAX)
            && let Ok(text) = fs::read_to_string(path)
        {
            mentions.search(&text, is_script, unsent);
        }
    }

    mentions.variables.extend(
        unsent
            .keys()
            .filter(|name| is_among(name, TOOL_VARIABLES))
            .cloned(),
    );

    let mut notices = Vec::new();
    if !mentions.variables.is_empty() {
        let names = summary(mentions.variables.iter(), NAMES_MAX);
        notices.push(format!(
            "warning: variables not sent: {names}; if the job reads one, add --env NAME"
        ));
    }

    let locale = ["LC_ALL", "LC_COLLATE", "LANG"]
        .iter()
        .find_map(|name| unsent.get_key_value(*name));
    if let Some((name, locale)) =
        locale.filter(|(_, locale)| mentions.locale && !is_among(locale, "C C.* POSIX"))
    {
        notices.push(format!(
            "warning: the job's locale is C.UTF-8, so it may sort text differently; if the hosts \
             have your locale, add --env {name}={locale}"
        ));
    }
    notices
}

/// Returns the source files nearest to the top, and whether each is one of the [`SCRIPTS`]. A file
/// that the command names may be code in any language.
fn sources<'a>(files: &'a LocalTree, args: &[String]) -> Vec<(&'a Path, bool)> {
    let named: BTreeSet<_> = args.iter().filter_map(|arg| relative(arg)).collect();
    let mut sources = Vec::new();
    for (name, entry) in files {
        let LocalEntry::File(path) = entry else {
            continue;
        };

        let extension = Path::new(name)
            .extension()
            .and_then(OsStr::to_str)
            .map(str::to_lowercase);
        // A Makefile has no extension, but neither has a LICENSE.
        let is_script = match &extension {
            Some(extension) => is_among(extension, SCRIPTS),
            None => name.ends_with(char::is_lowercase),
        };
        let is_source =
            is_script || extension.is_some_and(|extension| is_among(&extension, OTHER_SOURCES));
        let is_hidden = name != R_PROFILE && name.split('/').any(|name| name.starts_with('.'));
        if named.contains(name) || (is_source && !is_hidden) {
            sources.push((path.as_path(), is_script));
        }
    }

    sources.sort_by_cached_key(|(path, _)| path.iter().count());
    sources.truncate(FILES_MAX);
    sources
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
        let root = root.path();
        let unsent = [
            ("HOME", "/home/ana"),
            ("RATE", "2"),
            ("LANG", "sv_SE.UTF-8"),
        ];
        let unsent =
            BTreeMap::from(unsent.map(|(name, value)| (name.to_owned(), value.to_owned())));
        for (name, code, expected) in [
            ("a.py", "os.getenv('RATE', 1)", Some("\"RATE\"")),
            (".Rprofile", "Sys.getenv('RATE')", Some("\"RATE\"")),
            ("named.tcl", "puts $env(RATE)", Some("\"RATE\"")),
            ("a.R", "sort(names)", Some("--env LANG=sv_SE.UTF-8")),
            (
                "a.py",
                "# RATE\nnames.sort(); RATES = a / b; open(HOME)",
                None,
            ),
            ("README.md", "RATE", None),
        ] {
            fs::write(root.join(name), code).unwrap();
            let files = LocalTree::from([(name.to_owned(), LocalEntry::File(root.join(name)))]);
            let text = notices(&files, &["./named.tcl".to_owned()], &unsent).join("\n");
            assert!(
                expected.map_or(text.is_empty(), |expected| text.contains(expected)),
                "{code}: {text}"
            );
        }
    }

    #[test]
    fn setting_of_a_numerical_library_is_named_although_no_code_mentions_it() {
        let unsent = BTreeMap::from([("OPENBLAS_CORETYPE".to_owned(), "Haswell".to_owned())]);
        let text = notices(&LocalTree::new(), &[], &unsent).join("\n");
        assert!(text.contains("OPENBLAS_CORETYPE"), "{text}");
    }
}
