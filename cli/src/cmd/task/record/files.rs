//! Saves a record beside its results.
//!
//! | path in `.mesh30k-records/` | content |
//! |---|---|
//! | `ID/record.json` | the [`Record`] of the task with this short id |
//! | `ID/revision-N.patch` | the uncommitted changes of one revision |
//! | `saved.jsonl` | one line for each file that any task has saved; the last for a path counts |
//!
//! The log of saved files is only appended to, so the cost of a task does not grow with the number
//! of tasks that share its directory.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write as _};
use std::path::Path;

use anyhow::Result;
use mesh30k_client::manifest::RECORDS_DIR;
use mesh30k_platform::files::confined::{ConfinedDir, Rules};
use serde::{Deserialize, Serialize};

use super::Record;
use super::revision::Revision;

const RECORD_FILE: &str = "record.json";
const SAVED_FILE: &str = "saved.jsonl";
/// The node keeps the task for longer than the page cache does, so a sync would only cost time.
const RULES: Rules = Rules {
    allows_hidden: true,
    is_durable: false,
};

/// A line of the log.
#[derive(Serialize)]
struct SavedFile<'a> {
    path: &'a str,
    task: &'a str,
    part: u32,
    revision: Option<u32>,
}

/// What an earlier record may know better than the node.
#[derive(Deserialize)]
struct Earlier {
    revisions: Vec<Revision>,
}

impl Record {
    /// Saves this record in the directory of the results, and logs the `saved` files, each with its
    /// part.
    pub(in crate::cmd::task) fn save(mut self, dir: &Path, saved: &[(String, u32)]) -> Result<()> {
        let id = self.task.short();
        let root = ConfinedDir::open(dir, RULES)?;
        let own = Path::new(RECORDS_DIR).join(&id);
        self.restore_evicted(&root, &own.join(RECORD_FILE));

        for revision in &self.revisions {
            if let Some(name) = &revision.patch
                && !revision.patch_text.is_empty()
            {
                let text = revision.patch_text.as_bytes();
                root.replace(&own.join(name), |file| file.write_all(text))?;
            }
        }
        root.replace(&own.join(RECORD_FILE), |file| {
            let mut file = BufWriter::new(file);
            serde_json::to_writer_pretty(&mut file, &self)?;
            file.write_all(b"\n")?;
            file.flush()
        })?;

        let mut lines = Vec::new();
        for (path, part) in saved {
            let line = SavedFile {
                path,
                task: &id,
                part: *part,
                revision: self.rows.get(*part as usize).map(|row| row.revision),
            };
            serde_json::to_writer(&mut lines, &line)?;
            lines.push(b'\n');
        }

        // A cloned repository may have a link in the log's place, which `root` refuses.
        let log = Path::new(RECORDS_DIR).join(SAVED_FILE);
        match root.file(&log) {
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => Ok(append(&dir.join(log), &lines)?),
        }
    }

    /// Takes the revisions whose changes or packages the node has evicted from the record at
    /// `path`.
    fn restore_evicted(&mut self, root: &ConfinedDir, path: &Path) {
        if !self.revisions.iter().any(|it| it.is_incomplete) {
            return;
        }
        // Without an earlier record, this one says what it lacks.
        let Ok(file) = root.file(path) else { return };
        let Ok(Earlier { revisions }) = serde_json::from_reader(BufReader::new(file)) else {
            return;
        };

        for (revision, earlier) in self.revisions.iter_mut().zip(revisions) {
            if revision.is_incomplete {
                let parts = revision.parts;
                *revision = earlier;
                revision.parts = parts;
            }
        }
    }
}

/// Appends in one write, so that the lines of concurrent deliveries do not mix.
fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    if lines.is_empty() {
        return Ok(());
    }
    File::options()
        .append(true)
        .create(true)
        .open(path)?
        .write_all(lines)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use mesh30k_api::tasks::TaskState;
    use mesh30k_ledger::types::Hash;

    use super::*;

    fn record(revision: Revision) -> Record {
        Record {
            task: Hash::ZERO,
            name: None,
            state: TaskState::Done,
            secrets: Vec::new(),
            revisions: vec![revision],
            rows: Vec::new(),
        }
    }

    #[test]
    fn log_is_not_written_through_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let victim = dir.path().join("victim");
        let log = dir.path().join(RECORDS_DIR).join(SAVED_FILE);
        fs::create_dir(log.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(&victim, log).unwrap();

        let saved = record(Revision::default()).save(dir.path(), &[("a".to_owned(), 0)]);
        assert!(saved.is_err() && !victim.exists());
    }

    #[test]
    fn eviction_on_the_node_does_not_empty_a_saved_record() {
        let dir = tempfile::tempdir().unwrap();
        let save = |revision: Revision| {
            record(revision).save(dir.path(), &[]).unwrap();
            let own = dir.path().join(RECORDS_DIR).join(Hash::ZERO.short());
            [RECORD_FILE, "a.patch"].map(|name| fs::read_to_string(own.join(name)).unwrap())
        };

        let whole = save(Revision {
            patch: Some("a.patch".to_owned()),
            patch_text: "diff".to_owned(),
            ..Revision::default()
        });
        let evicted = Revision {
            is_incomplete: true,
            ..Revision::default()
        };
        assert_eq!(save(evicted), whole);
    }
}
