//! Warns about what a project's code uses besides its files: variables, outside paths, git and the
//! locale.
//!
//! A job has none of these, and a script often continues without them, with another result. This
//! searches the text of the command and the source files, so it misses names that are computed.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::path::Path;

use mesh30k_client::blobs::{LocalEntry, LocalTree};

use super::{SYSTEM_DIRS, TMP, is_below, relative, summary};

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
/// Tools read these without being told.
const TOOL_VARIABLES: &str = "PYTHONPATH PYTHONHASHSEED PYTHONOPTIMIZE PYTHONWARNINGS \
    PYTEST_ADDOPTS R_LIBS* CC CXX CFLAGS CXXFLAGS CPPFLAGS LDFLAGS MAKEFLAGS SOURCE_DATE_EPOCH";
/// How code spells `~/`.
const HOME_SPELLINGS: [&str; 6] = [
    "home()/\"",
    "home()/'",
    "$HOME/",
    "${HOME}/",
    "home() / \"",
    "home() / '",
];
const FILES_MAX: usize = 2_000;
const FILE_BYTES_MAX: u64 = 256 << 10;
const PATHS_MAX: usize = 2_000;
const NAMES_MAX: usize = 12;

/// What the searched code refers to.
#[derive(Default)]
struct Mentions {
    variables: BTreeSet<String>,
    paths: BTreeSet<String>,
    git: bool,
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
            self.paths
                .extend(joined_path(line).filter(|_| self.paths.len() < PATHS_MAX));
            let line = HOME_SPELLINGS
                .iter()
                .fold(line.to_owned(), |line, home| line.replace(home, " ~/"));
            for word in line.split(|c: char| c.is_whitespace() || "\"'`=;&|<>(),[]".contains(c)) {
                self.git |= word == "git" || word.starts_with(".git/");
                if ["/", "~/", "../"]
                    .iter()
                    .any(|start| word.starts_with(start))
                    && self.paths.len() < PATHS_MAX
                {
                    self.paths.insert(before_wildcard(word).to_owned());
                }
            }
        }
    }
}

/// Returns the warnings for a project in `root`. `unsent` has the variables of this process that
/// the job does not get.
pub(super) fn notices(
    root: &Path,
    files: &LocalTree,
    args: &[String],
    unsent: &BTreeMap<String, String>,
) -> Vec<String> {
    let mut mentions = Mentions::default();
    mentions.search(&args.join(" "), true, unsent);
    // The paths in the command have their own hints.
    mentions.paths.retain(|path| path.starts_with('~'));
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
    mentions
        .paths
        .retain(|path| is_local_data(path, root, unsent.get("HOME")));

    let mut notices = Vec::new();
    if !mentions.variables.is_empty() {
        let names = summary(mentions.variables.iter(), NAMES_MAX);
        notices.push(format!(
            "warning: variables not sent: {names}; if the job reads one, add --env NAME"
        ));
    }
    if !mentions.paths.is_empty() {
        notices.push(format!(
            "warning: the code names paths that the job will not find: {}; if it reads one, add \
             --mount PATH:NAME, and use NAME instead",
            summary(mentions.paths.iter(), NAMES_MAX)
        ));
    }
    if mentions.git && !files.contains_key(".git") && root.join(".git").exists() {
        notices
            .push("warning: not sent: \".git\"; if the job runs git, add --mount .git".to_owned());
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

/// Returns the start of an outside path that a line builds from strings, as in
/// `os.path.join("..", "data", name)`.
fn joined_path(line: &str) -> Option<String> {
    let strings = line.split(['"', '\'']).skip(1).step_by(2);
    let mut names = strings.skip_while(|text| !matches!(*text, ".." | "~" | "HOME"));
    let mut path = names.next()?.replace("HOME", "~");
    for name in names {
        path = format!("{path}/{name}");
        if name != ".." {
            return Some(before_wildcard(&path).to_owned());
        }
    }
    None
}

/// Returns `path`, or the directory before its first wildcard or variable.
fn before_wildcard(path: &str) -> &str {
    match path.split_once(['*', '?', '{', '$', '%']) {
        Some((start, _)) => start.rsplit_once('/').map_or("", |(dir, _)| dir),
        None => path,
    }
}

/// Returns whether `path` exists on this machine, and is no part of the system.
fn is_local_data(path: &str, root: &Path, home: Option<&String>) -> bool {
    let inner = path.trim_matches('/');
    if !inner.contains(char::is_alphanumeric)
        || inner == TMP
        || SYSTEM_DIRS.iter().any(|dir| is_below(inner, dir))
    {
        return false;
    }
    match path.strip_prefix("~/") {
        Some(rest) => home.is_some_and(|home| Path::new(home).join(rest).exists()),
        None => root.join(path).exists(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_code_mentions_and_this_machine_has_is_named() {
        let home = tempfile::tempdir().unwrap();
        let root = home.path().join("project");
        fs::create_dir_all(root.join(".git")).unwrap();
        fs::create_dir(home.path().join("data")).unwrap();
        let unsent = [
            ("HOME", home.path().to_str().unwrap()),
            ("RATE", "2"),
            ("LANG", "sv_SE.UTF-8"),
        ];
        let unsent =
            BTreeMap::from(unsent.map(|(name, value)| (name.to_owned(), value.to_owned())));
        for (name, code, expected) in [
            ("a.py", "os.getenv('RATE', 1)", Some("\"RATE\"")),
            ("a.py", "glob('../data/*.csv')", Some("\"../data\"")),
            ("a.py", "Path.home() / 'data'", Some("\"~/data\"")),
            ("a.py", "Path.home()/'data'", Some("\"~/data\"")),
            ("a.json", r#"{"input": "../data"}"#, Some("\"../data\"")),
            (
                "a.py",
                "open(os.path.join('..', 'data', name), 'r')",
                Some("\"../data\""),
            ),
            (
                "a.R",
                r#"file.path(Sys.getenv("HOME"), "data")"#,
                Some("\"~/data\""),
            ),
            (".Rprofile", "Sys.getenv('RATE')", Some("\"RATE\"")),
            ("named.tcl", "puts $env(RATE)", Some("\"RATE\"")),
            (
                "Makefile",
                "VERSION = $(shell git describe)",
                Some("--mount .git"),
            ),
            ("a.R", "sort(names)", Some("--env LANG=sv_SE.UTF-8")),
            (
                "a.py",
                "# RATE\nnames.sort(); RATES = a / b; open('/dev/null', '../absent', HOME)",
                None,
            ),
            ("README.md", "git clone", None),
        ] {
            fs::write(root.join(name), code).unwrap();
            let files = LocalTree::from([(name.to_owned(), LocalEntry::File(root.join(name)))]);
            let text = notices(&root, &files, &["./named.tcl".to_owned()], &unsent).join("\n");
            assert!(
                expected.map_or(text.is_empty(), |expected| text.contains(expected)),
                "{code}: {text}"
            );
        }
    }
}
