//! `mesh30k task unpack`: saves the files that a workflow declares for a job, for the Snakemake
//! plugin.
//!
//! A declared path is the user's own choice, so it keeps its name. The host chooses the names
//! inside a declared directory, so unsafe ones are renamed as in any other result. Anything else in
//! the archive is ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::fd::AsFd as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::system_ms;
use mesh30k_types::blob::check_path;
use mesh30k_types::output::{INDEX_BYTES_MAX, OutputIndex};
use serde::Serialize;

use super::delivery::archive::copy_exact;
use super::delivery::output_dir::{Ending, Names, Origin, OutputDir, Producer, Remedy};
use crate::render::Output;

/// The directory of the archive that mirrors the workflow's.
const FILES_DIR: &str = "files/";
/// Lists the workflow's directories, because not every kind of archive has the empty ones.
const DIRECTORIES_FILE: &str = "directories.json";

/// Arguments of `task unpack`.
#[derive(Args)]
pub(crate) struct Unpack {
    /// Id of the task that has produced the archive.
    #[arg(value_parser = super::id_prefix)]
    id: String,
    /// The declared files and directories, relative to the current directory.
    paths: Vec<String>,
    /// Trust the hosts: do not add .untrusted to the names of code, project files and hidden files.
    #[arg(long)]
    keep_names: bool,
}

/// What the plugin must tell the user.
#[derive(Default, Serialize)]
struct Report {
    warnings: Vec<String>,
    has_renamed_files: bool,
}

enum Entry {
    File {
        offset: u64,
        bytes: u64,
        is_executable: bool,
    },
    Directory,
}

impl Unpack {
    pub(super) fn run(self) -> Result<Output> {
        let archive = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        let report = self.save(archive, Path::new("."))?;
        let mut out = Output::new(&report);
        out.lines(&report.warnings);
        Ok(out)
    }

    fn save(&self, mut archive: File, root: &Path) -> Result<Report> {
        let declared = BTreeSet::from_iter(self.paths.iter().map(String::as_str));
        let mut groups = BTreeMap::<&str, Vec<(String, Entry)>>::new();
        for (path, entry) in read_entries(&mut archive)? {
            check_path(&path)?;
            let mut ancestors = Path::new(&path).ancestors().filter_map(Path::to_str);
            if let Some(top) = ancestors.find_map(|ancestor| declared.get(ancestor)) {
                let inner = path[top.len()..].trim_start_matches('/').to_owned();
                groups.entry(top).or_default().push((inner, entry));
            }
        }

        // A directory comes before the declared paths inside it.
        let mut report = Report::default();
        for (top, entries) in groups {
            self.save_group(&mut archive, &root.join(top), entries, &mut report)?;
        }
        Ok(report)
    }

    /// Saves one declared path. The paths of `entries` are relative to it.
    fn save_group(
        &self,
        archive: &mut File,
        top: &Path,
        entries: Vec<(String, Entry)>,
        report: &mut Report,
    ) -> Result<()> {
        let name = top.file_name().and_then(|name| name.to_str());
        let (parent, name) = top
            .parent()
            .zip(name)
            .context("a declared path has no name")?;
        let mut parent = self.open(parent, Names::All)?;
        if let [(inner, file @ Entry::File { .. })] = entries.as_slice()
            && inner.is_empty()
        {
            save_entry(archive, &mut parent, name, file)?;
            return report.finish(parent);
        }

        // The files that the job has deleted must not remain.
        if !top.is_symlink() && fs::read_dir(top).is_ok_and(|mut old| old.next().is_some()) {
            parent.set_aside(name, None)?;
        }
        report.finish(parent)?;

        let names = if self.keep_names {
            Names::All
        } else {
            Names::Data
        };
        let mut dir = self.open(top, names)?;
        for (inner, entry) in entries.iter().filter(|(inner, _)| !inner.is_empty()) {
            save_entry(archive, &mut dir, inner, entry)?;
        }
        report.finish(dir)
    }

    fn open(&self, path: &Path, names: Names) -> Result<OutputDir> {
        let task = Producer {
            id: self.id.clone(),
            created: TimeMs(system_ms()),
            remedy: Remedy::Add("--mesh30k-keep-names"),
        };
        OutputDir::open(path, task, names)
    }
}

impl Report {
    fn finish(&mut self, mut dir: OutputDir) -> Result<()> {
        dir.create_deferred();
        dir.sync()?;
        if dir.is_unsaved(0) {
            bail!(dir.refusal().unwrap_or_default());
        }

        self.has_renamed_files |= dir.renamings().is_some();
        self.warnings.extend(dir.messages());
        Ok(())
    }
}

