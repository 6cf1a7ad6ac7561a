//! Cache of the latest reading, and selection of the carbon intensity for a receipt.

use mesh30k_api::carbon::LocalIntensity;
use mesh30k_ledger::operation::min_accepted_intensity;
use mesh30k_ledger::types::TimeMs;

use super::error::GridError;
use super::format::Reading;

/// The origin of a selected carbon intensity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Basis {
    /// The local source.
    Own,
    /// The local source's value was below the ledger's minimum, so the minimum is used.
    OwnRaised,
    /// The ledger's value, because the local source failed.
    Fallback(GridError),
}

/// The carbon intensity selected for a receipt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelectedIntensity {
    /// Milligrams of CO2e per kilowatt-hour.
    pub mg_per_kwh: u64,
    pub basis: Basis,
}

/// The latest reading and error of a carbon intensity source.
#[derive(Debug)]
pub struct IntensityCache {
    source: String,
    zone: String,
    fresh_ms: u64,
    last: Option<Reading>,
    problem: Option<GridError>,
    failures: u64,
}

impl IntensityCache {
    /// Creates an empty cache. Readings stay fresh for `fresh_ms`.
    #[must_use]
    pub const fn new(source: String, zone: String, fresh_ms: u64) -> Self {
        Self { source, zone, fresh_ms, last: None, problem: None, failures: 0 }
    }

    /// Returns the configured grid zone.
    #[must_use]
    pub fn zone(&self) -> &str {
        &self.zone
    }

    /// Records the result of a poll. Returns true if the source has just started failing or has just recovered.
    pub fn take(&mut self, read: Result<Reading, GridError>) -> bool {
        let failed_before = self.problem.is_some();
        match read {
            Ok(reading) => {
                // Never replace a reading with an older one.
                self.last = Some(self.last.filter(|known| known.at > reading.at).unwrap_or(reading));
                self.problem = None;
                failed_before
            }
            Err(error) => {
                self.failures = self.failures.saturating_add(1);
                self.problem = Some(error);
                !failed_before
            }
        }
    }

    /// Returns the latest reading if it is still fresh at `now`, even if later polls have failed.
    ///
    /// # Errors
    /// Returns the reason why there is no fresh reading.
    pub fn reading(&self, now: TimeMs) -> Result<Reading, GridError> {
        let Some(last) = self.last else { return Err(self.problem.clone().unwrap_or(GridError::NotYet)) };
        let age_ms = now.since_ms(last.at);
        if age_ms <= self.fresh_ms {
            return Ok(last);
        }
        let stale = GridError::Stale { age_s: age_ms / 1_000, max_s: self.fresh_ms / 1_000 };
        Err(self.problem.clone().unwrap_or(stale))
    }

    /// Selects the intensity for a receipt, given the ledger's current value `in_force_mg_per_kwh`.
    #[must_use]
    pub fn choose(&self, now: TimeMs, in_force_mg_per_kwh: u64) -> SelectedIntensity {
        let least = min_accepted_intensity(in_force_mg_per_kwh);
        match self.reading(now) {
            Ok(reading) if reading.mg_per_kwh < least => {
                SelectedIntensity { mg_per_kwh: least, basis: Basis::OwnRaised }
            }
            Ok(reading) => SelectedIntensity { mg_per_kwh: reading.mg_per_kwh, basis: Basis::Own },
            Err(error) => SelectedIntensity { mg_per_kwh: in_force_mg_per_kwh, basis: Basis::Fallback(error) },
        }
    }

    /// Returns the source's status, as reported by the HTTP API.
    #[must_use]
    pub fn shown(&self, now: TimeMs) -> LocalIntensity {
        let reading = self.reading(now);
        LocalIntensity {
            source: self.source.clone(),
            zone: self.zone.clone(),
            mg_per_kwh: reading.as_ref().ok().map(|reading| reading.mg_per_kwh),
            measured_at: self.last.map(|reading| reading.at),
            is_estimated: self.last.is_some_and(|reading| reading.is_estimated),
            fallback: reading.err().map(|error| error.to_string()),
            failures: self.failures,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: TimeMs = TimeMs(1_795_896_000_000);

    fn reading(mg_per_kwh: u64, after_ms: u64) -> Reading {
        Reading { mg_per_kwh, at: START.plus_ms(after_ms), is_estimated: false }
    }

    fn cache() -> IntensityCache {
        IntensityCache::new("file".to_owned(), "DE".to_owned(), 7_200_000)
    }

    #[test]
    fn failing_source_is_used_until_reading_is_stale() {
        let mut cache = cache();
        assert_eq!(cache.choose(START, 400_000).basis, Basis::Fallback(GridError::NotYet));
        assert!(!cache.take(Ok(reading(300_000, 0))), "success at first is no news");
        assert!(cache.take(Err(GridError::NoValue)), "the first failure is");
        assert!(!cache.take(Err(GridError::NoValue)));
        let own = SelectedIntensity { mg_per_kwh: 300_000, basis: Basis::Own };
        assert_eq!(cache.choose(START.plus_ms(7_200_000), 400_000), own);
        let late = START.plus_ms(7_200_001);
        let fallback = SelectedIntensity { mg_per_kwh: 400_000, basis: Basis::Fallback(GridError::NoValue) };
        assert_eq!(cache.choose(late, 400_000), fallback);
        let shown = cache.shown(late);
        assert_eq!((shown.mg_per_kwh, shown.failures, shown.fallback.is_some()), (None, 2, true));
        assert!(cache.take(Ok(reading(310_000, 7_200_000))), "that it works again is news");
        assert_eq!(cache.choose(late, 400_000).basis, Basis::Own);
    }

    #[test]
    fn repeated_old_reading_becomes_stale() {
        let mut cache = cache();
        cache.take(Ok(reading(300_000, 0)));
        let stale = GridError::Stale { age_s: 7_201, max_s: 7_200 };
        assert_eq!(cache.choose(START.plus_ms(7_201_000), 1).basis, Basis::Fallback(stale));
        cache.take(Ok(reading(200_000, 10)));
        cache.take(Ok(reading(300_000, 0)));
        assert_eq!(
            cache.reading(START).map(|reading| reading.mg_per_kwh),
            Ok(200_000),
            "an older one replaces nothing"
        );
    }

    #[test]
    fn intensity_is_raised_to_ledger_minimum() {
        let mut cache = cache();
        cache.take(Ok(reading(22_180, 0)));
        assert_eq!(cache.choose(START, 410_390), SelectedIntensity { mg_per_kwh: 102_598, basis: Basis::OwnRaised });
        assert_eq!(cache.choose(START, 88_720), SelectedIntensity { mg_per_kwh: 22_180, basis: Basis::Own });
    }
}
