//! The local paths that a command names. It sends a file, but not a directory or a likely secret.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Result, bail};
use mesh30k_client::blobs::{LocalEntry, LocalTree};
use mesh30k_client::manifest::{is_environment, is_secret};

use super::{Mounts, OUT, SHOWN_MAX, TMP, has_entry_below, is_below, relative, summary};
use crate::cmd::task::input::hazards::{is_code, option_value};
use crate::cmd::task::input::source::Kind;
use crate::cmd::task::input::template::Template;
use crate::sending::{locate, options};

/// The top-level directories in which a native job sees its host's files.
const SYSTEM_DIRS: [&str; 11] = [
    "bin", "dev", "etc", "lib", "lib64", "nix", "opt", "proc", "sbin", "sys", "usr",
];

/// What a word of a command refers to on this machine.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reference {
    /// A file that is sent without being asked for, with its path in the job.
    File(String),
    /// Something in the job's top directory that is not sent.
    Unsent,
    /// Something outside it, where the job can have no placeholder.
    Outside,
}

impl Mounts {
    /// Adds the files that a command names, and returns notices. `args` starts with the command only
    /// for a native job.
    pub(crate) fn add_named(&mut self, kind: Kind, args: &[String]) -> Result<Vec<String>> {
        let mounted = self.merged();
        let mut named = LocalTree::new();
        let mut doubtful = BTreeSet::new();
        for (position, arg) in args.iter().enumerate() {
            // The host looks up a command without a slash in its PATH.
            if kind == Kind::Native && position == 0 && !arg.contains('/') {
                continue;
            }

            // A word inside code may only look like a path, so it sends nothing and stops nothing.
            if is_code(arg, &args[..position]) {
                let words = arg.split(ends_word);
                let words = words.filter(|word| word.contains(['.', '/']));
                for word in words.filter_map(constant_path) {
                    self.note_mention(&word);
                    let reference = self.reference(&self.root.resolve(&word), &mounted);
                    if reference == Some(Reference::Outside)
                        || (kind == Kind::Wasm && reference.is_some())
                    {
                        doubtful.insert(word);
                    }
                }
            }

            for word in [arg, option_value(arg)]
                .into_iter()
                .filter_map(constant_path)
            {
                if kind == Kind::Wasm && is_in_sandbox(&word, &mounted) {
                    continue;
                }
                let path = self.root.resolve(&word);
                match self.reference(&path, &mounted) {
                    Some(Reference::File(name)) => {
                        named.insert(name, LocalEntry::File(self.root.top.join(path)));
                    }
                    Some(_) if kind == Kind::Wasm => _ = doubtful.insert(word),
                    Some(Reference::Outside) => self.check_outside(&word)?,
                    Some(Reference::Unsent) | None => self.note_mention(&word),
                }
            }
        }

        let mut notices = Vec::new();
        if !named.is_empty() {
            let names = summary(named.keys(), SHOWN_MAX);
            notices.push(format!("sending {names}, which the command names"));
        }
        doubtful.retain(|word| !relative(word).is_some_and(|name| named.contains_key(&name)));
        notices.extend(doubtful.iter().take(SHOWN_MAX).map(|word| {
            let advice = mount_advice(word);
            format!("hint: {word:?} is not sent to the job; if the job reads it, {advice}")
        }));
        if let (Kind::Native, Some(command)) = (kind, args.first()) {
            notices.extend(command_hint(command, &self.root.current()));
        }

        if !named.is_empty() {
            self.add_layer("", named);
        }
        Ok(notices)
    }

    /// Records that the job uses local files if `word` starts with the name of one, as a pattern may.
    pub(super) fn note_mention(&mut self, word: &str) {
        let name = relative(word).unwrap_or_default();
        let first = name.split('/').next().unwrap_or_default();
        self.uses_local_files |=
            !["", OUT].contains(&first) && self.root.current().join(first).exists();
    }

    /// Fails for a relative path outside the job's files. An absolute one may exist on the hosts, so
    /// it is recorded for [`Self::outer_paths`].
    pub(super) fn check_outside(&mut self, word: &str) -> Result<()> {
        let local = locate(&self.root.current().join(word));
        if self.decisions.declines_rest
            || local.is_ok_and(|path| self.decisions.excluded.contains(&path))
        {
            return Ok(());
        }
        if !word.starts_with('/') {
            bail!("{}", outside_problem(word));
        }
        self.outer_paths
            .insert(word.trim_end_matches('/').to_owned());
        Ok(())
    }

    /// Returns the absolute local paths that the command names, and that are not sent.
    pub(crate) const fn outer_paths(&self) -> &BTreeSet<String> {
        &self.outer_paths
    }

