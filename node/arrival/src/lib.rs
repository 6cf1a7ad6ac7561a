//! The arrival thread: runs a node's roles in synchronised events.
//!
//! An event makes many agents act at the same instant, the target time T, although their network
//! delays and processing times differ. `docs/concepts/arrival-synchronisation.md` explains the
//! algorithms.
//!
//! # Data flow
//!
//! 1. The `orchestrator` starts an event and sends it to the sector coordinators.
//! 2. Each `coordinator` forwards it to the cluster leads of its sector.
//! 3. Each cluster `lead` sends prepare messages to the agents' hosts, early enough for each agent.
//! 4. Each `host` runs its agents and releases their results at T.
//!
//! Summaries travel back up the same tree.
//!
//! A node may have all of these roles at once. The `router` dispatches each message to its role,
//! and messages that a node sends to itself go through a local queue in the same loop.
//!
//! # Main types
//!
//! [`start`] spawns the thread from [`ArrivalParts`] and returns an [`ArrivalHandle`]. [`serve`]
//! feeds it network frames, and [`follow_rules`] feeds it the ledger's rules. [`MeshView`],
//! [`Link`] and [`Programs`] are its interfaces to the rest of the node. [`save_reports`] keeps the
//! reports across a restart.
//!
//! # Design
//!
//! Events need finer timers than an async runtime offers, so all roles run on one dedicated thread
//! that sleeps until the next timer or frame. The roles perform the I/O. The sans-IO state machines
//! in [`mesh30k_arrival_core::event`] and [`mesh30k_arrival_core::hosted`] decide what to send and
//! when.

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod answers;
mod authorisation;
mod bundle;
mod context;
mod coordinator;
mod directory;
mod fifo_cache;
mod handle;
mod harness;
mod host;
mod lead;
mod mailbox;
mod orchestrator;
mod participation;
mod programs;
mod question;
mod refusal;
mod report;
mod router;
mod shared;
mod span;
mod thread;
mod topology;
mod transport;
mod upcoming;
mod view;
mod warm_up;
mod wire;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use mesh30k_arrival_core::hosted::{Emulation, HostedAgents};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::NodeId;

pub use directory::{Directory, DirectoryEntry};
pub use handle::{ArrivalHandle, follow_rules, save_reports, serve};
pub use harness::Harness;
pub use orchestrator::Admission;
pub use participation::ParticipationRecord;
pub use programs::{DeliveredNotice, Programs, StagedContext, SubscriberError};
pub use refusal::EventError;
pub use report::{SavedReports, is_emulated};
pub use topology::Selection;
pub use view::{ArrivalClock, KeySource, Link, MeshView, Now, P2pLink, Rules, RulesSource};
pub use warm_up::WarmUp;
pub use wire::{Bundled, Message};

use mesh30k_runtime::priority::minimise_timer_slack;
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_runtime::supervise::critical_thread;
use mesh30k_runtime::telemetry::Metrics;

use self::context::Context;
use self::host::Host;
use self::mailbox::mailbox;
use self::router::Router;
use self::shared::Shared;
use self::thread::INPUTS_MAX;
use self::transport::Transport;
use self::wire::MessageCodec;

/// Dependencies of the arrival thread.
pub struct ArrivalParts {
    /// This node's id on the ledger.
    pub me: NodeId,
    pub context: ChainContext,
    /// The host key, which signs summaries.
    pub key: KeySource,
    pub roster: SharedRoster,
    pub view: Arc<dyn MeshView>,
    /// Transport to other nodes.
    pub link: Box<dyn Link>,
    pub clock: ArrivalClock,
    pub rules: RulesSource,
    /// Replayed delays and virtual clocks for simulated agents. `None` for real agents.
    pub environment: Emulation,
    /// Recorder of ground truth for tests.
    pub harness: Harness,
    pub metrics: Metrics,
}

/// Error returned when the arrival thread fails to start.
#[derive(Debug, thiserror::Error)]
pub enum ArrivalError {
    /// The rules could not be read from the ledger.
    #[error("failed to read the ledger")]
    State(#[from] StateError),
    /// The OS could not spawn the thread.
    #[error("failed to start the arrival thread")]
    Thread(#[from] std::io::Error),
}

/// Starts the arrival thread. Run [`serve`] and [`follow_rules`] to supply its input.
pub fn start(parts: ArrivalParts) -> Result<ArrivalHandle, ArrivalError> {
    let rules = (parts.rules)()?;
    let shared = Arc::new(Shared::new(
        parts.clock,
        rules,
        parts.harness,
        parts.metrics,
    ));

    let mut counter = [0_u8; 4];
    // Without randomness the counter starts at 0. Message ids still increase with time.
    let _ = getrandom::fill(&mut counter);
    let codec = MessageCodec::new(
        parts.context,
        parts.me,
        (*(parts.key)()).clone(),
        u32::from_le_bytes(counter),
    );

    let transport = Transport::new(parts.me, parts.link, codec, parts.key, shared.clone());
    let context = Context::new(
        parts.context,
        parts.roster,
        parts.view,
        transport,
        shared.clone(),
    );

    let agents = HostedAgents::new(parts.me, parts.environment);
    let (inputs, waiting) = mailbox(INPUTS_MAX);
    critical_thread("arrival", move |running| {
        minimise_timer_slack();
        let host = Host::new(&context, agents);
        thread::run(Router::new(context, host), &waiting, running);
    })?;
    Ok(ArrivalHandle::new(inputs, shared, parts.rules))
}
