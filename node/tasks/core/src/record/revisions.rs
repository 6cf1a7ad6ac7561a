//! The revisions of a task: the code of its submission, and that of each retry with new code.
//!
//! Revisions are numbered from 1. A part that has ended keeps the revision that produced its
//! result. All other parts run the latest.

use mesh30k_ledger::types::TimeMs;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::checkpoint::CheckpointChoice;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::Environment;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Submission, TaskRecord};
use crate::spec::origin::{Origin, texts_bytes};
use crate::spec::{NewCode, Program};
use crate::status::Stage;

/// Maximum number of revisions of a task.
pub const REVISIONS_MAX: u32 = 100;

/// One version of a task's code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Revision {
    pub created: TimeMs,
    /// The start of every part's command line.
    pub args: Vec<String>,
    pub environment: Option<Environment>,
    pub origin: Option<Origin>,
    /// True if some parts have continued from a checkpoint of an earlier revision.
    pub continues_checkpoints: bool,
}

impl Revision {
    pub(super) fn first(submission: &Submission) -> Self {
        let spec = &submission.spec;
        let (args, environment) = match &spec.program {
            Program::Native(program) => (program.args.clone(), program.environment.clone()),
            Program::Wasm(program) => (program.args.clone(), None),
            Program::Agent(_) => (Vec::new(), None),
        };
        Self {
            created: submission.at,
            args,
            environment,
            origin: spec.options.origin.as_deref().cloned(),
            continues_checkpoints: false,
        }
    }

    /// Returns the blob that describes the files that were sent.
    pub fn files(&self) -> Option<BlobRef> {
        self.origin.as_ref()?.files
    }

    /// Returns the blob that lists the packages.
    pub fn lock_file(&self) -> Option<BlobRef> {
        self.environment.as_ref()?.lock_file()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let origin_bytes = self.origin.as_ref().map_or(0, Origin::memory_bytes);
        texts_bytes(self.args.iter()).saturating_add(origin_bytes)
    }
}

impl TaskRecord {
    /// Returns all revisions, oldest first.
    pub fn revisions(&self) -> &[Revision] {
        &self.revisions
    }

    /// Returns the number of the latest revision.
    pub fn latest_revision(&self) -> u32 {
        u32::try_from(self.revisions.len()).unwrap_or(u32::MAX)
    }

    /// Returns the revision with which a part has ended, or else the latest.
    pub fn revision_of(&self, part: u32) -> u32 {
        match self
            .parts
            .get(part as usize)
            .zip(self.histories.get(part as usize))
        {
            Some((state, history)) if state.has_ended() => history.revision,
            _ => self.latest_revision(),
        }
    }

