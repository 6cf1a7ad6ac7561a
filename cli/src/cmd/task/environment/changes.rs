//! Packs what the user has changed in a conda environment, because hosts download its packages.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use mesh30k_native::environment::Changes;
use mesh30k_text::CommandLine;
use mesh30k_types::blob::BlobRef;
use sha2::{Digest as _, Sha256};
use tar::{Builder, EntryType, Header};

use super::conda::{Installed, Records};
use super::installed::Listing;
use crate::cmd::task::input::tree::{Reason, first_omitted, summary};
use crate::output::note;

/// Maximum number of names in a notice.
const SHOWN_MAX: usize = 3;

/// A conda environment.
pub(super) struct Conda<'a> {
    pub(super) prefix: &'a Path,
    pub(super) records: &'a Records,
    pub(super) listing: &'a Listing,
    /// Without Python, no wheel can hold the files that belong to no package.
    pub(super) has_python: bool,
    /// These paths are sent even if they look like secrets.
    pub(super) requested: &'a [PathBuf],
}

impl Conda<'_> {
    /// Writes the archive of [`Changes`] to `path`. Returns `None` if nothing has changed.
    pub(super) fn pack_changes(&self, path: &Path) -> Result<Option<BlobRef>> {
        let mut changed = BTreeSet::new();
        for name in self.listing.keys() {
            let is_changed = match self.records.files.get(name) {
                Some(installed) => self.is_edited(name, installed)?,
                None => !self.has_python,
            };
            if is_changed && self.may_send(name)? {
                changed.insert(name.as_str());
            }
        }
        let names = self.records.files.keys().map(String::as_str);
        let deleted: Vec<_> = names
            .filter(|name| !name.contains("/__pycache__/"))
            .filter(|name| self.prefix.join(name).symlink_metadata().is_err())
            .collect();
        if changed.is_empty() && deleted.is_empty() {
            return Ok(None);
        }
        let all: Vec<_> = changed.iter().chain(&deleted).collect();
        let shown = summary(all.into_iter(), SHOWN_MAX);
        note(format_args!("packing your changes to {shown}"));

        let mut archive = Builder::new(BufWriter::new(File::create(path)?));
        let mut relocated = Vec::new();
        for name in changed {
            if self.append(&mut archive, name)? {
                relocated.push(name);
            }
        }
        for (list, names) in [(Changes::DELETED, deleted), (Changes::RELOCATED, relocated)] {
            let text: String = names.iter().map(|name| format!("{name}\0")).collect();
            append_file(&mut archive, list, text.as_bytes(), 0o644)?;
        }
        archive.into_inner()?.flush()?;
        Ok(Some(BlobRef::of(&fs::read(path)?)))
    }

    fn is_edited(&self, name: &str, installed: &Installed) -> Result<bool> {
        let path = self.prefix.join(name);
        let metadata = path.symlink_metadata()?;
        let is_newer = metadata.modified()? > installed.at;
        if installed.hashes.is_empty() || !path.is_file() {
            return Ok(is_newer);
        }

        let content = fs::read(&path)?;
        let hash = hex::encode(Sha256::digest(&content));
        if installed.hashes.contains(&hash) {
            return Ok(false);
        }
        if metadata.is_symlink() {
            return Ok(is_newer);
        }

        // conda writes the prefix into some programs, and does not always record their new hash.
        let prefix = self.prefix.to_string_lossy();
        if content.contains(&0) && String::from_utf8_lossy(&content).contains(&*prefix) {
            ensure!(
                !is_newer,
                "{name} was edited, and works only at this path; reinstall the conda package {}, \
                 or use --image",
                installed.package
            );
            return Ok(false);
        }
        Ok(true)
    }

    /// Returns `false` for a cache, and fails for a file that may be secret.
    fn may_send(&self, name: &str) -> Result<bool> {
        let path = self.prefix.join(name);
        let requested = self.requested.iter().map(PathBuf::as_path);
        let roots = requested.filter(|root| path.starts_with(root));
        match first_omitted(&path, roots.fold(self.prefix, Ord::max)) {
            None => Ok(true),
            Some((_, Reason::Cache | Reason::Tool)) => Ok(false),
            Some((path, _)) => bail!(
                "{path:?} is not as conda has installed it, and may be secret; move it out of the \
                 environment, or send it with {}",
                CommandLine::new("--mount").path(&path)
            ),
        }
    }

    /// Appends a file, a link or an empty directory. Returns whether the host must relocate it.
    fn append(&self, archive: &mut Builder<BufWriter<File>>, name: &str) -> Result<bool> {
        let path = self.prefix.join(name);
        let metadata = path.symlink_metadata()?;
        if metadata.is_dir() {
            let mut header = header(EntryType::Directory, 0o755, 0);
            archive.append_data(&mut header, name, io::empty())?;
            return Ok(false);
        }
        if !metadata.is_file() {
            let target = path.canonicalize().ok();
            let Some(inner) = target
                .as_ref()
                .and_then(|it| it.strip_prefix(self.prefix).ok())
            else {
                bail!(
                    "{path:?} is neither a file nor a link within the environment; replace it with a copy"
                );
            };
            let to_top = "../".repeat(name.matches('/').count());
            let mut header = header(EntryType::Symlink, 0o777, 0);
            archive.append_link(&mut header, name, Path::new(&to_top).join(inner))?;
            return Ok(false);
        }

        let content = fs::read(&path)?;
        let prefix = self.prefix.to_string_lossy();
        let text = str::from_utf8(&content).ok();
        let relocated = text
            .filter(|text| !text.contains('\0') && text.contains(&*prefix))
            .map(|text| text.replace(&*prefix, Changes::PLACEHOLDER));
        let is_executable = metadata.permissions().mode() & 0o100 != 0;
        let mode = if is_executable { 0o755 } else { 0o644 };
        let sent = relocated.as_ref().map_or(&*content, String::as_bytes);
        append_file(archive, name, sent, mode)?;
        Ok(relocated.is_some())
    }
}

