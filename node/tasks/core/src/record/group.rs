//! What the record of a group adds: its minimum, its start time and the starts that hosts have
//! reported.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_types::failure::Failure;
use mesh30k_types::time::MeshTimeUs;

use super::TaskRecord;
use crate::spec::TaskSpec;
use crate::spec::group::{GroupStatus, PartStart};
use crate::status::Stage;

#[derive(Clone, Debug)]
pub(super) struct Group {
    all: bool,
    together: bool,
    minimum: u32,
    start_at: Option<MeshTimeUs>,
    starts: BTreeMap<u32, PartStart>,
    /// The parts that have delivered a result since the last retry, even if it was lost later.
    pub(super) delivered: BTreeSet<u32>,
    /// With `compare`: the digest of each output, by the hash of its archive.
    pub(super) digests: Option<BTreeMap<Hash, Hash>>,
}

impl Group {
    pub(super) fn of(spec: &TaskSpec) -> Option<Box<Self>> {
        spec.options.is_group().then(|| {
            Box::new(Self {
                all: spec.options.all,
                together: spec.options.together,
                minimum: spec.minimum(),
                start_at: None,
                starts: BTreeMap::new(),
                delivered: BTreeSet::new(),
                digests: spec.options.compare.then(BTreeMap::new),
            })
        })
    }
}

impl TaskRecord {
    /// Returns the start time of a gang, once it is decided. It never changes.
    pub fn start_at(&self) -> Option<MeshTimeUs> {
        self.group.as_ref()?.start_at
    }

    /// Returns whether the task is a gang without a start time, so that none of its runs can have
    /// started.
    pub fn is_gathering(&self) -> bool {
        self.group
            .as_ref()
            .is_some_and(|group| group.together && group.start_at.is_none())
    }

    /// Returns the start that a part's host has reported.
    pub fn start_of(&self, part: u32) -> Option<PartStart> {
        self.group.as_ref()?.starts.get(&part).copied()
    }

    /// Returns whether the task is a group, and enough of its parts have succeeded.
    pub fn has_met_minimum(&self) -> bool {
        self.group_status().is_some_and(|group| group.is_met())
    }

    /// Returns the state to show to a user, which is `Failed` if a required part has a non-zero exit
    /// code.
    pub fn outcome(&self) -> crate::status::TaskState {
        self.state.outcome(self.group_status(), self.parts_failed())
    }

    /// Describes the first part that has failed, for a task whose parts are ranks.
    pub fn failure_of_rank(&self) -> Option<Failure> {
        let rank = *self.failed.first()?;
        let state = self.parts.get(rank as usize)?;
        match state.result() {
            Some(result) => Some(Failure::exited(format!(
                "rank {rank} {}, so all ranks were stopped",
                result.exit
            ))),
            None => Some(state.failure()?.clone().context(format_args!(
                "all ranks were stopped, because of rank {rank}"
            ))),
        }
    }

    /// Returns why a waiting part of a group must not get a new run.
    pub(crate) fn obstacle_to_new_run(&self, part: u32) -> Option<Failure> {
        let group = self.group.as_ref()?;
        if group.start_at.is_some() || group.delivered.contains(&part) {
            return Some(Failure::incomplete(
                "its run or its result was lost, and it must not run twice",
            ));
        }
        // After a restart, a run that is not in the journal would be ordered again.
        (!self.can_store_placement(part))
            .then(|| Failure::busy("not started, because its host stayed busy"))
    }

    pub(super) fn group_status(&self) -> Option<GroupStatus> {
        let group = self.group.as_ref()?;
        let errors_us = || group.starts.values().map(|start| start.error_us);
        let bounds_us: Option<Vec<u32>> = group
            .starts
            .values()
            .map(|start| start.clock_bound_us)
            .collect();

        Some(GroupStatus {
            all: group.all,
            minimum: group.minimum,
            succeeded: self
                .results()
                .map(|(_, result)| u32::from(result.exit.code() == 0))
                .sum(),
            start_at_us: group.start_at,
            started: u32::try_from(group.starts.len()).unwrap_or(u32::MAX),
            spread_us: errors_us()
                .min()
                .zip(errors_us().max())
                .map(|(first, last)| last.abs_diff(first)),
            clock_bound_us: bounds_us.into_iter().flatten().max(),
            comparison: self.comparison(group.minimum),
        })
    }

    pub(super) fn on_scheduled(&mut self, at: TimeMs, start_at: MeshTimeUs) {
        let Some(group) = &mut self.group else { return };
        group.start_at.get_or_insert(start_at);
        let detail = format!(
            "{} of {} parts are ready, and get one start time",
            self.waiting.len(),
            self.parts.len()
        );
        self.note(at, None, Stage::Scheduled, detail);
    }

    pub(super) fn on_part_started(&mut self, part: u32, start: PartStart) {
        if let Some(group) = &mut self.group {
            group.starts.entry(part).or_insert(start);
        }
    }
}
