//! Language models on a mesh of real processes, with stand-ins for the model servers.

mod attach;
mod call;
mod checks;
mod conversations;
mod endpoints;
mod faults;
mod files;
pub(crate) mod hub;
mod limits;
mod split;
mod stand_in;

pub(crate) use stand_in::{StandIn, wait_for_servers};