fn append_file(
    archive: &mut Builder<BufWriter<File>>,
    name: &str,
    content: &[u8],
    mode: u32,
) -> io::Result<()> {
    let mut header = header(EntryType::Regular, mode, content.len() as u64);
    archive.append_data(&mut header, name, content)
}

/// It has no time and no owner, so the same changes always give the same archive.
fn header(kind: EntryType, mode: u32, bytes: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(bytes);
    header.set_mtime(0);
    header.set_uid(0);
    header.set_gid(0);
    header
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use serde_json::json;

    use super::super::installed::Prefix;
    use super::*;

    #[test]
    fn edited_deleted_and_added_files_are_packed() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap().join("env");
        let write = |name: &str, text: &str| {
            fs::create_dir_all(top.join(name).parent().unwrap()).unwrap();
            fs::write(top.join(name), text).unwrap();
        };
        let files = ["lib/deleted", "lib/edited", "lib/same"];
        let hash = hex::encode(Sha256::digest("original"));
        let paths = files.map(|name| json!({ "_path": name, "sha256": hash }));
        let record = json!({ "name": "a", "url": "https://a.org/a.conda", "sha256": "0", "files": files, "paths_data": { "paths": paths } });
        for name in files {
            write(name, "original");
        }

        let pack = || {
            // The record is the newest file, so only the hashes can tell.
            write("conda-meta/a.json", &record.to_string());
            let conda = Conda {
                prefix: &top,
                records: &Records::read(&top).unwrap(),
                listing: &Prefix::at(&top).unwrap().listing().unwrap(),
                has_python: false,
                requested: &[],
            };
            conda.pack_changes(&dir.path().join("changes"))
        };
        assert_eq!(pack().unwrap(), None);

        fs::remove_file(top.join("lib/deleted")).unwrap();
        write("lib/edited", "modified");
        write("lib/added", &format!("{}/lib", top.display()));
        assert!(pack().unwrap().is_some());
        let mut archive = tar::Archive::new(File::open(dir.path().join("changes")).unwrap());
        let mut text = String::new();
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            text += &format!(" {}=", entry.path().unwrap().display());
            entry.read_to_string(&mut text).unwrap();
        }
        assert_eq!(
            text,
            " lib/added=@MESH30K_PREFIX@/lib lib/edited=modified .mesh30k-deleted=lib/deleted\0 \
             .mesh30k-relocated=lib/added\0"
        );

        write("lib/.env", "hunter2");
        assert!(pack().unwrap_err().to_string().contains("--mount"));
    }
}
