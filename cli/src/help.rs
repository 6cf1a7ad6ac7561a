//! Parses the command line, and helps the user to find the right command.
//!
//! - This module groups the commands in `mesh30k --help` by topic.
//! - `hint` suggests a replacement for a misplaced or mistyped name, using the tables in `names`.
//! - `named` parses a valid command line without building the other commands.
//! - `private` removes money from the help in a private mesh.
//! - `short` reduces `-h` to one screen.

mod hint;
mod named;
mod names;
mod private;
mod short;
#[cfg(test)]
mod tests;

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Command, CommandFactory as _, FromArgMatches as _};

pub(crate) use self::named::subcommands;
use crate::{Cli, networks};

const GROUPS: [(&str, &[&str]); 3] = [
    (
        "Run work",
        &[
            "run", "task", "plan", "ask", "model", "chat", "agent", "event",
        ],
    ),
    (
        "Set up and operate",
        &[
            "init",
            "invite",
            "join",
            "status",
            "dashboard",
            "doctor",
            "node",
            "mesh",
        ],
    ),
    (
        "Accounts, governance and networks",
        &[
            "wallet", "market", "gov", "show", "freeze", "thaw", "network", "testnet",
        ],
    ),
];

/// Parses the program's arguments, including its name. As in clap, a request for help is returned
/// as an error.
pub(crate) fn parse(arguments: &[OsString], version: &'static str) -> Result<Cli, clap::Error> {
    let matches = match named::parse(arguments, version) {
        Some(parsed) => parsed?,
        None => parse_with_all_commands(arguments, version)?,
    };
    let mut cli = Cli::from_arg_matches(&matches)?;
    cli.session.network = networks::option_in(&matches);
    Ok(cli)
}

fn parse_with_all_commands(
    arguments: &[OsString],
    version: &'static str,
) -> Result<ArgMatches, clap::Error> {
    let root = networks::accept_option_below(Cli::command().version(version));
    let error = match grouped(root).try_get_matches_from(arguments) {
        Ok(matches) => return Ok(matches),
        Err(error) => error,
    };

    let words: Vec<&str> = arguments
        .iter()
        .skip(1)
        .map_while(|word| word.to_str())
        .collect();
    let is_short = match error.kind() {
        ErrorKind::DisplayHelp => words.iter().find(|word| is_help_option(word)) == Some(&"-h"),
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => true,
        _ => return Err(hint::added(error, &Cli::command(), &words)),
    };

    // The same arguments make clap print the help of the same command, now from a reduced tree.
    let mut root = Cli::command();
    if private::applies(&words) {
        root = private::without_money(root);
    }
    if is_short {
        root = short::shortened(root);
    }
    let reduced = grouped(networks::accept_option_below(root)).try_get_matches_from(arguments);
    Err(reduced.err().unwrap_or(error))
}

fn is_help_option(word: &str) -> bool {
    matches!(word, "-h" | "--help")
}

/// Returns the commands below `parent` that the help shows, each with its name relative to
/// `parent`.
fn visible_commands(parent: &Command) -> Vec<(String, &Command)> {
    let mut found = Vec::new();
    for child in parent
        .get_subcommands()
        .filter(|child| !child.is_hide_set())
    {
        let name = child.get_name();
        found.push((name.to_owned(), child));
        found.extend(
            visible_commands(child)
                .into_iter()
                .map(|(below, command)| (format!("{name} {below}"), command)),
        );
    }
    found
}

/// Finds the option of `command` that a word such as `--key` or `--key=alice` names.
fn find_option<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    let long = word.strip_prefix("--")?.split('=').next()?;
    command
        .get_arguments()
        .find(|arg| arg.get_long() == Some(long))
}

/// Returns whether the command line `example` has an option of `command` for which `test` holds.
fn uses_option(command: &Command, example: &str, test: fn(&Arg) -> bool) -> bool {
    example
        .split(' ')
        .filter_map(|word| find_option(command, word))
        .any(test)
}

/// Lists the subcommands in groups. This needs a custom template, because clap supports only one
/// heading for them.
fn grouped(command: Command) -> Command {
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();

    let mut list = String::new();
    for (title, names) in GROUPS {
        list.push_str(&format!("{header}{title}:{header:#}\n"));
        for one in names
            .iter()
            .filter_map(|name| command.find_subcommand(name))
        {
            let about = one.get_about().map(ToString::to_string).unwrap_or_default();
            list.push_str(&format!(
                "  {literal}{:<9}{literal:#}  {about}\n",
                one.get_name()
            ));
        }
        list.push('\n');
    }

    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{list}{header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    command.help_template(template)
}
