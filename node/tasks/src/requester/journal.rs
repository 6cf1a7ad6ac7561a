//! A task's journal: a file with its submission and then one event per line, as JSON.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use mesh30k_ledger::types::TimeMs;
use mesh30k_tasks_core::record::{Event, Submission};
use serde::Serialize;

/// The file name extension of journals.
pub(super) const EXTENSION: &str = "journal";

/// An event and its time.
pub(super) type Entry = (TimeMs, Event);

/// An append-only journal. It holds no open file, because a node remembers many more tasks than it runs.
#[derive(Debug)]
pub(super) struct Journal {
    path: PathBuf,
}

impl Journal {
    /// Creates a journal in `dir`. It is durable when this function returns.
    pub(super) fn create(dir: &Path, submission: &Submission) -> io::Result<Self> {
        let path = dir.join(format!("{}.{EXTENSION}", submission.spec.id));
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        let written = file
            .write_all(&line(submission)?)
            .and_then(|()| file.sync_all())
            .and_then(|()| File::open(dir)?.sync_all());
        let journal = Self { path };
        written.inspect_err(|_| journal.remove())?;
        Ok(journal)
    }

    /// Reads a journal. Lines that a crash or a full disk cut short are skipped.
    pub(super) fn read(path: PathBuf) -> io::Result<(Self, Submission, Vec<Entry>)> {
        let mut lines = BufReader::new(File::open(&path)?).split(b'\n');
        let submission = serde_json::from_slice(&lines.nth(1).transpose()?.unwrap_or_default())?;
        let mut events = Vec::new();
        for line in lines {
            events.extend(serde_json::from_slice::<Entry>(&line?));
        }
        Ok((Self { path }, submission, events))
    }

    /// Appends an event. It survives a crash of the process, and after [`File::sync_data`] on the returned file also a
    /// power loss.
    pub(super) fn append(&self, at: TimeMs, event: &Event) -> io::Result<File> {
        let mut file = File::options().append(true).open(&self.path)?;
        file.write_all(&line(&(at, event))?)?;
        Ok(file)
    }

    pub(super) fn remove(&self) {
        if let Err(error) = std::fs::remove_file(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove a task's journal");
        }
    }
}

/// Each entry starts with the newline, so that an incomplete entry cannot damage the next one.
fn line(entry: &impl Serialize) -> io::Result<Vec<u8>> {
    Ok([b"\n".as_slice(), &serde_json::to_vec(entry)?].concat())
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{AccountId, Hash, NodeId, Uftns};
    use mesh30k_tasks_core::spec::{AgentQuery, Program, TaskOptions, TaskSpec};

    use super::*;

    #[test]
    fn entry_cut_at_any_byte_loses_only_itself() {
        let dir = tempfile::tempdir().unwrap();
        let program = Program::Agent(AgentQuery::default());
        let limit = Uftns(1);
        let spec =
            TaskSpec { id: Hash::ZERO, label: "a".into(), program, parts: Vec::new(), options: TaskOptions::default() };
        let at = TimeMs(1);
        let requester = NodeId(1);
        let payer = AccountId([1; 20]);
        let submission = Submission {
            spec,
            at,
            requester,
            payer,
            agents: None,
            listing: None,
            rate_max: limit,
            max_cost: limit,
            token: None,
        };
        let fee = |amount| Event::FeePaid(Uftns(amount));
        let torn = line(&(at, fee(2))).unwrap();
        for length in 0..torn.len() {
            let journal = Journal::create(dir.path(), &submission).unwrap();
            journal.append(at, &fee(1)).unwrap().write_all(&torn[..length]).unwrap();
            journal.append(at, &fee(3)).unwrap();
            let (_, read, events) = Journal::read(journal.path).unwrap();
            assert_eq!((&read, events), (&submission, vec![(at, fee(1)), (at, fee(3))]));
        }
    }
}
