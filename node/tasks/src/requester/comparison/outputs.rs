//! What counts as the same output, and where two outputs first differ.
//!
//! An output is stdout and the files in the working directory. Programs write times, host names and
//! caches to stderr, `$HOME` and `/tmp`, so those are not compared.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Seek as _, SeekFrom};
use std::path::Path;

use mesh30k_api::conflicts::{Divergence, EXCERPT_BYTES_MAX, Excerpt};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::Hash;
use mesh30k_types::output::{OutputIndex, is_outside_work_dir};

/// In a long line, an excerpt starts this many bytes before the first difference.
const CONTEXT_BYTES: u64 = 40;

/// An output archive on disk. All methods block.
pub(super) struct Output {
    file: BufReader<File>,
    index: OutputIndex,
    stdout_start: u64,
}

/// The hash of a file's content or of a link's target, and whether it is a link.
type Entry = (Hash, bool);

impl Output {
    pub(super) fn open(archive: &Path) -> io::Result<Self> {
        let mut file = BufReader::new(File::open(archive)?);
        let index = OutputIndex::read(&mut file)?;
        let stdout_start = file.stream_position()?;
        Ok(Self {
            file,
            index,
            stdout_start,
        })
    }

    /// Returns a hash that two archives share exactly if they have the same output.
    pub(super) fn digest(&mut self) -> io::Result<Hash> {
        self.seek(0)?;
        let stdout = hash_next(&mut self.file, self.index.stdout_bytes)?;
        Ok(Hash::of(&encode(&(stdout, self.entries()?))))
    }

    /// Returns stdout from the byte `offset`.
    pub(super) fn excerpt(&mut self, offset: u64) -> io::Result<Excerpt> {
        self.seek(offset)?;
        read_excerpt(
            &mut self.file,
            self.index.stdout_bytes.saturating_sub(offset),
        )
    }

    /// Returns where this output first differs from `other`, or `None` if it does not.
    pub(super) fn divergence_from(&mut self, other: &mut Self) -> io::Result<Option<Divergence>> {
        if let Some((line, offset)) = self.first_differing_line(other)? {
            return Ok(Some(Divergence::Stdout {
                line,
                found: self.line_at(offset)?,
                instead_of: other.line_at(offset)?,
            }));
        }

        let own = self.entries()?;
        let others = other.entries()?;
        let paths: BTreeSet<&String> = own.keys().chain(others.keys()).collect();
        let differing = paths
            .into_iter()
            .find(|path| own.get(*path) != others.get(*path));
        Ok(differing.map(|path| Divergence::File { path: path.clone() }))
    }

    /// Returns the number of the first line of stdout that differs, and the offset from which to
    /// show it.
    fn first_differing_line(&mut self, other: &mut Self) -> io::Result<Option<(u64, u64)>> {
        self.seek(0)?;
        other.seek(0)?;
        let mut own = self.file.by_ref().take(self.index.stdout_bytes).bytes();
        let mut others = other.file.by_ref().take(other.index.stdout_bytes).bytes();

        let mut line = 1;
        let mut line_start = 0;
        let mut offset: u64 = 0;
        loop {
            let byte = own.next().transpose()?;
            if byte != others.next().transpose()? {
                let start = line_start.max(offset.saturating_sub(CONTEXT_BYTES));
                return Ok(Some((line, start)));
            }

            offset += 1;
            match byte {
                None => return Ok(None),
                Some(b'\n') => {
                    line += 1;
                    line_start = offset;
                }
                Some(_) => {}
            }
        }
    }

    fn line_at(&mut self, offset: u64) -> io::Result<String> {
        let text = self.excerpt(offset)?.text;
        Ok(text.split_inclusive('\n').take(1).collect())
    }

    fn entries(&mut self) -> io::Result<BTreeMap<String, Entry>> {
        let index = &self.index;
        self.seek(index.stdout_bytes.saturating_add(index.stderr_bytes))?;

        let mut entries = BTreeMap::new();
        for (path, bytes) in &self.index.files {
            entries.insert(path.clone(), (hash_next(&mut self.file, *bytes)?, false));
        }
        for (path, target) in &self.index.links {
            entries.insert(path.clone(), (Hash::of(target.as_bytes()), true));
        }
        entries.retain(|path, _| !is_outside_work_dir(path));
        Ok(entries)
    }

