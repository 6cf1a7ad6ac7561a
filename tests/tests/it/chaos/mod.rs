//! Nodes that are killed, wiped or missing while they work. Every test starts real processes; each guards one promise:
//!
//! - `archive`: a new node begins with the exported ledger of one that is gone, history and all;
//! - `full_disk`: a node without room stops writing, says so, and goes on by itself; a stopped leader hands on;
//! - `leader`: the ledger goes on, and what was acknowledged stays (how to see it fail: `tests/README.md`);
//! - `members`: a sector re-elects, a cascade counts the missing as missing, an observer catches up;
//! - `moved`: validators that all have new addresses find each other again, whoever of them is missing;
//! - `output`: a node goes on though nobody reads what it says;
//! - `panics`: a panic in any part of a node is named, and the mesh goes on;
//! - `recovery`: the documented commands let a mesh go on that lost two of four validators for good;
//! - `seats`: a newcomer's votes count, a founder's no more, and no block is missing in between;
//! - `upgrade`: the rules change under load and nothing is lost; nodes of the past stop, say what to do, and come back updated;
//! - `wiped`: who forgot what it signed does not come back under its old id (how to see it fail: `tests/README.md`).

mod archive;
mod full_disk;
mod leader;
mod members;
mod moved;
mod output;
mod panics;
mod recovery;
mod seats;
mod upgrade;
mod wiped;
