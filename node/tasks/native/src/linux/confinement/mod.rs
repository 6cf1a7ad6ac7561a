//! What a job can reach: its view of the file system, its system calls and its network.
//!
//! [`exposure`] decides which paths it sees, and [`bubblewrap`] or [`landlock`] enforces that.
//! [`working_dir`] decides where it sees its own files. [`image`] unpacks container images, and
//! runs jobs in them. [`seccomp`] denies system calls, or passes them to the [`broker`] if the
//! decision depends on a path or an address.
//!
//! For a job's tunnels, [`interface`] sets up its addresses, and the [`router`] decides where its
//! connections go. [`offline`] notices when a job tries the network that it lacks.

pub(super) mod broker;
pub(super) mod bubblewrap;
pub(super) mod caller;
pub(super) mod exposure;
pub(super) mod image;
pub(super) mod interface;
pub(super) mod landlock;
mod network;
pub(super) mod offline;
pub(super) mod router;
pub(super) mod seccomp;
pub(super) mod working_dir;
