//! Runs an agent in this process: attaches it, serves its calls, and detaches it on exit.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;
use std::{io, thread};

use anyhow::{Context as _, Result};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::SpanMs;
use mesh30k_models::upstream::Found;
use mesh30k_runner::action::Actor;
use mesh30k_runner::attempt::Backend;
use mesh30k_runner::model::Watched;
use mesh30k_runner::person::Person;
use mesh30k_runner::resident::Resident;
use mesh30k_runner::serve::Server;
use mesh30k_runner::subscriber::Subscriber;
use mesh30k_runner::tools::ToolServer;
use mesh30k_types::agent_name::AgentName;

use super::definition::Definition;
use super::trial;
use crate::output::note;
use crate::render::{Output, announce, emit};
use crate::session::Session;

/// Timeout for registering an agent on the ledger.
pub(in crate::cmd) const REGISTER_TIMEOUT: Duration = Duration::from_secs(120);

/// Who started this process.
pub(super) enum Parent {
    /// A user, who sees the introduction and the trial with this input.
    User { trial: Option<String> },
    /// The node, for a saved agent. It closes stdin to stop the agent.
    Node,
}

/// The reason why the agent stopped serving.
enum End {
    Stopped,
    Detached,
    Failed(anyhow::Error),
}

/// Returns a client with the owner's token, whose timeout is long enough for a registration and a
/// trial.
pub(super) fn long_timeout_owner(session: &Session, definition: &Definition) -> Result<ApiClient> {
    Ok(session
        .client()?
        .with_new_timeout(definition.timeout() + REGISTER_TIMEOUT)
        .as_owner()?)
}

/// Runs the saved agent that `file` defines.
pub(super) fn run_saved(session: &Session, file: &Path) -> Result<Output> {
    let name: AgentName = file
        .file_stem()
        .and_then(|stem| stem.to_str())
        .unwrap_or_default()
        .parse()?;
    let definition = Definition::read(file)?;
    let directory = definition
        .directory
        .clone()
        .or_else(std::env::home_dir)
        .unwrap_or_else(|| "/".into());
    if !definition.command.is_empty() {
        std::env::set_current_dir(&directory)
            .with_context(|| format!("cannot enter the directory {}", directory.display()))?;
    }
    run(session, name, &definition, Parent::Node)
}

/// Serves until a signal arrives, the agent is detached, or the node that started this process
/// stops.
pub(super) fn run(
    session: &Session,
    name: AgentName,
    definition: &Definition,
    parent: Parent,
) -> Result<Output> {
    let client = session.client()?;
    let owner = long_timeout_owner(session, definition)?;
    let kind = owner.status()?.kind;

    let found = definition.find_model()?;
    let mut declared = definition.declaration(name, kind, found.as_ref())?;
    declared.fingerprint = definition.program()?.and_then(|program| {
        // A program can be executable without being readable.
        program
            .fingerprint()
            .inspect_err(|error| note(format_args!("The agent has no fingerprint: {error:#}")))
            .ok()
    });

    let tools = start_tools(name, definition, &owner)?;
    declared.tools = tools.as_deref().map(ToolServer::tools).unwrap_or_default();
    let (backend, actor) = backend(definition, found, tools.clone(), &parent)?;
    let resident = definition.program()?.filter(|_| definition.resident);

    // Only the first stop reason is kept.
    let (end, ends) = sync_channel(1);
    let attached = owner.call(routes::ATTACH_AGENT.with(&declared))?;
    crate::signal::on_signal(end.clone(), End::Stopped)?;

    let server = Arc::new(Server {
        client: client.with_token(&attached.token),
        backend,
        limit: SpanMs(definition.timeout_s.saturating_mul(1_000)),
        prints_results: AtomicBool::new(false),
        is_stopping: AtomicBool::new(false),
    });
    server.spawn_watch();
    let subscriber = match actor {
        Some(actor) if definition.on_event && !definition.resident => Some(Subscriber::new(
            &server.client,
            attached.agent,
            actor,
            server.limit,
        )?),
        _ => None,
    };

    follow_parent(
        session,
        &owner,
        name,
        definition,
        parent,
        (Arc::clone(&server), end.clone()),
    );

    // Serve on worker threads, until the first reason to stop arrives.
    let (reason, is_detached) = thread::scope(|scope| {
        if let Some(tools) = &tools {
            scope.spawn(|| tools.supervise(&server.is_stopping));
        }
        if let Some(subscriber) = &subscriber {
            scope.spawn(|| {
                subscriber.serve();
                drop(end.try_send(End::Detached));
            });
        }
        if let Some(program) = &resident {
            scope.spawn(|| {
                let supervisor = Resident::new(
                    program,
                    owner.base(),
                    &attached.token,
                    &declared,
                    &server.is_stopping,
                );
                let reason = match supervisor.supervise() {
                    Ok(()) => End::Detached,
                    Err(error) => End::Failed(error),
                };
                drop(end.try_send(reason));
            });
        } else {
            for _ in 0..declared.slots {
                scope.spawn(|| {
                    server.serve();
                    drop(end.try_send(End::Detached));
                });
            }
        }

        let reason = ends.recv().unwrap_or(End::Stopped);
        server.is_stopping.store(true, Ordering::Relaxed);
        if let Some(subscriber) = &subscriber {
            subscriber.stop();
        }
        let is_detached =
            matches!(reason, End::Detached) || server.client.call(routes::WORK_DETACH).is_ok();
        (reason, is_detached)
    });

    // Print only after the child processes have exited. Writing to a closed stdout terminates this
    // process, which would skip their cleanup.
    if is_detached {
        announce(format!("{name} is detached"));
    }
    if let End::Failed(error) = reason {
        Err(error)
    } else {
        Ok(Output::empty())
    }
}

