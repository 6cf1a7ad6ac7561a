//! Helpers for reading and writing user-supplied files.

use std::env;
use std::fs::{self, File, Permissions};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use mesh30k_platform::disk::WriteBehind;
use mesh30k_platform::files::{Access, AtomicFile};
use mesh30k_terminal::{ByteStream, Escapes};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::exit::UsageError;
use crate::render::reserve_stdout;

/// Creates the directory `name` in the user's cache, and returns its path. Other users cannot enter
/// it, because images, answers and models may be private.
pub(crate) fn cache_folder(name: &str) -> Result<PathBuf> {
    let folder = cache_path(name)?;
    for dir in folder.parent().into_iter().chain([folder.as_path()]) {
        create_private(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    Ok(folder)
}

/// Returns the path of [`cache_folder`], without creating it.
pub(crate) fn cache_path(name: &str) -> Result<PathBuf> {
    let cache = env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .filter(|path| path.is_absolute());
    let cache = cache.or_else(|| Some(env::home_dir()?.join(".cache")));
    let cache = cache.with_context(|| format!("there is no directory for {name}; set HOME"))?;
    Ok(cache.join("mesh30k").join(name))
}

/// Gives `dir` mode 0700, also if it already exists.
fn create_private(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    if dir.metadata()?.permissions().mode() & 0o077 != 0 {
        fs::set_permissions(dir, Permissions::from_mode(0o700))?;
    }
    Ok(())
}

/// The field with which a later release marks an incompatible JSON file. A file without it has
/// format 1.
#[derive(Deserialize)]
struct AnyFormat {
    format: u64,
}

/// Parses a JSON file of at most `bytes_max` bytes, and refuses a newer format. `what` describes
/// the expected content for error messages.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path, bytes_max: u64, what: &str) -> Result<T> {
    let text = mesh30k_text::read(path, bytes_max)?;
    let shown = path.display();
    if let Ok(AnyFormat {
        format: found @ 2..,
    }) = serde_json::from_str::<AnyFormat>(&text)
    {
        bail!(
            "{shown} has format {found}, but this program supports only format 1; install a newer \
             mesh30k"
        );
    }
    serde_json::from_str(&text).with_context(|| format!("{shown} is not {what}"))
}

/// Returns whether an output path stands for stdout.
pub(crate) fn is_stdout(path: &Path) -> bool {
    ["-", "/dev/stdout", "/dev/fd/1"]
        .iter()
        .any(|name| path == Path::new(name))
}

/// Returns whether an output path is a pipe or a device, which cannot be replaced by a new file.
fn is_stream(path: &Path) -> bool {
    is_stdout(path)
        || path.starts_with("/dev/fd")
        || path
            .metadata()
            .is_ok_and(|found| !found.is_file() && !found.is_dir())
}

/// Parses the name of an output directory.
pub(crate) fn directory(text: &str) -> Result<PathBuf, &'static str> {
    Some(PathBuf::from(text))
        .filter(|path| !is_stdout(path))
        .ok_or("a directory cannot be written to stdout")
}

/// Fails if an output file already exists. Call this before any work that cannot be repeated, and
/// before printing.
pub(crate) fn check_new(path: &Path) -> Result<()> {
    if is_stdout(path) {
        reserve_stdout();
    }
    ensure!(
        is_stream(path) || path.symlink_metadata().is_err(),
        UsageError(format!(
            "{} already exists; remove it, or choose another output file",
            path.display()
        ))
    );
    Ok(())
}

/// Writes a new output file with `fill`. A failure leaves no file. `-` is stdout, and pipes and
/// devices are written in place. [`Access::Owner`] marks a secret, which is never written to a
/// terminal.
pub(crate) fn create_with<T>(
    path: &Path,
    access: Access,
    fill: impl FnOnce(&mut dyn Write) -> Result<T>,
) -> Result<T> {
    check_new(path)?;
    let writing = || format!("writing {}", path.display());
    let write = |file: &mut dyn Write| -> Result<T> {
        let mut out = BufWriter::new(file);
        let filled = fill(&mut out)?;
        out.flush().with_context(writing)?;
        Ok(filled)
    };

    if is_stream(path) {
        let stream = if is_stdout(path) {
            ByteStream::stdout(Escapes::Shown)
        } else {
            File::options()
                .append(true)
                .open(path)
                .map(|file| ByteStream::new(file, Escapes::Shown))
        };
        let mut stream = stream.with_context(writing)?;

        let refusal = "this output contains secret keys and is not shown on a terminal; redirect \
            it, or name a file";
        ensure!(
            access == Access::Shared || !stream.is_terminal(),
            UsageError(refusal.into())
        );
        return write(&mut stream);
    }

    let atomic = AtomicFile::begin(path, access).with_context(writing)?;
    let filled = write(&mut WriteBehind::new(atomic.file()))?;
    atomic.create().with_context(writing)?;
    Ok(filled)
}

