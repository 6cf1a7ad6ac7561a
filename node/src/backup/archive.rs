//! The format of a backup: a sealed stream whose first record is the [`Manifest`].
//!
//! Each further record starts with a tag. It names a directory or a file, or continues the content
//! of the last file.

use std::ffi::OsStr;
use std::fs::{DirBuilder, File};
use std::io::{self, BufWriter, Read, Write};
use std::num::NonZeroUsize;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use mesh30k_home::keys::keystore::{Passphrase, SealedError, SealedReader, SealedWriter};
use mesh30k_ledger::types::ChainId;
use mesh30k_platform::disk::{WriteBehind, sync_files};
use mesh30k_platform::files::confined::{ConfinedDir, Rules};
use mesh30k_platform::files::if_present;
use serde::{Deserialize, Serialize};

use crate::data_format::{self, FormatError};

/// The file in a data directory that identifies it.
pub const STORE_ID_FILE: &str = "store_id";
const DIRECTORY: u8 = b'd';
const FILE: u8 = b'f';
const EXECUTABLE: u8 = b'x';
const CONTENT: u8 = b'c';
const CHUNK_BYTES: usize = 1 << 20;

/// What a restore needs before it writes a file.
#[derive(Serialize, Deserialize)]
pub struct Manifest {
    /// The format version of the files.
    pub data_format: usize,
    pub chain: ChainId,
    /// The path of the original data directory, to detect that the node still runs there.
    pub source: Vec<u8>,
    pub store_id: Vec<u8>,
    /// Whether this is a member of a private mesh that reported no other member.
    pub may_be_alone: bool,
    /// The text of the configuration file.
    pub config: String,
}

/// The field that the manifests of all versions have.
#[derive(Deserialize)]
struct AnyManifest {
    data_format: NonZeroUsize,
}

/// Writes a backup. As a [`Write`], it appends to the last file.
pub struct ArchiveWriter<W> {
    sealed: SealedWriter<W>,
    files: u64,
}

impl<W: Write> ArchiveWriter<W> {
    /// Starts a backup with its manifest. It is encrypted if there is a passphrase.
    pub fn new(out: W, passphrase: Option<&Passphrase>, manifest: &Manifest) -> Result<Self> {
        let mut sealed = SealedWriter::new(out, passphrase)?;
        sealed.push(&serde_json::to_vec(manifest)?)?;
        Ok(Self { sealed, files: 0 })
    }

    /// Adds a directory, without its content.
    pub fn add_directory(&mut self, name: &Path) -> io::Result<()> {
        self.push(DIRECTORY, name.as_os_str().as_bytes())
    }

    /// Adds the file at `path`, unless the node has just deleted it.
    pub fn add_file(&mut self, name: &Path, path: &Path) -> Result<()> {
        let copying = || format!("copying {} to the backup", path.display());
        let Some(file) = if_present(File::open(path)).with_context(copying)? else {
            return Ok(());
        };

        let metadata = file.metadata().with_context(copying)?;
        let mut content = self.begin_file(name, metadata.permissions().mode() & 0o100 != 0)?;
        io::copy(&mut file.take(metadata.len()), &mut content)
            .and_then(|_| content.flush())
            .with_context(copying)
    }

    /// Starts a file. The caller must flush the returned writer.
    pub fn begin_file(
        &mut self,
        name: &Path,
        is_executable: bool,
    ) -> io::Result<BufWriter<&mut Self>> {
        self.push(
            if is_executable { EXECUTABLE } else { FILE },
            name.as_os_str().as_bytes(),
        )?;
        self.files += 1;
        Ok(BufWriter::with_capacity(CHUNK_BYTES, self))
    }

    /// Completes the backup, and returns the number of files.
    pub fn finish(self) -> io::Result<u64> {
        self.sealed.finish()?;
        Ok(self.files)
    }

    fn push(&mut self, tag: u8, bytes: &[u8]) -> io::Result<()> {
        self.sealed.push_joined(&[&[tag], bytes])
    }
}

