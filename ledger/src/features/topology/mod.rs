//! Mesh topology: registration, placement and liveness of nodes and agents in sectors and clusters.

pub(crate) mod addresses;
pub(crate) mod anchor;
mod attestation_record;
mod changes;
mod demotion;
pub(crate) mod index;
pub(crate) mod leave;
pub(crate) mod lost_sector;
mod lost_sector_record;
mod placement;
pub(crate) mod profile;
mod records;
pub(crate) mod register_host;
mod registration;
mod retired_host_keys;
mod service;
pub(crate) mod sponsorship;
pub(crate) mod update_agents;
pub(crate) mod volunteers;
mod voters;

pub use attestation_record::{SectorAttestationRecord, SectorDigests};
pub use changes::TopologyChanges;
pub use demotion::DEMOTION_DAYS;
pub use lost_sector_record::{LOSS_REPORT_LIFETIME_MS, LostSectorRecord};
pub use records::{AgentRange, AgentRecord, ClusterRecord, NodeRecord, SectorRecord};
pub use registration::{
    AgentRegistration, MAX_ADDRESS_BYTES, MAX_ADDRESSES, MAX_TRANSPORT_KEY_BYTES, NodeRegistration,
    SignedRegistration,
};
pub use retired_host_keys::{MAX_RETIRED_HOST_KEYS, RetiredHostKeys};
pub use service::{PROVEN_DAYS, REPUTATION_DAYS, Service};
pub use sponsorship::Sponsorship;
pub use voters::{MAX_HUB_SEATS, SECTOR_VOTERS};
pub(crate) use voters::{fill_free_seats, follow_validators};
