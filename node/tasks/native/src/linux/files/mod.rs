//! The files of a part: its inputs, its workspace, its logs, and the archive of what it has
//! changed.

pub(super) mod archive;
pub(super) mod caches;
pub(super) mod changes;
pub(super) mod inputs;
pub(super) mod job_files;
pub(super) mod log;
pub(super) mod placeholders;
pub(super) mod workspace;
