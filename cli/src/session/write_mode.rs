//! The options of commands that write to the ledger: `--dry-run` and `--offline`, and `--again` and
//! `--idempotency-key` for repeating them.
//!
//! Two rules ensure that neither of the first two is ever ignored. Only the commands in the tables below have
//! the options, so the parser refuses them elsewhere. And while one is given, `Session` unlocks no
//! key, so nothing can be signed.

use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, Subcommand, value_parser};
use mesh30k_client::journal::Repeat;
use mesh30k_client::transaction_file::{DraftOptions, VALIDITY_MAX_MS};

use crate::exit::UsageError;
use crate::when::{MINUTE_MS, Span};

/// The commands with only `--dry-run` and `--offline`. They are safe to repeat, and one that expired
/// while pending would block later ones.
const FREEZES: (&str, &str) = ("", "freeze thaw");
/// The commands that have both options, as subcommand names under a common parent.
const WRITES: [(&str, &str); 12] = [
    FREEZES,
    ("node", "profile"),
    ("task escrow", "cancel"),
    ("mesh member", "remove"),
    ("wallet", "send faucet"),
    ("wallet stake", "add withdraw prove"),
    ("market", "offer buy rate withdraw"),
    ("market carbon", "retire send declare"),
    (
        "gov",
        "vote delegate undelegate withdraw signal review suggest",
    ),
    (
        "gov propose",
        "parameters text pay stop-stream role remove-role validator standby remove-validator \
         operators freeze thaw deny allow carbon-tables import-credits revert",
    ),
    ("gov award", "propose endorse cancel"),
    ("gov carbon", "attest signal report-intensity"),
];
/// The commands that have only `--dry-run`. They create a secret or wait for the effect, or their
/// transaction is already in a file.
const DRY_RUN_ONLY: [(&str, &str); 4] = [
    ("", "invite"),
    ("node", "leave"),
    ("wallet key", "rotate"),
    ("wallet tx", "submit"),
];
const HEADING: &str = "Transaction options";
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 256;

/// What a command does with its transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum WriteMode {
    /// Sign and submit it.
    #[default]
    Send,
    /// Simulate it.
    DryRun,
    /// Write it to a file, unsigned.
    Offline {
        path: PathBuf,
        options: DraftOptions,
    },
}

/// A parsed command with its write mode. As a clap subcommand, it adds the options to the commands
/// of `C`.
pub(crate) struct WithMode<C> {
    pub(crate) command: C,
    pub(crate) mode: WriteMode,
    /// `None` if the command lacks the options for it.
    pub(crate) repeat: Option<Repeat>,
}

impl<C: Subcommand> Subcommand for WithMode<C> {
    fn augment_subcommands(root: Command) -> Command {
        add_options(C::augment_subcommands(root), "")
    }

    fn augment_subcommands_for_update(root: Command) -> Command {
        add_options(C::augment_subcommands_for_update(root), "")
    }

    fn has_subcommand(name: &str) -> bool {
        C::has_subcommand(name)
    }
}

impl<C: FromArgMatches> FromArgMatches for WithMode<C> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self {
            command: C::from_arg_matches(matches)?,
            mode: mode_of(matches, ""),
            repeat: repeat_of(matches),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn is_listed(table: &[(&str, &str)], parent: &str, name: &str) -> bool {
    table
        .iter()
        .any(|(listed, names)| *listed == parent && names.split(' ').any(|one| one == name))
}

fn join(parent: &str, name: &str) -> String {
    format!("{parent} {name}").trim_start().to_owned()
}

/// Adds the options to the subcommands of `parent`, whose full name is `path`.
fn add_options(parent: Command, path: &str) -> Command {
    let option = |id: &'static str, long: &'static str, help: &'static str| {
        Arg::new(id).long(long).help(help).help_heading(HEADING)
    };
    let dry_run = || {
        option(
            "dry_run",
            "dry-run",
            "Show all effects, but change nothing; no secret key is needed",
        )
        .action(ArgAction::SetTrue)
    };
    parent.mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        if is_listed(&DRY_RUN_ONLY, path, &name) {
            return command.arg(dry_run());
        }
        if !is_listed(&WRITES, path, &name) {
            return add_options(command, &join(path, &name));
        }
        let validity = "Time limit to sign and submit the file [default: 12h]";
        let valid_for = option("valid_for", "valid-for", validity)
            .value_name("DURATION")
            .value_parser(Span::within(MINUTE_MS, VALIDITY_MAX_MS))
            .requires("offline");
        let command = command.args([
            dry_run(),
            option(
                "offline",
                "offline",
                "Write the unsigned transaction to this file, for `mesh30k wallet tx sign`",
            )
            .value_name("FILE")
            .value_parser(value_parser!(PathBuf))
            .conflicts_with("dry_run"),
            option(
                "nonce",
                "nonce",
                "Nonce of the file's transaction [default: the account's next nonce]",
            )
            .value_name("N")
            .value_parser(value_parser!(u64))
            .requires("offline"),
        ]);
        if is_listed(&[FREEZES], path, &name) {
            command
        } else {
            command.args([
                valid_for,
                option(
                    "sign_again",
                    "again",
                    "Sign even if an equal command is pending or was interrupted",
                )
                .action(ArgAction::SetTrue)
                .conflicts_with("offline"),
                option(
                    "idempotency_key",
                    "idempotency-key",
                    "Take effect only once for this text, however often it is repeated",
                )
                .value_name("TEXT")
                .value_parser(idempotency_key)
                .conflicts_with_all(["offline", "sign_again"]),
            ])
        }
    })
}

