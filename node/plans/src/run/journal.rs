//! A run's journal: an append-only, hash-chained log.
//!
//! Each line is an [`AuditEntry`], a tab and the full [`Event`], both as JSON. The entry has the hash of the event and
//! of the entry before it. Clients get only the entries, because events contain results and therefore secrets.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_plans_core::api::AuditEntry;
use mesh30k_plans_core::record::Event;

const FILE: &str = "journal";

/// The end of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) number: u64,
    pub(super) hash: Hash,
    offset: u64,
}

/// A journal that is open for appending.
pub(super) struct Journal {
    file: File,
    /// The end of the last entry, which may still be in `buffer`.
    end: Position,
    buffer: Vec<u8>,
}

/// Reads entries and verifies their chain.
pub(super) struct Reader {
    file: BufReader<File>,
    pub(super) position: Position,
}

impl Position {
    /// Returns the position before the first entry of a run.
    pub(super) const fn start(run: Hash) -> Self {
        Self { number: 0, hash: run, offset: 0 }
    }
}

impl Journal {
    /// Opens or creates the journal in `dir`, and passes its events to `apply`. Removes an incomplete last line.
    pub(super) fn open(dir: &Path, run: Hash, mut apply: impl FnMut(TimeMs, Event)) -> io::Result<Self> {
        let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(dir.join(FILE))?;
        let mut reader = Reader::open(dir, Position::start(run))?;
        while let Some((entry, event)) = reader.next()? {
            apply(entry.at, serde_json::from_slice(&event)?);
        }
        file.set_len(reader.position.offset)?;
        Ok(Self { file, end: reader.position, buffer: Vec::new() })
    }

    pub(super) fn remove(dir: &Path) -> io::Result<()> {
        std::fs::remove_file(dir.join(FILE))
    }

    pub(super) const fn end(&self) -> Position {
        self.end
    }

    /// Adds an entry to the buffer.
    pub(super) fn push(&mut self, at: TimeMs, text: String, event: &Event) {
        // Both types have only string keys, so they can always be encoded.
        let event = serde_json::to_vec(event).unwrap_or_default();
        let mut entry = AuditEntry { number: self.end.number + 1, at, text, event: Hash::of(&event), hash: Hash::ZERO };
        entry.hash = entry.chain(&self.end.hash);
        let line = [&serde_json::to_vec(&entry).unwrap_or_default()[..], b"\t", &event, b"\n"].concat();
        self.end = Position { number: entry.number, hash: entry.hash, offset: self.end.offset + line.len() as u64 };
        self.buffer.extend(line);
    }

    /// Writes the buffer, so that it survives a crash, and with `is_durable` also a power loss. After an error, the next
    /// call writes the same bytes to the same place.
    pub(super) fn commit(&mut self, is_durable: bool) -> io::Result<()> {
        self.file.write_all_at(&self.buffer, self.end.offset - self.buffer.len() as u64)?;
        if is_durable {
            self.file.sync_data()?;
        }
        self.buffer = Vec::new();
        Ok(())
    }
}

impl Reader {
    pub(super) fn open(dir: &Path, position: Position) -> io::Result<Self> {
        let mut file = File::open(dir.join(FILE))?;
        file.seek(SeekFrom::Start(position.offset))?;
        Ok(Self { file: BufReader::new(file), position })
    }

    /// Returns the next entry and its encoded event, or `None` if no complete line follows.
    pub(super) fn next(&mut self) -> io::Result<Option<(AuditEntry, Vec<u8>)>> {
        let mut line = Vec::new();
        let length = self.file.read_until(b'\n', &mut line)?;
        if line.pop() != Some(b'\n') {
            return Ok(None);
        }
        let Position { number, hash, offset } = self.position;
        let event = line.iter().position(|byte| *byte == b'\t').map(|tab| line.split_off(tab).split_off(1));
        let entry = serde_json::from_slice::<AuditEntry>(&line).ok();
        let is_intact = |(entry, event): &(AuditEntry, Vec<u8>)| {
            (entry.number, entry.event, entry.hash) == (number + 1, Hash::of(event), entry.chain(&hash))
        };
        let Some((entry, event)) = entry.zip(event).filter(is_intact) else {
            let message = format!("line {} of the journal is damaged", number + 1);
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        };
        self.position = Position { number: entry.number, hash: entry.hash, offset: offset + length as u64 };
        Ok(Some((entry, event)))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const RUN: Hash = Hash::ZERO;

    fn append(dir: &Path, numbers: &[u64]) {
        let mut journal = Journal::open(dir, RUN, |_, _| ()).unwrap();
        for &question in numbers {
            journal.push(TimeMs(1), "x\ty\nz".to_owned(), &Event::Answered { question, answer: "\t\n".to_owned() });
        }
        journal.commit(false).unwrap();
    }

    fn read(dir: &Path, run: Hash) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        Journal::open(dir, run, |_, event| {
            numbers.extend(if let Event::Answered { question, .. } = event { Some(question) } else { None });
        })?;
        Ok(numbers)
    }

    #[test]
    fn line_cut_at_any_byte_loses_only_itself() {
        let dir = tempfile::tempdir().unwrap();
        append(dir.path(), &[1, 2]);
        let bytes = fs::read(dir.path().join(FILE)).unwrap();
        for length in bytes.len() / 2..bytes.len() {
            fs::write(dir.path().join(FILE), &bytes[..length]).unwrap();
            append(dir.path(), &[3]);
            assert_eq!(read(dir.path(), RUN).unwrap(), [1, 3]);
        }
    }

    #[test]
    fn changed_or_missing_bytes_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        append(dir.path(), &[1, 2, 3]);
        assert!(read(dir.path(), Hash::of(b"another run")).is_err());
        let path = dir.path().join(FILE);
        let bytes = fs::read(dir.path().join(FILE)).unwrap();
        let line_bytes = bytes.len() / 3;
        for index in 0..bytes.len() - 1 {
            let mut damaged = bytes.clone();
            damaged[index] ^= 1;
            fs::write(&path, &damaged).unwrap();
            let error = read(dir.path(), RUN).unwrap_err().to_string();
            assert_eq!(error, format!("line {} of the journal is damaged", index / line_bytes + 1));
            assert_eq!(fs::read(&path).unwrap(), damaged);
        }
        fs::write(&path, [&bytes[..line_bytes], &bytes[2 * line_bytes..]].concat()).unwrap();
        assert!(read(dir.path(), RUN).is_err());
    }
}
