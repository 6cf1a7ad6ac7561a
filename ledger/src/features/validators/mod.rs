//! The validator set, its pending changes and its history by epoch.

mod epoch_record;
pub(crate) mod epochs;
pub(crate) mod leave;
mod pending;
pub(crate) mod readiness;
pub(crate) mod seats;
mod standby;

pub use epoch_record::EpochRecord;
pub use epochs::MAX_EPOCHS;
pub use pending::{
    APPROVAL_MS, BYZANTINE_SEATS, Candidate, MAX_SEATS, PendingSeats, ReadinessCheck,
};
pub use readiness::READINESS_CHECK_MS;
pub use seats::{ends_epoch, next_validators};
pub use standby::{DEAD_AFTER_MS, STANDBY_CHECK_MS, Standbys};
