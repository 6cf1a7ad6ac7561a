//! A task's journal: its submission, and then its events.

use std::collections::VecDeque;
use std::sync::Arc;

use mesh30k_home::store::{Batch, Epoch, Log, LogReader, Store, StoreError, Table};
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_tasks_core::record::{Event, Submission};
use mesh30k_tasks_core::spec::PartSpec;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Maximum number of parts in one record, so that a large task is not read as one huge value.
const PARTS_PER_RECORD: usize = 128;

/// An event and its time.
pub(super) type Entry = (TimeMs, Event);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Record {
    /// The first record. `epoch` is the store's epoch at the time of the submission.
    Submission {
        epoch: Epoch,
        parts: usize,
        submission: Box<Submission>,
    },
    /// Parts of the submission. They precede all events.
    Parts(Vec<PartSpec>),
    Event(Box<Entry>),
}

/// The journal of one task, which is a log in the node's store.
#[derive(Debug)]
pub(crate) struct TaskJournal {
    store: Store,
    /// The store's epoch when the task was submitted.
    epoch: Epoch,
    writer: Mutex<Writer>,
}

#[derive(Debug)]
struct Writer {
    /// `None` once the journal is removed.
    log: Option<Log>,
    /// The events that have happened but could not be written. They are written before any later
    /// event, because replaying a journal with a gap could pay a part twice. A task makes no
    /// payment while it has unwritten events.
    unwritten: VecDeque<Record>,
}

impl Writer {
    fn append(&mut self, records: &[Record]) -> Result<(), StoreError> {
        let log = self
            .log
            .as_mut()
            .ok_or(StoreError::MissingRecord { number: 0 })?;
        // Write one record at a time. Otherwise, on a full disk, each new event would encode all
        // unwritten events again.
        while let Some(oldest) = self.unwritten.front() {
            log.append(std::slice::from_ref(oldest))?;
            self.unwritten.pop_front();
        }
        log.append(records)
    }
}

impl TaskJournal {
    /// Adds a new journal to `batch`, which the caller writes before it uses the journal. It never
    /// replaces another.
    pub(super) fn stage(
        store: &Store,
        batch: &mut Batch,
        submission: &mut Submission,
    ) -> Result<Self, StoreError> {
        let log = Log::unused(store, Table::Tasks, &submission.spec.id.0)?;

        // The parts are moved into the records and back, because a copy could take tens of
        // megabytes.
        let mut parts = std::mem::take(&mut submission.spec.parts).into_iter();
        let epoch = store.epoch();
        let mut records = vec![Record::Submission {
            epoch,
            parts: parts.len(),
            submission: Box::new(submission.clone()),
        }];
        while parts.len() > 0 {
            records.push(Record::Parts(
                parts.by_ref().take(PARTS_PER_RECORD).collect(),
            ));
        }
        drop(parts);

        let log = log.stage(batch, &records)?;
        for record in records {
            if let Record::Parts(parts) = record {
                submission.spec.parts.extend(parts);
            }
        }
        Ok(Self::new(log, epoch))
    }

    /// Returns the ids of the tasks that have any record in the store.
    pub(crate) fn ids(store: &Store) -> Result<Vec<Hash>, StoreError> {
        let ids = Log::ids(store, Table::Tasks)?;
        Ok(ids
            .into_iter()
            .filter_map(|id| id.try_into().ok())
            .map(Hash)
            .collect())
    }

    /// Reads a journal, and folds its events into its submission and into the state that `start`
    /// returns.
    pub(super) fn replay<S>(
        store: &Store,
        id: Hash,
        start: impl FnOnce(&Submission) -> S,
        apply: impl Fn(&mut S, Entry),
    ) -> Result<(Self, Arc<Submission>, S), StoreError> {
        let mut reader = read(store, id);
        let Record::Submission {
            epoch,
            parts,
            mut submission,
        } = reader.required_record()?
        else {
            return Err(reader.misplaced());
        };

        while submission.spec.parts.len() < parts {
            let Record::Parts(further) = reader.required_record()? else {
                return Err(reader.misplaced());
            };
            submission.spec.parts.extend(further);
        }

        let mut state = start(&submission);
        let mut submission = Arc::new(*submission);
        while let Some(record) = reader.next_record()? {
            let Record::Event(entry) = record else {
                return Err(reader.misplaced());
            };
            submission.amend(&entry.1);
            apply(&mut state, *entry);
        }
        Ok((Self::new(reader.end().clone(), epoch), submission, state))
    }

    /// Reads only the submission without its parts, which may be intact in a damaged journal.
    pub(super) fn read_submission(store: &Store, id: Hash) -> Result<Submission, StoreError> {
        let mut reader = read(store, id);
        match reader.required_record()? {
            Record::Submission { submission, .. } => Ok(*submission),
            _ => Err(reader.misplaced()),
        }
    }

