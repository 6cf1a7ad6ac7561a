//! The `mesh30k` command-line interface: runs a node, operates the mesh and manages keys.
//!
//! One binary is both the node (`join`, `node run`) and its client. Most commands call a node's
//! HTTP API. Private keys stay on the client: transactions and operator commands are signed
//! locally.
//!
//! - `cmd` has one module per top-level command.
//! - `session` holds the global flags, finds the node to query, unlocks keys and submits
//!   transactions.
//! - `render` prints each command's result as text or JSON.
//! - `output` and `screen` format values, and `exit` maps errors to exit codes.
//! - `diagnosis` implements the checks of `doctor` and `join`.
//! - `say` translates English sentences into commands.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod added_network;
mod claim;
mod cmd;
mod confirm;
mod content;
mod damage;
mod diagnosis;
mod error_json;
mod event_log;
mod exit;
mod failover;
mod files;
mod help;
mod hidden_input;
mod joined;
mod machine;
mod member_names;
mod money_columns;
mod network_source;
mod networks;
mod node_dir;
mod output;
mod parameter_values;
mod payments;
mod progress;
mod published;
mod render;
mod say;
mod screen;
mod seat_risk;
mod sending;
mod session;
mod signal;
mod time_zone;
mod units;
mod voters;
mod web_url;
mod when;

use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::sync::LazyLock;

use clap::{Parser, Subcommand};
use mesh30k_home::config::{ownership, running};
use mesh30k_membership::private::InvitationToken;

use error_json::ErrorJson;
use exit::ExitCode;
use render::{FormatArgs, Output};
use session::{Session, SessionArgs, WithMode};

/// Run a mesh30k node, attach agents, and use the mesh.
#[derive(Parser)]
#[command(
    name = "mesh30k",
    version,
    after_help = "Exit codes: 0 success, 1 failure, 2 usage error, 3 no node reachable,\n\
        4 refused by the node or the ledger, 5 the node crashed and can be restarted,\n\
        7 a transaction is pending.\n\
        `mesh30k run` exits with the program's code, or 125 if the mesh failed.\n\
        To get started, run `mesh30k init NAME` for your own mesh, or `mesh30k testnet up` for a \
        demo."
)]
struct Cli {
    #[command(flatten)]
    session: SessionArgs,
    #[command(subcommand)]
    command: WithMode<Command>,
}