/// Returns the files and directories of the workflow that the archive has.
fn read_entries(archive: &mut File) -> Result<Vec<(String, Entry)>> {
    let index = OutputIndex::read(archive).context("cannot read the output archive")?;
    let mut offset = archive
        .stream_position()?
        .saturating_add(index.stdout_bytes)
        .saturating_add(index.stderr_bytes);

    let empty = index
        .directories
        .iter()
        .filter_map(|path| path.strip_prefix(FILES_DIR));
    let mut directories = Vec::from_iter(empty.map(str::to_owned));

    let mut entries = Vec::new();
    for (path, &bytes) in &index.files {
        if path == DIRECTORIES_FILE {
            archive.seek(SeekFrom::Start(offset))?;
            let listing = archive.take(bytes.min(INDEX_BYTES_MAX as u64));
            directories = serde_json::from_reader(io::BufReader::new(listing))
                .context("cannot read the job's list of directories")?;
        } else if let Some(name) = path.strip_prefix(FILES_DIR) {
            let file = Entry::File {
                offset,
                bytes,
                is_executable: index.executables.contains(path),
            };
            entries.push((name.to_owned(), file));
        }
        offset = offset.saturating_add(bytes);
    }

    entries.extend(directories.into_iter().map(|path| (path, Entry::Directory)));
    Ok(entries)
}

fn save_entry(archive: &mut File, dir: &mut OutputDir, path: &str, entry: &Entry) -> Result<()> {
    let origin = Origin::new(0, "", Ending::Succeeded);
    match *entry {
        Entry::File {
            offset,
            bytes,
            is_executable,
        } => {
            archive.seek(SeekFrom::Start(offset))?;
            dir.save(&origin, path, is_executable, |mut file| {
                copy_exact(archive, bytes, &mut file)
            })
        }
        Entry::Directory => {
            dir.defer_directory(&origin, path);
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::time::UNIX_EPOCH;

    use mesh30k_types::output::Exit;

    use super::*;

    /// Unpacks files that contain their own paths, and the list of `directories`.
    fn unpack(root: &Path, declared: &[&str], files: &[&str], directories: &str) -> Result<Report> {
        let mut contents = BTreeMap::from([(DIRECTORIES_FILE.to_owned(), directories)]);
        contents.extend(files.iter().map(|path| (format!("files/{path}"), *path)));
        let mut index = OutputIndex::new(Exit::Code(0), 0, 0);
        for (path, content) in &contents {
            index.files.insert(path.clone(), content.len() as u64);
        }

        let mut archive = tempfile::tempfile()?;
        archive.write_all(&index.to_bytes())?;
        archive.write_all(String::from_iter(contents.into_values()).as_bytes())?;
        archive.rewind()?;
        let command = Unpack {
            id: "5f".to_owned(),
            paths: declared.iter().map(|path| (*path).to_owned()).collect(),
            keep_names: false,
        };
        command.save(archive, root)
    }

    #[test]
    fn only_declared_paths_and_data_keep_their_names() {
        let root = tempfile::tempdir().unwrap();
        let saved = [
            ("made.py", "made.py"),
            ("plots/.git/config", "plots/.git.untrusted/config"),
            ("plots/a.png", "plots/a.png"),
            ("plots/log", "plots/log"),
            ("plots/test_a.py", "plots/test_a.py.untrusted"),
        ];
        let files = [&saved.map(|(path, _)| path)[..], &["Snakefile", "plots2"]].concat();
        let declared = ["made.py", "plots", "plots/log", "missing"];
        let report = unpack(root.path(), &declared, &files, r#"["plots/empty", "src"]"#).unwrap();

        for (content, path) in saved {
            assert_eq!(fs::read_to_string(root.path().join(path)).unwrap(), content);
        }
        assert!(root.path().join("plots/empty").is_dir());
        assert_eq!(root.path().read_dir().unwrap().count(), 2);
        assert!(report.has_renamed_files && report.warnings.concat().contains("test_a.py"));
        assert!(unpack(root.path(), &["plots"], &[], r#"["plots/../src"]"#).is_err());
    }

    #[test]
    fn replaced_outputs_are_kept() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("dir")).unwrap();
        for path in ["dir/old", "file"].map(|path| root.path().join(path)) {
            fs::write(&path, "mine").unwrap();
            File::open(path).unwrap().set_modified(UNIX_EPOCH).unwrap();
        }

        unpack(root.path(), &["dir", "file"], &["dir/1", "file"], "[]").unwrap();
        for path in ["dir/old", "file"] {
            let kept = root.path().join(".replaced/before-5f").join(path);
            assert_eq!(fs::read_to_string(kept).unwrap(), "mine");
        }
        assert!(!root.path().join("dir/old").exists());
    }
}
