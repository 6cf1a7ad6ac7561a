//! The checkpoints of a task's parts. A part keeps the one with the most progress, until it has
//! succeeded.

use mesh30k_ledger::types::{TimeMs, plain_line};
use mesh30k_types::checkpoint::Checkpoint;

use super::{Event, TaskRecord};
use crate::status::Stage;

/// Maximum number of distinct warnings that a task keeps.
const WARNINGS_MAX: usize = 8;
/// Maximum length of a warning that may contain a host's words.
const WARNING_CHARS_MAX: usize = 400;

impl TaskRecord {
    /// Returns the checkpoint from which a part's next run continues.
    pub fn checkpoint(&self, part: u32) -> Option<Checkpoint> {
        self.checkpoints.get(&part).copied()
    }

    /// Returns the parts that have a checkpoint, each with that.
    pub fn checkpoints(&self) -> impl Iterator<Item = (u32, Checkpoint)> {
        self.checkpoints
            .iter()
            .map(|(part, checkpoint)| (*part, *checkpoint))
    }

    /// Returns whether a checkpoint would replace the part's. A host that was away may return with
    /// an older one.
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
        self.warnings.len() < WARNINGS_MAX && !self.warnings.iter().any(|known| known == warning)
    }

    /// Says where the files are of a part that was between two runs when the task ended.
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

    pub(super) fn on_checkpointed(&mut self, part: u32, checkpoint: Checkpoint) {
        if self.is_newer_checkpoint(part, &checkpoint) {
            self.checkpoints.insert(part, checkpoint);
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
