//! The options with which a user decides what leaves this machine; see [`mesh30k_client::manifest`].

use std::fs;
use std::path::{self, Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use mesh30k_client::blobs::{LocalTree, Selection};
use mesh30k_client::manifest::{Decisions, Manifest, Reason, Scope};
use mesh30k_text::CommandLine;

/// Maximum number of paths that an error names.
const SHOWN_MAX: usize = 12;

#[derive(Args, Default)]
pub(crate) struct SendArgs {
    /// Send this file or directory, although it is untracked or may be a secret; can be repeated.
    #[arg(long, value_name = "PATH", help_heading = "Input")]
    send: Vec<PathBuf>,
    /// Keep this file or directory on your machine, as if it did not exist; can be repeated.
    #[arg(long, value_name = "PATH", help_heading = "Input")]
    leave_out: Vec<PathBuf>,
}

impl SendArgs {
    /// Fails for a path that does not exist, because the user then means another one.
    pub(crate) fn decisions(&self) -> Result<Decisions> {
        let locate_all = |paths: &[PathBuf], option: &str| {
            paths
                .iter()
                .map(|path| locate(path).with_context(|| format!("{option} {}", path.display())))
                .collect::<Result<_>>()
        };
        Ok(Decisions {
            approved: locate_all(&self.send, "--send")?,
            excluded: locate_all(&self.leave_out, "--leave-out")?,
            ..Decisions::default()
        })
    }

    /// Lists a directory that is stored as a blob. It is whole, except for caches and what the user
    /// leaves out.
    pub(crate) fn list_blob(&self, dir: &Path) -> Result<LocalTree> {
        let selection = Selection::default();
        let manifest = Manifest::read(dir, Scope::Named, &self.decisions()?, &selection)?;
        refuse_omissions(dir, &manifest, |reason| {
            reason.needs_decision() || *reason == Reason::Tool
        })?;
        Ok(manifest.sent)
    }
}

/// Returns the absolute path of an existing entry, with a canonical parent. A link stays a link.
pub(crate) fn locate(path: &Path) -> std::io::Result<PathBuf> {
    let absolute = path::absolute(path)?;
    let Some((parent, name)) = absolute.parent().zip(absolute.file_name()) else {
        return fs::canonicalize(path);
    };
    let location = fs::canonicalize(parent)?.join(name);
    location.symlink_metadata()?;
    Ok(location)
}

/// Fails if the manifest of `dir` omits a path whose reason `matters`. This is for the receivers
/// that cannot get placeholders.
pub(crate) fn refuse_omissions(
    dir: &Path,
    manifest: &Manifest,
    matters: impl Fn(&Reason) -> bool,
) -> Result<()> {
    let omitted = manifest.omitted.iter();
    let paths: Vec<_> = omitted
        .filter(|(_, reason)| matters(reason))
        .map(|(path, _)| dir.join(path))
        .collect();
    let Some(shown) = paths.chunks(SHOWN_MAX).next() else {
        return Ok(());
    };

    let more = match paths.len() - shown.len() {
        0 => String::new(),
        count => format!("\n{count} more such entries follow these."),
    };
    bail!(
        "{} has likely secrets or the state of local tools, which are sent only if you name them\n\
         To send them, add: {}\n\
         To go on without them, add: {}{more}",
        dir.display(),
        options("--send", shown),
        options("--leave-out", shown),
    )
}

/// Returns `option` with each of `values`, for a shell.
pub(crate) fn options(option: &'static str, values: &[impl AsRef<Path>]) -> CommandLine {
    values.iter().fold(CommandLine::default(), |words, value| {
        let value = value.as_ref().to_string_lossy();
        if value.starts_with('-') {
            words.arg(format!("{option}={value}"))
        } else {
            words.words(option).arg(&*value)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blob_of_a_directory_needs_a_decision_on_each_secret() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join(".git")).unwrap();
        for name in ["rain.csv", ".zarray", ".env", ".DS_Store"] {
            fs::write(dir.path().join(name), name).unwrap();
        }

        let error = SendArgs::default().list_blob(dir.path()).unwrap_err();
        let advice = options("--send", &[".env", ".git"].map(|it| dir.path().join(it)));
        assert!(error.to_string().contains(&advice.to_string()), "{error}");

        let decided = SendArgs {
            send: vec![dir.path().join(".env")],
            leave_out: vec![dir.path().join(".git")],
        };
        let sent = decided.list_blob(dir.path()).unwrap();
        assert!(sent.keys().eq([".env", ".zarray", "rain.csv"]));
    }
}
