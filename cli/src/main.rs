//! `mesh30k`: run a node, operate the mesh, manage keys.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod bids;
mod carbon_table;
mod cmd;
mod content;
mod diagnosis;
mod exit;
mod fetch;
mod files;
mod help;
mod joined;
mod node_folder;
mod output;
mod payments;
mod say;
mod screen;
mod session;
mod signal;
mod spreadsheet;
mod units;
mod when;

use std::io::ErrorKind;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use exit::ExitCode;
use session::{Session, SessionArgs};

/// One binary: whoever starts it joins the mesh.
#[derive(Parser)]
#[command(
    name = "mesh30k",
    version,
    after_help = "Exit codes: 0 done, 1 failed, 2 wrong usage, 3 no node reachable,\n\
                  4 refused by the node or the ledger, 5 a node broke down and can be started again.\n\
                  Start here: `mesh30k testnet up` makes a local mesh and shows what it does."
)]
struct Cli {
    #[command(flatten)]
    session: SessionArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// One screen: what is wrong, what to do, how things stand.
    Status(cmd::status::Status),
    /// Watch the mesh and this node, live.
    Top(cmd::top::Top),
    /// Why no work, unpaid, late, not ready, a vote not counted.
    #[command(subcommand)]
    Why(cmd::why::Why),
    /// Make a node if there is none, join a network, run until Ctrl-C.
    Join(cmd::join::Join),
    /// What keeps this machine's node from working, and what to do.
    Doctor(cmd::doctor::Doctor),
    /// Watch, vote, freeze and start events in a browser.
    Dashboard(cmd::dashboard::Dashboard),
    /// Replace this program with the newest release, if that is signed.
    Update(cmd::update::Update),
    /// Print the script by which a shell completes commands.
    Completions(cmd::describe::Completions),
    /// Write a man page for each command.
    Manual(cmd::describe::Manual),
    /// Print the description of a node's HTTP API, as OpenAPI 3.1.
    Openapi(cmd::describe::Openapi),
    /// Make, run or configure one node.
    #[command(subcommand)]
    Node(cmd::node::Node),
    /// Make and list the keys of people; they are encrypted at rest.
    #[command(subcommand)]
    Key(cmd::key::Key),
    /// A whole mesh of real node processes on this machine.
    #[command(subcommand)]
    Testnet(cmd::testnet::Testnet),
    /// Found a public network, and keep its file fresh.
    #[command(subcommand)]
    Network(cmd::network::Network),
    /// Bring a program, a model or a person into the mesh.
    #[command(subcommand)]
    Agent(cmd::agent::Agent),
    /// Let a program spend from the node's account, up to a limit.
    #[command(subcommand)]
    Token(cmd::token::Token),
    /// Look at the mesh.
    #[command(subcommand)]
    Mesh(cmd::mesh::Mesh),
    /// Start events and see how they arrived.
    #[command(subcommand)]
    Event(cmd::event::Event),
    /// Be the tools of an assistant, by the Model Context Protocol.
    Mcp(cmd::mcp::Mcp),
    /// Key figures against their targets, by hour or day.
    Report(cmd::report::Report),
    /// Ask or order in plain words.
    Say(cmd::say::Say),
    /// Balances, payments, receipts.
    #[command(subcommand)]
    Ledger(cmd::ledger::Ledger),
    /// Who used and paid what, intensities, credits, emergencies.
    #[command(subcommand)]
    Carbon(cmd::carbon::Carbon),
    /// Content and work at a fixed price, auctions, claims.
    #[command(subcommand)]
    Market(cmd::market::Market),
    /// Contributions and their pay; what speaks for an account.
    #[command(subcommand)]
    Contribution(cmd::contribution::Contribution),
    /// The right to work at the voted price, lent, sold and set aside.
    #[command(subcommand)]
    Quota(cmd::quota::Quota),
    /// What accounts answer with for what they do.
    #[command(subcommand)]
    Stake(cmd::stake::Stake),
    /// What contradicted, and who is in quarantine for it.
    #[command(subcommand)]
    Conflict(cmd::conflict::Conflict),
    /// Propose and vote.
    #[command(subcommand)]
    Gov(cmd::gov::Gov),
    /// The mode, and what is isolated.
    #[command(subcommand)]
    Breaker(cmd::breaker::Breaker),
    /// What changed its state lately, and why.
    Journal(cmd::journal::Journal),
    /// Pause everything in a scope, at once.
    Freeze(cmd::freeze::Freeze),
    /// End a freeze before its time.
    Thaw(cmd::freeze::Thaw),
    /// Mend what can be mended now, and name what needs a person.
    Heal(cmd::heal::Heal),
    /// Have work done, and pay for it.
    #[command(subcommand)]
    Task(cmd::task::Task),
}

