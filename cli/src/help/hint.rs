//! Hints for misplaced and mistyped names. Clap compares a word only with its siblings; this
//! searches the tree.

use clap::Command;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};

use super::names::{ADVICE, OPTIONS, SYNONYMS};
use super::{find_option, visible_commands};

/// Maximum number of commands in one hint.
const SUGGESTIONS_MAX: usize = 5;

/// Replaces clap's suggestions in `error` with a hint, if there is one for the command line
/// `words`.
pub(super) fn added(mut error: Error, root: &Command, words: &[&str]) -> Error {
    if let Some(hint) = hint(&error, root, &command_words(root, words)) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![hint.into()]),
        );
    }
    error
}

fn hint(error: &Error, root: &Command, words: &[&str]) -> Option<String> {
    if !matches!(
        error.kind(),
        ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument | ErrorKind::ArgumentConflict
    ) {
        return None;
    }

    if let Some(&(_, advice)) = ADVICE
        .iter()
        .find(|(name, _)| words.starts_with(&Vec::from_iter(name.split(' '))))
    {
        return Some(advice.to_owned());
    }

    let (command, depth) = descend(root, words);
    if !command.has_subcommands() || depth == words.len() {
        if error.kind() != ErrorKind::UnknownArgument {
            return None;
        }
        let given = error.get(ContextKind::InvalidArg)?.to_string();
        let (_, option) = OPTIONS
            .iter()
            .find(|(other, own)| *other == given && find_option(command, own).is_some())?;
        return Some(format!("did you mean `{option}`?"));
    }

    let (group, unknown) = words.split_at(depth);
    let mut candidates = suggestions(root, group, unknown);
    if error.kind() != ErrorKind::InvalidSubcommand {
        // The command also takes an argument, so the word may be a name that the user chose.
        candidates.retain(|name| name.starts_with(command.get_name()));
    } else if candidates.is_empty() && depth > 0 {
        let visible = command
            .get_subcommands()
            .filter(|child| !child.is_hide_set());
        let names: Vec<_> = visible.map(Command::get_name).collect();
        return Some(format!("choose one of {}", names.join(", ")));
    }

    let quoted: Vec<_> = candidates
        .iter()
        .take(SUGGESTIONS_MAX)
        .map(|name| format!("`mesh30k {name}`"))
        .collect();
    (!quoted.is_empty()).then(|| format!("did you mean {}?", quoted.join(" or ")))
}

/// Returns the words before the first option of a subcommand, without the global options and
/// `help`.
fn command_words<'a>(root: &Command, words: &[&'a str]) -> Vec<&'a str> {
    let mut kept = Vec::new();
    let mut words = words.iter().copied();
    while let Some(word) = words.next() {
        match find_option(root, word) {
            Some(global) if global.get_action().takes_values() && !word.contains('=') => {
                _ = words.next()
            }
            None if word.starts_with('-') => break,
            None if word != "help" => kept.push(word),
            _ => {}
        }
    }
    kept
}

/// Returns the command that the first words name, and the number of those words.
fn descend<'a>(root: &'a Command, words: &[&str]) -> (&'a Command, usize) {
    let mut command = root;
    let mut depth = 0;
    while let Some(child) = words
        .get(depth)
        .and_then(|word| command.find_subcommand(word))
    {
        command = child;
        depth += 1;
    }
    (command, depth)
}

/// Returns the full names of the commands that the `unknown` words after the command `group` most
/// likely mean.
fn suggestions(root: &Command, group: &[&str], unknown: &[&str]) -> Vec<String> {
    let ranked: Vec<_> = all_names(root)
        .into_iter()
        .filter_map(|name| Some((rank(&name, group, unknown)?, name)))
        .collect();
    let best = ranked.iter().map(|(rank, _)| *rank).min();
    ranked
        .into_iter()
        .filter(|(rank, _)| Some(*rank) == best)
        .map(|(_, name)| name)
        .collect()
}

/// Returns the fixed values of a command's first argument. Users take them for subcommands.
fn choices(command: &Command) -> Vec<String> {
    let values = command
        .get_positionals()
        .take(1)
        .flat_map(clap::Arg::get_possible_values);
    values.map(|value| value.get_name().to_owned()).collect()
}

fn all_names(root: &Command) -> Vec<String> {
    let mut names = Vec::new();
    for (name, command) in visible_commands(root) {
        names.extend(
            choices(command)
                .iter()
                .map(|choice| format!("{name} {choice}")),
        );
        names.push(name);
    }
    names
}

/// How well a command fits what the user typed. Lower is better, and earlier fields weigh more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_in_other_group: bool,
    /// Twice the number of typing errors, or 1 for a synonym.
    distance: usize,
    /// Breaks ties for swapped words, as in "list tasks".
    lacks_next_word: bool,
    depth: usize,
}

/// Compares the last word of `name` with the first of the `unknown` words, which follow the command
/// `group`.
fn rank(name: &str, group: &[&str], unknown: &[&str]) -> Option<Rank> {
    let path: Vec<_> = name.split(' ').collect();
    let (last, parents) = path.split_last()?;
    let word = unknown.first()?;
    let distance = if SYNONYMS.contains(&(word, last)) {
        1
    } else {
        2 * typing_errors(word, last)?
    };

    let is_in_other_group = !parents.starts_with(group);
    let has_next_word = unknown.get(1).is_some_and(|next| {
        parents
            .iter()
            .any(|parent| typing_errors(next, parent).is_some())
    });
    let rank = Rank {
        is_in_other_group,
        distance,
        lacks_next_word: !has_next_word,
        depth: path.len(),
    };
    (!is_in_other_group || distance == 0).then_some(rank)
}

/// Returns the edit distance, unless it is too large for a typing error.
fn typing_errors(word: &str, name: &str) -> Option<usize> {
    let errors = strsim::damerau_levenshtein(word, name);
    (errors <= (name.len() / 4).max(1)).then_some(errors)
}
