//! Hubs, and the costs of a node as the network grows.

mod explorer;
mod growth;
mod hub_failover;
mod lost_sector;
mod placement;
mod pruning;
