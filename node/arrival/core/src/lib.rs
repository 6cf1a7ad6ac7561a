//! Arrival synchronisation as sans-IO state machines.
//!
//! Thousands of agents must act on an event at the same instant, the target time T, although their
//! network delays and clocks differ. The event travels down a tree (orchestrator, sector
//! coordinator, cluster lead, host) and the acknowledgements are aggregated on the way back.
//!
//! - [`clock`] estimates the offset of each agent's clock from mesh time.
//! - [`delay`] predicts how long each agent needs to receive a message and prepare.
//! - [`event`] chooses T, dispatches the event earlier to slow agents, hedges with standbys and
//!   aggregates the results.
//! - [`hosted`] runs on the host. It starts each agent's work and releases the result at T.
//! - [`quorum`] turns the counts of ready, conflicting and pending agents into a decision.
//!
//! Every state machine takes `now` and an input, and returns actions. None reads a clock, opens a
//! socket or generates random numbers. `mesh30k-arrival` drives them in a node, and `mesh30k-sim`
//! drives the same code in virtual time.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::arithmetic_side_effects,
        clippy::indexing_slicing
    )
)]
#![cfg_attr(
    not(test),
    deny(clippy::arithmetic_side_effects, clippy::indexing_slicing)
)]

pub mod clock;
pub mod delay;
pub mod event;
pub mod hosted;
pub mod quorum;