help::subcommands! {
    #[derive(Subcommand)]
    enum Command {
        /// Run a command, a WebAssembly program or an agent on the mesh.
        ///
        /// The program's stdout goes to stdout, with the parts in order. Its stderr and the
        /// progress go to stderr. Ctrl-C cancels the task. A host sees the input of the parts that
        /// it runs.
        ///
        /// A native command runs confined, in a fresh directory. Files below the current directory
        /// that its arguments name are sent along; add others with --project or --mount. The files
        /// that it writes come back.
        Run(Box<cmd::run::Run>),
        /// List, inspect, cancel and retry tasks; fetch their output.
        #[command(
            subcommand,
            after_help = "For the carbon emissions of tasks, run `mesh30k market carbon report`."
        )]
        Task(cmd::task::Task),
        /// Write, approve, run and schedule workflows of several steps.
        #[command(subcommand)]
        Plan(cmd::plan::Plan),
        /// Ask several models, and get one answer with its sources.
        ///
        /// The cheaper models answer in parallel. If they disagree, the strongest model is asked.
        /// If the question is open, it merges their drafts. The hosts of the models see the
        /// question.
        Ask(cmd::ask::Ask),
        /// List, add, check and serve language models.
        #[command(subcommand)]
        Model(cmd::model::Model),
        /// Talk to models or stateful agents in named conversations.
        Chat(cmd::chat::Chat),
        /// Let others call your script, model or a person as an agent.
        #[command(subcommand)]
        Agent(cmd::agent::Agent),
        /// Broadcast to all agents, ask them, or make them act at one time.
        #[command(subcommand)]
        Event(cmd::event::Event),
        /// Create a private mesh and run its first node.
        Init(cmd::init::Init),
        /// Print a token with which another machine can join this mesh.
        Invite(cmd::invite::Invite),
        /// Join a mesh or a public network, and run a node.
        Join(cmd::join::Join),
        /// Show the node's health and alerts, once or live.
        Status(cmd::status::Status),
        /// Open the web dashboard, or serve it with signing keys.
        Dashboard(cmd::dashboard::Dashboard),
        /// Diagnose problems, explain why something is stuck, and repair it.
        Doctor(cmd::doctor::Doctor),
        /// Manage this node: service, update, backup, files, logs, API, MCP.
        #[command(subcommand)]
        Node(cmd::node::Node),
        /// List nodes and agents, remove members, and review SLOs and faults.
        #[command(subcommand)]
        Mesh(cmd::mesh::Mesh),
        /// Get, check and send FTNS (the currency); manage keys and stake.
        #[command(subcommand)]
        Wallet(cmd::wallet::Wallet),
        /// Share models and data, trade credits, and report carbon emissions.
        #[command(subcommand)]
        Market(cmd::market::Market),
        /// Propose changes and vote; show parameters, roles and validators.
        #[command(subcommand)]
        Gov(cmd::gov::Gov),
        /// Show a block, node, validator, account, transaction or proposal.
        #[command(subcommand)]
        Show(cmd::show::Show),
        /// Pause the work in a scope immediately (emergency stop).
        ///
        /// Jobs are paused, and continue after the thaw. Calls to attached agents are ended, and
        /// sent again after the thaw, unless they must run at most once. Model calls fail.
        ///
        /// No event's action starts, but one that has started runs on. To end it, stop its agent.
        ///
        /// This works in a private mesh and on a public network. To resume, run `mesh30k thaw`.
        Freeze(cmd::freeze::Freeze),
        /// End a freeze early.
        Thaw(cmd::freeze::Thaw),
        /// Add and list networks; create a public one, and renew its file.
        #[command(subcommand)]
        Network(cmd::network::Network),
        /// Run a local test network with a demo.
        #[command(subcommand)]
        Testnet(cmd::testnet::Testnet),
        /// Print a shell completion script.
        #[command(hide = true)]
        Completions(cmd::describe::Completions),
        /// Generate a man page for each command.
        #[command(hide = true)]
        Manual(cmd::describe::Manual),
        /// Print the OpenAPI 3.1 description of the node's HTTP API.
        #[command(hide = true)]
        Openapi(cmd::describe::Openapi),
    }
}

/// The command line as it was given. [`main`] copies it before it overwrites the secrets in
/// [`std::env::args_os`].
static ARGUMENTS: LazyLock<Vec<OsString>> = LazyLock::new(|| std::env::args_os().collect());