    /// Appends an event. It survives a crash of the process, and after a sync also a power loss.
    pub(crate) fn append(&self, at: TimeMs, event: &Event) -> Result<(), StoreError> {
        self.writer
            .lock()
            .append(&[Record::Event(Box::new((at, event.clone())))])
    }

    /// Appends an event. If that fails, the event is written before the next one.
    pub(super) fn append_eventually(&self, at: TimeMs, event: &Event) -> Result<(), StoreError> {
        let mut writer = self.writer.lock();
        writer
            .unwritten
            .push_back(Record::Event(Box::new((at, event.clone()))));
        writer.append(&[])
    }

    /// Writes the events that could not be written earlier, unless the journal is removed.
    pub(crate) fn flush(&self) -> Result<(), StoreError> {
        let mut writer = self.writer.lock();
        if writer.log.is_some() {
            writer.append(&[])
        } else {
            Ok(())
        }
    }

    /// Returns when all events so far are on disk. This function blocks, but does not hold up
    /// appends.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        self.writer.lock().append(&[])?;
        self.store.sync()
    }

    pub(crate) const fn store(&self) -> &Store {
        &self.store
    }

    /// Returns whether the journal may have lost records that were on disk, because the store was
    /// repaired or restored.
    pub(super) fn has_lost_records(&self) -> bool {
        self.epoch != self.store.epoch()
    }

    /// Deletes the journal. Later appends fail.
    pub(crate) fn remove(&self) -> Result<(), StoreError> {
        let log = self.writer.lock().log.take();
        log.map_or(Ok(()), |mut log| log.delete())
    }

    fn new(log: Log, epoch: Epoch) -> Self {
        let store = log.store().clone();
        Self {
            store,
            epoch,
            writer: Mutex::new(Writer {
                log: Some(log),
                unwritten: VecDeque::new(),
            }),
        }
    }
}

fn read(store: &Store, id: Hash) -> LogReader {
    Log::new(store, Table::Tasks, &id.0).read()
}

#[cfg(test)]
pub(super) mod tests {
    use mesh30k_ledger::types::{AccountId, NodeId, Uftns};
    use mesh30k_tasks_core::spec::{AgentQuery, Program, TaskOptions, TaskSpec};
    use mesh30k_types::caller::Caller;

    use super::*;
    use crate::requester::DamagedTask;
    use crate::requester::storage::stored_task::StoredTask;

    pub(in crate::requester) fn submission() -> Submission {
        let program = Program::Agent(AgentQuery::default());
        let limit = Uftns(1);
        let spec = TaskSpec {
            id: Hash::ZERO,
            label: "a".into(),
            program,
            parts: Vec::new(),
            options: TaskOptions::default(),
        };
        let at = TimeMs(1);
        let requester = NodeId(1);
        let payer = AccountId([1; 20]);
        Submission {
            spec,
            at,
            sequence: 0,
            requester,
            payer,
            agents: None,
            pins: Vec::new(),
            listing: None,
            rate_max: limit,
            max_cost: limit,
            submitter: Caller::Token(Hash::of(b"ana")),
            advance: limit,
            token_name: None,
        }
    }

    fn fee(amount: u64) -> Event {
        Event::FeePaid(Uftns(amount))
    }

    fn with_parts(count: usize) -> Submission {
        let stdin = mesh30k_types::blob::BlobRef::of(b"");
        let part = |index: usize| PartSpec {
            name: index.to_string(),
            stdin,
            args: Vec::new(),
            mounts: Vec::new(),
            values: Vec::new(),
        };
        let mut submission = submission();
        submission.spec.parts = (0..count).map(part).collect();
        submission
    }

    /// Returns a data directory and its store, which has one journal.
    fn stored(submission: &Submission) -> (tempfile::TempDir, Store, TaskJournal) {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let mut batch = Batch::default();
        let mut returned = submission.clone();
        let journal = TaskJournal::stage(&store, &mut batch, &mut returned).unwrap();
        assert_eq!(&returned, submission);
        store.write(batch).unwrap();
        (dir, store, journal)
    }

    fn restored(store: &Store) -> (tempfile::TempDir, Store) {
        let dir = tempfile::tempdir().unwrap();
        store.back_up_to(dir.path()).unwrap();
        let store = Store::open(dir.path()).unwrap();
        (dir, store)
    }

    fn load(store: &Store) -> Result<(TaskJournal, Arc<Submission>, Vec<Entry>), StoreError> {
        TaskJournal::replay(store, Hash::ZERO, |_| Vec::new(), Vec::push)
    }

