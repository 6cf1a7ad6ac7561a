//! The output archive: everything that one run of a program produced, in one blob.
//!
//! An archive is a 4-byte little-endian length, an [`OutputIndex`] of that length, and then the
//! contents of stdout, stderr and each file, in this order and without padding. It can be written
//! and read as a stream.
//!
//! The paths of a native job's files are relative to its working directory, except for those below
//! [`HOME_DIR`] and [`TMP_DIR`].

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::visible;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::blob::{PATH_BYTES_MAX, check_path, new_parents};

/// Maximum size of an encoded [`OutputIndex`], in bytes. Each directory that its paths imply counts
/// like a file.
pub const INDEX_BYTES_MAX: usize = 16 << 20;
/// The size of a file's index entry without its path, in bytes.
pub const INDEX_ENTRY_BYTES: usize = 12;
/// Maximum length of the text in an [`Exit`], in bytes. It is stored and shown on terminals, so it
/// has no control characters.
pub const EXIT_TEXT_BYTES_MAX: usize = 2_048;
/// The directory of an archive or a checkpoint that has the files from the job's `$HOME`.
pub const HOME_DIR: &str = ".job-home";
/// The same for its `/tmp`, which is not its `$TMPDIR`.
pub const TMP_DIR: &str = ".job-tmp";
/// A link that cannot be created safely is saved as a file with this suffix, which holds its target.
pub const LINK_SUFFIX: &str = ".symlink";
/// Maximum number of paths that a [`PathSample`] names.
const SAMPLE_PATHS_MAX: usize = 10;
/// Maximum length of a path in a [`PathSample`], in characters.
const SAMPLE_PATH_CHARS_MAX: usize = 200;

/// How a program ended. For a sandboxed job, this is the same on every host.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
    thiserror::Error,
)]
#[serde(rename_all = "snake_case")]
pub enum Exit {
    /// The program returned or called `exit`.
    #[error("exited with code {0}")]
    Code(u8),
    /// The program crashed. The text names the WebAssembly trap.
    #[error("crashed: {0}")]
    Trap(String),
    #[error("ran out of fuel; look for an endless loop, or raise --fuel")]
    OutOfFuel,
    #[error("reached its output limit; split the input, or raise --max-output")]
    OutputLimit,
    /// A native program was ended by this signal, in Linux's numbering.
    #[error("was killed by {}", signal_name(*.0))]
    Signal(u8),
    /// The host killed a native program that exceeded its memory.
    #[error("ran out of memory at its limit of {} MiB; raise --memory", .limit_bytes >> 20)]
    OutOfMemory { limit_bytes: u64 },
    #[error("reached its time limit; raise --time")]
    TimeLimit,
    #[error(
        "started more than {limit} processes and threads; look for an endless recursion, or raise \
         --cpus"
    )]
    ProcessLimit { limit: u32 },
    /// A native program succeeded, but an output cannot be returned. The text names the file and
    /// the reason.
    #[error("left an output that cannot be returned: {0}")]
    InvalidOutput(String),
    /// A native program got SIGTERM because its run was stopped. Whatever its exit code was, its
    /// files may be incomplete.
    #[error("was stopped before it had finished")]
    Stopped,
    /// A native program has read a placeholder. The text is its path in the job.
    #[error("read {0}, which was not sent; decide about it with --send or --leave-out")]
    NotSent(String),
}

/// One of a program's two output streams.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum LogStream {
    Stdout,
    Stderr,
}

fn signal_name(signal: u8) -> String {
    const NAMES: [&str; 15] = [
        "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2",
        "PIPE", "ALRM", "TERM",
    ];
    let name = usize::from(signal)
        .checked_sub(1)
        .and_then(|index| NAMES.get(index));
    match name {
        Some(name) => format!("SIG{name}"),
        None => format!("signal {signal}"),
    }
}

impl Exit {
    /// Returns the exit code that a shell would report: 128 plus the number of the fitting signal
    /// if the program did not exit by itself, 124 at a time limit as with `timeout`, 74
    /// (`EX_IOERR`) for an invalid output, and 66 (`EX_NOINPUT`) for an input that was not sent.
    pub const fn code(&self) -> u8 {
        match self {
            Self::Code(code) => *code,
            Self::Trap(_) => 134,
            Self::OutOfFuel => 152,
            Self::OutputLimit => 153,
            Self::Signal(signal) => signal.saturating_add(128),
            Self::OutOfMemory { .. } | Self::ProcessLimit { .. } => 137,
            Self::TimeLimit => 124,
            Self::InvalidOutput(_) => 74,
            Self::Stopped => 143,
            Self::NotSent(_) => 66,
        }
    }
}

