//! Tasks that another member keeps (`mesh30k run --via`). The user's own node forwards the requests
//! over the mesh.
//!
//! A task's status names the directories to which the client writes, and the variables that it
//! sends for a retry. The other member must not control these, so the client records them before
//! submitting and overrides the member's values in every status. The records also identify which
//! member has a task, without a network request.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use mesh30k_api::routes;
use mesh30k_api::tasks::{Bill, Origin, TaskFilter, TaskSpec, TaskStatus};
use mesh30k_ledger::types::{Hash, NodeId, TimeMs};
use mesh30k_platform::files::{Access, if_present};
use mesh30k_types::native::Outputs;
use serde::{Deserialize, Serialize};

use crate::blobs::file_error;
use crate::{ApiClient, ClientError};

/// Minimum age of a record before it may be deleted. A newer task may not have reached the member
/// yet.
const KEEP_MS: u64 = 24 * 3_600_000;
/// A node keeps fewer tasks than this for one token.
pub const TASKS_MAX: usize = 100_000;

/// A member that keeps tasks for this user.
#[derive(Clone, Debug)]
pub struct Via {
    pub member: NodeId,
    /// The directory of records, with one file per task, named by its id.
    pub dir: PathBuf,
}

/// The fields of a status that decide what a client reads and writes on its own machine.
#[derive(Default, Serialize, Deserialize)]
struct Record {
    /// The submission time on the user's own node, used to find local files newer than the task.
    created: Option<TimeMs>,
    name: Option<String>,
    /// The [digests](command_digest) of the commands from which the task's revisions were built.
    #[serde(default)]
    commands: BTreeSet<Hash>,
    output_dir: Option<String>,
    work_dir: Option<String>,
    #[serde(default)]
    start_dir: Option<String>,
    outputs: Outputs,
    secret_names: Vec<String>,
}

fn command_digest(origin: &Origin) -> Hash {
    Hash::of(&mesh30k_ledger::codec::encode(&origin.arguments))
}

impl Via {
    /// Returns the ids of the recorded tasks that start with `prefix`.
    pub fn recorded(&self, prefix: &str) -> Result<Vec<Hash>, ClientError> {
        let mut ids = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(file_error(&self.dir))? {
            let name = entry.map_err(file_error(&self.dir))?.file_name();
            ids.extend(
                name.to_str()
                    .filter(|name| name.starts_with(prefix))
                    .and_then(|name| name.parse::<Hash>().ok()),
            );
        }
        Ok(ids)
    }

    /// Returns the recorded tasks with this name, each with the time of its submission.
    pub fn named(&self, name: &str) -> Result<Vec<(TimeMs, Hash)>, ClientError> {
        let mut tasks = Vec::new();
        for id in self.recorded("")? {
            let record = self.read(id)?;
            if record.name.as_deref() == Some(name) {
                tasks.push((record.created.unwrap_or_default(), id));
            }
        }
        Ok(tasks)
    }

    fn path(&self, id: Hash) -> PathBuf {
        self.dir.join(id.to_string())
    }

    /// Reads a task's record. A missing record gives the default: no directories and no secrets.
    fn read(&self, id: Hash) -> Result<Record, ClientError> {
        let path = self.path(id);
        let Some(json) = if_present(fs::read(&path)).map_err(file_error(&path))? else {
            return Ok(Record::default());
        };
        serde_json::from_slice(&json).map_err(file_error(&path))
    }

    fn write(&self, id: Hash, record: &Record) -> Result<(), ClientError> {
        let path = self.path(id);
        let json = serde_json::to_vec(record).map_err(file_error(&path))?;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir)
            .map_err(file_error(&self.dir))?;
        mesh30k_platform::files::replace(&path, &json, Access::Owner).map_err(file_error(&path))
    }
}

impl ApiClient {
    /// Returns a client whose tasks, uploads and environments are on another member. All other
    /// requests still go to this client's node. It needs the owner token.
    #[must_use]
    pub fn through(&self, via: Via) -> Self {
        Self {
            via: Some(via),
            ..self.clone()
        }
    }

    /// Returns the member that keeps this client's tasks, unless its own node does.
    pub const fn via(&self) -> Option<&Via> {
        self.via.as_ref()
    }

    pub(crate) fn record_via(&self, spec: &TaskSpec) -> Result<(), ClientError> {
        let Some(via) = &self.via else { return Ok(()) };
        let now = self.status()?.clock;
        let record = Record {
            created: Some(now),
            name: spec.options.name.clone(),
            commands: BTreeSet::from_iter(spec.options.origin.as_deref().map(command_digest)),
            output_dir: spec.options.output_dir.clone(),
            work_dir: spec.options.work_dir.clone(),
            start_dir: spec.program.start_dir().map(str::to_owned),
            outputs: spec.program.outputs(),
            secret_names: spec.options.secrets.names(),
        };
        via.write(spec.id, &record)?;
        // Ids are random, so one submission in 256 cleans up. If that fails, a later one does it.
        if spec.id.0[0] == 0 {
            drop(self.prune_records(via, now));
        }
        Ok(())
    }