/// Runs the command in this process's arguments, and returns its exit code. Call it before starting
/// any thread. `version` is the text of `--version`.
pub fn main(version: &'static str) -> std::process::ExitCode {
    // The node starts this binary as its sandbox. The worker confines itself, so it must start
    // before any thread.
    if std::env::args_os()
        .nth(1)
        .is_some_and(|word| word == "sandbox-worker")
    {
        mesh30k_sandbox::worker::main();
    }
    if std::env::args_os()
        .nth(1)
        .is_some_and(|word| word == mesh30k_native::HELPER_ARGUMENT)
    {
        #[expect(unsafe_code, reason = "the helper takes over the process")]
        // SAFETY: The process has just started, so it has no file and no other thread.
        unsafe {
            mesh30k_native::helper_main();
        }
    }

    let version = cmd::node::version_to_report(version);
    let cli = match help::parse(&ARGUMENTS, version) {
        Ok(cli) => cli,
        Err(error) => {
            return match error.print() {
                _ if error.use_stderr() => {
                    FormatArgs::among(&ARGUMENTS).select();
                    render::emit_error(&ErrorJson::new(ExitCode::Usage, error.to_string()));
                    ExitCode::Usage
                }
                Err(failure) if failure.kind() != ErrorKind::BrokenPipe => {
                    output::note(format_args!(
                        "mesh30k: the help could not be written: {failure}"
                    ));
                    ExitCode::Failed
                }
                _ => ExitCode::Done,
            }
            .into();
        }
    };

    cli.session.format.select();
    if let Err(error) = mesh30k_native::hide_arguments(secret_filter()) {
        output::note(format_args!(
            "mesh30k: cannot hide this command's secrets from other processes: {error}"
        ));
    }

    match run_and_report(cli.command, &cli.session.open()) {
        Ok(()) => ExitCode::Done.into(),
        Err(error) => match error.downcast_ref::<exit::ProgramExit>() {
            Some(exit::ProgramExit(code)) => std::process::ExitCode::from(*code),
            None => {
                output::error(&error);
                render::emit_error(&ErrorJson::of(&error));
                ExitCode::of(&error).into()
            }
        },
    }
}

/// Returns a filter that takes the arguments in order, and selects invitations and the values of
/// `--env` and `--validator`.
fn secret_filter() -> impl FnMut(&OsStr) -> bool {
    let mut follows_option = false;
    move |argument: &OsStr| {
        let text = argument.to_string_lossy();
        let is_value = std::mem::replace(
            &mut follows_option,
            text == "--env" || text == "--validator",
        );
        is_value
            || text.starts_with("--env=")
            || text.starts_with("--validator=")
            || InvitationToken::is_meant(&text)
    }
}

fn run_and_report(parsed: WithMode<Command>, session: &Session) -> anyhow::Result<()> {
    render::emit(run(parsed, session.clone())?)?;
    output::complete()?;
    session.acknowledge();
    Ok(())
}

