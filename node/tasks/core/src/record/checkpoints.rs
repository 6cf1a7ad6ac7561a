//! The checkpoints of a task's parts. A part continues only from a confirmed one. If its last one is
//! unconfirmed, it may be torn (copied in the middle of a save), so the part keeps that, the one
//! before it and the last confirmed one, and its user chooses.

use mesh30k_ledger::types::{SpanMs, TimeMs, plain_line};
use mesh30k_types::checkpoint::{Checkpoint, CheckpointChoice, MARKER};
use mesh30k_types::failure::Failure;

use super::{Event, TaskRecord};
use crate::status::Stage;

/// Maximum number of distinct warnings that a task keeps.
const WARNINGS_MAX: usize = 8;
/// Maximum length of a warning that may contain text from a host.
const WARNING_CHARS_MAX: usize = 400;

/// The checkpoints that one part keeps.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PartCheckpoints {
    latest: Option<Checkpoint>,
    previous: Option<Checkpoint>,
    confirmed: Option<Checkpoint>,
}

impl TaskRecord {
    /// Returns a part's checkpoint with the most progress.
    pub fn checkpoint(&self, part: u32) -> Option<Checkpoint> {
        self.checkpoints.get(&part)?.latest
    }

    /// Returns the checkpoint before a part's latest.
    pub fn previous_checkpoint(&self, part: u32) -> Option<Checkpoint> {
        self.checkpoints.get(&part)?.previous
    }

    /// Returns a part's last confirmed checkpoint, from which its next run continues.
    pub fn confirmed_checkpoint(&self, part: u32) -> Option<Checkpoint> {
        self.checkpoints.get(&part)?.confirmed
    }

    /// Returns the checkpoints that a part keeps. One may occur twice.
    pub fn checkpoints_of(&self, part: u32) -> impl Iterator<Item = Checkpoint> {
        let checkpoints = self.checkpoints.get(&part).copied().unwrap_or_default();
        [
            checkpoints.latest,
            checkpoints.previous,
            checkpoints.confirmed,
        ]
        .into_iter()
        .flatten()
    }

    /// Returns the checkpoints that all parts keep, each with its part.
    pub fn checkpoints(&self) -> impl Iterator<Item = (u32, Checkpoint)> {
        self.checkpoints.keys().flat_map(move |&part| {
            self.checkpoints_of(part)
                .map(move |checkpoint| (part, checkpoint))
        })
    }

    /// Returns whether `checkpoint` has more progress than the part's current one. A host that was
    /// offline may return with an older one.
    pub fn is_newer_checkpoint(&self, part: u32, checkpoint: &Checkpoint) -> bool {
        self.waiting.contains(&part)
            && self
                .checkpoint(part)
                .is_none_or(|own| own.progress_ms < checkpoint.progress_ms)
    }

    /// Returns the event that adds a warning as one short line, unless the task would drop it.
    pub fn warning(&self, text: &str) -> Option<Event> {
        let warning: String = plain_line(text).chars().take(WARNING_CHARS_MAX).collect();
        self.takes_warning(&warning)
            .then_some(Event::Warned { warning })
    }

    /// Returns whether a warning is new, and the task has room for it.
    pub fn takes_warning(&self, warning: &str) -> bool {
        self.warnings.len() < WARNINGS_MAX
            && !self.warnings.iter().any(|existing| existing == warning)
    }

    /// Returns a warning about how to get the files of a part that had only a checkpoint when the
    /// task ended.
    pub(super) fn checkpoint_warning(&self) -> Option<String> {
        self.ended?;
        let has_result = |part: u32| {
            self.parts
                .get(part as usize)
                .is_some_and(|state| state.result().is_some())
        };
        let part = self.checkpoints.keys().find(|part| !has_result(**part))?;
        let id = self.id.short();
        Some(format!(
            "part {part} has only a checkpoint; save it with \
             `mesh30k task files {id} --part {part} --out DIR`"
        ))
    }

    /// Returns the waiting parts whose last checkpoint is unconfirmed.
    pub(crate) fn unconfirmed_parts(&self) -> impl Iterator<Item = u32> {
        let parts = self.checkpoints.keys().copied();
        parts.filter(|part| self.is_unconfirmed(*part) && self.waiting.contains(part))
    }

    fn is_unconfirmed(&self, part: u32) -> bool {
        self.checkpoint(part).is_some_and(|last| !last.is_confirmed)
    }