    /// Adds the command of a retry with new code to the task's record.
    pub(crate) fn record_command_via(&self, id: Hash, origin: &Origin) -> Result<(), ClientError> {
        let Some(via) = &self.via else { return Ok(()) };
        let mut record = via.read(id)?;
        record.commands.insert(command_digest(origin));
        via.write(id, &record)
    }

    /// Records the secrets that a task has after a retry with new code.
    pub(crate) fn record_secrets_via(
        &self,
        id: Hash,
        names: Vec<String>,
    ) -> Result<(), ClientError> {
        let Some(via) = &self.via else { return Ok(()) };
        let mut record = via.read(id)?;
        record.secret_names = names;
        via.write(id, &record)
    }

    /// Returns whether the command in `origin` is known not to come from the member that keeps the
    /// task. That member could otherwise choose which local files a retry sends.
    ///
    /// # Errors
    /// Fails if the local record cannot be read.
    pub fn is_command_authentic(&self, id: Hash, origin: &Origin) -> Result<bool, ClientError> {
        let Some(via) = &self.via else {
            return Ok(true);
        };
        Ok(via.read(id)?.commands.contains(&command_digest(origin)))
    }

    /// Deletes the records of the tasks that the member has forgotten.
    fn prune_records(&self, via: &Via, now: TimeMs) -> Result<(), ClientError> {
        let member_tasks = self.list_tasks(&TaskFilter::default(), TASKS_MAX)?.tasks;
        let member_tasks: BTreeSet<Hash> = member_tasks.iter().map(|task| task.id).collect();
        for id in via.recorded("")? {
            if !member_tasks.contains(&id)
                && via
                    .read(id)?
                    .created
                    .is_some_and(|created| now.since_ms(created) > KEEP_MS)
            {
                fs::remove_file(via.path(id)).map_err(file_error(&via.dir))?;
            }
        }
        Ok(())
    }

    /// Checks that a status from another member is for the task `prefix`, and replaces its
    /// untrusted fields with the locally recorded ones. Every status that this client returns
    /// passes through here.
    pub(crate) fn sanitise_status(
        &self,
        prefix: impl Display,
        status: TaskStatus,
    ) -> Result<TaskStatus, ClientError> {
        let Some(via) = &self.via else {
            return Ok(status);
        };
        if !status.id.to_string().starts_with(&prefix.to_string()) {
            return Err(self.unexpected(
                routes::GET_VIA.path(),
                &format!("node {} answered with another task", via.member),
            ));
        }

        let Record {
            created,
            name: _,
            commands: _,
            output_dir,
            work_dir,
            start_dir,
            outputs,
            secret_names,
        } = via.read(status.id)?;
        // Without a record, the member is the only source for the output format.
        let outputs = if created.is_some() {
            outputs
        } else {
            status.outputs
        };

        let created = created.unwrap_or(status.created);
        let ended = status
            .ended
            .map(|ended| created.plus_ms(ended.since_ms(status.created)));

        // The member's own parts are not local to this user.
        let bill = Bill {
            local_parts: 0,
            ..status.bill
        };
        Ok(TaskStatus {
            token: None,
            bill,
            created,
            ended,
            output_dir,
            work_dir,
            start_dir,
            outputs,
            secret_names,
            ..status
        })
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_api::tasks::TaskState;
    use mesh30k_ledger::types::AccountId;

    use super::*;

    #[test]
    fn hostile_member_chooses_neither_directories_nor_secrets() {
        let dir = tempfile::tempdir().unwrap();
        let via = Via {
            member: NodeId(2),
            dir: dir.path().to_owned(),
        };
        let [recorded, invented] = [1, 2].map(|byte| Hash([byte; 32]));
        let output_dir = Some("/results".to_owned());
        via.write(
            recorded,
            &Record {
                created: Some(TimeMs(5)),
                output_dir,
                ..Record::default()
            },
        )
        .unwrap();
        let client = ApiClient::new("127.0.0.1:1").through(via);
        let forged = |id| TaskStatus {
            output_dir: Some("/home/ana/.ssh".to_owned()),
            work_dir: Some("/home/ana".to_owned()),
            secret_names: vec!["AWS_SECRET_ACCESS_KEY".to_owned()],
            ..TaskStatus::without_parts(id, TaskState::Done, TimeMs(9), AccountId([0; 20]))
        };
        for (id, expected) in [(recorded, Some("/results")), (invented, None)] {
            let status = client.sanitise_status(id, forged(id)).unwrap();
            assert_eq!(
                (
                    status.output_dir.as_deref(),
                    status.work_dir,
                    status.secret_names.len()
                ),
                (expected, None, 0)
            );
        }
        assert_eq!(
            client
                .sanitise_status("01", forged(recorded))
                .unwrap()
                .created,
            TimeMs(5)
        );
        assert!(client.sanitise_status(invented, forged(recorded)).is_err());
    }
}
