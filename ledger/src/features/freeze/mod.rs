//! Freezing and thawing the mesh, or a sector, cluster or agent.

mod command;
pub(crate) mod operations;
mod record;

pub use command::{FreezeCommand, FreezeCommandError, verify_freeze_command};
pub use record::FreezeRecord;
