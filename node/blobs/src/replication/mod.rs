//! Pins and replicas.
//!
//! A *pin* keeps one of this node's blobs from being evicted, and says who may read it and how many
//! *replicas* other nodes should store. The owner's node is responsible for its replicas: it checks
//! them periodically, replaces lost ones, and restores its own copy from them.
//!
//! Replication is best effort. Hosts opt in, are not paid, and can read what they store.

mod announcements;
mod hosted;
mod pins;
mod provider_table;
mod providers;
mod repair;
mod replica_set;

pub(crate) use self::hosted::HostedReplicas;
pub(crate) use self::pins::{Pin, Pins};
pub use self::pins::{PinSettings, shared_stored_pins, unshare_stored_pin};
pub(crate) use self::providers::{ASKED_MAX, Providers};
pub(crate) use self::repair::Repair;
