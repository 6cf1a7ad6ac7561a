//! Clock synchronisation: estimates the offset of a remote clock from mesh time.
//!
//! In this module, the *parent* is the measuring node, usually a cluster lead. The *child* is the
//! agent or node whose clock is measured. Agents release their results at the target time T on
//! their own clocks, so a parent must know each child's offset. The method is similar to NTP:
//!
//! 1. Each [`Exchange`] of four timestamps gives an offset and a round-trip time.
//! 2. A [`ClockLink`] keeps the recent exchanges with one time source. It prefers those with the
//!    shortest round trip (minimum filter), fits the skew by regression ([`fit_skew`]) and detects
//!    clock steps.
//! 3. A [`ClockSet`] combines the links with Marzullo's algorithm ([`vote()`]) and refines the
//!    result with the report of the child's host ([`ClockReport`]). The output is a
//!    [`ClockEstimate`].
//!
//! The offset error of an exchange is at most half its round trip. Path asymmetry cannot be
//! measured and limits the accuracy.
//!
//! [`TimeSources`] takes the median of three validators' clocks as mesh time.
//! [`median_parent_error_us`] and [`check_parent_clock`] estimate the error of a parent's own
//! clock, and [`bracketed`] clamps timestamps that agents report.
//!
//! For the rationale, see the section on clocks in `docs/concepts/arrival-synchronisation.md`.

mod bracket;
mod exchange;
mod host;
mod link;
mod parent_check;
mod set;
mod skew;
mod time_source;
mod vote;

pub use bracket::{MAX_OUTSIDE_US, bracketed, outside_bracket_us};
pub use exchange::{Exchange, MAX_ROUND_TRIP_US, RejectCounts, SampleError};
pub use host::{ClockReport, HostClock, MAX_HOST_BOUND_US, MIN_HOST_BOUND_US, guarded_target};
pub use link::{ClockEstimate, ClockLink, RHO_FITTED_PPM, RHO_UNFITTED_PPM, RING_LEN};
pub use parent_check::{
    ParentClockCheck, ParentClockSample, check_parent_clock, median_parent_error_us,
};
pub use set::{ClockSet, MAX_TIME_SOURCES};
pub use skew::{SkewFit, SkewPoint, fit_skew};
pub use time_source::{HubCorrection, MedianClock, TimeSources};
pub use vote::{CombinedOffset, OffsetVote, vote};