/// Refuses an empty key, which an unset variable would give to every command of a script.
fn idempotency_key(text: &str) -> Result<String, UsageError> {
    if (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&text.len()) {
        return Ok(text.to_owned());
    }
    Err(UsageError(format!(
        "it must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes"
    )))
}

/// Reads `--again` and `--idempotency-key`.
fn repeat_of(matches: &ArgMatches) -> Option<Repeat> {
    if let Some((_, below)) = matches.subcommand() {
        return repeat_of(below);
    }
    if *matches.try_get_one::<bool>("sign_again").ok()?? {
        return Some(Repeat::Again);
    }
    let key = matches.get_one::<String>("idempotency_key");
    Some(key.cloned().map_or(Repeat::Refuse, Repeat::Key))
}

/// Reads the options that [`add_options`] added.
fn mode_of(parent: &ArgMatches, path: &str) -> WriteMode {
    let Some((name, matches)) = parent.subcommand() else {
        return WriteMode::Send;
    };
    let is_write = is_listed(&WRITES, path, name);
    if !is_write && !is_listed(&DRY_RUN_ONLY, path, name) {
        return mode_of(matches, &join(path, name));
    }

    if matches.get_flag("dry_run") {
        return WriteMode::DryRun;
    }
    if !is_write {
        return WriteMode::Send;
    }
    let Some(file) = matches.get_one::<PathBuf>("offline") else {
        return WriteMode::Send;
    };

    let valid_ms = if is_listed(&[FREEZES], path, name) {
        None
    } else {
        matches.get_one::<Span>("valid_for").map(|span| span.ms)
    };
    WriteMode::Offline {
        path: file.clone(),
        options: DraftOptions {
            valid_ms,
            nonce: matches.get_one("nonce").copied(),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use clap::{CommandFactory as _, Parser as _};

    use super::*;
    use crate::Cli;

    /// Returns the long options of every leaf command, by the command's full name.
    fn leaves(parent: &Command, path: &str) -> BTreeMap<String, Vec<String>> {
        let mut found = BTreeMap::new();
        for command in parent.get_subcommands() {
            let name = join(path, command.get_name());
            found.extend(leaves(command, &name));
            if !command.has_subcommands() {
                found.insert(
                    name,
                    command
                        .get_arguments()
                        .filter_map(Arg::get_long)
                        .map(str::to_owned)
                        .collect(),
                );
            }
        }
        found
    }

    #[test]
    fn every_listed_command_exists() {
        let leaves = leaves(&Cli::command(), "");
        for (parent, names) in WRITES.iter().chain(&DRY_RUN_ONLY) {
            for name in names.split(' ') {
                assert!(leaves.contains_key(&join(parent, name)), "{parent} {name}");
            }
        }
    }

    #[test]
    fn every_command_with_a_key_has_a_dry_run_or_is_a_known_exception() {
        // These commands only read, or sign something other than a transaction.
        let exceptions = [
            "event",
            "mesh breaker",
            "mesh conflict",
            "network",
            "node",
            "run",
            "task",
            "dashboard",
            "wallet tx sign",
        ];
        for (name, options) in leaves(&Cli::command(), "") {
            let has = |option: &str| options.iter().any(|long| long == option);
            assert!(
                !has("key")
                    || has("dry-run")
                    || exceptions.iter().any(|start| name.starts_with(start)),
                "{name}"
            );
        }
    }

    #[test]
    fn options_select_the_mode_or_are_refused() {
        let mode = |words: &str| {
            Cli::try_parse_from(join("mesh30k", words).split(' '))
                .ok()
                .map(|cli| cli.command.mode)
        };
        assert_eq!(mode("wallet send 1 bob"), Some(WriteMode::Send));
        assert_eq!(mode("wallet send 1 bob --dry-run"), Some(WriteMode::DryRun));
        assert_eq!(mode("invite --dry-run"), Some(WriteMode::DryRun));
        let options = DraftOptions {
            valid_ms: Some(2 * MINUTE_MS),
            nonce: Some(7),
        };
        let offline = WriteMode::Offline {
            path: "f".into(),
            options,
        };
        assert_eq!(
            mode("wallet faucet --offline f --valid-for 2m --nonce 7"),
            Some(offline)
        );
        for refused in [
            "run a.wasm --dry-run",
            "event broadcast --dry-run",
            "--dry-run wallet faucet",
            "invite --offline f",
            "wallet faucet --dry-run --offline f",
            "wallet faucet --nonce 7",
        ] {
            assert_eq!(mode(refused), None, "{refused}");
        }
    }
}
