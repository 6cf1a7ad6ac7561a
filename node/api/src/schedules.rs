//! `/v1/schedules`: scheduled payments.

use mesh30k_ledger::features::payments::ScheduleRecord;
use mesh30k_ledger::types::{Hash, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/schedules?account=&from=`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SchedulesPage {
    /// Schedules, sorted by id. If `account` is given, only schedules that pay to or from that account.
    pub rows: Vec<ScheduleRow>,
    /// Cursor for the next page. Absent on the last page.
    pub next: Option<Hash>,
    /// Block time at which this data was read.
    pub time: TimeMs,
}

/// A payment schedule.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleRow {
    pub schedule: Hash,
    /// Payer, payee, amount and timing.
    pub record: ScheduleRecord,
}
