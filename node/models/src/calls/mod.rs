//! Streamed calls to language models.
//!
//! A task stores its whole result before anyone reads it. That suits batch work, but not a chat. A
//! model call is therefore not a task, and lives in memory. It is paid like one, with
//! `mesh30k-payments`.
//!
//! - [`Models`] is the requester's side. It routes a [`ModelCall`], fails over, and returns an
//!   [`Answer`].
//! - [`mesh30k_tasks::call_log`] remembers each call's server, cost and outcome.
//! - `host` queues calls for the attached agents, buffers their answers and bills them.
//! - [`tunnel`] connects the parts of a model that is split over several members.
//! - `wire` has the messages of a call. A call to this node's own agent uses the same messages, and
//!   is free.
//!
//! # Data flow
//! ```text
//! requester                              host                        agent
//!   Open (the request's body)       -->  waits for a slot       -->  calls the model server
//!   Upload, if the body is large    -->
//!   Read, repeated                  <--  counts and charges     <--  posts chunks
//!   Close                           -->  cancels the job
//!
//!   in the background, for all calls to one agent together:
//!   Bill                            <--  signs a receipt
//!   open and release an escrow (ledger)
//!   Paid                            -->  checks the ledger
//! ```
//!
//! # Invariants
//! - The requester pays only for tokens that it has received, except for a small allowance (see
//!   `client::debts`).
//! - A host delivers at most 512 unpaid generated tokens of one answer, and starts no answer for an
//!   account with a charge that is more than 5 s old. Tokens also take the account's credit. Without
//!   credit, they are paid before their delivery.
//! - A receipt names the listing of the model's file, and the calls since the last payment. The host
//!   pays that listing's royalty, so a false name costs the requester nothing.
//! - A spending token is charged before the tokens are read, so it never exceeds its limit.
//! - A host that has missed the replacement or the removal of a model does not answer with the old
//!   file.
//! - A quarantined server answers only an operator's calls that name its host.
//! - A call moves to another server only before its first token. After that, both sides wait out a
//!   network gap.

mod client;
mod host;
pub mod tunnel;
mod wire;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::state::StateError;
use mesh30k_runtime::lanes;
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_tasks::{StartError, TaskHandle};
use mesh30k_types::agent_name::AgentName;

pub use client::{Answer, CallGroup, Fallback, ModelCall, Models};
pub(crate) use host::ModelHost;

use self::wire::ListedFile;
use crate::files::Catalog;
use crate::scores::Scores;

/// A requester tries to reach its host for this long. It covers a network gap of 30 s, and the time
/// to reconnect.
const GAP_MAX: Duration = Duration::from_secs(50);

/// Starts serving the model lane, and returns the handle for calls. `dir` is the directory of the
/// tasks.
///
/// # Errors
/// Fails if a lane already has a handler, or the escrows in `dir` cannot be read.
pub fn start(tasks: &TaskHandle, dir: &Path, scores: &Scores) -> Result<Models, StartError> {
    let context = tasks.context();
    let services = &context.services;
    let catalog = Arc::new(Catalog::new(Arc::clone(services)));
    let host = Arc::new(ModelHost::new(
        context,
        Arc::clone(tasks.host()),
        Arc::clone(&catalog),
        scores.clone(),
    ));

    if let Some(data_dir) = dir
        .parent()
        .filter(|_| services.kind().is_membership_closed())
    {
        host.start_forwarding(&tunnel::Sockets::of(data_dir))?;
    }

    let models = Models::open(
        Arc::clone(context),
        Arc::clone(&host),
        catalog,
        scores.clone(),
        tasks.call_log().clone(),
        dir,
    )?;

    let served = (services.control.accept(lanes::MODEL)?, host);
    spawn_restarted("models", served, |(inbox, host)| {
        Box::pin(Arc::clone(host).serve(inbox))
    });
    Ok(models)
}

/// Returns the file that a model's name stands for on this node's ledger.
fn listed_file(catalog: &Catalog, name: AgentName) -> Result<ListedFile, StateError> {
    let listed = catalog.current()?;
    Ok(ListedFile {
        file: listed.models.get(&name).map(|model| model.blob.hash),
        height: listed.height,
    })
}