    /// Replaces the JSON of a record, or deletes the record.
    fn harm(store: &Store, number: usize, change: impl FnOnce(String) -> Option<String>) {
        let (key, json) = store.scan(Table::Tasks, &[]).nth(number).unwrap().unwrap();
        let mut batch = Batch::default();
        match change(String::from_utf8(json).unwrap()) {
            Some(json) => batch.put(Table::Tasks, &key, json.as_bytes()),
            None => batch.delete(Table::Tasks, &key),
        }
        store.write(batch).unwrap();
    }

    #[test]
    fn large_task_keeps_the_order_of_its_parts_and_needs_all_of_them() {
        let submission = with_parts(2 * PARTS_PER_RECORD + 1);
        let (_dir, store, _) = stored(&submission);
        assert_eq!(*load(&store).unwrap().1, submission);
        harm(&store, 3, |_| None);
        assert!(matches!(
            load(&store),
            Err(StoreError::MissingRecord { number: 3 })
        ));
    }

    #[test]
    fn failed_write_leaves_no_gap() {
        let at = TimeMs(1);
        let (_dir, store, journal) = stored(&submission());
        let log = journal.writer.lock().log.take();
        journal.append_eventually(at, &fee(1)).unwrap_err();
        journal.append(at, &fee(2)).unwrap_err();
        journal.writer.lock().log = log;
        journal.append(at, &fee(3)).unwrap();
        assert_eq!(load(&store).unwrap().2, [(at, fee(1)), (at, fee(3))]);
    }

    #[test]
    fn flush_writes_the_last_event_after_a_failed_write() {
        let at = TimeMs(1);
        let (_dir, store, journal) = stored(&submission());
        let log = journal.writer.lock().log.take();
        journal.append_eventually(at, &fee(1)).unwrap_err();
        journal.writer.lock().log = log;
        journal.flush().unwrap();
        assert_eq!(load(&store).unwrap().2, [(at, fee(1))]);
        journal.remove().unwrap();
        journal.flush().unwrap();
    }

    #[test]
    fn journal_with_a_gap_is_listed_as_damaged_and_keeps_its_id() {
        let mut submission = submission();
        let at = submission.at;
        let payer = submission.payer;
        let (_dir, store, journal) = stored(&submission);
        journal.append(at, &fee(1)).unwrap();
        journal.append(at, &fee(2)).unwrap();
        let listed = || {
            assert_eq!(TaskJournal::ids(&store).unwrap(), [Hash::ZERO]);
            let task = DamagedTask::new(
                &store,
                Hash::ZERO,
                &load(&store).unwrap_err(),
                payer,
                TimeMs(9),
            );
            assert!(task.refusal().to_string().contains("may be paid already"));
            (task.status.created, task.submitter)
        };
        harm(&store, 1, |_| None);
        assert_eq!(listed(), (at, Caller::Token(Hash::of(b"ana"))));
        harm(&store, 0, |_| None);
        assert_eq!(
            listed(),
            (TimeMs(9), Caller::Owner),
            "only the owner sees a task whose token is unknown"
        );
        let staged = TaskJournal::stage(&store, &mut Batch::default(), &mut submission);
        assert!(matches!(staged, Err(StoreError::Exists)));
    }

    #[test]
    fn intact_event_of_a_later_version_is_refused() {
        let (_dir, store, journal) = stored(&submission());
        journal.append(TimeMs(1), &fee(1)).unwrap();
        harm(&store, 1, |json| {
            Some(json.replace("fee_paid", "fee_waived"))
        });
        assert!(matches!(
            load(&store),
            Err(StoreError::UndecodableRecord { number: 1, .. })
        ));
    }

    #[test]
    fn late_event_does_not_bring_a_removed_journal_back() {
        let (_dir, store, journal) = stored(&submission());
        journal.remove().unwrap();
        journal.append_eventually(TimeMs(1), &fee(1)).unwrap_err();
        assert!(TaskJournal::ids(&store).unwrap().is_empty());
    }

    #[test]
    fn task_with_lost_records_may_not_pay_even_after_a_retry() {
        let (dir, store, _) = stored(&submission());
        let read = |store: &Store| StoredTask::read(store, dir.path(), Hash::ZERO).unwrap();
        read(&store).check_may_pay().unwrap();
        let (_copy, store) = restored(&store);
        read(&store).log(Event::Retried {
            max_cost: None,
            mandate: None,
            failed: false,
        });
        read(&store).check_may_pay().unwrap_err();
    }

    #[test]
    fn part_of_a_truncated_at_most_once_task_may_have_started() {
        let mut submission = with_parts(1);
        submission.spec.options.at_most_once = true;
        let (dir, store, _) = stored(&submission);
        let read = |store: &Store| StoredTask::read(store, dir.path(), Hash::ZERO).unwrap();
        assert!(read(&store).sent().is_empty());
        let (_copy, store) = restored(&store);
        assert!(read(&store).sent().contains(&0));
    }
}