fn run(parsed: WithMode<Command>, session: Session) -> anyhow::Result<Output> {
    let WithMode {
        command,
        mode,
        repeat,
    } = parsed;

    // `sudo` may keep HOME. Only an update needs root, and it writes nothing there.
    if !matches!(command, Command::Node(cmd::node::Node::Update(_)))
        && let Ok(home) = running::data_home()
    {
        ownership::refuse_root(&home, &home)?;
    }

    session.check_network_exists()?;
    let mut session = session.with_mode(mode, repeat);
    // Commands that submit work wait for a starting node. Others, such as `doctor` and `freeze`,
    // must not be delayed.
    session.waits_for_start = matches!(
        command,
        Command::Run(_)
            | Command::Task(_)
            | Command::Plan(_)
            | Command::Ask(_)
            | Command::Chat(_)
            | Command::Model(_)
    );

    let out = match command {
        Command::Run(command) => command.run(&session),
        Command::Task(command) => command.run(&session),
        Command::Plan(command) => command.run(&session),
        Command::Ask(command) => command.run(&session),
        Command::Model(command) => command.run(&session),
        Command::Chat(command) => command.run(&session),
        Command::Agent(command) => command.run(&session),
        Command::Event(command) => command.run(&session),
        Command::Init(command) => command.run(&session),
        Command::Invite(command) => command.run(&session),
        Command::Join(command) => command.run(&session),
        Command::Status(command) => command.run(&session),
        Command::Dashboard(command) => command.run(&session),
        Command::Doctor(command) => command.run(&session),
        Command::Node(command) => command.run(&session),
        Command::Mesh(command) => command.run(&session),
        Command::Wallet(command) => command.run(&session),
        Command::Market(command) => command.run(&session),
        Command::Gov(command) => command.run(&session),
        Command::Show(command) => command.run(&session),
        Command::Freeze(command) => command.run(&session),
        Command::Thaw(command) => command.run(&session),
        Command::Network(command) => command.run(&session),
        Command::Testnet(command) => command.run(),
        Command::Completions(command) => command.run(),
        Command::Manual(command) => command.run(),
        Command::Openapi(command) => command.run(),
    };
    let out = session.with_assurance(out)?;
    Ok(out.with_verdict(session.check_file_is_written()))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    /// Collects the full name and `after_help` text of every leaf command.
    fn commands(command: &clap::Command, path: &str, found: &mut Vec<(String, String)>) {
        let own = format!("{path} {}", command.get_name()).trim().to_owned();
        let help = command
            .get_after_help()
            .map(ToString::to_string)
            .unwrap_or_default();
        if command.get_subcommands().next().is_none() {
            found.push((own.clone(), help));
        }
        for command in command.get_subcommands() {
            commands(command, &own, found);
        }
    }

    /// Splits a command line at spaces outside double quotes, and drops any `>` redirection.
    fn words(text: &str) -> Vec<String> {
        let mut words = vec![String::new()];
        let mut is_quoted = false;
        for letter in text.chars() {
            match letter {
                '"' => is_quoted = !is_quoted,
                '>' if !is_quoted => break,
                ' ' if !is_quoted => words.push(String::new()),
                letter => words.last_mut().unwrap().push(letter),
            }
        }
        words.retain(|word| !word.is_empty());
        words
    }

    #[test]
    fn every_command_has_examples_that_parse() {
        let mut found = Vec::new();
        commands(&Cli::command(), "", &mut found);
        assert!(found.len() > 20, "{found:?}");
        for (name, help) in found {
            let examples: Vec<&str> = help
                .lines()
                .filter_map(|line| line.find("mesh30k ").map(|at| &line[at..]))
                .collect();
            assert!(
                help.starts_with("Example") && !examples.is_empty(),
                "{name} has no example"
            );
            for example in examples {
                assert!(
                    example.starts_with(&format!("{name} ")) || example == name,
                    "{example} is no {name}"
                );
                if let Err(error) = Cli::try_parse_from(words(example)) {
                    panic!("the example of `{name}` does not parse: {example}\n{error}");
                }
            }
        }
    }

    #[test]
    fn invitations_and_variables_are_secret() {
        let arguments = [
            "join",
            "mesh30k_abc",
            "--env",
            "A=1",
            "--env=B=2",
            "--environment",
            "file",
        ];
        assert_eq!(
            arguments.map(OsStr::new).map(secret_filter()),
            [false, true, false, true, true, false, false]
        );
        assert_eq!(
            ["--validator", "1-ab", "--validator=1-ab"]
                .map(OsStr::new)
                .map(secret_filter()),
            [false, true, true]
        );
    }

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn errors_map_to_documented_exit_codes() {
        use mesh30k_api::problem::Problem;
        use mesh30k_client::ClientError;
        use mesh30k_client::events::EventsError;
        use mesh30k_client::wallet::WalletError;
        let problem = || Problem {
            kind: "refused".into(),
            title: "Refused".into(),
            status: 422,
            detail: "no".into(),
            failure_code: None,
        };
        let refused = || ClientError::Refused(problem());
        let unreachable = || ClientError::Unreachable {
            url: "http://127.0.0.1:1".into(),
            reason: "refused".into(),
        };
        let code = |error: anyhow::Error| ExitCode::of(&error);
        assert_eq!(code(refused().into()), ExitCode::Refused);
        assert_eq!(code(unreachable().into()), ExitCode::Unreachable);
        assert_eq!(
            code(WalletError::from(unreachable()).into()),
            ExitCode::Unreachable
        );
        assert_eq!(code(EventsError::from(refused()).into()), ExitCode::Refused);
        assert_eq!(code(exit::UsageError("x".into()).into()), ExitCode::Usage);
        assert_eq!(code(anyhow::anyhow!("other")), ExitCode::Failed);
    }
}
