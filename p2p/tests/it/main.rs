//! Integration tests with complete nodes, over the in-memory transport and loopback TCP.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod bulk;
mod connections;
mod gossip;
mod gossip_limits;
mod hostile;
mod lanes;
mod plans;
mod preemption;
mod private;
mod relays;
mod support;
mod versions;
