//! Fuzz targets for the decoders that handle untrusted input.
//!
//! Besides not panicking, each decoder must satisfy these properties:
//!
//! - Only canonical input is accepted: a decoded value re-encodes to the same bytes.
//! - Forged signatures and certificates never verify.
//!
//! Each binary in `src/bin` calls one function of this crate. Signatures and certificates are
//! checked against the fixed chain in [`world`].
//!
//! Decoders that are private to large crates are included with `#[path]`. This avoids building
//! libp2p and RocksDB here, and no crate has to make its internals public.

#[allow(clippy::new_without_default)]
#[path = "../../../ledger/tests/it/common/mod.rs"]
pub mod common;
#[path = "../../../ledger/tests/it/bad_input/scene.rs"]
pub mod scene;

// The included source files import this crate, so alias it to this crate.
extern crate self as mesh30k_runtime;

pub mod api;
pub mod files;
pub mod grid;
pub mod group;
pub mod lanes;
pub mod objects;
pub mod operations;
pub mod orders;
pub mod plans;
pub mod raft;
#[path = "../../../node/runtime/src/request/table.rs"]
pub mod request;
pub mod samples;
pub mod sign_log;
pub mod snapshot;
pub mod strict;
pub mod targets;
pub mod wire;
pub mod world;

// The task lane's source files also import the blob store and the sandbox, which are too heavy to
// build here.
extern crate self as mesh30k_blobs;
extern crate self as mesh30k_sandbox;
pub use wire::blobs::Ticket;
pub use wire::tasks::SandboxError;

// The dial-back lane's source file imports this function, which would need libp2p.
extern crate self as mesh30k_p2p;
/// Stub. The fuzz targets send no requests.
pub const DIAL_BACK_TIMEOUT: std::time::Duration = std::time::Duration::ZERO;
/// Stub with the same parameters.
pub const fn tcp_address(ip: std::net::IpAddr, port: u16) -> std::net::SocketAddr {
    std::net::SocketAddr::new(ip, port)
}
