//! The web publisher of a public network: its network file and its status page.
//!
//! A new node joins with a URL, so somebody must serve the signed network file and renew it before
//! it expires. On a test network every validator does, so that nodes can join while the founder's
//! server is down.
//!
//! # Main types
//! - [`service::start`] starts the publisher beside a node.
//! - [`page::files`] renders the status page.
//! - [`mirrors`] finds the other servers of the file, and [`host::Host`] is a server's public
//!   address.
//! - [`seat_token::SeatToken`] is the founder's invitation to become a validator.
//!
//! # Data flow
//! The publisher is a client of its node's HTTP API. It reads the ledger, renders the page and
//! renews the file, and puts both into memory, from where the public port serves them. The
//! port also serves the node's [`Gateway`], whose handlers run on the port's own threads.
//!
//! # Invariants
//! - A request on the public port reaches only the routes of the gateway, whatever token it has.
//! - A private mesh has no public port.
//! - A mirror's edition is adopted only if the ledger's current operators have signed it, and it
//!   succeeds this node's edition.
//! - A validator token is redeemed before the vote for its holder, so a restart cannot vote again.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod host;
pub mod mirrors;
pub mod page;
pub mod proof;
pub mod seat_token;
pub mod service;

pub use mesh30k_server::Gateway;
