//! The logic of tasks, without I/O.
//!
//! What a task is:
//! - [`spec`] and [`status`]: a task as a client submits it, and as the client sees it afterwards.
//! - [`record`]: the stored state machine of a task.
//! - [`users`]: for whom a task runs, and with which rights and quotas.
//!
//! The requester's side:
//! - [`backlog`] holds the tasks that have not started, and decides which one starts next.
//!   [`deferral`] decides whether a task waits for cleaner power.
//! - [`placement`] ranks the agents in the registry, and chooses the ones to survey. [`schedule`]
//!   assigns parts to them, and limits how often a part is tried.
//! - [`dispatch`] combines these into the next action of a running task, and [`driver`] carries it
//!   out: it orders runs, collects their results and pays for them.
//! - [`free_work`] sums the parts that were not paid into batches for the ledger.
//! - [`filter`] selects tasks to list or cancel, and [`retention`] selects those to forget.
//!
//! The host's side, and the protocol between the two:
//! - [`host`] decides whose jobs a host accepts, packs them into its resources, and shares it
//!   fairly.
//! - [`order`]: quotes, orders and prices.
//! - [`run`]: the state machines of one run, on its requester and on its host.
//!
//! Nothing here reads a clock or performs I/O. `mesh30k-tasks` drives this logic in a node.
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

pub mod backlog;
pub mod deferral;
pub mod dispatch;
pub mod driver;
pub mod filter;
pub mod free_work;
pub mod host;
pub mod order;
pub mod placement;
pub mod record;
pub mod retention;
pub mod run;
mod safeguard;
pub mod schedule;
pub mod spec;
pub mod status;
pub mod users;