/// The table of contents of an output archive.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct OutputIndex {
    pub exit: Exit,
    pub stdout_bytes: u64,
    pub stderr_bytes: u64,
    /// The size in bytes of each returned file, by relative path. The contents follow in this
    /// order.
    pub files: BTreeMap<String, u64>,
    /// The paths in `files` that have the executable bit.
    pub executables: BTreeSet<String>,
    /// The target of each symbolic link. It may lead anywhere.
    pub links: BTreeMap<String, String>,
    /// The new directories that are empty.
    pub directories: BTreeSet<String>,
    /// The changes that the archive only names.
    pub omitted: BTreeMap<Omission, PathSample>,
}

/// Why an archive does not contain something that the program has created or changed.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    thiserror::Error,
)]
pub enum Omission {
    #[error("deleted by the job, but only on its host")]
    Deleted,
    #[error("not returned, because only out/ is")]
    OutsideOutDir,
    #[error("left in the job's $HOME or /tmp, and not returned; write results to out/")]
    Temporary,
    #[error("not returned, because it is a symbolic link; write a copy")]
    Link,
    #[error("not returned, because it is a device, a FIFO or a socket; create it in $TMPDIR")]
    Special,
    #[error(
        "not returned, because the name is reserved or too long, has a backslash or is not UTF-8"
    )]
    InvalidName,
    #[error("not returned, because sparse files have over 1 GiB of holes; compress them")]
    Sparse,
    #[error("not returned, because the names of all files have over 16 MiB; pack them with tar")]
    TooMany,
    #[error("not returned, because the output has reached its limit; raise --max-output")]
    TooLarge,
}

/// The first few of any number of untrusted paths. It is displayed as one printable line.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PathSample {
    first: BTreeSet<String>,
    others: u32,
}

impl PathSample {
    /// Adds a path. Those that come first in alphabetical order are kept, and the others are
    /// counted.
    pub fn add(&mut self, path: &str) {
        self.first
            .insert(path.chars().take(SAMPLE_PATH_CHARS_MAX).collect());
        if self.first.len() > SAMPLE_PATHS_MAX {
            self.first.pop_last();
            self.others = self.others.saturating_add(1);
        }
    }

    /// Adds all paths of another sample.
    pub fn merge(&mut self, other: &Self) {
        for path in &other.first {
            self.add(path);
        }
        self.others = self.others.saturating_add(other.others);
    }

    /// Returns the number of paths, including those that are only counted.
    pub fn count(&self) -> usize {
        self.first.len().saturating_add(self.others as usize)
    }

    fn is_bounded(&self) -> bool {
        self.first.len() <= SAMPLE_PATHS_MAX
            && self.first.iter().all(|path| path.len() <= PATH_BYTES_MAX)
    }
}

impl std::fmt::Display for PathSample {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let paths: Vec<_> = self.first.iter().map(|path| visible(path)).collect();
        formatter.write_str(&paths.join(", "))?;
        if self.others > 0 {
            write!(formatter, " and {} more", self.others)
        } else {
            Ok(())
        }
    }
}

impl OutputIndex {
    /// Returns the index of a program that wrote no files.
    pub const fn new(exit: Exit, stdout_bytes: u64, stderr_bytes: u64) -> Self {
        Self {
            exit,
            stdout_bytes,
            stderr_bytes,
            files: BTreeMap::new(),
            executables: BTreeSet::new(),
            links: BTreeMap::new(),
            directories: BTreeSet::new(),
            omitted: BTreeMap::new(),
        }
    }

    /// Returns the paths of the files, the links and the empty directories.
    pub fn paths(&self) -> impl Iterator<Item = &String> {
        self.files
            .keys()
            .chain(self.links.keys())
            .chain(&self.directories)
    }

    /// Returns the start of an archive: the length and the index.
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(&encode(self))
    }

    /// Reads the start of an archive and leaves `reader` at the first byte of stdout.
    ///
    /// # Errors
    /// Fails if reading fails, the index is malformed or too large, or a path could leave the
    /// output directory.
    pub fn read(reader: &mut impl Read) -> io::Result<Self> {
        let invalid = |error: &dyn std::fmt::Display| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("invalid output archive: {error}"),
            )
        };

        let length = u32::deserialize_reader(reader)?;
        let mut bytes = Vec::new();
        reader
            .take(u64::from(length).min(INDEX_BYTES_MAX as u64))
            .read_to_end(&mut bytes)?;
        let index: Self = decode(&bytes, INDEX_BYTES_MAX).map_err(|error| invalid(&error))?;

        for path in index.paths() {
            check_path(path).map_err(|error| invalid(&error))?;
        }
        let has_long_target = index
            .links
            .values()
            .any(|target| target.len() > PATH_BYTES_MAX);
        if has_long_target || !index.omitted.values().all(PathSample::is_bounded) {
            return Err(invalid(
                &"the target of a link or a list of omitted files is too long",
            ));
        }
        let path_bytes = index.path_bytes();
        if path_bytes > INDEX_BYTES_MAX {
            return Err(invalid(&format!(
                "its files and directories need an index of {path_bytes} bytes, but the limit is \
                 {INDEX_BYTES_MAX}; pack them with tar"
            )));
        }
        if let Exit::Trap(text) | Exit::InvalidOutput(text) | Exit::NotSent(text) = &index.exit
            && (text.len() > EXIT_TEXT_BYTES_MAX || text.contains(char::is_control))
        {
            return Err(invalid(
                &"the description of the exit is too long or not printable",
            ));
        }
        Ok(index)
    }

    /// Returns the size of the entries of all files and of the directories that extracting them
    /// creates.
    fn path_bytes(&self) -> usize {
        let mut previous = "";
        let mut bytes = 0_usize;
        for path in self.paths().collect::<BTreeSet<_>>() {
            for name in new_parents(previous, path).chain([path.as_str()]) {
                bytes = bytes
                    .saturating_add(INDEX_ENTRY_BYTES)
                    .saturating_add(name.len());
            }
            previous = path.as_str();
        }
        bytes
    }
}

