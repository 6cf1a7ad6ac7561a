//! The validator set and its history by epoch.

mod epoch_record;
pub(crate) mod epochs;
pub(crate) mod seats;

pub use epoch_record::EpochRecord;
pub use epochs::MAX_EPOCHS;
pub use seats::{BYZANTINE_SEATS, MAX_SEATS, MIN_SEATS, ends_epoch, next_validators};
