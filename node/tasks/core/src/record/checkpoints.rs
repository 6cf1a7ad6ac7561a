//! The checkpoints of a task's parts. A part continues from the one with the most progress. That
//! checkpoint may be torn (copied in the middle of a save), so the part also keeps the one before
//! it, and the last confirmed one.

use mesh30k_ledger::types::{SpanMs, TimeMs, plain_line};
use mesh30k_types::checkpoint::{Checkpoint, MARKER};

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
    doubt: Option<Doubt>,
}

/// The last time that a part continued from an unconfirmed checkpoint.
#[derive(Clone, Copy, Debug)]
struct Doubt {
    progress_ms: u64,
    /// The checkpoint before the unconfirmed one. Newer checkpoints do not replace it, because the
    /// user may read the warning days later.
    previous: Option<Checkpoint>,
}

impl TaskRecord {
    /// Returns the checkpoint from which a part's next run continues.
    pub fn checkpoint(&self, part: u32) -> Option<Checkpoint> {
        self.checkpoints.get(&part)?.latest
    }

    /// Returns the checkpoint before the last unconfirmed one from which a part has continued, or
    /// else the one before its latest.
    pub fn previous_checkpoint(&self, part: u32) -> Option<Checkpoint> {
        let checkpoints = self.checkpoints.get(&part)?;
        checkpoints
            .doubt
            .and_then(|doubt| doubt.previous)
            .or(checkpoints.previous)
    }

    /// Returns a part's last confirmed checkpoint.
    pub fn confirmed_checkpoint(&self, part: u32) -> Option<Checkpoint> {
        self.checkpoints.get(&part)?.confirmed
    }

    /// Returns the checkpoints that a part keeps. One may occur twice.
    pub fn checkpoints_of(&self, part: u32) -> impl Iterator<Item = Checkpoint> {
        let checkpoints = self.checkpoints.get(&part).copied().unwrap_or_default();
        let before_doubt = checkpoints.doubt.and_then(|doubt| doubt.previous);
        [
            checkpoints.latest,
            checkpoints.previous,
            checkpoints.confirmed,
            before_doubt,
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

    /// Returns a warning that a part has continued from an unconfirmed checkpoint, with what its
    /// user can do.
    pub(super) fn unconfirmed_warning(&self) -> Option<String> {
        let mut doubted = self.checkpoints.iter().filter_map(|(part, checkpoints)| {
            Some((part, checkpoints.confirmed, checkpoints.doubt?))
        });
        let (part, confirmed, doubt) = doubted.next()?;
        let parts = match doubted.count() {
            0 => format!("part {part}"),
            others => format!("part {part}, like {others} more,"),
        };

        let command = format!(
            "mesh30k task files {} --part {part} --out DIR --from-checkpoint",
            self.id.short()
        );
        let has_confirmed = confirmed.is_some_and(|it| it.progress_ms < doubt.progress_ms);
        let earlier = match doubt.previous {
            Some(previous) if has_confirmed && !previous.is_confirmed => format!(
                "`{command}=previous` saves the one before it, and `=confirmed` the last confirmed \
                 one"
            ),
            Some(_) => format!("`{command}=previous` saves the one before it"),
            None => "there is no earlier one".to_owned(),
        };

        Some(format!(
            "{parts} continued from an unconfirmed checkpoint after {}, which may mix the files of \
             two saves; {earlier}. To confirm a save, rename it to the path of --checkpoint, or \
             remove the file {MARKER} in that directory before the save and create it afterwards",
            SpanMs(doubt.progress_ms)
        ))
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

    /// Notes that a new run of `part` continues from its checkpoint, if it has one.
    pub(super) fn on_continued(&mut self, part: u32) {
        if let Some(checkpoints) = self.checkpoints.get_mut(&part)
            && let Some(latest) = checkpoints.latest.filter(|latest| !latest.is_confirmed)
        {
            checkpoints.doubt = Some(Doubt {
                progress_ms: latest.progress_ms,
                previous: checkpoints.previous,
            });
        }
    }

    /// Drops the checkpoints of a part that has succeeded, except those that a warning offers.
    pub(super) fn drop_checkpoints(&mut self, part: u32) {
        if let Some(checkpoints) = self.checkpoints.remove(&part)
            && checkpoints.doubt.is_some()
        {
            let offered = PartCheckpoints {
                latest: None,
                previous: None,
                ..checkpoints
            };
            self.checkpoints.insert(part, offered);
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
