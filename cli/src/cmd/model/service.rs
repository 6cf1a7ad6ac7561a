//! The model service: the process that the node runs for the settings of `mesh30k model serve`.
//!
//! It attaches one agent for each model to serve, and gives it a [`Keeper`]. The node restarts this process like any
//! saved agent, and the model servers die with it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_api::agents::SavedRow;
use mesh30k_api::models::agent_name_of;
use mesh30k_runtime::clock::monotonic;

use super::keeper::{Keeper, Shared};
use super::lender;
use super::settings::{MODELS_MAX, Settings};
use super::stored::StoredModel;
use crate::cmd::agent::ModelAgent;
use crate::output::note;
use crate::render::Output;
use crate::session::Session;
use crate::signal::on_signal;

/// Interval between two looks for added and withdrawn models.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// Time for the keepers to stop their servers. One that is fetching a file has no server yet.
const STOP_MS: u64 = 3_000;
const STOP_POLL: Duration = Duration::from_millis(50);

/// Serves models until a signal arrives, or the node closes stdin.
pub(super) fn run(session: &Session, file: &Path) -> Result<Output> {
    let file = std::path::absolute(file)?;
    let data_dir = file.ancestors().nth(2).context("the settings are not in a node's data directory")?;
    let shared = Arc::new(Shared::new(session.clone(), Settings::read(&file)?, data_dir.to_owned()));
    if let Err(error) = lender::start(&shared) {
        note(format_args!("Cannot lend memory to other members: {error}"));
    }
    let (end, ends) = sync_channel(1);
    on_signal(end.clone(), ())?;
    thread::spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        let _ = end.try_send(());
    });
    let mut keepers = Vec::new();
    loop {
        if let Err(error) = reconcile(&shared, &mut keepers) {
            note(format_args!("Cannot list the models: {error:#}"));
        }
        if ends.recv_timeout(SCAN_INTERVAL) != Err(RecvTimeoutError::Timeout) {
            break;
        }
    }
    let agents = std::mem::take(&mut *shared.agents());
    for agent in agents.values() {
        agent.detach();
    }
    let begun = monotonic();
    while !keepers.iter().all(JoinHandle::is_finished) && monotonic().since_ms(begun) < STOP_MS {
        thread::sleep(STOP_POLL);
    }
    Ok(Output::empty())
}

/// Attaches the models that have no agent, and detaches those that are no longer listed.
fn reconcile(shared: &Arc<Shared>, keepers: &mut Vec<JoinHandle<()>>) -> Result<()> {
    let Shared { session, settings, .. } = &**shared;
    let node = session.home_node()?;
    let mut models = settings.models(&node)?;
    // The owner's saved agents keep their names, even while they are restarting.
    let saved: Vec<SavedRow> = node.get("/v1/saved-agents")?;
    models.retain(|name, _| saved.iter().all(|row| agent_name_of(name) != Ok(row.name)));
    let attached = shared.agents().clone();
    for (name, agent) in attached {
        if agent.is_detached() || models.remove(&name).is_none() {
            agent.detach();
            shared.agents().remove(&name);
        }
    }
    keepers.retain(|keeper| !keeper.is_finished());
    // New listings never take the place of an attached model.
    let free_places = MODELS_MAX.saturating_sub(shared.agents().len());
    for (name, listings) in models.into_iter().take(free_places) {
        match ModelAgent::attach(session, &name, &settings.terms) {
            Ok(agent) => {
                let agent = Arc::new(agent);
                shared.agents().insert(name.clone(), Arc::clone(&agent));
                let size_bytes = listings.iter().map(StoredModel::size_bytes).min().unwrap_or(0);
                let parameters = listings.first().and_then(|model| model.parameters);
                let keeper = Keeper { shared: Arc::clone(shared), name, agent };
                keepers.push(thread::spawn(move || keeper.run(size_bytes, parameters)));
            }
            // Another program may have the name for now.
            Err(error) => note(format_args!("Cannot attach {name}: {error:#}")),
        }
    }
    Ok(())
}