    /// Moves to `offset` bytes after the start of stdout.
    fn seek(&mut self, offset: u64) -> io::Result<()> {
        let position = self.stdout_start.saturating_add(offset);
        self.file.seek(SeekFrom::Start(position)).map(drop)
    }
}

/// Reads the start of a text that has `bytes` bytes.
pub(super) fn read_excerpt(reader: impl Read, bytes: u64) -> io::Result<Excerpt> {
    let mut start = Vec::new();
    reader
        .take(bytes.min(EXCERPT_BYTES_MAX))
        .read_to_end(&mut start)?;
    Ok(Excerpt {
        text: String::from_utf8_lossy(&start).into_owned(),
        bytes,
    })
}

fn hash_next(reader: &mut impl Read, bytes: u64) -> io::Result<Hash> {
    let mut hasher = blake3::Hasher::new();
    if io::copy(&mut reader.take(bytes), &mut hasher)? < bytes {
        let reason = "the output archive is truncated";
        return Err(io::Error::new(ErrorKind::UnexpectedEof, reason));
    }
    Ok(Hash(hasher.finalize().into()))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use mesh30k_types::output::{Exit, HOME_DIR};

    use super::*;

    /// `files` must be in the order of their paths.
    fn output(stdout: &str, stderr: &str, files: &[(&str, &str)]) -> Output {
        let mut index = OutputIndex::new(Exit::Code(0), stdout.len() as u64, stderr.len() as u64);
        let mut contents = format!("{stdout}{stderr}");
        for (path, content) in files {
            index.files.insert((*path).to_owned(), content.len() as u64);
            contents.push_str(content);
        }

        let mut archive = tempfile::NamedTempFile::new().unwrap();
        archive.write_all(&index.to_bytes()).unwrap();
        archive.write_all(contents.as_bytes()).unwrap();
        Output::open(archive.path()).unwrap()
    }

    /// Also checks that the digests differ exactly if there is a divergence.
    fn divergence(mut own: Output, mut other: Output) -> Option<Divergence> {
        let divergence = own.divergence_from(&mut other).unwrap();
        let is_same = own.digest().unwrap() == other.digest().unwrap();
        assert_eq!(is_same, divergence.is_none());
        divergence
    }

    #[test]
    fn stderr_and_home_are_not_compared() {
        let history = format!("{HOME_DIR}/.history");
        let noisy = output("42\n", "took 3 s", &[(&history, "x"), ("out/a", "1")]);
        assert_eq!(
            divergence(noisy, output("42\n", "", &[("out/a", "1")])),
            None
        );
    }

    #[test]
    fn divergence_names_the_first_differing_line() {
        let long = "x".repeat(1_000);
        let context = "x".repeat(CONTEXT_BYTES as usize);
        for (own, other, line, found, instead_of) in [
            (
                "a\nsum 17\nb\n",
                "a\nsum 42\nc\n",
                2,
                "sum 17\n",
                "sum 42\n",
            ),
            ("42", "42\n", 1, "42", "42\n"),
            ("a\n", "a\nb\n", 2, "", "b\n"),
            (
                &format!("{long}1"),
                &long,
                1,
                &format!("{context}1"),
                &context,
            ),
        ] {
            let expected = Divergence::Stdout {
                line,
                found: found.to_owned(),
                instead_of: instead_of.to_owned(),
            };
            let found = divergence(output(own, "noise", &[]), output(other, "", &[]));
            assert_eq!(found, Some(expected));
        }
    }

    #[test]
    fn changed_and_missing_files_diverge() {
        for files in [&[("a", "1"), ("b", "3")][..], &[("a", "1")]] {
            let other = output("", "", &[("a", "1"), ("b", "2")]);
            let path = "b".to_owned();
            assert_eq!(
                divergence(output("", "", files), other),
                Some(Divergence::File { path })
            );
        }
    }

    #[test]
    fn truncated_archive_has_no_digest() {
        let mut truncated = output("42", "", &[]);
        truncated.index.stdout_bytes = 3;
        assert!(truncated.digest().is_err());
    }
}