impl<W: Write> Write for ArchiveWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for chunk in bytes.chunks(CHUNK_BYTES) {
            self.push(CONTENT, chunk)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the manifest of the backup at `path`, unless its data is too new.
pub fn read_manifest(reader: &mut SealedReader<impl Read>, path: &Path) -> Result<Manifest> {
    let record = reader.next_record()?.ok_or(SealedError::Damaged)?;
    let found = serde_json::from_slice::<AnyManifest>(&record)?
        .data_format
        .get();
    if found > data_format::VERSION {
        bail!(FormatError::Newer {
            path: path.to_owned(),
            found,
            supported: data_format::VERSION
        });
    }
    Ok(serde_json::from_slice(&record)?)
}

/// Writes the files that follow the manifest to the empty directory `dir`, and syncs them.
pub fn extract(reader: &mut SealedReader<impl Read>, dir: &Path) -> Result<()> {
    let root = ConfinedDir::open(
        dir,
        Rules {
            allows_hidden: true,
            is_durable: false,
        },
    )?
    .with_private_directories();
    let creating = |name: &[u8]| format!("creating {:?} in {}", path_of(name), dir.display());

    let mut created = Vec::new();
    let mut current: Option<WriteBehind<File>> = None;
    while let Some(record) = reader.next_record()? {
        match record.split_first() {
            Some((&CONTENT, bytes)) => current
                .as_mut()
                .ok_or(SealedError::Damaged)?
                .write_all(bytes)?,
            Some((&DIRECTORY, name)) => {
                root.create_directory(path_of(name))
                    .with_context(|| creating(name))?;
                created.push(dir.join(path_of(name)));
            }
            Some((&tag, name)) if tag == FILE || tag == EXECUTABLE => {
                let mode = if tag == EXECUTABLE { 0o700 } else { 0o600 };
                let file = root
                    .create_file(path_of(name), mode)
                    .with_context(|| creating(name))?;
                current = Some(WriteBehind::new(file));
                created.push(dir.join(path_of(name)));
            }
            _ => bail!(SealedError::Damaged),
        }
    }

    sync_files(dir, &created).with_context(|| format!("syncing {}", dir.display()))
}

fn path_of(name: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(name))
}

/// Creates a directory and its parents, for their owner only.
pub fn make_dir(path: &Path) -> Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .with_context(|| format!("creating {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_backup_is_refused_whatever_its_manifest_contains() {
        let mut bytes = Vec::new();
        let mut writer = SealedWriter::new(&mut bytes, None).unwrap();
        writer
            .push(br#"{"data_format": 999, "chain": []}"#)
            .unwrap();
        writer.finish().unwrap();
        let mut reader =
            SealedReader::open(bytes.as_slice(), || Err(SealedError::Passphrase)).unwrap();
        let error = read_manifest(&mut reader, Path::new("a")).err().unwrap();
        assert!(
            matches!(
                error.downcast_ref::<FormatError>(),
                Some(FormatError::Newer { found: 999, .. })
            ),
            "{error}"
        );
    }

    #[test]
    fn extracts_large_files_and_rejects_path_traversal() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("node");
        let outside = home.path().join("outside");
        let content = vec![7_u8; CHUNK_BYTES + 1];
        make_dir(&dir).unwrap();
        std::os::unix::fs::symlink("..", dir.join("up")).unwrap();
        for name in [
            "a/b",
            "a/../../outside",
            "up/outside",
            outside.to_str().unwrap(),
        ] {
            let mut bytes = Vec::new();
            let mut writer = ArchiveWriter {
                sealed: SealedWriter::new(&mut bytes, None).unwrap(),
                files: 0,
            };
            writer
                .begin_file(Path::new(name), false)
                .unwrap()
                .write_all(&content)
                .unwrap();
            writer.finish().unwrap();
            let mut reader =
                SealedReader::open(bytes.as_slice(), || Err(SealedError::Passphrase)).unwrap();
            assert_eq!(extract(&mut reader, &dir).is_ok(), name == "a/b", "{name}");
        }
        assert_eq!(
            dir.join("a").metadata().unwrap().permissions().mode() & 0o777,
            0o700
        );
        assert!(std::fs::read(dir.join("a/b")).unwrap() == content && !outside.exists());
    }
}
