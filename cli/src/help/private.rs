//! Help for a private mesh, where work is free. It omits the options and commands that concern
//! money.
//!
//! They still work, because a member may put a price on an agent. `mesh30k help COMMAND` always
//! shows them.

use clap::{Arg, Command};
use mesh30k_home::config::running;

use super::uses_option;
use crate::joined::JoinedNode;

/// The help heading of the options that concern money, in commands that also work without it.
const PAYMENT: &str = "Payment";

/// Returns whether the command line `words` omits `help`, and would use a node of a
/// private mesh.
pub(super) fn applies(words: &[&str]) -> bool {
    let names_node = words.iter().any(|word| word.starts_with("--api"))
        || std::env::var_os("MESH30K_API").is_some();
    if words.contains(&"help") || names_node || !matches!(running::find(), Ok(None)) {
        return false;
    }
    // The help must also work if the node's files are damaged. It then shows everything.
    JoinedNode::find().is_some_and(
        |node| matches!(node.folder.genesis(), Ok(Some(genesis)) if !genesis.kind().is_work_paid()),
    )
}

/// Hides money in the help of `root` and its subcommands.
pub(super) fn without_money(root: Command) -> Command {
    let root = root
        .mut_subcommand("wallet", |wallet| {
            wallet.about("Manage accounts, signing keys and transactions")
        })
        .mut_subcommand("market", |market| {
            market.about("Share models, data and programs; report carbon emissions")
        })
        .mut_subcommand("task", |task| {
            task.mut_subcommand("escrow", |escrow| escrow.hide(true))
                .mut_subcommand("prove", |prove| prove.hide(true))
        });
    hide_payment_options(root, "mesh30k help")
}

/// Hides the payment options and the examples that use them. `full_help` is the command line that
/// shows them.
fn hide_payment_options(command: Command, full_help: &str) -> Command {
    let command = command.mut_subcommands(|child| {
        let full_help = format!("{full_help} {}", child.get_name());
        hide_payment_options(child, &full_help)
    });
    if !command.get_arguments().any(is_payment) {
        return command;
    }

    let notes = command
        .get_after_help()
        .map(ToString::to_string)
        .unwrap_or_default();
    let kept: Vec<_> = notes
        .lines()
        .filter(|line| !uses_option(&command, line, is_payment))
        .collect();
    let notes = format!(
        "{}\n\n`{full_help}` also shows the options for public networks.",
        kept.join("\n")
    );

    command.after_help(notes).mut_args(|arg| {
        if is_payment(&arg) {
            arg.hide(true)
        } else {
            arg
        }
    })
}

fn is_payment(arg: &Arg) -> bool {
    arg.get_help_heading() == Some(PAYMENT)
}
