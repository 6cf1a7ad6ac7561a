//! Carbon accounting: grid intensities, savings, credits, the retirement obligation and usage reports.

pub(crate) mod credits;
mod lists;
mod records;
pub(crate) mod report_intensity;
pub(crate) mod retirement;
mod retirement_record;

pub use lists::{credit_accounts, emergencies, reported_regions};
pub use records::{CreditRecord, CreditTotals, IntensityRecord, OracleReport, SavingRecord};
pub use retirement::missing_ug;
pub use retirement_record::RetirementRecord;