    /// Returns the number of parts for which [`Self::revision_of`] is `revision`.
    pub fn parts_with_revision(&self, revision: u32) -> u32 {
        let parts = (0..).take(self.parts.len());
        let count = parts
            .filter(|part| self.revision_of(*part) == revision)
            .count();
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// Checks that the task can get `code` as its next revision.
    ///
    /// # Errors
    /// Fails if it has too many revisions, if `code` changes the inputs of a part that has
    /// succeeded, or if a part has a checkpoint and the user has made no `choice`.
    pub fn check_revision(
        &self,
        code: &NewCode,
        choice: Option<CheckpointChoice>,
    ) -> Result<(), Failure> {
        if self.latest_revision() >= REVISIONS_MAX {
            return Err(Failure::invalid(format!(
                "the task has {REVISIONS_MAX} revisions, which is the limit; start a new task with \
                 `mesh30k run`"
            )));
        }

        for new in &code.parts {
            let state = self.parts.get(new.part as usize);
            let may_run = state.is_some_and(|it| it.result().is_none_or(|it| it.exit.code() != 0));
            if !may_run {
                return Err(Failure::invalid(format!(
                    "part {} has succeeded or does not exist, so it takes no new inputs",
                    new.part
                )));
            }
        }

        if let (Some(part), None) = (self.checkpoints.keys().next(), choice) {
            return Err(Failure::invalid(format!(
                "part {part} has a checkpoint that the earlier code has saved; add \
                 `--from-checkpoint none` to start from the beginning, or `--from-checkpoint last` \
                 to let the new code continue"
            )));
        }
        Ok(())
    }

    pub(super) fn on_revised(&mut self, at: TimeMs, code: NewCode) {
        self.revisions.push(Revision {
            created: at,
            args: code.args,
            environment: code.environment,
            origin: code.origin,
            continues_checkpoints: !self.checkpoints.is_empty(),
        });

        // No run of the earlier code may give a part its result now.
        self.detached.clear();
        self.doubted.clear();
        self.versions.clear();

        let detail = format!("revision {} has new code", self.latest_revision());
        self.note(at, None, Stage::Queued, detail);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mesh30k_types::checkpoint::Checkpoint;
    use mesh30k_types::job::Mount;

    use super::*;
    use crate::record::tests::submission;
    use crate::record::{Event, Inherited};
    use crate::spec::secrets::Secrets;
    use crate::spec::{NativeProgram, NewInputs};

    const AT: TimeMs = TimeMs(1);

    fn native() -> Submission {
        let mut task = submission();
        task.spec.program = Program::Native(NativeProgram::default());
        task
    }

    fn revised(code: NewCode, inherited: Option<BlobRef>) -> Event {
        Event::Revised {
            code: Box::new(code),
            secret_names: Secrets::default(),
            inherited,
        }
    }

    fn mount(content: &[u8]) -> Mount {
        Mount {
            path: "/".to_owned(),
            tree: BlobRef::of(content),
        }
    }

    #[test]
    fn ended_part_keeps_its_revision_until_it_runs_again() {
        let mut record = TaskRecord::new(&native());
        let fail = |part| Event::PartFailed {
            part,
            failure: Failure::internal("bug"),
        };
        record.apply(AT, fail(0));
        record.apply(AT, revised(NewCode::default(), None));
        record.apply(AT, fail(1));
        record.apply(AT, revised(NewCode::default(), None));
        assert_eq!([0, 1, 2].map(|part| record.revision_of(part)), [1, 2, 3]);

        let retried = Event::Retried {
            max_cost: None,
            mandate: None,
            failed: true,
        };
        record.apply(AT, retried);
        assert_eq!(record.parts_with_revision(3), 3);
    }

    #[test]
    fn new_code_continues_a_checkpoint_only_by_choice() {
        let mut record = TaskRecord::new(&native());
        let checkpoint = Checkpoint {
            tree: BlobRef::of(b"state"),
            progress_ms: 1,
            is_confirmed: true,
        };
        record.apply(
            AT,
            Event::Checkpointed {
                part: 0,
                checkpoint,
            },
        );

        let code = NewCode::default();
        assert!(record.check_revision(&code, None).is_err());
        record
            .check_revision(&code, Some(CheckpointChoice::Last))
            .unwrap();
        record.apply(AT, revised(code, None));
        assert!(record.revisions()[1].continues_checkpoints);
    }

    #[test]
    fn revisions_and_their_parts_are_bounded() {
        let mut record = TaskRecord::new(&native());
        let beyond = NewCode {
            parts: vec![NewInputs {
                part: 3,
                stdin: None,
                mounts: Vec::new(),
            }],
            ..NewCode::default()
        };
        assert!(record.check_revision(&beyond, None).is_err());

        for _ in 1..REVISIONS_MAX {
            record.check_revision(&NewCode::default(), None).unwrap();
            record.apply(AT, revised(NewCode::default(), None));
        }
        assert!(record.check_revision(&NewCode::default(), None).is_err());
    }

    #[test]
    fn inherited_files_stay_on_top_of_new_code() {
        let mut task = Arc::new(native());
        let inherited = mount(b"inherited");
        task.amend(&Event::Unblocked(Inherited {
            tree: Some(inherited.tree),
            warnings: Vec::new(),
        }));

        for own in [vec![mount(b"own")], Vec::new()] {
            let code = NewCode {
                mounts: vec![mount(b"fixed")],
                parts: vec![NewInputs {
                    part: 0,
                    stdin: None,
                    mounts: own.clone(),
                }],
                ..NewCode::default()
            };
            task.amend(&revised(code, Some(inherited.tree)));

            let spec = &task.spec;
            let mounts = |part: usize| [spec.program.mounts(), &spec.parts[part].mounts].concat();
            let expected = [vec![mount(b"fixed")], own, vec![inherited.clone()]].concat();
            assert_eq!(mounts(0), expected);
            assert_eq!(mounts(1), [mount(b"fixed"), inherited.clone()]);
        }
    }
}
