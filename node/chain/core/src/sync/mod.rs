//! How a node catches up with the chain: long polls for blocks, and the discovery, download and
//! installation of snapshots.

pub(crate) mod chunk_plan;
pub(crate) mod hub_poller;
pub(crate) mod offers;
pub(crate) mod snapshot;
pub(crate) mod speed_tests;
