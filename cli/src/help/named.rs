//! Parses a valid command line with only the subcommand that it names.
//!
//! Building the definitions of all commands costs more than a short command does. clap's `defer`
//! does not help: it builds nested subcommands at once, and hides the arguments from the code that
//! adds shared options.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{ArgMatches, Args as _, Command};

use crate::networks;
use crate::session::SessionArgs;

/// Defines an enum of subcommands, with a function `add_only` that builds one of them.
macro_rules! subcommands {
    (
        $(#[$($outer:tt)*])*
        enum $name:ident {
            $($(#[$($attribute:tt)*])* $variant:ident($arguments:ty),)*
        }
    ) => {
        $(#[$($outer)*])*
        enum $name {
            $($(#[$($attribute)*])* $variant($arguments),)*
        }

        impl $name {
            /// Returns a function that adds the subcommand `word` to the root, if there is one.
            fn add_only(word: &str) -> Option<fn(clap::Command) -> clap::Command> {
                $({
                    #[derive(clap::Subcommand)]
                    enum Only {
                        $(#[$($attribute)*])*
                        $variant($arguments),
                    }

                    if <Only as clap::Subcommand>::has_subcommand(word) {
                        type Tree = $crate::session::WithMode<Only>;
                        return Some(<Tree as clap::Subcommand>::augment_subcommands);
                    }
                })*
                None
            }
        }
    };
}
pub(crate) use subcommands;

/// Returns the parsed arguments, or the text of `--version`. Returns `None` for help and for
/// errors, whose texts need all commands.
pub(super) fn parse(
    arguments: &[OsString],
    version: &'static str,
) -> Option<Result<ArgMatches, clap::Error>> {
    let mut root = SessionArgs::augment_args(Command::new("mesh30k"))
        .version(version)
        .subcommand_required(true);

    // If this word is really the value of an option, the parser fails at the true subcommand.
    let mut words = arguments.iter().skip(1).filter_map(|word| word.to_str());
    if let Some(add) = words.find_map(crate::Command::add_only) {
        root = add(root);
    }

    match networks::accept_option_below(root).try_get_matches_from(arguments) {
        Err(error) if error.kind() != ErrorKind::DisplayVersion => None,
        parsed => Some(parsed),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::Cli;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn only_the_named_command_is_built() {
        for command in Cli::command().get_subcommands() {
            let add = crate::Command::add_only(command.get_name()).unwrap();
            let root = add(Command::new("mesh30k"));
            let names: Vec<_> = root.get_subcommands().map(Command::get_name).collect();
            assert_eq!(names, [command.get_name()]);
        }
    }

    #[test]
    fn result_is_that_of_the_whole_tree() {
        for line in [
            "mesh30k run --local -- task list",
            "mesh30k --json task list --network lab",
            "mesh30k --api http://127.0.0.1:1 status",
            "mesh30k thaw --reason done --dry-run",
        ] {
            let whole = networks::accept_option_below(Cli::command());
            let expected = whole.try_get_matches_from(words(line)).unwrap();
            let matches = parse(&words(line), "1").unwrap().unwrap();
            assert_eq!(matches.subcommand(), expected.subcommand(), "{line}");
        }

        let version = parse(&words("mesh30k --version"), "1").unwrap();
        assert_eq!(version.unwrap_err().to_string(), "mesh30k 1\n");
    }

    #[test]
    fn value_that_is_named_like_a_command_is_not_taken_for_one() {
        let arguments = words("mesh30k --network run status");
        assert!(parse(&arguments, "1").is_none());
        let cli = super::super::parse(&arguments, "1").unwrap();
        assert!(matches!(cli.command.command, crate::Command::Status(_)));
    }
}
