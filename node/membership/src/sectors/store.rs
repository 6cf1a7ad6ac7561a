//! Persistent storage for the SLIs that this node recorded as a coordinator.

use std::collections::BTreeMap;
use std::path::PathBuf;

use mesh30k_api::report::{SliRow, SliSet};
use mesh30k_ledger::types::SectorId;
use mesh30k_membership_core::sli::{Sli, SliExcerpt, SliHistory, Window};
use mesh30k_membership_core::tuning::DailyCounts;
use mesh30k_runtime::private_file;
use mesh30k_types::time::TimeUs;
use parking_lot::{Mutex, MutexGuard};

/// SLI histories by sector. A sector has a history if this node votes in it and has been its
/// coordinator.
#[derive(Default)]
pub struct SliStore {
    /// The file path, or `None` to keep the history in memory only. The lock is held while saving,
    /// but never while recording.
    file: Mutex<Option<PathBuf>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    histories: BTreeMap<SectorId, SliHistory>,
    is_changed: bool,
    shown: SliSet,
    /// The most recently collected daily counts of this node's own sectors.
    daily: DailyCounts,
    /// Whether a person has seen the cached SLIs since they were last collected.
    is_watched: bool,
}

impl SliStore {
    /// Loads the history from `file`. A corrupt file resets the history instead of preventing
    /// startup.
    pub fn open(file: PathBuf) -> Self {
        let histories = private_file::load_or_move_aside(&file).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read SLI history; starting with an empty one");
            BTreeMap::new()
        });
        Self {
            file: Mutex::new(Some(file)),
            state: Mutex::new(State {
                histories,
                ..State::default()
            }),
        }
    }

    pub(crate) fn write(&self, sector: SectorId, count: impl FnOnce(&mut SliHistory)) {
        let mut state = self.lock();
        count(state.histories.entry(sector).or_default());
        state.is_changed = true;
    }

    pub(crate) fn excerpt(&self, sector: SectorId, now: TimeUs, window: Window) -> SliExcerpt {
        self.lock()
            .histories
            .get(&sector)
            .map(|history| history.excerpt(now, window))
            .unwrap_or_default()
    }

    pub(super) fn retain(&self, keep: impl Fn(SectorId) -> bool) {
        self.lock().histories.retain(|sector, _| keep(*sector));
    }

    /// Returns the most recently collected SLIs for this node's own sectors.
    pub fn shown(&self) -> SliSet {
        self.lock().shown.clone()
    }

    /// Requests the next collection within seconds, because a user is viewing the SLIs.
    pub fn watch(&self) {
        self.lock().is_watched = true;
    }

    /// Returns one row of [`Self::shown`].
    pub fn last_row(&self, sli: Sli) -> Option<SliRow> {
        self.lock()
            .shown
            .rows
            .iter()
            .find(|row| row.sli == sli)
            .cloned()
    }

    pub(super) fn show(&self, slis: SliSet) {
        let mut state = self.lock();
        state.shown = slis;
        state.is_watched = false;
    }

    /// Returns the most recently collected daily counts of this node's own sectors.
    pub fn daily(&self) -> DailyCounts {
        self.lock().daily.clone()
    }

    pub(super) fn set_daily(&self, daily: DailyCounts) {
        self.lock().daily = daily;
    }

    pub(super) fn is_watched(&self) -> bool {
        self.lock().is_watched
    }

    pub(super) fn is_changed(&self) -> bool {
        self.lock().is_changed
    }

    /// Saves the history, blocking until it is on disk.
    pub(super) fn save(&self) {
        let file = self.file.lock();
        let Some(file) = file.as_ref() else { return };
        self.lock().is_changed = false;
        let histories = self.lock().histories.clone();
        if let Err(error) = private_file::save(file, &histories) {
            self.lock().is_changed = true;
            tracing::warn!(%error, "cannot save SLI history; keeping it in memory and retrying later");
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_survives_restart_and_tolerates_corruption() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("figures.json");
        let sector = SectorId(3);
        let now = TimeUs(1 << 50);
        let read = || SliStore::open(file.clone()).excerpt(sector, now, Window::Total);
        let histories = SliStore::open(file.clone());
        histories.write(sector, |history| {
            history.on_takeover(now, now.minus_us(1_000_000), 2)
        });
        histories.save();
        assert_eq!(
            (
                read().total.availability.whole,
                read().total.sector_recovery_ms.count()
            ),
            (2_000, 1)
        );
        std::fs::write(&file, "{\"3\":").unwrap();
        assert_eq!(read(), SliExcerpt::default());
    }
}
