//! `mesh30k agent attach --save`: writes an agent's definition to the data directory, where the
//! node finds it.

use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use mesh30k_api::agents::{AttachedRow, SAVED_AGENTS_MAX, SavedRow, definition_file};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Hash;
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::private_file;
use mesh30k_types::agent_name::AgentName;

use super::definition::Definition;
use super::runner::{REGISTER_TIMEOUT, long_timeout_owner};
use super::trial;
use crate::exit::{ExitCode, ProgramExit, RefusedError};
use crate::files::read_if_present;
use crate::output::note;
use crate::render::{Output, announce};
use crate::session::Session;
use crate::signal::on_signal;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Saves the agent and waits until the node runs it. If it cannot start, its trial fails or a
/// signal ends the wait, the previous definition is restored.
pub(super) fn run(
    session: &Session,
    name: AgentName,
    definition: &Definition,
    input: Option<&str>,
) -> Result<Output> {
    let text = definition.to_file_text()?;
    let owner = long_timeout_owner(session, definition)?;
    if let Some(found) = definition.find_model()? {
        announce(found.summary());
    }

    let example = definition.example_call(name);
    let session = session.clone();
    let definition = definition.clone();
    let input = input.map(str::to_owned);
    let (file, (state, row)) = install(&owner, name, &text, move |owner, revision| {
        let row = wait_until_attached(owner, name, revision)?;
        let readiness = trial::introduce(&session, owner, &row, &definition, input.as_deref())?;
        Ok((
            readiness.label(),
            wait_until_attached(owner, name, revision)?,
        ))
    })?;

    let mut out = Output::new(&row);
    out.line(format!(
        "{name} is {state} and starts with the node. It is saved in {}.",
        file.display()
    ));
    out.line(format!("  {example}"));
    Ok(out)
}

/// Writes the file of a saved agent, and calls `confirm` with its revision. Returns the file's path
/// and that result.
///
/// If `confirm` fails or a signal arrives first, the previous file is restored.
fn install<T: Send + 'static>(
    owner: &ApiClient,
    name: AgentName,
    text: &str,
    confirm: impl FnOnce(&ApiClient, Hash) -> Result<T> + Send + 'static,
) -> Result<(PathBuf, T)> {
    let data_dir = local_data_dir(owner)?;
    let (saved, attached) = list(owner)?;
    if saved.iter().all(|row| row.name != name) {
        if attached
            .iter()
            .any(|row| row.name == name && row.is_present)
        {
            bail!(RefusedError(format!(
                "a program is already attached as {name}; choose another name or run \
                 `mesh30k agent detach {name}`"
            )));
        }
        if saved.len() >= SAVED_AGENTS_MAX {
            bail!(RefusedError(format!(
                "a node can have at most {SAVED_AGENTS_MAX} saved agents; detach one first"
            )));
        }
    }

    let file = definition_file(&data_dir, name);
    let previous = read_if_present(&file)?;
    let revision = Hash::of(text.as_bytes());
    let client = owner.clone();
    let confirmed = unless_interrupted(
        || Ok(private_file::replace(&file, text.as_bytes())?),
        move || confirm(&client, revision),
    );
    let confirmed = confirmed.inspect_err(|_| undo(owner, name, &file, previous.as_deref()))?;
    Ok((file, confirmed))
}

/// Returns the data directory of the node that `owner` talks to. Fails unless this user can write
/// settings there.
pub(in crate::cmd) fn local_data_dir(owner: &ApiClient) -> Result<PathBuf> {
    // Compare the token with the local one. Through a tunnel, the node's data directory would be on
    // another machine.
    if ApiClient::new(owner.base()).token().ok() != Some(owner.token()?) {
        bail!(RefusedError(
            "saving writes to the node's data directory; run this on the node's machine, as the \
             user that runs the node"
                .to_owned()
        ));
    }
    let tokens = owner.call(routes::OWNER)?.directory;
    let data_dir = tokens
        .parent()
        .context("the node did not name its data directory")?;
    // After an update, the node may still run the previous version.
    mesh30k_node::data_format::check(data_dir)?;
    Ok(data_dir.to_owned())
}

/// Makes a change, and waits for `confirm`. A signal ends the wait with an error, so that the
/// caller can undo the change.
pub(in crate::cmd) fn unless_interrupted<T: Send + 'static>(
    change: impl FnOnce() -> Result<()>,
    confirm: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (end, ends) = sync_channel(2);
    on_signal(
        end.clone(),
        Err(anyhow::Error::new(ProgramExit(ExitCode::Interrupted as u8))),
    )?;
    change()?;
    thread::spawn(move || drop(end.send(confirm())));
    ends.recv()?
}

/// Returns the node's saved agents and its attached agents.
pub(super) fn list(owner: &ApiClient) -> Result<(Vec<SavedRow>, Vec<AttachedRow>)> {
    Ok((
        owner.call(routes::SAVED_AGENTS)?,
        owner.call(routes::AGENTS)?,
    ))
}

/// Waits until the node runs this revision of the agent's file. The process of an earlier revision
/// has detached by then.
fn wait_until_attached(owner: &ApiClient, name: AgentName, revision: Hash) -> Result<AttachedRow> {
    let started_at = monotonic();
    while Duration::from_millis(monotonic().since_ms(started_at)) < REGISTER_TIMEOUT {
        let (saved, attached) = list(owner)?;
        if let Some(saved) = saved
            .into_iter()
            .find(|row| row.name == name && row.revision == revision)
        {
            if let Some(reason) = saved.failure {
                bail!("the node cannot start {name}: {reason}");
            }
            if let Some(row) = attached
                .into_iter()
                .find(|row| row.name == name && row.is_present)
            {
                return Ok(row);
            }
        }

        thread::sleep(POLL_INTERVAL);
    }

    bail!(
        "the node did not start {name} within {} s; see `mesh30k status`",
        REGISTER_TIMEOUT.as_secs()
    )
}

fn undo(owner: &ApiClient, name: AgentName, file: &Path, previous: Option<&[u8]>) {
    let is_undone = match previous {
        Some(bytes) => private_file::replace(file, bytes).is_ok(),
        None => {
            owner.call(routes::DETACH_AGENT.at(&name)).is_ok()
                || mesh30k_platform::files::remove(file).is_ok()
        }
    };
    note(match (is_undone, previous) {
        (true, Some(_)) => format!("{name} keeps its previous definition."),
        (true, None) => format!("{name} was not saved."),
        (false, _) => format!(
            "Check {}; the change to it could not be undone.",
            file.display()
        ),
    });
}
