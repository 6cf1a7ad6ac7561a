//! `/v1/schedules`: payments to come.

use mesh30k_ledger::features::payments::ScheduleRecord;
use mesh30k_ledger::types::{Hash, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/schedules?account=&from=`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SchedulesPage {
    /// Schedules in order of name; of one account, those it pays and those that pay it.
    pub rows: Vec<ScheduleRow>,
    /// Where the next page begins; none after the last.
    pub next: Option<Hash>,
    /// Block time this was read at.
    pub time: TimeMs,
}

/// Payments to come.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleRow {
    pub schedule: Hash,
    /// Who pays whom, what and when.
    pub record: ScheduleRecord,
}
