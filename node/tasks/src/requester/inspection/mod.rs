//! What clients can see of tasks: their parts, logs, files and tunnels, and the usage of the pool.

mod files;
mod log_spools;
mod logs;
mod parts;
pub(super) mod pool;
mod revisions;
mod tunnels;