fn main() -> std::process::ExitCode {
    let matches = help::grouped(Cli::command()).try_get_matches();
    let cli = match matches.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) => {
            return match error.print() {
                _ if error.use_stderr() => ExitCode::Usage,
                Err(failure) if failure.kind() != ErrorKind::BrokenPipe => {
                    output::note(format_args!("mesh30k: the help could not be written: {failure}"));
                    ExitCode::Failed
                }
                _ => ExitCode::Done,
            }
            .into();
        }
    };
    match run(cli.command, cli.session.open()).and_then(|()| output::complete()) {
        Ok(()) => ExitCode::Done.into(),
        Err(error) => {
            output::note(format_args!("mesh30k: {}", output::sentence(&error)));
            ExitCode::of(&error).into()
        }
    }
}

fn run(command: Command, session: Session) -> anyhow::Result<()> {
    match command {
        Command::Status(command) => command.run(&session),
        Command::Top(command) => command.run(&session),
        Command::Why(command) => command.run(&session),
        Command::Join(command) => command.run(&session),
        Command::Doctor(command) => command.run(&session),
        Command::Dashboard(command) => command.run(&session),
        Command::Update(command) => command.run(&session),
        Command::Completions(command) => command.run(),
        Command::Manual(command) => command.run(),
        Command::Openapi(command) => command.run(),
        Command::Node(command) => command.run(&session),
        Command::Key(command) => command.run(&session),
        Command::Testnet(command) => command.run(&session),
        Command::Network(command) => command.run(&session),
        Command::Agent(command) => command.run(&session),
        Command::Token(command) => command.run(&session),
        Command::Mesh(command) => command.run(&session),
        Command::Event(command) => command.run(&session),
        Command::Mcp(command) => command.run(&session),
        Command::Report(command) => command.run(&session),
        Command::Say(command) => command.run(&session),
        Command::Ledger(command) => command.run(&session),
        Command::Carbon(command) => command.run(&session),
        Command::Market(command) => command.run(&session),
        Command::Contribution(command) => command.run(&session),
        Command::Quota(command) => command.run(&session),
        Command::Stake(command) => command.run(&session),
        Command::Conflict(command) => command.run(&session),
        Command::Gov(command) => command.run(&session),
        Command::Breaker(command) => command.run(&session),
        Command::Journal(command) => command.run(&session),
        Command::Freeze(command) => command.run(&session),
        Command::Thaw(command) => command.run(&session),
        Command::Heal(command) => command.run(&session),
        Command::Task(command) => command.run(&session),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every command with its full name, its long help and its subcommands' likewise.
    fn commands(command: &clap::Command, path: &str, found: &mut Vec<(String, String)>) {
        let own = format!("{path} {}", command.get_name()).trim().to_owned();
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        if command.get_subcommands().next().is_none() {
            found.push((own.clone(), help));
        }
        command.get_subcommands().for_each(|command| commands(command, &own, found));
    }

    /// Splits a command line at spaces outside double quotes; what follows a `>` is the shell's.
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
    fn every_command_has_examples_and_each_parses_as_that_command() {
        let mut found = Vec::new();
        commands(&Cli::command(), "", &mut found);
        assert!(found.len() > 20, "{found:?}");
        for (name, help) in found {
            let examples: Vec<&str> =
                help.lines().filter_map(|line| line.find("mesh30k ").map(|at| &line[at..])).collect();
            assert!(help.starts_with("Example") && !examples.is_empty(), "{name} has no example");
            for example in examples {
                assert!(example.starts_with(&format!("{name} ")) || example == name, "{example} is no {name}");
                if let Err(error) = Cli::try_parse_from(words(example)) {
                    panic!("the example of `{name}` does not parse: {example}\n{error}");
                }
            }
        }
    }

    #[test]
    fn the_definition_holds_together() {
        Cli::command().debug_assert();
    }

    #[test]
    fn errors_end_with_the_documented_code() {
        use mesh30k_api::client::ClientError;
        use mesh30k_api::client::events::EventsError;
        use mesh30k_api::client::operations::OperationError;
        use mesh30k_api::client::tasks::TaskError;
        use mesh30k_api::client::wallet::WalletError;
        use mesh30k_api::problem::Problem;
        let problem = || Problem { kind: "refused".into(), title: "Refused".into(), status: 422, detail: "no".into() };
        let refused = || ClientError::Refused(problem());
        let unreachable = || ClientError::Unreachable { url: "http://127.0.0.1:1".into(), reason: "refused".into() };
        let code = |error: anyhow::Error| ExitCode::of(&error);
        assert_eq!(code(refused().into()), ExitCode::Refused);
        assert_eq!(code(unreachable().into()), ExitCode::Unreachable);
        assert_eq!(code(WalletError::from(unreachable()).into()), ExitCode::Unreachable);
        assert_eq!(code(EventsError::from(refused()).into()), ExitCode::Refused);
        assert_eq!(code(OperationError::from(EventsError::from(refused())).into()), ExitCode::Refused);
        assert_eq!(code(OperationError::from(unreachable()).into()), ExitCode::Unreachable);
        assert_eq!(code(TaskError::from(WalletError::from(unreachable())).into()), ExitCode::Unreachable);
        assert_eq!(code(TaskError::Part { part: 1, source: refused() }.into()), ExitCode::Refused);
        assert_eq!(code(exit::UsageError("x".into()).into()), ExitCode::Usage);
        assert_eq!(code(anyhow::anyhow!("other")), ExitCode::Failed);
    }
}
