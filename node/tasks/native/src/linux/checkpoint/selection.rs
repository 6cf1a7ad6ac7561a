//! Decides in which order a snapshot takes a job's changes, because not all of them may fit.
//!
//! This is hierarchical fair sharing: each directory divides its share equally among its entries,
//! and the file that is smallest relative to its share comes first. So small files come before
//! large ones, and a notebook comes before the many files of a `node_modules` beside it.

use std::collections::{BTreeMap, BinaryHeap};
use std::io;
use std::path::{Path, PathBuf};

use mesh30k_platform::files::confined::ConfinedError;
use mesh30k_types::blob::{PATH_BYTES_MAX, TREE_BYTES_MAX, new_parents};
use mesh30k_types::failure::Failure;
use mesh30k_types::output::PathSample;

use crate::linux::files::job_files::JobFiles;

/// What a tree stores for an entry besides its path, at most.
pub(super) const ENTRY_BYTES: usize = 64;
/// Leaves room for the streams and the link to the working directory.
pub(super) const LISTING_BYTES_MAX: usize = TREE_BYTES_MAX - (8 << 10);
/// What an entry weighs besides its content.
const BLOCK_BYTES: u64 = 4_096;

/// Why a change cannot be copied.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("a path or a link is too long for {PATH_BYTES_MAX} bytes, or is not portable UTF-8")]
    InvalidName,
    #[error("sparse files have over 1 GiB of holes; compress them, or put them in $TMPDIR")]
    Sparse,
    #[error("the job's files exceed its output limit of {limit_mib} MiB")]
    TooLarge { limit_mib: u64 },
    #[error("the names of the changed files have over 16 MiB; put scratch files in $TMPDIR")]
    TooMany,
    #[error("{}", .0.detail)]
    DiskFull(Failure),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<ConfinedError> for Obstacle {
    fn from(error: ConfinedError) -> Self {
        Self::Io(error.into())
    }
}

/// The changes that a snapshot lacks.
pub(super) struct Omissions<'a> {
    /// A snapshot must have all that is at or below this path.
    required: Option<&'a Path>,
    by_reason: BTreeMap<String, PathSample>,
}

impl<'a> Omissions<'a> {
    pub(super) const fn new(required: Option<&'a Path>) -> Self {
        Self {
            required,
            by_reason: BTreeMap::new(),
        }
    }

    pub(super) fn is_required(&self, path: &str) -> bool {
        let path = Path::new(path);
        self.required
            .is_some_and(|required| path.starts_with(required) || required.starts_with(path))
    }

    /// Fails if the snapshot is useless without `path`.
    pub(super) fn add(&mut self, path: &str, obstacle: &Obstacle) -> io::Result<()> {
        if path.is_empty() || self.is_required(path) {
            return Err(io::Error::other(format!("{path:?}: {obstacle}")));
        }

        // Without names and changing numbers, the reasons are few, and the same in each snapshot.
        let reason = match obstacle {
            Obstacle::DiskFull(_) => "the host's disk has no room for a copy".to_owned(),
            Obstacle::Io(error) => error.kind().to_string(),
            _ => obstacle.to_string(),
        };
        self.by_reason.entry(reason).or_default().add(path);
        Ok(())
    }

    pub(super) fn warning(&self) -> Option<String> {
        let groups: Vec<_> = self
            .by_reason
            .iter()
            .map(|(reason, paths)| format!("{paths} ({reason})"))
            .collect();
        (!groups.is_empty()).then(|| {
            format!(
                "the job's files are saved, except for the changes to {}",
                groups.join(", and ")
            )
        })
    }
}

/// A change that waits to be copied. The lesser one comes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Candidate {
    weight: u64,
    pub(super) path: String,
    pub(super) kind: Kind,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    File { bytes: u64 },
    Link(PathBuf),
    EmptyDirectory,
    Deleted,
    Unreadable(io::ErrorKind),
}

impl Candidate {
    fn listing_bytes(&self) -> usize {
        let target_bytes = match &self.kind {
            Kind::Link(target) => target.as_os_str().len(),
            _ => 0,
        };
        ENTRY_BYTES + self.path.len() + target_bytes
    }
}

/// The first candidates, as many as a listing can hold. That also bounds its memory.
pub(super) struct Selection<'a> {
    work: &'a JobFiles,
    candidates: BinaryHeap<Candidate>,
    listing_bytes: usize,
    /// The directories that lead to the last candidate, each with the divisor of an entry's share.
    divisors: Vec<(String, u64)>,
}

impl<'a> Selection<'a> {
    pub(super) const fn new(work: &'a JobFiles) -> Self {
        Self {
            work,
            candidates: BinaryHeap::new(),
            listing_bytes: 0,
            divisors: Vec::new(),
        }
    }

    /// Adds a change, and moves those that no longer fit to `omissions`.
    pub(super) fn add(
        &mut self,
        path: &str,
        kind: Kind,
        omissions: &mut Omissions<'_>,
    ) -> io::Result<()> {
        let weight = match kind {
            _ if omissions.is_required(path) => 0,
            // An input that comes back costs nobody's work.
            Kind::Deleted => u64::MAX,
            Kind::File { bytes } => self.weigh(path, bytes),
            _ => self.weigh(path, 0),
        };
        let candidate = Candidate {
            weight,
            path: path.to_owned(),
            kind,
        };
        self.listing_bytes += candidate.listing_bytes();
        self.candidates.push(candidate);

        while self.listing_bytes > LISTING_BYTES_MAX
            && let Some(last) = self.candidates.pop()
        {
            self.listing_bytes -= last.listing_bytes();
            omissions.add(&last.path, &Obstacle::TooMany)?;
        }
        Ok(())
    }

    pub(super) fn into_sorted(self) -> Vec<Candidate> {
        self.candidates.into_sorted_vec()
    }

    /// The walk is depth-first, so this counts the entries of each directory only once.
    fn weigh(&mut self, path: &str, bytes: u64) -> u64 {
        while let Some((dir, _)) = self.divisors.last()
            && !Path::new(path).starts_with(dir)
        {
            self.divisors.pop();
        }

        // The working directory is left out, because it divides all shares alike.
        let mut divisor = self.divisors.last().map_or(1, |(_, divisor)| *divisor);
        for parent in new_parents("", path).skip(self.divisors.len()) {
            let entries = self.count_entries(parent).unwrap_or(1);
            divisor = divisor.saturating_mul(entries.max(1) as u64);
            self.divisors.push((parent.to_owned(), divisor));
        }
        bytes.saturating_add(BLOCK_BYTES).saturating_mul(divisor)
    }

    fn count_entries(&self, dir: &str) -> Result<usize, ConfinedError> {
        let dir = self.work.directory(dir.as_ref())?;
        Ok(dir.names()?.count())
    }
}
