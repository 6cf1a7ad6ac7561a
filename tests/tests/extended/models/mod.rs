//! Language models on a mesh of real processes, with stand-ins for the model servers.

mod attach;
mod call;
mod checks;
mod conversations;
mod faults;
mod files;
mod first_answer;
pub(crate) mod hub;
mod limits;
mod split;
