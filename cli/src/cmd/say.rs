//! `mesh30k say`: a sentence in the place of a command.

use std::io::Write as _;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, CommandFactory as _, Parser as _};

use crate::Cli;
use crate::exit::UsageError;
use crate::output::{json, line, note};
use crate::say::{Grammar, Meaning};
use crate::session::{NODE_KEY, Session};

const SENTENCE_BYTES_MAX: usize = 1_000;
const SUGGESTIONS: usize = 3;

#[derive(Args)]
#[command(after_help = "Examples:\n  mesh30k say \"what is happening in sector 7?\"\n  \
                        mesh30k say \"freeze cluster 3-2 for an hour because of a drill\"\n  \
                        mesh30k say --dry-run who voted against proposal 12")]
pub(crate) struct Say {
    /// One question or one order, in English.
    #[arg(required = true)]
    words: Vec<String>,
    /// Only print the command.
    #[arg(long)]
    dry_run: bool,
    /// Run a command that changes something without asking.
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    /// The key that signs, and who "I" is.
    #[arg(long)]
    key: Option<String>,
}

impl Say {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (grammar, sentence) = (Grammar::new(), self.words.join(" "));
        let bytes = sentence.len();
        ensure!(
            bytes <= SENTENCE_BYTES_MAX,
            UsageError(format!("the sentence has {bytes} bytes, limit is {SENTENCE_BYTES_MAX}"))
        );
        let meaning =
            grammar.understand(&sentence, self.key.as_deref()).ok_or_else(|| not_understood(&grammar, &sentence))?;
        let command = parse(&meaning)?.command;
        if self.dry_run {
            if session.wants_json() {
                return json(&serde_json::json!({ "arguments": meaning.arguments, "writes": meaning.writes }));
            }
            line(&meaning);
            return Ok(());
        }
        note(format_args!("$ {meaning}"));
        let needs_own_key = meaning.arguments.iter().skip(1).any(|word| word == NODE_KEY);
        ensure!(
            !needs_own_key || session.account(NODE_KEY).is_ok(),
            UsageError("no node has joined here, so say who you are with --key".into())
        );
        if let crate::Command::Freeze(freeze) = &command {
            note(format_args!("It lasts {}, unless it is thawed.", freeze.span()));
        }
        ensure!(!meaning.writes || self.yes || is_confirmed()?, "nothing was run; answer y, or add --yes");
        crate::run(command, session.clone())
    }
}

/// As if it had been typed, with the same limits.
pub(crate) fn parse(meaning: &Meaning) -> Result<Cli, UsageError> {
    Cli::try_parse_from(std::iter::once("mesh30k").chain(meaning.arguments.iter().map(String::as_str))).map_err(
        |error| {
            let said = error.to_string();
            let reason = said.lines().next().unwrap_or_default().trim_start_matches("error: ");
            UsageError(format!("that means `{meaning}`, which can't be: {reason}"))
        },
    )
}

fn is_confirmed() -> Result<bool> {
    let _ = write!(std::io::stderr(), "Run it? [y/N] ");
    let mut answer = String::new();
    if std::io::stdin().read_line(&mut answer).context("reading the answer")? == 0 {
        note("");
    }
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}

/// Names the nearest commands on its way.
fn not_understood(grammar: &Grammar, sentence: &str) -> UsageError {
    let nearest = nearest(grammar, sentence);
    note(if nearest.is_empty() { "No command is near; `mesh30k --help` lists all." } else { "The nearest commands:" });
    for (name, help) in nearest {
        note(format_args!("  mesh30k {name}"));
        mesh30k_terminal::wrap(&help, "      ", 80).iter().for_each(note);
    }
    UsageError(match grammar.unknown(sentence).as_slice() {
        [] => "not understood, nothing was run: no command means just that".to_owned(),
        words => format!("not understood, nothing was run; unknown words: {}", words.join(", ")),
    })
}

/// Names and helps, of all commands there are.
pub(crate) fn nearest(grammar: &Grammar, sentence: &str) -> Vec<(String, String)> {
    let root = Cli::command();
    let mut open: Vec<_> = root.get_subcommands().map(|command| (command.get_name().to_owned(), command)).collect();
    let mut found = Vec::new();
    while let Some((name, command)) = open.pop() {
        open.extend(command.get_subcommands().map(|below| (format!("{name} {}", below.get_name()), below)));
        let help = command.get_about().map(ToString::to_string).unwrap_or_default();
        let nearness = grammar.nearness(sentence, &name, &help);
        if nearness > 0 && !command.has_subcommands() {
            found.push((std::cmp::Reverse(nearness), name, help));
        }
    }
    found.sort();
    found.into_iter().take(SUGGESTIONS).map(|(_, name, help)| (name, help)).collect()
}
