//! Local source of grid carbon intensity.
//!
//! Every task receipt states the carbon intensity of the electricity used. By default, a node uses the ledger's value
//! for its region. An operator can instead configure a file or an `http://` URL in the Electricity Maps format.
//!
//! [`start`] spawns a task that polls the source with [`fetch`], which parses it with [`read_document`]. The latest
//! [`Reading`] is cached in an [`IntensityCache`], and the rest of the node reads it through a [`GridHandle`].
//!
//! - A malformed or implausible document is rejected with a [`GridError`].
//! - If the source fails, its last reading is used until it is stale. The node then falls back to the ledger's value
//!   and logs a warning.
//! - A receipt never states less than the minimum that the ledger accepts.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod cache;
mod error;
mod format;
mod handle;
mod instant;

pub use cache::{Basis, IntensityCache, SelectedIntensity};
pub use error::GridError;
pub use format::{MAX_DOCUMENT_BYTES, Reading, read_document};
pub use handle::{GridHandle, fetch, start};
pub use instant::parse_instant;
