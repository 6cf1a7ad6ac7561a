//! The key figures that this node counted as a coordinator, and their file.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use mesh30k_api::report::KeyFigures;
use mesh30k_core::figures::{Excerpt, FigureBook, Window};
use mesh30k_core::time::TimeUs;
use mesh30k_ledger::types::SectorId;

use crate::attached::store;

/// A book for each sector that this node votes in and has coordinated.
#[derive(Default)]
pub struct FigureBooks {
    /// Locked while it is written, which counting never waits for. None keeps the books in memory.
    file: Mutex<Option<PathBuf>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    books: BTreeMap<SectorId, FigureBook>,
    is_changed: bool,
    shown: KeyFigures,
    /// Somebody has looked at them since they were gathered.
    is_watched: bool,
}

impl FigureBooks {
    /// Goes on with what `file` holds. Figures are not worth a node that refuses to start: a damaged file is begun anew.
    #[must_use]
    pub fn open(file: PathBuf) -> Self {
        let books = store::load(&file).unwrap_or_else(|_| {
            tracing::warn!(file = %file.display(), "the key figures can't be read; they are counted anew");
            BTreeMap::new()
        });
        Self { file: Mutex::new(Some(file)), state: Mutex::new(State { books, ..State::default() }) }
    }

    pub(crate) fn write(&self, sector: SectorId, count: impl FnOnce(&mut FigureBook)) {
        let mut state = self.lock();
        count(state.books.entry(sector).or_default());
        state.is_changed = true;
    }

    pub(crate) fn excerpt(&self, sector: SectorId, now: TimeUs, window: Window) -> Excerpt {
        self.lock().books.get(&sector).map(|book| book.excerpt(now, window)).unwrap_or_default()
    }

    pub(super) fn retain(&self, keep: impl Fn(SectorId) -> bool) {
        self.lock().books.retain(|sector, _| keep(*sector));
    }

    /// The figures of this node's own sectors, as they were last gathered.
    pub(crate) fn shown(&self) -> KeyFigures {
        let mut state = self.lock();
        state.is_watched = true;
        state.shown.clone()
    }

    pub(super) fn show(&self, figures: KeyFigures) {
        let mut state = self.lock();
        (state.shown, state.is_watched) = (figures, false);
    }

    pub(super) fn is_watched(&self) -> bool {
        self.lock().is_watched
    }

    pub(super) fn is_changed(&self) -> bool {
        self.lock().is_changed
    }

    /// Waits for the disk.
    pub(super) fn save(&self) {
        let file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(file) = file.as_ref() else { return };
        self.lock().is_changed = false;
        let books = self.lock().books.clone();
        if let Err(error) = store::save(file, &books) {
            self.lock().is_changed = true;
            tracing::warn!(%error, "the key figures stay in memory until they can be saved");
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_saved_is_read_again_and_a_damaged_file_stops_nothing() {
        let home = tempfile::tempdir().unwrap();
        let (file, sector, now) = (home.path().join("figures.json"), SectorId(3), TimeUs(1 << 50));
        let read = || FigureBooks::open(file.clone()).excerpt(sector, now, Window::Total);
        let books = FigureBooks::open(file.clone());
        books.write(sector, |book| book.on_takeover(now, now.minus_us(1_000_000), 2));
        books.save();
        assert_eq!((read().total.availability.whole, read().total.sector_recovery_ms.count()), (2_000, 1));
        std::fs::write(&file, "{\"3\":").unwrap();
        assert_eq!(read(), Excerpt::default());
    }
}
