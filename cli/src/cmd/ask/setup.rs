//! First-run setup: offers to start a node and to serve a model, if a question has neither.
//!
//! Each setup step is an ordinary `mesh30k` command. In a terminal, the user confirms the command.
//! Without a terminal, the error message suggests it. The command runs as a child process, so that
//! its output does not mix with the answer on stdout and its signal handlers end with it.

use std::env;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Error, Result, bail, ensure};
use mesh30k_api::routes;
use mesh30k_client::{ApiClient, Liveness, REQUEST_TIMEOUT};
use mesh30k_models::serving::Settings;
use mesh30k_models::upstream::Found;
use mesh30k_models_core::calls::{AUTO, COUNCIL};
use mesh30k_text::CommandLine;

use crate::cmd::model::StarterModel;
use crate::cmd::node::background::{BackgroundNode, WAIT_MS, wait_until};
use crate::cmd::questions::{Pool, RequestArgs};
use crate::confirm::{is_confirmed, is_interactive};
use crate::exit::{NoNodeError, ProgramExit, RefusedError, StoppedError};
use crate::joined::JoinedNode;
use crate::output::note;
use crate::session::Session;

const INIT: [&str; 3] = ["init", "home", "--background"];
const OLLAMA_PORT: u16 = 11_434;
/// Time for a model to be listed, after its node or its agent has started.
const LISTING_WAIT_MS: u64 = 15_000;
const HOW_TO_STOP: &str = "To stop it, run `mesh30k node stop`.";

/// Connects to the node. If `model` is `council` or `auto` and the node is on this machine, first
/// offers to set up a missing node or model.
pub(super) fn connect(session: &Session, args: &RequestArgs, model: &str) -> Result<Pool> {
    if ![COUNCIL, AUTO].contains(&model) || session.uses_other_node() {
        return Pool::connect(session, args);
    }

    match session.client() {
        Ok(_) => {}
        Err(error) if error.is::<StoppedError>() => restart_node(session, error)?,
        Err(error) if error.is::<NoNodeError>() => create_node(session, &error)?,
        Err(error) => return Err(error),
    }

    let pool = Pool::connect(session, args)?;
    if !needs_model(session, &pool)? {
        return Ok(pool);
    }
    run(&choose_model_command(session, &pool)?)?;
    wait_for_model(session);
    Pool::connect(session, args)
}

/// `missing` is the error that says that this user has no node.
fn create_node(session: &Session, missing: &Error) -> Result<()> {
    let init = INIT.map(str::to_owned);
    let question = format!(
        "This machine has no node. It can start a private mesh of its own, in the background.\n\
         To use the models of an existing mesh instead, answer no and run `mesh30k join`.\n\
         Run {}?",
        command_text(&init)
    );
    if !(is_interactive() && is_confirmed(&question)?) {
        let serve = StarterModel::for_this_machine(session)?.command();
        bail!(NoNodeError(format!(
            "{missing}. For a model on this machine, run {} and {}",
            command_text(&init),
            command_text(&serve)
        )));
    }

    run(&init)?;
    note(format_args!("The node is running. {HOW_TO_STOP}"));
    Ok(())
}

/// `stopped` is the error to return if the user declines.
fn restart_node(session: &Session, stopped: Error) -> Result<()> {
    let Some(joined) = JoinedNode::find().filter(|_| is_interactive()) else {
        return Err(stopped);
    };
    let question = format!(
        "The node in {} is not running.\nStart it in the background?",
        joined.folder.path().display()
    );
    if !is_confirmed(&question)? {
        return Err(stopped);
    }

    // `join` would wait for the other members, which this node's own models do not need.
    let mut node = BackgroundNode::start(&joined.folder, Vec::new())?;
    note(format_args!("The node {}. {HOW_TO_STOP}", node.summary()));
    let client = ApiClient::new(&joined.api.to_string());
    wait_until(WAIT_MS, || {
        node.check_running().is_err() || client.probe(REQUEST_TIMEOUT) == Liveness::Up
    });
    node.check_running()?;

    session.client()?;
    wait_for_model(session);
    Ok(())
}

/// Returns whether no model is available and none has ever been configured on this machine's node.
/// In any other case, the gateway answers or reports the problem.
fn needs_model(session: &Session, pool: &Pool) -> Result<bool> {
    // A freeze hides the models.
    if !pool.trusted_models().is_empty() || !pool.status.freezes.is_empty() {
        return Ok(false);
    }
    let Some(folder) = session.local_node() else {
        return Ok(false);
    };

    let quarantined = pool.client.call(routes::QUARANTINED_MODEL_SERVERS)?;
    if let Some(server) = quarantined.first() {
        bail!(RefusedError(format!(
            "no chat model is available, and a server of {} is quarantined; see `mesh30k mesh \
             conflict list`",
            server.name
        )));
    }

    // `model serve` would replace the settings that the owner has made.
    let is_configured =
        Settings::read(folder.path())?.service.is_some() || !pool.own_models()?.is_empty();
    Ok(!is_configured && pool.operators_servers(None)?.is_empty())
}

