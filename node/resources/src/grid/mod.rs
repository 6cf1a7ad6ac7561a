//! Live data from outside the mesh: the carbon intensity of power grids, and disaster alerts.
//!
//! [`start`] spawns one polling task per feed: one for each configured zone, in the Electricity
//! Maps format, and one for the disaster alerts of GDACS. The rest of the node reads the results
//! through a [`GridHandle`]. An oracle reports the intensities to the ledger, and turns
//! [`DisasterAlert`]s into emergency signals with [`signals`].
//!
//! - Every document is untrusted. One that is malformed, oversized, stale or implausible fails with
//!   a [`FeedError`].
//! - A failing feed is polled with exponential backoff. Its last valid data is used until it is
//!   stale. After that, the handle returns nothing, and the ledger's value applies.
//! - The API key goes only to the intensity source, over HTTPS or to loopback. Redirects are not
//!   followed.

mod alerts;
mod error;
mod feed;
mod format;
mod handle;
mod instant;
mod source;

pub use alerts::{DisasterAlert, signals};
pub use error::FeedError;
pub use handle::{GridHandle, start};
pub use instant::parse_instant;

#[cfg(test)]
mod tests;
