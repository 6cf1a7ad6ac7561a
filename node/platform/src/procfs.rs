//! Access to Linux's `/proc`; see `man 5 proc`. Names are relative to it, and errors include the
//! path.
//!
//! Prefer [`parse`], which uses `procfs-core`. [`read`] is for files that the crate does not fit: it
//! drops the numbers of the cores in `stat`, and rejects a `status` that lacks any of its fields.

use std::path::{Path, PathBuf};
use std::{fs, io};

use procfs_core::FromRead;

use crate::{IS_LINUX, unsupported};

/// The unit of CPU times (`USER_HZ`), in ms.
pub(crate) const TICK_MS: u64 = 10;

/// Reads a file into a type of `procfs-core`.
pub(crate) fn parse<T: FromRead>(name: &str) -> io::Result<T> {
    read(name, |text| T::from_read(text.as_bytes()).ok())
}

/// Reads and parses a file. It need not be UTF-8, because a process can give itself any name.
pub(crate) fn read<T>(name: &str, parse: impl FnOnce(&str) -> Option<T>) -> io::Result<T> {
    access(name, |path| {
        let bytes = fs::read(path)?;
        parse(&String::from_utf8_lossy(&bytes)).ok_or_else(|| io::ErrorKind::InvalidData.into())
    })
}

/// Lists the entries of a directory that are numbers: processes, threads or file descriptors.
pub(crate) fn ids(name: &str) -> io::Result<Vec<u32>> {
    let entries: Vec<_> = access(name, |path| fs::read_dir(path)?.collect())?;
    Ok(entries
        .iter()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect())
}

pub(crate) fn read_link(name: &str) -> io::Result<PathBuf> {
    access(name, Path::read_link)
}

/// Returns the first word after `label`, in a file with lines such as `VmRSS:  12 kB`.
pub(crate) fn value<'a>(text: &'a str, label: &str) -> Option<&'a str> {
    text.lines()
        .find_map(|line| line.strip_prefix(label)?.split_whitespace().next())
}

/// Like [`value`], for a decimal number.
pub(crate) fn number(text: &str, label: &str) -> Option<u64> {
    value(text, label)?.parse().ok()
}

fn access<T>(name: &str, action: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let path = format!("/proc/{name}");
    if !IS_LINUX {
        return Err(unsupported(&format!("reading {path}")));
    }
    action(path.as_ref())
        .map_err(|error| io::Error::new(error.kind(), format!("cannot read {path}: {error}")))
}