/// Returns the command that the user has confirmed. Fails with advice if there is none.
fn choose_model_command(session: &Session, pool: &Pool) -> Result<Vec<String>> {
    let starter = StarterModel::for_this_machine(session)?;
    // On a public network, the default would offer this machine to everyone.
    let (options, callers): (&[&str], &str) = if pool.status.kind.is_membership_closed() {
        (&[], "Members of your mesh can then use the model too.")
    } else {
        (
            &["--allow", "owner"],
            "Only you can then use the model. The ledger charges fees for listing it.",
        )
    };
    let with_options = |mut words: Vec<String>| {
        words.extend(options.iter().copied().map(str::to_owned));
        words
    };
    let serve = with_options(starter.command());
    let others = pool.advice_on_others(None);

    if is_interactive() {
        note("No chat model is available.");
        if let Some(advice) = &others {
            note(format_args!("You can also answer no; {advice}."));
        }

        let server = ollama_address(env::var("OLLAMA_HOST").ok());
        if let Some(model) = Found::first_chat_model(&server) {
            let attach = with_options(attach_command(&model, Some(server.as_str())));
            let question = format!(
                "Ollama at {server} has the model {model}. {callers}\nRun {}?",
                command_text(&attach)
            );
            if is_confirmed(&question)? {
                return Ok(attach);
            }
        }

        let question = format!(
            "These downloads suit this machine:\n  {}\n{callers}\nRun {}?",
            starter.downloads()?.join("\n  "),
            command_text(&serve)
        );
        if is_confirmed(&question)? {
            return Ok(serve);
        }
    }

    let mut advice = vec![
        "if a member should serve one, see `mesh30k model list` and `mesh30k status`".to_owned(),
        format!("to download one, run {}", command_text(&serve)),
        format!(
            "to use one of Ollama's, run {}",
            command_text(&with_options(attach_command("NAME", None)))
        ),
    ];
    advice.extend(others);
    bail!(RefusedError(format!(
        "no chat model is available; {}",
        advice.join("; ")
    )))
}

fn attach_command(model: &str, server: Option<&str>) -> Vec<String> {
    let mut words = vec!["agent", "attach", "--model", model, "--save"];
    if let Some(server) = server {
        words.extend(["--server", server]);
    }
    words.into_iter().map(str::to_owned).collect()
}

/// Returns Ollama's address, given the value of its own variable `OLLAMA_HOST`.
fn ollama_address(host: Option<String>) -> String {
    match host.filter(|host| !host.is_empty()) {
        Some(host) if host.contains(':') => host,
        Some(host) => format!("{host}:{OLLAMA_PORT}"),
        None => format!("127.0.0.1:{OLLAMA_PORT}"),
    }
}

/// Waits briefly until the node lists a model for the question. The next request reports any fault.
fn wait_for_model(session: &Session) {
    wait_until(LISTING_WAIT_MS, || matches!(lists_model(session), Ok(true)));
}

fn lists_model(session: &Session) -> Result<bool> {
    let client = session.client()?;
    let status = client.status()?;
    let is_private = status.kind.is_membership_closed();
    let servers = client.call(routes::MODEL_SERVERS)?;
    Ok(servers
        .iter()
        .any(|row| row.model.may_chat() && (is_private || Some(row.host) == status.node)))
}

/// Formats a command for a message, in backticks.
fn command_text(arguments: &[String]) -> String {
    format!("`{}`", CommandLine::new("mesh30k").args(arguments))
}

/// Runs this program with `arguments`. Its progress and its error go to stderr.
fn run(arguments: &[String]) -> Result<()> {
    // Run in `/`, not in the user's current directory. The node inherits the working directory, and
    // llama.cpp loads libraries from it.
    let status = Command::new(env::current_exe()?)
        .args(arguments)
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .status()
        .with_context(|| format!("cannot run {}", command_text(arguments)))?;

    let code = status.code().and_then(|code| u8::try_from(code).ok());
    let code = code.with_context(|| format!("{} has ended ({status})", command_text(arguments)))?;
    ensure!(code == 0, ProgramExit(code));
    Ok(())
}
