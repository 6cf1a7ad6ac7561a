//! Backups of a data directory: their format, and which files they contain.
//!
//! This is in the top crate of the node, because it must know the files of every capability.

pub mod archive;
pub mod contents;
