//! A task's journal: its submission, and then its events.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use mesh30k_files::journal::{Damage, Format, Journal, JournalError, Position, Reader, Unsynced};
use mesh30k_ledger::types::TimeMs;
use mesh30k_tasks_core::record::{Event, Submission};
use serde::{Deserialize, Serialize};

/// The file name extension of journals. The rest of the name is the task's id.
pub(super) const EXTENSION: &str = "journal";
const FORMAT: Format = Format { name: "task", version: 1 };

/// An event and its time.
pub(super) type Entry = (TimeMs, Event);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Record {
    Submission(Box<Submission>),
    Event(Box<Entry>),
}

/// The journal of one task.
#[derive(Debug)]
pub(super) struct TaskJournal(Mutex<Writer>);

#[derive(Debug)]
struct Writer {
    journal: Journal<Record>,
    /// The events that have happened but could not be written. They precede every later one, because replaying a journal
    /// with a gap could pay a part twice. A task pays for nothing while it has a backlog.
    backlog: VecDeque<Record>,
}

impl Writer {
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
    pub(super) fn create(dir: &Path, submission: &Submission) -> Result<Self, JournalError> {
        let path = dir.join(format!("{}.{EXTENSION}", submission.spec.id));
        let first = Record::Submission(Box::new(submission.clone()));
        Ok(Self::new(Journal::create(path, FORMAT, &[first])?))
    }

    pub(super) fn read(path: PathBuf) -> Result<(Self, Submission, Vec<Entry>), JournalError> {
        let mut reader = Reader::open(path, FORMAT, Position::default())?;
        let submission = next_submission(&mut reader)?;
        let mut events = Vec::new();
        while let Some(record) = reader.next_record()? {
            let Record::Event(entry) = record else { return Err(reader.damaged(Damage::Misplaced)) };
            events.push(*entry);
        }
        Ok((Self::new(reader.into_journal()?), submission, events))
    }

    /// Reads only the first record, which may be intact in a damaged journal.
    pub(super) fn read_submission(path: PathBuf) -> Result<Submission, JournalError> {
        next_submission(&mut Reader::open(path, FORMAT, Position::default())?)
    }

    /// Appends an event. It survives a crash of the process, and after [`Unsynced::sync`] also a power loss.
    pub(super) fn append(&self, at: TimeMs, event: &Event) -> Result<Unsynced, JournalError> {
        let mut writer = self.lock();
        writer.flush()?;
        writer.journal.append(&[Record::Event(Box::new((at, event.clone())))])
    }

    /// Appends an event. If that fails, the event is written before the next one.
    pub(super) fn append_eventually(&self, at: TimeMs, event: &Event) -> Result<(), JournalError> {
        let mut writer = self.lock();
        writer.backlog.push_back(Record::Event(Box::new((at, event.clone()))));
        writer.flush()
    }

    pub(super) fn remove(&self) {
        if let Err(error) = self.lock().journal.delete() {
            tracing::warn!(%error, "cannot remove a task's journal");
        }
    }

    const fn new(journal: Journal<Record>) -> Self {
        Self(Mutex::new(Writer { journal, backlog: VecDeque::new() }))
    }

    fn lock(&self) -> MutexGuard<'_, Writer> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn next_submission(reader: &mut Reader<Record>) -> Result<Submission, JournalError> {
    match reader.next_record()? {
        Some(Record::Submission(submission)) => Ok(*submission),
        _ => Err(reader.damaged(Damage::Missing)),
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{AccountId, Hash, NodeId, Uftns};
    use mesh30k_tasks_core::spec::{AgentQuery, Program, TaskOptions, TaskSpec};

    use super::*;
    use crate::requester::DamagedTask;

    fn submission() -> Submission {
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
            requester,
            payer,
            agents: None,
            listing: None,
            rate_max: limit,
            max_cost: limit,
            token: Some((Hash::of(b"ana"), limit)),
        }
    }

    fn fee(amount: u64) -> Event {
        Event::FeePaid(Uftns(amount))
    }

    #[test]
    fn failed_write_leaves_no_gap() {
        let dir = tempfile::tempdir().unwrap();
        let at = TimeMs(1);
        let journal = TaskJournal::create(dir.path(), &submission()).unwrap();
        let path = dir.path().join(format!("{}.{EXTENSION}", Hash::ZERO));
        let away = dir.path().join("away");
        std::fs::rename(&path, &away).unwrap();
        journal.append_eventually(at, &fee(1)).unwrap_err();
        journal.append(at, &fee(2)).unwrap_err();
        std::fs::rename(&away, &path).unwrap();
        journal.append(at, &fee(3)).unwrap();
        assert_eq!(TaskJournal::read(path).unwrap().2, [(at, fee(1)), (at, fee(3))]);
    }

    #[test]
    fn torn_payment_is_dropped_but_a_damaged_one_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let submission = submission();
        let at = submission.at;
        let journal = TaskJournal::create(dir.path(), &submission).unwrap();
        journal.append(at, &fee(1)).unwrap();
        journal.append(at, &fee(2)).unwrap();
        let path = dir.path().join(format!("{}.{EXTENSION}", Hash::ZERO));
        let text = std::fs::read_to_string(&path).unwrap();

        std::fs::write(&path, &text[..text.len() - 2]).unwrap();
        TaskJournal::read(path.clone()).unwrap().0.append(at, &fee(3)).unwrap();
        let (_, read, events) = TaskJournal::read(path.clone()).unwrap();
        assert_eq!(read, submission);
        assert_eq!(events, [(at, fee(1)), (at, fee(3))]);

        let damaged = text.replacen("fee_paid", "fee_pain", 1);
        std::fs::write(&path, &damaged).unwrap();
        assert!(matches!(TaskJournal::read(path.clone()), Err(JournalError::Damaged { record: 2, .. })));
        TaskJournal::create(dir.path(), &submission).unwrap_err();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), damaged);

        let listed = || {
            let error = TaskJournal::read(path.clone()).unwrap_err();
            let task = DamagedTask::new(&path, &error, submission.payer, TimeMs(9)).unwrap();
            (task.status.created, task.token)
        };
        assert_eq!(listed(), (at, Some(Hash::of(b"ana"))));
        std::fs::write(&path, text.replacen("label", "libel", 1)).unwrap();
        assert_eq!(listed(), (TimeMs(9), None), "only the owner sees a task whose token is unknown");
    }
}
