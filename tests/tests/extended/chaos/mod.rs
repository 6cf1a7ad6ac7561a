//! Chaos tests: real node processes are killed, wiped or absent while the mesh is working. Each
//! module tests one guarantee:
//!
//! - `export`: a new node starts from the exported state of a lost node.
//! - `full_disk`: a node that is out of space stops writing, reports it and resumes automatically.
//!   A stopping leader transfers leadership.
//! - `members`: a sector elects a new coordinator, a cascade reports missing agents, and an
//!   observer catches up.
//! - `moved`: validators reconnect after all of them change address, even without the bootstrap
//!   node.
//! - `output`: a node keeps running when its output is not read.
//! - `panics`: a panic in any task of a node is logged, and the mesh continues.
//! - `recovery`: the documented commands recover a mesh that permanently lost two of four
//!   validators.
//! - `seats`: validators are added and removed without losing a block.
//! - `suspended_node`: events continue while a node is suspended.
//! - `upgrade`: a protocol upgrade under load loses no payments. Outdated nodes stop, explain the
//!   fix and rejoin once updated.
//! - `wiped`: a validator that lost its sign log cannot rejoin under its old id.
//!
//! `tests/README.md` explains how to make `wiped` fail on purpose.

mod export;
pub(crate) mod full_disk;
mod hanging_disk;
mod members;
mod moved;
mod output;
mod panics;
mod recovery;
pub(crate) mod seats;
mod suspended_node;
mod upgrade;
mod wiped;
