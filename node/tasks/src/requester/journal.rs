//! A task's journal: its submission, and then its events.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mesh30k_files::journal::{Damage, Format, Journal, JournalError, OUTDATED_MARKER, Position, Reader, Unsynced};
use mesh30k_ledger::types::TimeMs;
use mesh30k_tasks_core::record::{Event, Submission};
use mesh30k_tasks_core::spec::PartSpec;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::high_water_mark::HighWaterMark;

/// The file name extension of journals. The rest of the name is the task's id.
const EXTENSION: &str = "journal";
const FORMAT: Format = Format { name: "task", version: 1 };
/// Maximum number of parts in one record, so that a large task stays below the size limit of a record.
const PARTS_PER_RECORD: usize = 128;

/// An event and its time.
pub(super) type Entry = (TimeMs, Event);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Record {
    Submission(Box<Submission>),
    /// Further parts of the submission. They precede all events.
    Parts(Vec<PartSpec>),
    Event(Box<Entry>),
}

/// The journal of one task.
#[derive(Debug)]
pub(super) struct TaskJournal(Mutex<Writer>);

#[derive(Debug)]
struct Writer {
    journal: Journal<Record>,
    mark: Arc<HighWaterMark>,
    /// The file `ID.outdated`, if the journal was restored, or the check before a start has found it truncated.
    outdated_marker: Option<PathBuf>,
    /// The events that have happened but could not be written. They precede every later one, because replaying a journal
    /// with a gap could pay a part twice. A task pays for nothing while it has a backlog.
    backlog: VecDeque<Record>,
}

/// Events that survive a crash of the process, but not yet a power loss.
#[derive(Debug)]
pub(super) struct UnsyncedEvents {
    unsynced: Unsynced,
    journal_bytes: u64,
    mark: Arc<HighWaterMark>,
}

impl UnsyncedEvents {
    /// Waits until these and all earlier events are on disk.
    pub(super) fn sync(&self) -> Result<(), JournalError> {
        self.unsynced.sync()?;
        self.mark.raise(self.journal_bytes);
        Ok(())
    }
}

impl Writer {
    fn append(&mut self, records: &[Record]) -> Result<UnsyncedEvents, JournalError> {
        self.flush()?;
        let unsynced = self.journal.append(records)?;
        Ok(UnsyncedEvents { unsynced, journal_bytes: self.journal.bytes(), mark: Arc::clone(&self.mark) })
    }

    fn flush(&mut self) -> Result<(), JournalError> {
        while let Some(oldest) = self.backlog.front() {
            self.journal.append(std::slice::from_ref(oldest))?;
            self.backlog.pop_front();
        }
        Ok(())
    }
}

impl TaskJournal {
    /// Creates a journal in `dir`. It is durable when this function returns, and never replaces another.
    pub(super) fn create(dir: &Path, mut submission: Submission) -> Result<(Self, Submission), JournalError> {
        let path = dir.join(format!("{}.{EXTENSION}", submission.spec.id));
        // The parts are moved into the records and back, because a copy could take tens of megabytes.
        let parts = &mut submission.spec.parts;
        let mut further = parts.split_off(PARTS_PER_RECORD.min(parts.len())).into_iter();
        let mut records = vec![Record::Submission(Box::new(submission.clone()))];
        while further.len() > 0 {
            records.push(Record::Parts(further.by_ref().take(PARTS_PER_RECORD).collect()));
        }
        drop(further);
        let mark = HighWaterMark::beside(&path);
        let journal = Journal::create(path, FORMAT, &records)?;
        mark.raise(journal.bytes());
        for record in records {
            if let Record::Parts(parts) = record {
                submission.spec.parts.extend(parts);
            }
        }
        Ok((Self::new(journal, mark, None), submission))
    }