    /// Says why a part with an unconfirmed checkpoint does not continue, and what its user can do.
    pub(crate) fn unconfirmed_failure(&self, part: u32) -> Failure {
        let id = self.id.short();
        let progress = |checkpoint: Checkpoint| SpanMs(checkpoint.progress_ms);
        let mut choices = Vec::new();
        for (name, checkpoint) in [
            ("last", self.checkpoint(part)),
            ("previous", self.previous_checkpoint(part)),
            ("confirmed", self.confirmed_checkpoint(part)),
        ] {
            choices.extend(checkpoint.map(|it| format!("{name} (after {})", progress(it))));
        }

        Failure::incomplete(format!(
            "the part's last checkpoint is unconfirmed, so it may mix the files of two saves. See \
             them with `mesh30k task files {id} --part {part} --from-checkpoint`. If they are whole, \
             run `mesh30k task retry {id} --failed --from-checkpoint last`. The choices are {}, \
             and none (from the beginning). To confirm its saves, let the program remove the file \
             {MARKER} in the directory of --checkpoint before each save, and create it afterwards",
            choices.join(", ")
        ))
    }

    /// Returns the events that apply a user's `choice` to the parts that a retry runs again. With
    /// `failed`, those include the parts with a non-zero exit code.
    ///
    /// # Errors
    /// Fails if a part lacks that checkpoint, or needs a choice and there is none.
    pub fn choose_checkpoints(
        &self,
        choice: Option<CheckpointChoice>,
        failed: bool,
    ) -> Result<Vec<Event>, Failure> {
        let mut events = Vec::new();
        for (&part, kept) in &self.checkpoints {
            let state = self.parts.get(part as usize);
            if !failed && state.is_some_and(|it| it.result().is_some() && !it.is_stopped()) {
                continue;
            }

            // A host that was silent at the end may have finished the part.
            let is_detached = self.detached.iter().any(|(of, _)| *of == part);
            let checkpoint = match choice {
                None if self.is_unconfirmed(part) && !is_detached => {
                    return Err(self.unconfirmed_failure(part));
                }
                None => continue,
                Some(CheckpointChoice::Last) => kept.latest,
                Some(CheckpointChoice::Previous) => kept.previous,
                Some(CheckpointChoice::Confirmed) => kept.confirmed,
                Some(CheckpointChoice::None) => None,
            };
            if checkpoint.is_none() && choice != Some(CheckpointChoice::None) {
                return Err(Failure::invalid(format!(
                    "part {part} has no such checkpoint; choose last or none"
                )));
            }
            events.push(Event::CheckpointChosen { part, checkpoint });
        }
        Ok(events)
    }

    pub(super) fn on_checkpointed(&mut self, part: u32, checkpoint: Checkpoint) {
        if !self.is_newer_checkpoint(part, &checkpoint) {
            return;
        }
        let checkpoints = self.checkpoints.entry(part).or_default();
        checkpoints.previous = checkpoints.latest.replace(checkpoint);
        if checkpoint.is_confirmed {
            checkpoints.confirmed = Some(checkpoint);
        }
    }

    /// The user vouches for the chosen checkpoint, so it counts as confirmed.
    pub(super) fn on_checkpoint_chosen(&mut self, part: u32, chosen: Option<Checkpoint>) {
        let Some(kept) = self.checkpoints.remove(&part) else {
            return;
        };
        let Some(chosen) = chosen else { return };

        let confirmed = Some(Checkpoint {
            is_confirmed: true,
            ..chosen
        });
        // If the choice turns out to be torn, the user can still go back.
        let mut earlier = [kept.previous, kept.confirmed].into_iter().flatten();
        let previous = earlier.find(|it| it.progress_ms < chosen.progress_ms);
        let checkpoints = PartCheckpoints {
            latest: confirmed,
            previous,
            confirmed,
        };
        self.checkpoints.insert(part, checkpoints);
    }

    /// Notes a new run of `part`. Despite an unconfirmed checkpoint, one starts beside a run whose
    /// host is silent, because failing the part would end a run that may be healthy.
    pub(super) fn on_continued(&mut self, part: u32) {
        if self.is_unconfirmed(part) && self.waiting.contains(&part) {
            let id = self.id.short();
            self.on_warned(format!(
                "part {part} started again without its last checkpoint, which is unconfirmed; to \
                 continue from that, cancel the task, and run \
                 `mesh30k task retry {id} --from-checkpoint last`"
            ));
        }
    }

    pub(super) fn on_checkpoint_lost(&mut self, at: TimeMs, part: u32) {
        self.checkpoints.remove(&part);
        self.note(
            at,
            Some(part),
            Stage::Retried,
            "the part starts from the beginning".to_owned(),
        );
        self.on_warned(
            "a checkpoint was damaged or had expired, so its part started from the beginning"
                .to_owned(),
        );
    }

    pub(super) fn on_warned(&mut self, warning: String) {
        if self.takes_warning(&warning) {
            self.warnings.push(warning);
        }
    }
}
