//! Latency prediction: estimates how long an agent takes from dispatch until it is ARMED.
//!
//! An agent must receive an event early enough to be ready by the target time T with a chosen
//! probability p. This interval is the lead time. It covers the agent's latency D, which is the
//! one-way network delay plus the processing time.
//!
//! A [`DelayModel`] keeps one agent's recent samples and derives a median m and a spread s, the
//! 90th percentile minus the median ([`DelaySummary`]). A window of 64 samples is too small to
//! estimate a 99th percentile, so all agents of a class pool their normalised samples z = (D - m) /
//! s in a [`ClassTail`]. The lead time is
//!
//! ```text
//! L = m + max(z_class(p) + c, 1/2) * s
//! ```
//!
//! where z_class(p) is the p-quantile of the pooled samples. The per-agent correction c rises when
//! the agent is late and falls slowly otherwise, so that the on-time rate converges to p (adaptive
//! conformal prediction).
//!
//! [`ClassPrior`] supplies defaults until there are enough samples, and caps the lead time.
//! [`LeadTimeLimiter`] limits sudden increases. [`ErrorHistogram`] records how far from T the
//! agents actually released their results.
//!
//! For the rationale, see the section on lead times in `docs/concepts/arrival-synchronisation.md`.

mod errors;
mod growth;
mod model;
mod normal;
mod path;
mod prior;
mod ring;
mod tail;

pub use errors::{ERROR_EDGES_US, ErrorHistogram};
pub use growth::LeadTimeLimiter;
pub use model::{DelayModel, DelaySummary, MAX_DOWN_STREAK, MIN_SAMPLES, kappa};
pub use normal::within_probability;
pub use prior::{ClassPrior, MAX_LEAD_US};
pub(crate) use ring::quantile;
pub use ring::{QuantileRing, RING_LEN};
pub use tail::{ClassTail, TAIL_BUCKETS, TailReading};
