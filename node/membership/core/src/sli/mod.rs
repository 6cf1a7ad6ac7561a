//! Service-level indicators (SLIs) and their objectives (SLOs).
//!
//! Each coordinator measures its own sector, so that operators can see whether the mesh meets its
//! objectives. [`Sli`] lists the SLIs, and each has a [`Target`].
//!
//! There are two sources of data. A [`DispatchedEvent`] turns an event's summary into [`Counts`] of
//! quorum, arrival, prediction, conflicts and cascade latency. An [`UptimeMeter`] turns periodic
//! samples of the registry into availability and host recovery times. A [`WorkMeter`] counts jobs
//! and model calls from the same samples. Those have no objective.
//!
//! A [`SliHistory`] accumulates the counts for the last 24 hours and the last 30 days. A query
//! returns an [`SliExcerpt`], which can be merged with those of other nodes.
//!
//! Only counts and mergeable sketches are stored, never computed ratios. Data from different
//! periods, sectors and successive coordinators therefore adds up exactly.

mod counts;
mod event;
mod history;
mod indicator;
#[cfg(test)]
mod tests;
mod uptime;
mod work;

pub use counts::{Counts, Share};
pub use event::{DispatchedEvent, EventOutcome, LastEvent, SCHEDULED_ABOVE_US};
pub use history::{Granularity, SliExcerpt, SliHistory, Window};
pub use indicator::{Sli, Target};
pub use uptime::{AvailabilitySample, UptimeMeter};
pub use work::WorkMeter;
