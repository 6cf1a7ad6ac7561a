//! How much a job may use: CPU, memory, processes, disk space and idle time.

pub(super) mod cgroup;
pub(super) mod cpu;
pub(super) mod disk;
pub(super) mod idle;
pub(super) mod memory;
pub(super) mod pids;
