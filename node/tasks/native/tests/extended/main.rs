//! Tests of native jobs with real, confined processes. They need bubblewrap, Landlock, Perl, Python
//! and a C compiler.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod environments;
mod escapes;
mod files;
mod holds;
mod host;
mod host_dirs;
mod images;
mod lifecycle;
mod limits;
mod missing;
mod placeholders;
mod programs;
mod projects;
mod reuse;
mod snapshots;
mod stops;
mod working_dir;
