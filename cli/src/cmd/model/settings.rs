//! Changes the settings of the node's models, and undoes a change that does not work.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_api::agents::TrialRequest;
use mesh30k_api::models::{ServedModelRow, agent_name_of};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_models::serving::{Scope, Settings, check_arguments};
use mesh30k_terminal::millis;

use crate::cmd::agent::{REGISTER_TIMEOUT, local_data_dir, unless_interrupted, wait_listed};
use crate::exit::UsageError;
use crate::output::note;
use crate::render::announce;
use crate::session::Session;

/// The settings of a running node on this machine.
pub(super) struct NodeSettings {
    pub(super) node: ApiClient,
    data_dir: PathBuf,
    pub(super) saved: Settings,
}

impl NodeSettings {
    pub(super) fn read(session: &Session) -> Result<Self> {
        let node = session.home_node()?;
        let data_dir = local_data_dir(&node)?;
        Ok(Self {
            saved: Settings::read(&data_dir)?,
            node,
            data_dir,
        })
    }

    /// Makes the node use `settings`, and calls `confirm` with the models that they select. If that
    /// fails, or a signal arrives first, the node gets its previous settings back.
    pub(super) fn replace<T: Send + 'static>(
        &self,
        settings: &Settings,
        confirm: impl FnOnce(&ApiClient, Vec<ServedModelRow>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        // A trial may wait for a load.
        let load_timeout = Duration::from_millis(
            settings
                .service
                .as_ref()
                .map_or(0, |service| service.timeout_ms),
        );
        let node = self.node.with_new_timeout(load_timeout + REGISTER_TIMEOUT);

        let data_dir = self.data_dir.clone();
        let confirmed = unless_interrupted(
            || Ok(settings.write(&data_dir)?),
            move || confirm(&node, reload(&node)?),
        );

        confirmed.inspect_err(|_| {
            let undo = || -> Result<_> {
                self.saved.write(&self.data_dir)?;
                reload(&self.node)
            };
            match undo() {
                Ok(_) => note("The node keeps its previous settings."),
                Err(error) => note(format_args!(
                    "The node may still have the new settings: {error:#}"
                )),
            }
        })
    }
}

/// Makes the node reload its model settings. There is no timeout, because each new model may need a
/// ledger transaction.
fn reload(node: &ApiClient) -> Result<Vec<ServedModelRow>> {
    Ok(node.call_without_timeout(routes::RELOAD_MODELS)?)
}

/// Checks an owner's arguments for `llama-server`, and returns those to pass on.
pub(super) fn checked_arguments(mut arguments: Vec<String>, scope: Scope) -> Result<Vec<String>> {
    let ignored =
        check_arguments(&mut arguments, scope).map_err(|error| UsageError(error.to_string()))?;
    for option in ignored {
        note(format_args!(
            "Warning: {option} is ignored, because the node reads each model's kind from its file. \
             To override that, run `mesh30k model set NAME --kind KIND`."
        ));
    }
    Ok(arguments)
}

/// Waits until other nodes can find a served model.
pub(super) fn await_listed(node: &ApiClient, model: &str) -> Result<()> {
    let row = node.call(routes::AGENT.at(&agent_name_of(model)?))?;
    wait_listed(node, &row).map(drop)
}

/// Loads a served model, and sends it one request of its kind.
pub(super) fn run_trial(node: &ApiClient, model: &str) -> Result<()> {
    note(format_args!("Loading {model} for a trial request."));
    let request = TrialRequest {
        input: b"Say hello in five words.".to_vec(),
    };
    let answer = node.call(routes::TRY_AGENT.at(&agent_name_of(model)?).with(&request));
    let answer = answer.with_context(|| {
        format!(
            "the trial of {model} failed (see `mesh30k model logs {model}`, or skip it with \
             --no-trial)"
        )
    })?;
    announce(format!("{model} answered in {}", millis(answer.wall_us)));
    Ok(())
}