/// Returns whether this path of an archive is in the job's `$HOME` or `/tmp`.
pub fn is_outside_work_dir(path: &str) -> bool {
    matches!(path.split('/').next(), Some(HOME_DIR | TMP_DIR))
}

/// Returns the path under which a file of an archive is saved. [`HOME_DIR`] and [`TMP_DIR`] lose
/// their dot, so that the user sees them, and can send them to another job.
pub fn saved_path(path: &str) -> &str {
    let visible = path.strip_prefix('.').filter(|_| is_outside_work_dir(path));
    visible.unwrap_or(path)
}

/// Returns whether this path is in a hidden entry of the job's `$HOME` or `/tmp`, where tools keep
/// their settings. Such a file comes back like any other, but no message lists it. The path may be
/// a [saved](saved_path) one, below the directory of its part.
pub fn is_setting(path: &str) -> bool {
    let is_top = |dir: &str| {
        [HOME_DIR, TMP_DIR]
            .map(saved_path)
            .contains(&saved_path(dir))
    };
    let names = path.split('/');
    let mut pairs = names.clone().zip(names.skip(1));
    pairs.any(|(dir, name)| name.starts_with('.') && is_top(dir))
}

/// Returns the archive of a program that wrote no files.
pub fn archive(exit: Exit, stdout: &[u8], stderr: &[u8]) -> Vec<u8> {
    let index = OutputIndex::new(exit, stdout.len() as u64, stderr.len() as u64);
    [&index.to_bytes(), stdout, stderr].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_stops_at_stdout() {
        let bytes = archive(Exit::Code(3), b"out", b"error");
        let mut rest = bytes.as_slice();
        let index = OutputIndex::read(&mut rest).unwrap();
        assert_eq!(
            (index.exit.code(), index.stdout_bytes, rest),
            (3, 3, b"outerror".as_slice())
        );
    }

    #[test]
    fn index_counts_each_implied_directory_once() {
        let read = |files: BTreeMap<String, u64>| {
            let index = OutputIndex {
                files,
                ..OutputIndex::new(Exit::Code(0), 0, 0)
            };
            OutputIndex::read(&mut index.to_bytes().as_slice())
                .map(drop)
                .map_err(|error| error.kind())
        };
        let deep = "a/".repeat(500);
        assert_eq!(
            read(
                (0..100)
                    .map(|number| (format!("{deep}{number}"), 0))
                    .collect()
            ),
            Ok(())
        );
        let apart = (0..100)
            .map(|number| (format!("{number}/{deep}file"), 0))
            .collect();
        assert_eq!(read(apart), Err(io::ErrorKind::InvalidData));
    }

    #[test]
    fn index_rejects_escaping_paths() {
        for path in ["../x", "/etc/passwd", "a/../../x"] {
            let empty = OutputIndex::new(Exit::Code(0), 0, 0);
            for index in [
                OutputIndex {
                    files: [(path.to_owned(), 0)].into(),
                    ..empty.clone()
                },
                OutputIndex {
                    links: [(path.to_owned(), "a".to_owned())].into(),
                    ..empty.clone()
                },
                OutputIndex {
                    directories: [path.to_owned()].into(),
                    ..empty
                },
            ] {
                assert!(
                    OutputIndex::read(&mut index.to_bytes().as_slice()).is_err(),
                    "{path}"
                );
            }
        }
    }

    #[test]
    fn sample_is_one_short_printable_line() {
        let mut sample = PathSample::default();
        for path in "k j i h g f e d c b a \n".split(' ') {
            sample.add(path);
        }
        assert_eq!(
            sample.to_string(),
            r"\u000a, a, b, c, d, e, f, g, h, i and 2 more"
        );
    }
}
