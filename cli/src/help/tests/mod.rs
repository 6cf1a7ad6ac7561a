//! Tests of the command tree as a whole.

mod citations;
mod hints;

use std::any::TypeId;

use mesh30k_ledger::types::{AccountId, NodeId};

use super::*;
use crate::session::GLOBAL_OPTIONS;
use crate::when::Span;

/// Returns the full name of every command, together with each of its arguments.
fn arguments(command: &Command, path: &str) -> Vec<(String, clap::Arg)> {
    let name = format!("{path} {}", command.get_name());
    let below = command
        .get_subcommands()
        .flat_map(|below| arguments(below, &name));
    command
        .get_arguments()
        .map(|arg| (name.clone(), arg.clone()))
        .chain(below)
        .collect()
}

#[test]
fn options_are_consistent_across_commands() {
    let mut root = crate::Cli::command();
    root.build();
    let synonyms = [
        "output",
        "data-dir",
        "directory",
        "force-yes",
        "no-confirm",
        "dry",
        "of",
        "signer",
        "payer",
    ];
    for (command, arg) in arguments(&root, "") {
        let long = arg.get_long().unwrap_or_default();
        let place = format!("{command}: {}", arg.get_id());
        let value = arg
            .get_value_names()
            .filter(|_| arg.get_action().takes_values())
            .and_then(<[_]>::first);
        let value = value.map(ToString::to_string).unwrap_or_default();
        assert_eq!(
            arg.is_global_set(),
            arg.get_help_heading() == Some(GLOBAL_OPTIONS),
            "{place}"
        );
        assert!(!synonyms.contains(&long), "{place} has a usual name");
        assert!(
            long != "from" || ["NODE", "URL", "RUN"].contains(&value.as_str()),
            "{place}: the signer is --key"
        );
        assert!(
            !(["key", "config"].contains(&long) && arg.is_required_set()),
            "{place} needs a default"
        );
        let units = ["ms", "seconds", "minutes", "hours", "days"];
        let names_unit = |name: &str| units.contains(&name.rsplit('-').next().unwrap_or_default());
        assert!(
            !names_unit(long) && !names_unit(&value.to_lowercase()),
            "{place} must take a DURATION"
        );
        let parsed = arg.get_value_parser().type_id();
        assert!(
            parsed != TypeId::of::<Span>() || value == "DURATION",
            "{place}"
        );
        assert!(
            parsed != TypeId::of::<AccountId>(),
            "{place} must use Session::account"
        );
        assert!(
            parsed != TypeId::of::<NodeId>(),
            "{place} must use Session::node"
        );
    }
}

#[test]
fn option_has_one_form_everywhere() {
    // These take a value only where the command's arguments do not already name the object.
    // `node update --check` has only one thing to check.
    let exceptions = ["remove", "keep", "model", "check"];
    let mut root = crate::Cli::command();
    root.build();
    let mut forms = std::collections::BTreeMap::new();
    for (command, arg) in arguments(&root, "") {
        let Some(long) = arg.get_long().filter(|long| !exceptions.contains(long)) else {
            continue;
        };
        let form = (arg.get_short(), arg.get_action().takes_values());
        let (first, usual) = forms
            .entry(long.to_owned())
            .or_insert((command.clone(), form));
        assert_eq!(form, *usual, "--{long} differs between{command} and{first}");
    }
}

#[test]
fn every_command_has_one_line_in_one_group() {
    let mut command = grouped(crate::Cli::command());
    let help = command.render_help().to_string();
    for one in command
        .get_subcommands()
        .filter(|one| !one.is_hide_set() && one.get_name() != "help")
    {
        let name = format!("  {} ", one.get_name());
        let lines: Vec<&str> = help
            .lines()
            .filter(|line| line.starts_with(&name))
            .collect();
        assert!(
            matches!(lines[..], [line] if line.len() <= 80),
            "{name}: {lines:?}"
        );
    }
}

#[test]
fn help_in_private_mesh_does_not_mention_money() {
    let money = "ftns money price prices pay pays paid payer payment fee fees cost bill spend \
        spent spending escrow refund earnings stake prepaid buy sell charge";
    let mut root = grouped(private::without_money(Cli::command()).disable_help_subcommand(true));
    root.build();
    let public = ["wallet", "market", "gov", "network", "testnet"];
    let mut commands = visible_commands(&root);
    commands.retain(|(name, _)| !public.iter().any(|group| name.starts_with(group)));
    commands.push((String::new(), &root));
    let is_money = |word: &str| money.split(' ').any(|term| term == word);
    let mut mentions = Vec::new();
    for (name, command) in commands {
        let help = command
            .clone()
            .render_long_help()
            .to_string()
            .to_lowercase();
        let lines = help.lines().filter(|line| {
            line.split(|letter: char| !letter.is_alphabetic())
                .any(is_money)
        });
        mentions.extend(lines.map(|line| format!("{name}: {}", line.trim())));
    }
    // A list of accepted values stays complete.
    mentions.retain(|line| !line.contains("sort key:") && !line.contains("- unpaid:"));
    assert!(mentions.is_empty(), "{mentions:#?}");
}
