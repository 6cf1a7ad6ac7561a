//! `mesh30k mesh say`: translates an English sentence into a command and runs it.

use anyhow::{Result, ensure};
use clap::{Args, CommandFactory as _, Parser as _};

use crate::Cli;
use crate::confirm::is_confirmed;
use crate::exit::UsageError;
use crate::output::note;
use crate::render::Output;
use crate::say::{Grammar, Translation};
use crate::session::{NODE_KEY, Session};

const SENTENCE_BYTES_MAX: usize = 1_000;
const SUGGESTIONS: usize = 3;

#[derive(Args)]
#[command(after_help = "Examples:\n  \
    mesh30k mesh say \"what is happening in sector 7?\"\n  \
    mesh30k mesh say \"freeze cluster 3-2 for an hour because of a drill\"\n  \
    mesh30k mesh say --dry-run who voted against proposal 12")]
pub(crate) struct Say {
    /// A question or an instruction, in English.
    #[arg(required = true)]
    words: Vec<String>,
    /// Print the command without running it.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation before running a command that makes changes.
    #[arg(long, short, conflicts_with = "dry_run")]
    yes: bool,
    /// Key to sign with; "I" and "my" in the sentence refer to its account.
    #[arg(long)]
    key: Option<String>,
}

impl Say {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let grammar = Grammar::new();
        let sentence = self.words.join(" ");
        let bytes = sentence.len();
        ensure!(
            bytes <= SENTENCE_BYTES_MAX,
            UsageError(format!(
                "the sentence has {bytes} bytes; the limit is {SENTENCE_BYTES_MAX}"
            ))
        );

        let meaning = grammar
            .understand(&sentence, self.key.as_deref())
            .ok_or_else(|| not_understood(&grammar, &sentence))?;
        let command = parse(&meaning)?.command;
        if self.dry_run {
            let mut out = Output::new(
                &serde_json::json!({ "arguments": meaning.arguments, "writes": meaning.writes }),
            );
            out.line(&meaning);
            return Ok(out);
        }

        note(format_args!("$ {meaning}"));
        let needs_own_key = meaning
            .arguments
            .iter()
            .skip(1)
            .any(|word| word == NODE_KEY);
        ensure!(
            !needs_own_key || session.account(NODE_KEY).is_ok(),
            UsageError(
                "the queried node has not joined from this machine; specify your key with --key"
                    .into()
            )
        );

        if let crate::Command::Freeze(freeze) = &command.command {
            note(format_args!(
                "The freeze lasts {} unless it is thawed earlier.",
                freeze.span()
            ));
        }
        ensure!(
            !meaning.writes || self.yes || is_confirmed("Run it?")?,
            "nothing was run; answer y, or add --yes"
        );

        crate::run(command, session.clone())
    }
}

/// Parses the translated command with clap, so that it gets the same validation as a command
/// entered by hand.
pub(crate) fn parse(meaning: &Translation) -> Result<Cli, UsageError> {
    Cli::try_parse_from(
        std::iter::once("mesh30k").chain(meaning.arguments.iter().map(String::as_str)),
    )
    .map_err(|error| {
        let message = error.to_string();
        let reason = message
            .lines()
            .next()
            .unwrap_or_default()
            .trim_start_matches("error: ");
        UsageError(format!(
            "this translates to `{meaning}`, which is invalid: {reason}"
        ))
    })
}

/// Prints suggestions for an unrecognised sentence and returns the usage error.
fn not_understood(grammar: &Grammar, sentence: &str) -> UsageError {
    let nearest = nearest(grammar, sentence);
    note(if nearest.is_empty() {
        "No similar command found; `mesh30k --help` lists all commands."
    } else {
        "Similar commands:"
    });
    for (name, help) in nearest {
        note(format_args!("  mesh30k {name}"));
        for line in mesh30k_terminal::wrap(&help, "      ", 80) {
            note(line);
        }
    }

    UsageError(match grammar.unknown(sentence).as_slice() {
        [] => "no command matches this sentence exactly, so nothing was run".to_owned(),
        words => format!(
            "no command matches this sentence, so nothing was run; unknown words: {}",
            words.join(", ")
        ),
    })
}

/// Returns the names and summaries of the commands that are most similar to the sentence.
pub(crate) fn nearest(grammar: &Grammar, sentence: &str) -> Vec<(String, String)> {
    let root = Cli::command();
    let mut unvisited: Vec<_> = root
        .get_subcommands()
        .map(|command| (command.get_name().to_owned(), command))
        .collect();
    let mut candidates = Vec::new();

    while let Some((name, command)) = unvisited.pop() {
        unvisited.extend(
            command
                .get_subcommands()
                .map(|below| (format!("{name} {}", below.get_name()), below)),
        );
        let help = command
            .get_about()
            .map(ToString::to_string)
            .unwrap_or_default();
        let similarity = grammar.similarity(sentence, &name, &help);
        if similarity > 0 && !command.has_subcommands() {
            candidates.push((std::cmp::Reverse(similarity), name, help));
        }
    }

    candidates.sort();
    candidates
        .into_iter()
        .take(SUGGESTIONS)
        .map(|(_, name, help)| (name, help))
        .collect()
}
