//! A run's journal, which is also its hash-chained audit log.
//!
//! Each record has an [`AuditEntry`] and the full [`Event`]. The entry has the hash of the event
//! and of the entry before it. Clients get only the entries, because events contain results and
//! therefore secrets.

use mesh30k_home::store::{Batch, Log, LogReader, StoreError};
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_plans_core::api::AuditEntry;
use mesh30k_plans_core::record::Event;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::stored_run::{Item, StoredRun};

#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) entry: AuditEntry,
    /// The exact JSON that `entry.event` is the hash of.
    event: Box<RawValue>,
}

/// The end of an entry in the audit log.
#[derive(Clone)]
pub(super) struct Cursor {
    hash: Hash,
    end: Log,
}

/// A run's journal that is open for appending.
pub(super) struct RunJournal {
    run: StoredRun,
    log: Log,
    /// The hash of the last entry, which may still be in `pending`.
    hash: Hash,
    pending: Vec<Record>,
    /// The values that are written atomically with the pending entries.
    pending_items: Vec<(Item, Box<RawValue>)>,
}

/// Reads entries and verifies their chain.
pub(super) struct AuditReader {
    reader: LogReader,
    pub(super) cursor: Cursor,
}

impl Cursor {
    /// Returns the cursor before the first entry of a run.
    pub(super) fn start(run: &StoredRun) -> Self {
        Self {
            hash: run.id,
            end: run.journal(),
        }
    }

    /// Returns the number of the entry. Entries count from 1.
    pub(super) const fn number(&self) -> u64 {
        self.end.records()
    }
}

impl RunJournal {
    /// Returns an empty journal. Its first commit also stores the run's `plan`.
    pub(super) fn create(run: StoredRun, plan: Box<RawValue>) -> Self {
        let start = Cursor::start(&run);
        let mut journal = Self::at(run, start);
        journal.pending_items.push((Item::Plan, plan));
        journal.adopt_epoch();
        journal
    }

    /// Opens the journal of a run, and passes its events to `apply`.
    pub(super) fn open(
        run: &StoredRun,
        apply: impl FnMut(TimeMs, Event),
    ) -> Result<Self, StoreError> {
        let mut audit = AuditReader::new(Cursor::start(run));
        audit.replay(apply)?;
        Ok(Self::at(run.clone(), audit.cursor))
    }

    fn at(run: StoredRun, Cursor { hash, end }: Cursor) -> Self {
        Self {
            run,
            log: end,
            hash,
            pending: Vec::new(),
            pending_items: Vec::new(),
        }
    }

    /// Makes the next commit record that the run is no longer outdated.
    pub(super) fn adopt_epoch(&mut self) {
        // A number can always be encoded.
        self.pending_items.push((
            Item::Epoch,
            to_raw_value(&self.run.store.epoch()).unwrap_or_default(),
        ));
    }

    pub(super) const fn last_hash(&self) -> Hash {
        self.hash
    }

    /// Adds an entry, which the next [`Self::commit`] writes.
    pub(super) fn push(&mut self, at: TimeMs, text: String, event: &Event) {
        // An event has only string keys, so it can always be encoded.
        let event = to_raw_value(event).unwrap_or_default();
        let number = self.log.records() + self.pending.len() as u64 + 1;
        let event_hash = Hash::of(event.get().as_bytes());
        let mut entry = AuditEntry {
            number,
            at,
            text,
            event: event_hash,
            hash: Hash::ZERO,
        };
        entry.hash = entry.chain(&self.hash);
        self.hash = entry.hash;
        self.pending.push(Record { entry, event });
    }

    /// Writes the pending entries, so that they survive a crash, and with `is_durable` also a power
    /// loss. After an error, the next call repeats what has failed.
    pub(super) fn commit(&mut self, is_durable: bool) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        let end = self.log.stage(&mut batch, &self.pending)?;
        for (item, json) in &self.pending_items {
            self.run.stage(&mut batch, *item, json)?;
        }
        self.run.store.write(batch)?;
        self.log = end;
        self.pending = Vec::new();
        self.pending_items = Vec::new();
        if is_durable {
            self.run.store.sync()
        } else {
            Ok(())
        }
    }
}

impl AuditReader {
    pub(super) fn new(cursor: Cursor) -> Self {
        Self {
            reader: cursor.end.read(),
            cursor,
        }
    }

    /// Passes all remaining events to `apply`.
    pub(super) fn replay(
        &mut self,
        mut apply: impl FnMut(TimeMs, Event),
    ) -> Result<(), StoreError> {
        while let Some(Record { entry, event }) = self.next()? {
            let undecodable = |error| StoreError::UndecodableRecord {
                number: entry.number - 1,
                error,
            };
            apply(
                entry.at,
                serde_json::from_str(event.get()).map_err(undecodable)?,
            );
        }
        Ok(())
    }

    /// Returns the next record, or `None` after the last one.
    pub(super) fn next(&mut self) -> Result<Option<Record>, StoreError> {
        let Some(record) = self.reader.next_record::<Record>()? else {
            return Ok(None);
        };
        let entry = &record.entry;
        let is_chained = entry.number == self.cursor.number() + 1
            && entry.event == Hash::of(record.event.get().as_bytes())
            && entry.hash == entry.chain(&self.cursor.hash);
        if !is_chained {
            return Err(self.reader.misplaced());
        }
        self.cursor = Cursor {
            hash: entry.hash,
            end: self.reader.end().clone(),
        };
        Ok(Some(record))
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_home::store::Store;

    use super::*;
    use crate::run::stored_run::tests::empty_run;

    fn answer(question: u64) -> Event {
        Event::Answered {
            question,
            answer: "\t\n".to_owned(),
        }
    }

    #[test]
    fn restored_run_is_outdated_until_it_adopts_the_epoch() {
        let (_dir, run) = empty_run();
        RunJournal::create(run.clone(), Box::default())
            .commit(true)
            .unwrap();
        assert!(!run.is_outdated().unwrap());
        let backup = tempfile::tempdir().unwrap();
        run.store.back_up_to(backup.path()).unwrap();
        let restored = StoredRun {
            store: Store::open(backup.path()).unwrap(),
            id: run.id,
        };
        let mut journal = RunJournal::open(&restored, |_, _| ()).unwrap();
        journal.adopt_epoch();
        assert!(restored.is_outdated().unwrap());
        journal.commit(false).unwrap();
        assert!(!restored.is_outdated().unwrap());
    }

    #[test]
    fn chain_continues_after_a_restart_and_belongs_to_one_run() {
        let (_dir, run) = empty_run();
        for question in 1..=3 {
            let mut replayed = 0;
            let mut journal = RunJournal::open(&run, |_, _| replayed += 1).unwrap();
            assert_eq!(replayed, question - 1);
            journal.push(TimeMs(1), "x\ty\nz".to_owned(), &answer(question));
            journal.commit(false).unwrap();
        }
        let other = StoredRun {
            id: Hash::of(b"another run"),
            ..run.clone()
        };
        other
            .journal()
            .append(&run.journal().read().remaining_records::<Record>().unwrap())
            .unwrap();
        assert!(matches!(
            RunJournal::open(&other, |_, _| ()),
            Err(StoreError::MisplacedRecord { number: 0 })
        ));
    }
}
