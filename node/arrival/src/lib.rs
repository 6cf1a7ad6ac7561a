//! Events in a node: one thread for the roles that a node may have in them.
//!
//! The `orchestrator` starts an event and hands it to the coordinators of sectors, a `coordinator` to the leads of clusters, a
//! `lead` to the hosts of agents, each early enough, and a `host` has its agents release at T. A node may be all of these at
//! once: the `router` gives each message to its role, and what a node sends to itself goes through a queue in the same loop.
//! Councils of attached agents go from their `convener` straight to the hosts.
//!
//! Timers of events are finer than an async runtime's, so all this lives on a thread of its own that sleeps until the next
//! instant or the next frame. The roles only act; what to send and when is decided by the machines of
//! [`mesh30k_core::event`] and [`mesh30k_core::hosted`].

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod answers;
mod attendance;
mod book;
mod bundle;
mod context;
mod convener;
mod coordinator;
mod handle;
mod harness;
mod host;
mod lead;
mod mailbox;
mod orchestrator;
mod programs;
mod question;
mod refusal;
mod report;
mod rights;
mod router;
mod shared;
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

use mesh30k_core::hosted::{HostedAgents, ReplayedEnvironment};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::NodeId;

pub use attendance::Attendance;
pub use handle::{ArrivalHandle, follow_rules, serve};
pub use harness::Harness;
pub use orchestrator::{Admission, PlanAsk};
pub use programs::{Cue, EventWork, Program, Programs};
pub use refusal::EventError;
pub use topology::Selection;
pub use view::{ArrivalClock, KeySource, Link, MeshView, Now, P2pLink, Rules, RulesSource};
pub use warm_up::WarmUp;

use mesh30k_runtime::priority::wake_exactly;
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_runtime::supervise::vital_thread;
use mesh30k_runtime::telemetry::Metrics;

use self::context::Context;
use self::host::Host;
use self::mailbox::mailbox;
use self::router::Router;
use self::shared::Shared;
use self::thread::INPUTS_MAX;
use self::transport::Transport;
use self::wire::Sealer;

/// What the arrival thread is made of.
pub struct ArrivalParts {
    /// This node on the ledger.
    pub me: NodeId,
    pub context: ChainContext,
    /// The host key, which signs summaries.
    pub key: KeySource,
    pub roster: SharedRoster,
    pub view: Arc<dyn MeshView>,
    /// The way to other nodes.
    pub link: Box<dyn Link>,
    pub clock: ArrivalClock,
    pub rules: RulesSource,
    /// Replayed delays and virtual clocks of imitated agents; none for real ones.
    pub environment: Option<ReplayedEnvironment>,
    /// Where the truth is noted.
    pub harness: Harness,
    pub metrics: Metrics,
}

/// Why the thread did not start.
#[derive(Debug, thiserror::Error)]
pub enum ArrivalError {
    /// The rules can't be read.
    #[error("the ledger can't be read")]
    State(#[from] StateError),
    /// No thread to be had.
    #[error("the arrival thread can't be started")]
    Thread(#[from] std::io::Error),
}

/// Starts the arrival thread. Feed it with [`serve`] and [`follow_rules`].
///
/// # Errors
/// [`ArrivalError`].
pub fn start(parts: ArrivalParts) -> Result<ArrivalHandle, ArrivalError> {
    let rules = (parts.rules)()?;
    let shared = Arc::new(Shared::new(parts.clock, rules, parts.harness, parts.metrics));
    let mut counter = [0_u8; 4];
    // Without randomness ids start at 0: they still rise with the time.
    let _ = getrandom::fill(&mut counter);
    let sealer = Sealer::new(parts.context, parts.me, (*(parts.key)()).clone(), u32::from_le_bytes(counter));
    let transport = Transport::new(parts.me, parts.link, sealer, parts.key, shared.clone());
    let context = Context::new(parts.context, parts.roster, parts.view, transport, shared.clone());
    let agents = HostedAgents::within(parts.me, parts.environment);
    let (inputs, waiting) = mailbox(INPUTS_MAX);
    vital_thread("arrival", move |running| {
        wake_exactly();
        let host = Host::new(&context, agents);
        thread::run(Router::new(context, host), &waiting, running);
    })?;
    Ok(ArrivalHandle::new(inputs, shared, parts.rules))
}
