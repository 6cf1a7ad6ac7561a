//! A node's home: its data directory, with the settings, keys, state and tokens in it.
//!
//! These must survive crashes and damaged files, and a node must read them before it can reach any
//! other node.
//!
//! # Main types
//! - [`config`]: the settings, the layout and lock of the data directory, and the signed network
//!   file.
//! - [`keys`]: the node's keys, and the user's keystore.
//! - [`named_members`]: the members that the names in the settings stand for.
//! - [`store`]: the node's own state, in RocksDB.
//! - [`tokens`]: the API's owner, login and spending tokens.
//!
//! # Data flow
//! At a start, [`config::Layers`] merges the settings into a [`config::Config`], which names the
//! data directory. The node locks that directory, loads its [`keys::identity::NodeIdentity`], and
//! opens its [`store::Store`]. The [`tokens`] read their credentials from a file, and what they
//! have spent from the store.
//!
//! # Invariants
//! - Only one node runs in a data directory at a time.
//! - Creating a key never overwrites an existing one.
//! - Keys, settings and tokens are in files, and not in the store. Damage to the store therefore
//!   cannot undo a revocation.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod config;
pub mod keys;
pub mod named_members;
pub mod store;
pub mod tokens;
