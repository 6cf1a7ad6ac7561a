//! The logic of tasks, without I/O.
//!
//! - [`spec`] and [`status`]: a task as a client submits it, and as the client sees it afterwards.
//! - [`caller`]: who asks for something, what they may use, and who pays.
//! - [`filter`] selects tasks to list or cancel, and [`retention`] selects those to forget.
//! - [`record`]: the stored state machine of a task. [`secrets`] stay out of it.
//! - [`placement`] ranks the agents in the registry, [`sybil`] chooses the ones to survey, and
//!   [`schedule`] assigns parts to them. [`retries`] limits how often a part is tried, and
//!   [`recent_failures`] steers tasks and model calls away from an agent that has just failed.
//! - [`dispatch`] combines these into the next action of a running task, and [`driver`] carries it
//!   out: it orders runs, collects their results and pays for them.
//! - [`run`]: the state machines of one run, on its requester and on its host.
//! - [`group`]: tasks that run everywhere or start together, and the [`minimum`] of parts that they
//!   need.
//! - [`backlog`] holds the tasks that have not started, and decides which one starts next.
//! - [`order`]: quotes, orders and prices.
//! - [`queue`] packs a host's jobs and shares the host fairly. [`consent`] decides whose native
//!   jobs it runs. [`reservations`] limits the places that requesters hold in the queue.
//! - [`pool`]: the usage that a node reports to the other members.
//! - [`free_work`] sums the parts that were not paid into batches for the ledger.
//! - [`trust`] decides which parts a requester runs again.
//! - [`attached`] is the work queue of an attached agent. A program takes an offer under a lease,
//!   renews the lease while it works, and ends it with a result. Each offer has exactly one
//!   outcome.
//! - [`checks`]: the rules that block or flag an agent's answers, and the circuit breaker that they
//!   open.
//! - [`models`]: routing, token counting and postpaid billing for streamed calls to language
//!   models.
//! - [`sse`] parses server-sent events, both from model servers and from the node. [`json`] checks
//!   untrusted JSON.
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

pub mod attached;
pub mod backlog;
pub mod caller;
pub mod checks;
pub mod consent;
pub mod contexts;
pub mod deferral;
pub mod dispatch;
pub mod driver;
pub mod filter;
pub mod free_work;
pub mod group;
pub mod inheritance;
pub mod json;
pub mod keywords;
pub mod minimum;
pub mod models;
pub mod names;
pub mod observed;
pub mod order;
pub mod person;
pub mod placement;
pub mod pool;
pub mod preemption;
mod probation;
pub mod queue;
pub mod recent_failures;
pub mod record;
pub mod reservations;
pub mod retention;
pub mod retries;
pub mod right;
pub mod run;
pub mod run_energy;
mod safeguard;
pub mod schedule;
pub mod secrets;
pub mod spec;
pub mod sse;
pub mod stall;
pub mod status;
pub mod sybil;
pub mod trust;
pub mod upload_quota;
