//! Heartbeats. Each host reports on its agents, the cluster lead aggregates and forwards the
//! reports, and the coordinator commits them through Raft.

mod dispatch;
mod host;
mod lead;

pub(super) use dispatch::{Dispatcher, serve};
pub(super) use host::{HostSignal, run as run_host};
pub(super) use lead::{HeartbeatRelays, run as run_lead};