    /// Reads a journal, and folds its events into the state that `start` returns.
    pub(super) fn replay<S>(
        path: PathBuf,
        start: impl FnOnce(&Submission) -> S,
        apply: impl Fn(&mut S, Entry),
    ) -> Result<(Self, Submission, S), JournalError> {
        let mark = HighWaterMark::beside(&path);
        let marker = path.with_extension(OUTDATED_MARKER);
        let outdated_marker = marker.try_exists().unwrap_or(true).then_some(marker);
        let mut reader = Reader::open(path, FORMAT, Position::default())?;
        let mut submission = next_submission(&mut reader)?;
        let mut next = reader.next_record()?;
        while let Some(Record::Parts(parts)) = next {
            submission.spec.parts.extend(parts);
            next = reader.next_record()?;
        }
        let mut state = start(&submission);
        while let Some(record) = next {
            let Record::Event(entry) = record else { return Err(reader.damaged(Damage::Misplaced)) };
            apply(&mut state, *entry);
            next = reader.next_record()?;
        }
        Ok((Self::new(reader.into_journal()?, mark, outdated_marker), submission, state))
    }

    /// Reads only the first record, which may be intact in a damaged journal.
    pub(super) fn read_submission(path: PathBuf) -> Result<Submission, JournalError> {
        next_submission(&mut Reader::open(path, FORMAT, Position::default())?)
    }

    /// Appends an event. It survives a crash of the process, and after [`UnsyncedEvents::sync`] also a power loss.
    pub(super) fn append(&self, at: TimeMs, event: &Event) -> Result<UnsyncedEvents, JournalError> {
        self.0.lock().append(&[Record::Event(Box::new((at, event.clone())))])
    }

    /// Appends an event. If that fails, the event is written before the next one.
    pub(super) fn append_eventually(&self, at: TimeMs, event: &Event) -> Result<(), JournalError> {
        let mut writer = self.0.lock();
        writer.backlog.push_back(Record::Event(Box::new((at, event.clone()))));
        writer.flush()
    }

    /// Returns when all events so far are on disk. This function blocks, but does not hold up appends.
    pub(super) fn sync(&self) -> Result<(), JournalError> {
        let written = self.0.lock().append(&[])?;
        written.sync()
    }

    /// Returns whether the journal has ever lost records that were on disk.
    pub(super) fn has_lost_records(&self) -> bool {
        self.0.lock().outdated_marker.is_some()
    }

    pub(super) fn remove(&self) {
        let writer = self.0.lock();
        writer.mark.remove();
        if let Err(error) = writer.journal.delete() {
            tracing::warn!(%error, "cannot remove a task's journal");
        } else if let Some(Err(error)) = writer.outdated_marker.as_ref().map(std::fs::remove_file) {
            tracing::warn!(%error, "cannot remove the marker of a truncated journal");
        }
    }

    fn new(journal: Journal<Record>, mark: HighWaterMark, outdated_marker: Option<PathBuf>) -> Self {
        Self(Mutex::new(Writer { journal, mark: Arc::new(mark), outdated_marker, backlog: VecDeque::new() }))
    }
}

/// Returns the journals among the `files` of a directory, and those of which only the marker of a loss is left.
pub(super) fn journals_among(files: impl Iterator<Item = PathBuf>) -> BTreeSet<PathBuf> {
    let known = files.filter(|path| path.extension().is_some_and(|it| it == EXTENSION || it == OUTDATED_MARKER));
    known.map(|path| path.with_extension(EXTENSION)).collect()
}

