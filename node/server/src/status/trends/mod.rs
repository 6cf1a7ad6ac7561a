//! Trends: the history of key metrics, for the dashboard.
//!
//! `ring` is one bounded series, and [`TrendStore`] holds one for each metric and range. The
//! `sampler` module fills the store and serves it.

mod ring;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use mesh30k_api::trends::{TrendRange, TrendSeries, Trends};
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::private_file;
use parking_lot::Mutex;

use self::ring::{Ring, Steps};

/// The name, label and unit of each metric.
const SERIES: [(&str, &str, &str); 9] = [
    ("nodes_online", "Nodes online", ""),
    ("agents_active", "Active agents", ""),
    ("parts_run", "Parts run on this node", "per minute"),
    ("tasks_submitted", "Tasks submitted", "per minute"),
    ("tasks_failed", "Tasks failed", "per minute"),
    ("transactions", "Transactions", "per minute"),
    ("on_time", "Agents on time in events", "%"),
    (
        "carbon",
        "Emissions of parts run on this node",
        "mg CO2e per minute",
    ),
    ("cpu_load", "CPU use of other programs", "%"),
];

/// One value for each entry of [`SERIES`], in the same order. `None` means that there was nothing
/// to measure.
pub(crate) type Sample = [Option<f64>; SERIES.len()];

type Rings = BTreeMap<TrendRange, BTreeMap<String, Ring>>;

/// The history of all metrics. Clones share the same state.
#[derive(Clone)]
pub struct TrendStore {
    path: PathBuf,
    rings: Arc<Mutex<Rings>>,
}

impl TrendStore {
    /// Loads the history from `path`. If the file is damaged, the history starts again.
    pub fn open(path: PathBuf) -> Self {
        let rings = private_file::load_or_move_aside::<Rings>(&path)
            .inspect_err(|error| tracing::warn!(%error, "trends were reset"));
        Self {
            path,
            rings: Arc::new(Mutex::new(rings.unwrap_or_default())),
        }
    }

    pub(crate) fn record(&self, now: TimeMs, sample: Sample) {
        let mut rings = self.rings.lock();
        for range in [TrendRange::Hour, TrendRange::Day, TrendRange::Week] {
            for ((name, ..), value) in SERIES.into_iter().zip(sample) {
                // JSON cannot store a value that is not finite.
                if let Some(value) = value.filter(|value| value.is_finite()) {
                    let ring = rings
                        .entry(range)
                        .or_default()
                        .entry(name.to_owned())
                        .or_default();
                    ring.record(Steps::of(range), now, value);
                }
            }
        }
    }

    pub(crate) fn read(&self, range: TrendRange, now: TimeMs) -> Trends {
        let rings = self.rings.lock();
        let steps = Steps::of(range);
        let empty = Ring::default();
        let series = SERIES.map(|(name, label, unit)| TrendSeries {
            name: name.to_owned(),
            label: label.to_owned(),
            unit: unit.to_owned(),
            values: rings
                .get(&range)
                .and_then(|rings| rings.get(name))
                .unwrap_or(&empty)
                .means(steps, now),
        });
        Trends {
            start: steps.start(now),
            step_ms: steps.step_ms,
            series: series.into(),
        }
    }

    /// Replaces the file atomically. This blocks. A failure is only logged, because the next save
    /// repeats the attempt.
    pub(super) fn save(&self) {
        let json = serde_json::to_vec(&*self.rings.lock()).unwrap_or_default();
        if let Err(error) = private_file::replace(&self.path, &json) {
            tracing::warn!(%error, "cannot save the trends");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_survives_restart_and_damage_resets_it() {
        let folder = tempfile::tempdir().unwrap();
        let now = TimeMs(1 << 40);
        let path = folder.path().join("trends.json");
        let store = TrendStore::open(path.clone());
        for value in [1.0, 2.0, f64::NAN] {
            store.record(now, [Some(value); SERIES.len()]);
        }
        store.save();
        let newest = || {
            TrendStore::open(path.clone())
                .read(TrendRange::Week, now)
                .series[0]
                .values[83]
        };
        assert_eq!(newest(), Some(1.5));
        std::fs::write(&path, "{").unwrap();
        assert_eq!(newest(), None);
    }
}