    /// Looks up a path that [`super::Root::resolve`] has returned. Returns `None` if it does not exist
    /// on this machine, or if the job has it anyway.
    pub(super) fn reference(&self, path: &str, mounted: &LocalTree) -> Option<Reference> {
        let top = &self.root.top;
        // Most arguments are not paths, so any error means only that there is nothing to send.
        let target = fs::canonicalize(top.join(path)).ok()?;
        let inner = target.strip_prefix(top).ok();
        let inner_name = inner.and_then(Path::to_str);
        let detour = inner_name.filter(|_| !path.starts_with('/'));
        let Some(name) = relative(path).or_else(|| relative(detour?)) else {
            let inner = path.trim_matches('/');
            let is_system = inner.is_empty()
                || inner == TMP
                || SYSTEM_DIRS.iter().any(|dir| is_below(inner, dir));
            return (!is_system).then_some(Reference::Outside);
        };

        // The job has stand-ins for the programs of the project's environment.
        let bin = Path::new(&name).parent().filter(|dir| dir.ends_with("bin"));
        let prefix = bin.and_then(Path::parent);
        if self.root.is_project && prefix.is_some_and(|dir| is_environment(&top.join(dir))) {
            return None;
        }

        // Nothing can be mounted below a link, so a path that leads through one stands for its target.
        let is_link = |name: &str| matches!(mounted.get(name), Some(LocalEntry::Link { .. }));
        let has_link = Path::new(&name)
            .ancestors()
            .filter_map(Path::to_str)
            .any(is_link);
        let name = inner_name.filter(|_| has_link).map_or(name, str::to_owned);

        let is_output = |path: &Path| !self.root.is_project && path.starts_with(OUT);
        let is_mounted = mounted.contains_key(&name) || has_entry_below(mounted, &name);
        if name.is_empty() || is_mounted || is_output(name.as_ref()) {
            return None;
        }

        let is_sent = target.is_file()
            && !self.stays(&top.join(path), &target)
            && inner.is_some_and(|inner| !is_output(inner));
        Some(if is_sent {
            Reference::File(name)
        } else {
            Reference::Unsent
        })
    }

    /// Returns whether a path stays on this machine although the command names it. An argument may
    /// name a secret only to exclude it, so that is no request to send it.
    pub(super) fn stays(&self, path: &Path, target: &Path) -> bool {
        let mut parents = path.ancestors().chain(target.ancestors());
        parents.any(|it| self.decisions.excluded.contains(it))
            || is_secret(path, &self.root.top)
            || is_secret(target, &self.root.top)
    }
}

/// Says that a job would miss a path that its command names, and what to do.
pub(crate) fn outside_problem(word: &str) -> String {
    format!(
        "the command names {word:?}, which is outside the files that the job gets; to send it, {}; \
         to go on without it, add {}",
        mount_advice(word),
        options("--leave-out", &[word])
    )
}

fn mount_advice(word: &str) -> String {
    match relative(word) {
        Some(_) => format!("add {}", options("--mount", &[word])),
        None => format!(
            "add {}, and write NAME in the command",
            options("--mount", &[format!("{word}:NAME")])
        ),
    }
}

/// Returns whether a path names a mount of a WASI job, or a directory in which it writes. Its
/// working directory is `/`.
fn is_in_sandbox(path: &str, mounted: &LocalTree) -> bool {
    relative(path.trim_start_matches('/')).is_some_and(|name| {
        let is_mounted = mounted.keys().any(|known| is_below(known, &name));
        is_mounted || is_below(&name, OUT) || is_below(&name, TMP)
    })
}

/// Returns `word` if it has no placeholder.
fn constant_path(word: &str) -> Option<String> {
    let template = Template::parse(word);
    template.is_constant().then(|| template.prefix().to_owned())
}

/// Returns whether a character cannot belong to a path inside code.
pub(super) fn ends_word(letter: char) -> bool {
    letter.is_whitespace() || "\"'=;&|<>(),".contains(letter)
}

/// Returns a hint if the command names a local file that a host will not start.
fn command_hint(command: &str, current: &Path) -> Option<String> {
    let file = current
        .join(command)
        .metadata()
        .ok()
        .filter(std::fs::Metadata::is_file)?;
    if !command.contains('/') {
        return Some(format!(
            "hosts look for {command:?} in their PATH; to run your own file, write ./{command}"
        ));
    }
    if file.mode() & 0o111 == 0 {
        return Some(format!(
            "{command:?} is not executable; run `chmod +x` on it"
        ));
    }
    None
}
