//! A simulated clock with an adjustable error.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use mesh30k_ledger::types::TimeMs;

use super::genesis::START_MS;
use super::now_ms;

/// A validator's clock. It reads virtual time plus an offset in ms.
#[derive(Clone, Default)]
pub struct Clock(Arc<AtomicI64>);

impl Clock {
    pub fn set_error_ms(&self, error: i64) {
        self.0.store(error, Ordering::Relaxed);
    }

    pub fn error_ms(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    pub fn now(&self) -> TimeMs {
        TimeMs((START_MS + now_ms()).saturating_add_signed(self.error_ms()))
    }
}
