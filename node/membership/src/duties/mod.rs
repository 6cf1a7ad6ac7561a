//! Duties that submit routine ledger transactions, paid from the node's own account.
//!
//! There are four duties:
//!
//! - Sector attestation: once per period, a voter attests its sector's registry root and conflict
//!   log head.
//! - Oracle: an oracle reports the carbon intensity of power grids, and signals severe disasters.
//! - Key rotation: the keys of the host and its agents are replaced every 30 days.
//! - Canary report: when a canary's measurement ends, each voter of its sectors reports the metric.
//!
//! Each duty has a sans-IO scheduler that decides what is due. One loop, started by [`start`],
//! polls the schedulers and signs and submits the transactions. [`DutyHandle`] reports the progress
//! of each duty.
//!
//! Validators also report sectors that have lost their quorum, and they and the candidates answer
//! readiness checks. Each of these has its own loop, so that no other duty delays it.
//!
//! Success is always read from the ledger, never from the response to a submission. Attempts use
//! exponential backoff and are capped. A duty that cannot pay its fee waits without using up
//! attempts.

mod absences;
mod attestations;
mod canaries;
mod keys;
mod loss_watch;
mod lost_sectors;
mod oracle;
mod readiness;
mod retry;
mod service;

pub use keys::LIFETIME_MS as KEY_LIFETIME_MS;
pub use service::{DutyHandle, DutyParts, start};
