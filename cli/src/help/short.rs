//! The short help, `-h`. It fits one screen, with a command's common options and two examples.
//! `--help` has the rest.

use clap::{Arg, Command};

use super::uses_option;

/// The options that a first use needs, for each command that has too many for one screen.
const COMMON_OPTIONS: &[(&str, &str)] = &[
    (
        "run",
        "project mount out each array cpus memory gpus remote detach",
    ),
    ("task retry", "failed out cpus memory time detach"),
    ("plan run", "arg trial cron yes detach"),
    ("ask", "model thorough input max-tokens"),
    ("model add", "name replace derived-from"),
    ("model serve", "download-llama allow slots gpus"),
    ("model check", "model set replies share every"),
    ("agent attach", "save allow resident on-event model person"),
    ("event broadcast", "to in min file key"),
    ("event cascade", "to in min dry-run key"),
    ("event ask", "to sample sector key"),
    ("init", "name background native-jobs dir set"),
    ("join", "name background native-jobs validator dir set"),
    ("node token add", "jobs member storage spend"),
    ("market offer", "name title price royalty key dry-run"),
    ("network launch", "address parameter background dir set"),
    ("network init", "threshold parameter out expires"),
];

/// Options that many commands share, and that a first use never needs.
const RARE_OPTIONS: &str = "api keys passphrase-file offline nonce valid-for";

const EXAMPLES_MAX: usize = 2;

/// Shortens the help of `root` and its subcommands.
pub(super) fn shortened(root: Command) -> Command {
    shorten(root, "")
}

/// `path` is the full name of `command`, without the name of the program.
fn shorten(command: Command, path: &str) -> Command {
    let command = command.mut_subcommands(|child| {
        let path = format!("{path} {}", child.get_name());
        shorten(child, path.trim_start())
    });

    let common = COMMON_OPTIONS.iter().find(|(name, _)| *name == path);
    let command = command.mut_args(|arg| match common {
        _ if is_among(&arg, RARE_OPTIONS) => arg.hide(true),
        None => arg,
        // Drop the headings, because so few options remain.
        Some((_, options)) if is_among(&arg, options) => arg.help_heading(None),
        Some(_) if arg.is_positional() => arg,
        Some(_) => arg.hide(true),
    });

    let mut paragraphs = examples_and_first_note(&command);
    let full_help = format!("mesh30k {path}");
    paragraphs.push(format!(
        "`{} --help` shows all options and details.",
        full_help.trim_end()
    ));
    command.after_help(paragraphs.join("\n\n"))
}

/// Returns the start of the text that follows the options.
fn examples_and_first_note(command: &Command) -> Vec<String> {
    let Some(text) = command.get_after_help().map(ToString::to_string) else {
        return Vec::new();
    };

    let mut paragraphs = text.split("\n\n").peekable();
    let examples = paragraphs
        .next_if(|paragraph| paragraph.starts_with("Example"))
        .map(|paragraph| first_examples(command, paragraph));
    let note = paragraphs.next().map(str::to_owned);
    examples.into_iter().chain(note).collect()
}

/// Shortens a paragraph with one example on each line. Examples that use only visible options are
/// preferred.
fn first_examples(command: &Command, paragraph: &str) -> String {
    let (heading, lines) = paragraph.split_once(':').unwrap_or(("Examples", paragraph));
    let mut examples: Vec<&str> = lines.trim().lines().map(str::trim).collect();
    examples.sort_by_key(|example| uses_option(command, example, Arg::is_hide_set));
    examples.truncate(EXAMPLES_MAX);
    format!("{heading}:\n  {}", examples.join("\n  "))
}

fn is_among(arg: &Arg, names: &str) -> bool {
    arg.get_long()
        .is_some_and(|long| names.split(' ').any(|name| name == long))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::super::{parse, visible_commands};
    use super::*;

    /// The height of a terminal on a laptop.
    const SCREEN_LINES: usize = 40;

    #[test]
    fn short_help_fits_a_screen_and_shows_every_required_option() {
        let root = crate::Cli::command();
        for (name, command) in visible_commands(&root) {
            // `--api` keeps the help independent of the node on this machine.
            let line = format!("mesh30k --api http://localhost {name} -h");
            let words: Vec<_> = line.split(' ').map(Into::into).collect();
            let help = parse(&words, "").err().unwrap().to_string();

            assert!(help.lines().count() <= SCREEN_LINES, "{help}");
            let required = command.get_arguments().filter(|arg| arg.is_required_set());
            for long in required.filter_map(Arg::get_long) {
                let (_, options) = help.split_once("Options:").unwrap();
                assert!(options.contains(&format!(" --{long}")), "{help}");
            }
        }
    }

    #[test]
    fn common_options_exist() {
        let root = crate::Cli::command();
        let commands = visible_commands(&root);
        for (path, options) in COMMON_OPTIONS {
            let (_, command) = commands.iter().find(|(name, _)| name == path).unwrap();
            for option in options.split(' ') {
                let exists = command.get_arguments().any(|arg| is_among(arg, option));
                assert!(exists, "{path} --{option}");
            }
        }
    }
}