/// Introduces the agent to a user, or waits for the node to close stdin, on another thread.
fn follow_parent(
    session: &Session,
    owner: &ApiClient,
    name: AgentName,
    definition: &Definition,
    parent: Parent,
    (server, end): (Arc<Server>, SyncSender<End>),
) {
    let session = session.clone();
    let owner = owner.clone();
    let definition = definition.clone();
    thread::spawn(move || match parent {
        Parent::User { trial } => {
            match introduce(&session, &owner, name, &definition, trial.as_deref()) {
                Ok(()) => server.prints_results.store(true, Ordering::Relaxed),
                Err(error) => drop(end.try_send(End::Failed(error))),
            }
        }
        Parent::Node => {
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            drop(end.try_send(End::Stopped));
        }
    });
}

/// Starts the agent's MCP server, if it has one.
fn start_tools(
    name: AgentName,
    definition: &Definition,
    owner: &ApiClient,
) -> Result<Option<Arc<ToolServer>>> {
    let Some(program) = definition.program()? else {
        return Ok(None);
    };
    if !definition.mcp {
        return Ok(None);
    }
    let server = ToolServer::start(name, program, definition.read_only.clone(), owner.clone())?;
    Ok(Some(Arc::new(server)))
}

/// Returns the backend that runs the agent's calls, and the actor for its events if it can have
/// one.
fn backend(
    definition: &Definition,
    found: Option<Found>,
    tools: Option<Arc<ToolServer>>,
    parent: &Parent,
) -> Result<(Arc<dyn Backend>, Option<Actor>)> {
    if let Some(tools) = tools {
        return Ok((Arc::new(tools), None));
    }
    if let Some(found) = found {
        announce(found.summary());
        return Ok((Arc::new(Watched::new(found, definition.context)), None));
    }

    if let Some(mut program) = definition.program()? {
        if definition.has_concurrent_runs() {
            let home = std::env::current_dir().context("cannot read the working directory")?;
            program = program.with_private_directories(home);
        }
        let actor = Actor::Program(program.clone());
        return Ok((Arc::new(program), Some(actor)));
    }

    let person = Arc::new(match parent {
        Parent::User { .. } => Person::at_terminal(),
        Parent::Node => Person::without_terminal(),
    });
    let actor = Actor::Person(Arc::clone(&person));
    Ok((person, Some(actor)))
}

fn introduce(
    session: &Session,
    owner: &ApiClient,
    name: AgentName,
    definition: &Definition,
    input: Option<&str>,
) -> Result<()> {
    let row = owner.call(routes::AGENT.at(&name))?;
    let state = trial::introduce(session, owner, &row, definition, input)?.label();
    let mut out = Output::new(&row);
    out.line(format!(
        "{name} is {state} until Ctrl-C. In another terminal:"
    ));
    out.line(format!("  {}", definition.example_call(name)));
    emit(out)
}
