//! A run's journal, which is also its hash-chained audit log.
//!
//! Each record has an [`AuditEntry`] and the full [`Event`]. The entry has the hash of the event and of the entry before
//! it. Clients get only the entries, because events contain results and therefore secrets.
//!
//! A truncated journal looks like one whose last write never happened, and its run would repeat effects. So a second
//! file holds a high-water mark: the number of entries that have been synced.

use std::path::{Path, PathBuf};
use std::{fs, io};

use mesh30k_files::if_present;
use mesh30k_files::journal::{Damage, Format, Journal, JournalError, Position, Reader};
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_plans_core::api::AuditEntry;
use mesh30k_plans_core::record::Event;
use mesh30k_tasks::HighWaterMark;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

const FILE: &str = "journal";
const FORMAT: Format = Format { name: "run", version: 2 };

#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) entry: AuditEntry,
    /// The exact JSON that `entry.event` is the hash of.
    event: Box<RawValue>,
}

/// The end of an entry in the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    pub(super) number: u64,
    hash: Hash,
    position: Position,
}

/// A run's journal that is open for appending.
pub(super) struct RunJournal {
    journal: Journal<Record>,
    /// The number and hash of the last entry, which may still be in `pending`.
    number: u64,
    hash: Hash,
    pending: Vec<Record>,
    mark: HighWaterMark,
}

/// Reads entries and verifies their chain.
pub(super) struct AuditReader {
    reader: Reader<Record>,
    pub(super) cursor: Cursor,
}

impl Cursor {
    /// Returns the cursor before the first entry of a run.
    pub(super) fn start(run: Hash) -> Self {
        Self { number: 0, hash: run, position: Position::default() }
    }
}

/// Returns the path of the journal's mark. Migrations and backups recognise a mark by this form of name.
fn mark_path(dir: &Path) -> PathBuf {
    dir.join(FILE).with_extension(HighWaterMark::EXTENSION)
}

impl RunJournal {
    /// Creates an empty journal in `dir`.
    pub(super) fn create(dir: &Path, run: Hash) -> Result<Self, JournalError> {
        let journal = Journal::create(dir.join(FILE), FORMAT, &[])?;
        Ok(Self { journal, number: 0, hash: run, pending: Vec::new(), mark: HighWaterMark::new(mark_path(dir)) })
    }

    /// Opens the journal in `dir`, and passes its events to `apply`.
    pub(super) fn open(dir: &Path, run: Hash, apply: impl FnMut(TimeMs, Event)) -> Result<Self, JournalError> {
        let mut audit = AuditReader::open(dir, Cursor::start(run))?;
        audit.replay(apply)?;
        let Cursor { number, hash, .. } = audit.cursor;
        let journal = audit.reader.into_journal()?;
        Ok(Self { journal, number, hash, pending: Vec::new(), mark: HighWaterMark::new(mark_path(dir)) })
    }

    /// Returns whether the journal in `dir` once had more than `entries` entries on disk. A missing or incomplete mark
    /// proves nothing, because a power loss can leave one.
    pub(super) fn was_longer(dir: &Path, entries: u64) -> io::Result<bool> {
        Ok(HighWaterMark::read(&mark_path(dir))?.is_some_and(|synced| synced > entries))
    }

    pub(super) fn remove(dir: &Path) -> io::Result<()> {
        if_present(fs::remove_file(mark_path(dir)))?;
        if_present(fs::remove_file(dir.join(FILE))).map(drop)
    }

    pub(super) const fn last_hash(&self) -> Hash {
        self.hash
    }

    /// Adds an entry, which the next [`Self::commit`] writes.
    pub(super) fn push(&mut self, at: TimeMs, text: String, event: &Event) {
        // An event has only string keys, so it can always be encoded.
        let event = to_raw_value(event).unwrap_or_default();
        self.number += 1;
        let event_hash = Hash::of(event.get().as_bytes());
        let mut entry = AuditEntry { number: self.number, at, text, event: event_hash, hash: Hash::ZERO };
        entry.hash = entry.chain(&self.hash);
        self.hash = entry.hash;
        self.pending.push(Record { entry, event });
    }

    /// Writes the pending entries, so that they survive a crash, and with `is_durable` also a power loss. After an
    /// error, the next call writes them again.
    pub(super) fn commit(&mut self, is_durable: bool) -> Result<(), JournalError> {
        if is_durable {
            self.journal.append_durably(&self.pending)?;
            self.mark.raise(self.number);
        } else if !self.pending.is_empty() {
            self.journal.append(&self.pending)?;
        }
        self.pending = Vec::new();
        Ok(())
    }
}

impl AuditReader {
    pub(super) fn open(dir: &Path, cursor: Cursor) -> Result<Self, JournalError> {
        Ok(Self { reader: Reader::open(dir.join(FILE), FORMAT, cursor.position)?, cursor })
    }

    /// Passes all remaining events to `apply`.
    pub(super) fn replay(&mut self, mut apply: impl FnMut(TimeMs, Event)) -> Result<(), JournalError> {
        while let Some(Record { entry, event }) = self.next()? {
            let event = serde_json::from_str(event.get());
            apply(entry.at, event.map_err(|error| self.reader.damaged(Damage::Undecodable(error)))?);
        }
        Ok(())
    }

    /// Returns the next record, or `None` if no complete one follows.
    pub(super) fn next(&mut self) -> Result<Option<Record>, JournalError> {
        let Some(record) = self.reader.next_record()? else { return Ok(None) };
        let entry = &record.entry;
        let is_chained = entry.number == self.cursor.number + 1
            && entry.event == Hash::of(record.event.get().as_bytes())
            && entry.hash == entry.chain(&self.cursor.hash);
        if !is_chained {
            return Err(self.reader.damaged(Damage::Misplaced));
        }
        self.cursor = Cursor { number: entry.number, hash: entry.hash, position: self.reader.position() };
        Ok(Some(record))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUN: Hash = Hash::ZERO;

    fn answer(question: u64) -> Event {
        Event::Answered { question, answer: "\t\n".to_owned() }
    }

    #[test]
    fn mark_counts_only_synced_entries() {
        let dir = tempfile::tempdir().unwrap();
        let was_longer = |entries| RunJournal::was_longer(dir.path(), entries).unwrap();
        let mut journal = RunJournal::create(dir.path(), RUN).unwrap();
        assert!(!was_longer(0));
        for is_durable in [true, true, false] {
            journal.push(TimeMs(1), String::new(), &answer(1));
            journal.commit(is_durable).unwrap();
        }
        assert!(was_longer(1) && !was_longer(2));
        RunJournal::remove(dir.path()).unwrap();
        assert!(!was_longer(0));
    }

    #[test]
    fn chain_continues_after_a_restart_and_belongs_to_one_run() {
        let dir = tempfile::tempdir().unwrap();
        RunJournal::create(dir.path(), RUN).unwrap();
        for question in 1..=3 {
            let mut replayed = 0;
            let mut journal = RunJournal::open(dir.path(), RUN, |_, _| replayed += 1).unwrap();
            assert_eq!(replayed, question - 1);
            journal.push(TimeMs(1), "x\ty\nz".to_owned(), &answer(question));
            journal.commit(false).unwrap();
        }
        let other_run = RunJournal::open(dir.path(), Hash::of(b"another run"), |_, _| ());
        assert!(matches!(other_run, Err(JournalError::Damaged { record: 1, damage: Damage::Misplaced, .. })));
    }
}
