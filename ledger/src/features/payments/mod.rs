//! Immediate and scheduled payments.

pub(crate) mod schedule;
mod schedule_record;
pub(crate) mod transfer;

pub use schedule_record::ScheduleRecord;