fn next_submission(reader: &mut Reader<Record>) -> Result<Submission, JournalError> {
    match reader.next_record()? {
        Some(Record::Submission(submission)) => Ok(*submission),
        _ => Err(reader.damaged(Damage::Missing)),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use mesh30k_ledger::types::{AccountId, Hash, NodeId, Uftns};
    use mesh30k_tasks_core::spec::{AgentQuery, Program, TaskOptions, TaskSpec};

    use super::*;
    use crate::requester::DamagedTask;
    use crate::requester::stored_task::StoredTask;

    pub(in crate::requester) fn submission() -> Submission {
        let program = Program::Agent(AgentQuery::default());
        let limit = Uftns(1);
        let spec =
            TaskSpec { id: Hash::ZERO, label: "a".into(), program, parts: Vec::new(), options: TaskOptions::default() };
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
            token: Some((Hash::of(b"ana"), limit)),
            token_name: None,
        }
    }

    fn fee(amount: u64) -> Event {
        Event::FeePaid(Uftns(amount))
    }

    fn load(path: PathBuf) -> Result<(TaskJournal, Submission, Vec<Entry>), JournalError> {
        TaskJournal::replay(path, |_| Vec::new(), Vec::push)
    }

    #[test]
    fn large_task_keeps_the_order_of_its_parts() {
        let dir = tempfile::tempdir().unwrap();
        let stdin = mesh30k_types::blob::BlobRef::of(b"");
        let part = |index: usize| PartSpec { name: index.to_string(), stdin, args: Vec::new(), mounts: Vec::new() };
        let mut submission = submission();
        submission.spec.parts = (0..=2 * PARTS_PER_RECORD).map(part).collect();
        let (journal, returned) = TaskJournal::create(dir.path(), submission.clone()).unwrap();
        journal.sync().unwrap();
        assert_eq!(returned, submission);
        assert_eq!(load(dir.path().join(format!("{}.{EXTENSION}", Hash::ZERO))).unwrap().1, submission);
    }

    #[test]
    fn failed_write_leaves_no_gap() {
        let dir = tempfile::tempdir().unwrap();
        let at = TimeMs(1);
        let journal = TaskJournal::create(dir.path(), submission()).unwrap().0;
        let path = dir.path().join(format!("{}.{EXTENSION}", Hash::ZERO));
        let away = dir.path().join("away");
        std::fs::rename(&path, &away).unwrap();
        journal.append_eventually(at, &fee(1)).unwrap_err();
        journal.append(at, &fee(2)).unwrap_err();
        std::fs::rename(&away, &path).unwrap();
        journal.append(at, &fee(3)).unwrap();
        assert_eq!(load(path).unwrap().2, [(at, fee(1)), (at, fee(3))]);
    }

    #[test]
    fn torn_payment_is_dropped_but_a_damaged_one_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let submission = submission();
        let at = submission.at;
        let journal = TaskJournal::create(dir.path(), submission.clone()).unwrap().0;
        journal.append(at, &fee(1)).unwrap();
        journal.append(at, &fee(2)).unwrap();
        let path = dir.path().join(format!("{}.{EXTENSION}", Hash::ZERO));
        let text = std::fs::read_to_string(&path).unwrap();

        std::fs::write(&path, &text[..text.len() - 2]).unwrap();
        load(path.clone()).unwrap().0.append(at, &fee(3)).unwrap();
        let (_, read, events) = load(path.clone()).unwrap();
        assert_eq!(read, submission);
        assert_eq!(events, [(at, fee(1)), (at, fee(3))]);

        let damaged = text.replacen("fee_paid", "fee_pain", 1);
        std::fs::write(&path, &damaged).unwrap();
        assert!(matches!(load(path.clone()), Err(JournalError::Damaged { record: 2, .. })));
        TaskJournal::create(dir.path(), submission.clone()).unwrap_err();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), damaged);

        let listed = || {
            let error = load(path.clone()).unwrap_err();
            let task = DamagedTask::new(&path, &error, submission.payer, TimeMs(9)).unwrap();
            (task.status.created, task.token)
        };
        assert_eq!(listed(), (at, Some(Hash::of(b"ana"))));
        std::fs::write(&path, text.replacen("label", "libel", 1)).unwrap();
        assert_eq!(listed(), (TimeMs(9), None), "only the owner sees a task whose token is unknown");
    }

    #[test]
    fn intact_event_or_journal_of_a_later_version_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(format!("{}.{EXTENSION}", Hash::ZERO));
        let first = serde_json::to_string(&Record::Submission(Box::new(submission()))).unwrap();
        let known = serde_json::to_string(&Record::Event(Box::new((TimeMs(1), fee(1))))).unwrap();
        let unknown = known.replace("fee_paid", "fee_waived");
        let load_with = |format: Format, event: &str| {
            let records = [first.as_str(), event].map(|text| serde_json::from_str::<serde_json::Value>(text).unwrap());
            Journal::create(path.clone(), format, records.as_slice()).unwrap();
            let loaded = load(path.clone()).map(|(_, _, events)| events);
            std::fs::remove_file(&path).unwrap();
            loaded
        };
        assert_eq!(load_with(FORMAT, &known).unwrap(), [(TimeMs(1), fee(1))]);
        let loaded = load_with(FORMAT, &unknown);
        assert!(matches!(loaded, Err(JournalError::Damaged { damage: Damage::Undecodable(_), .. })), "{loaded:?}");
        let loaded = load_with(Format { version: FORMAT.version + 1, ..FORMAT }, &known);
        assert!(matches!(loaded, Err(JournalError::OtherFormat { .. })), "{loaded:?}");
    }

    #[test]
    fn mark_covers_only_synced_events_and_is_removed_with_the_journal() {
        let dir = tempfile::tempdir().unwrap();
        let journal = TaskJournal::create(dir.path(), submission()).unwrap().0;
        let path = dir.path().join(format!("{}.{EXTENSION}", Hash::ZERO));
        let mark = path.with_extension(HighWaterMark::EXTENSION);
        let is_covered = || HighWaterMark::read(&mark).unwrap() == Some(path.metadata().unwrap().len());
        assert!(is_covered());
        journal.append(TimeMs(1), &fee(1)).unwrap();
        assert!(!is_covered());
        journal.sync().unwrap();
        assert!(is_covered());
        let late = journal.append(TimeMs(1), &fee(2)).unwrap();
        journal.remove();
        late.sync().unwrap();
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn task_with_lost_records_may_not_pay_even_after_a_retry() {
        let dir = tempfile::tempdir().unwrap();
        TaskJournal::create(dir.path(), submission()).unwrap();
        let path = dir.path().join(format!("{}.{EXTENSION}", Hash::ZERO));
        let read = || StoredTask::read(path.clone()).unwrap();
        read().check_may_pay().unwrap();
        std::fs::write(path.with_extension(OUTDATED_MARKER), "").unwrap();
        read().log(Event::Retried { max_cost: None, mandate: None, failed: false });
        read().check_may_pay().unwrap_err();
    }

    #[test]
    fn part_of_a_truncated_at_most_once_task_may_have_started() {
        let dir = tempfile::tempdir().unwrap();
        let stdin = mesh30k_types::blob::BlobRef::of(b"pay");
        let mut submission = submission();
        submission.spec.options.at_most_once = true;
        submission.spec.parts = vec![PartSpec { name: "a".to_owned(), stdin, args: Vec::new(), mounts: Vec::new() }];
        TaskJournal::create(dir.path(), submission).unwrap();
        let path = dir.path().join(format!("{}.{EXTENSION}", Hash::ZERO));
        let read = || StoredTask::read(path.clone()).unwrap();
        assert!(read().sent().is_empty());
        std::fs::write(path.with_extension(OUTDATED_MARKER), "").unwrap();
        assert!(read().sent().contains(&0));
        read().journal.remove();
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn task_whose_journal_is_lost_is_listed_as_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(format!("{}.{EXTENSION}", Hash::ZERO));
        let files = [path.with_extension(OUTDATED_MARKER), dir.path().join("other.json")];
        assert_eq!(journals_among(files.into_iter()), BTreeSet::from([path.clone()]));
        let error = load(path.clone()).unwrap_err();
        let task = DamagedTask::new(&path, &error, submission().payer, TimeMs(9)).unwrap();
        assert!(task.refusal().to_string().contains("may be paid already"));
    }
}
