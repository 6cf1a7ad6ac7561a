//! A node's local HTTP API: what travels over it, as JSON, and a client.
//!
//! A module is named as the path it belongs to: what `GET /v1/status` answers is in [`status`], what `GET /v1/mesh/tree` answers in
//! [`mesh`]. Paths without a module answer with the ledger's own types. Whoever wants something done rather than a path asked finds
//! it in [`client`]: sign and submit transactions, start events, have tasks done.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod accounts;
pub mod agents;
pub mod auctions;
pub mod blocks;
pub mod carbon;
pub mod claims;
pub mod client;
mod clock;
pub mod conflicts;
pub mod contributions;
pub mod councils;
pub mod earnings;
pub mod escrows;
pub mod events;
pub mod freezes;
pub mod harness;
pub mod heal;
pub mod health;
pub mod journal;
pub mod listings;
pub mod live;
pub mod mesh;
pub mod modules;
pub mod nodes;
pub mod offices;
pub mod orders;
pub mod parameters;
pub mod problem;
pub mod proposals;
pub mod purchases;
pub mod quotas;
pub mod report;
pub mod reserve;
pub mod schedules;
pub mod stakes;
pub mod status;
pub mod tasks;
pub mod tokens;
pub mod transactions;
pub mod troubles;
pub mod validators;
pub mod why;
pub mod work;