/// Writes `bytes` to a new output file; see [`create_with`].
pub(crate) fn create_bytes(path: &Path, bytes: &[u8], access: Access) -> Result<()> {
    create_with(path, access, |out| {
        out.write_all(bytes)
            .with_context(|| format!("writing {}", path.display()))
    })
}

/// Writes `text` to a new output file; see [`create_with`].
pub(crate) fn create(path: &Path, text: &str) -> Result<()> {
    create_bytes(path, text.as_bytes(), Access::Shared)
}

/// Like [`create`], but replaces an existing file atomically.
pub(crate) fn replace(path: &Path, text: &str) -> Result<()> {
    if is_stream(path) {
        return create(path, text);
    }
    mesh30k_platform::files::replace(path, text.as_bytes(), Access::Shared)
        .with_context(|| format!("writing {}", path.display()))
}

/// Reads a file, or returns `None` if it does not exist. Any other error is returned, so that no
/// caller mistakes an unreadable file for a missing one and replaces it.
pub(crate) fn read_if_present(path: &Path) -> Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read
            .map(Some)
            .with_context(|| format!("cannot read {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::ExitCode;

    #[test]
    fn existing_cache_becomes_private() {
        let cache = tempfile::tempdir().unwrap();
        fs::set_permissions(cache.path(), Permissions::from_mode(0o755)).unwrap();
        create_private(cache.path()).unwrap();
        let mode = cache.path().metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
    }

    #[test]
    fn output_is_complete_or_absent_and_never_overwrites() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("out");
        let failed = create_with(&path, Access::Owner, |out| -> Result<()> {
            out.write_all(&[0; 1 << 16])?;
            anyhow::bail!("the disk is full")
        });
        assert!(failed.is_err() && home.path().read_dir().unwrap().next().is_none());
        create(&path, "first").unwrap();
        assert!(create(&path, "second").unwrap_err().is::<UsageError>());
        assert_eq!(mesh30k_text::read(&path, 9).unwrap(), "first");
    }

    #[test]
    fn pipes_are_written_in_place() {
        use std::os::fd::AsRawFd as _;
        let (reader, writer) = io::pipe().unwrap();
        let path = PathBuf::from(format!("/dev/fd/{}", writer.as_raw_fd()));
        create(&path, "a")
            .and_then(|()| replace(&path, "b"))
            .unwrap();
        drop(writer);
        assert_eq!(io::read_to_string(reader).unwrap(), "ab");
    }

    #[test]
    fn newer_json_file_is_refused() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("file");
        fs::write(&path, r#"{"format": 2}"#).unwrap();
        assert!(
            read_json::<serde_json::Value>(&path, 20, "it")
                .unwrap_err()
                .to_string()
                .contains("has format 2")
        );
    }

    #[test]
    fn json_file_is_decoded_within_its_limit() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("file");
        fs::write(&path, "\u{feff}{\"a\":\r\n1}\r\n").unwrap();
        assert_eq!(
            read_json::<serde_json::Value>(&path, 20, "it").unwrap()["a"],
            1
        );
        let exit_code = |bytes_max| {
            ExitCode::of(&read_json::<serde_json::Value>(&path, bytes_max, "it").unwrap_err())
        };
        assert_eq!(exit_code(13), ExitCode::Usage);
        fs::write(&path, b"\"caf\xe9\"").unwrap();
        assert_eq!(exit_code(20), ExitCode::Usage);

        // UTF-16, as written by PowerShell's `>`.
        fs::write(&path, b"\xff\xfe7\0").unwrap();
        assert_eq!(read_json::<u8>(&path, 20, "it").unwrap(), 7);
    }
}
