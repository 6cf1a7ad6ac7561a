//! Asks whether a native job may get untracked files and variables, and words the alternatives for
//! a command that cannot ask.

use std::collections::BTreeSet;
use std::env;
use std::path::{Path, PathBuf};

use anyhow::Result;
use mesh30k_text::CommandLine;

use super::answers::Answers;
use crate::confirm::{ask, is_interactive};
use crate::output::note;

/// One question about several files and variables.
pub(super) struct Question<'a> {
    /// The canonical directory for which the answer is remembered.
    pub(super) top: &'a Path,
    /// Absolute paths.
    pub(super) files: Vec<PathBuf>,
    pub(super) variables: Vec<String>,
}

impl Question<'_> {
    /// Takes out the variables that have an answer.
    pub(super) fn without(mut self, answers: &Answers) -> Self {
        self.variables
            .retain(|name| !answers.variables.contains_key(name));
        self
    }

    /// Asks in a terminal, and saves the answer. Returns whether there was one.
    pub(super) fn settle(&self, heading: &str, question: &str) -> Result<bool> {
        let count = self.files.len() + self.variables.len();
        if count == 0 || !is_interactive() {
            return Ok(false);
        }

        note(heading);
        let files = self.files.iter().map(|path| {
            let slash = if path.is_dir() { "/" } else { "" };
            format!(
                "{}{slash}",
                from_current(path).display().to_string().escape_debug()
            )
        });
        let variables = self.variables.iter().map(|name| format!("${name}"));
        for (number, item) in (1..).zip(files.chain(variables)) {
            note(format_args!("{number:>4}  {item}"));
        }

        let choices = if count > 1 {
            " To send only some, type their numbers."
        } else {
            ""
        };
        let chosen = loop {
            let reply = ask(&format!("{question}{choices} [y/n] "))?;
            if reply.is_empty() {
                return Ok(false);
            }
            if let Some(chosen) = parse_reply(&reply, count) {
                break chosen;
            }
        };

        let mut answers = Answers::load(self.top)?;
        let mut choices = (1..).map(|number| chosen.contains(&number));
        for (path, is_sent) in self.files.iter().zip(&mut choices) {
            let path = path.to_string_lossy().into_owned();
            answers.files.insert(path, is_sent);
        }
        answers
            .variables
            .extend(self.variables.iter().cloned().zip(choices));
        let file = answers.save(self.top)?;
        note(format_args!(
            "Remembered for this project. To be asked again, delete {}",
            file.display()
        ));
        Ok(true)
    }
}

/// Returns the numbers, from 1 to `count`, of the items that a reply approves.
fn parse_reply(reply: &str, count: usize) -> Option<BTreeSet<usize>> {
    match reply.to_lowercase().as_str() {
        "y" | "yes" => Some((1..=count).collect()),
        "n" | "no" => Some(BTreeSet::new()),
        numbers => numbers
            .split([' ', ','])
            .filter(|word| !word.is_empty())
            .map(|word| word.parse().ok().filter(|it| (1..=count).contains(it)))
            .collect(),
    }
}

/// Returns the way from the current directory to an absolute path.
pub(super) fn from_current(path: &Path) -> PathBuf {
    let current = env::current_dir().unwrap_or_default();
    let mut relative = PathBuf::new();
    for dir in current.ancestors().filter(|dir| dir.parent().is_some()) {
        if let Ok(inner) = path.strip_prefix(dir) {
            return if inner == Path::new("") && dir == current {
                ".".into()
            } else {
                relative.join(inner)
            };
        }
        relative.push("..");
    }
    path.to_owned()
}

/// Returns this process's command line, with more `options` before the job's command.
pub(super) fn command_with(options: &CommandLine) -> CommandLine {
    let args = || crate::ARGUMENTS.iter().skip(1);
    CommandLine::new("mesh30k")
        .args(args().take_while(|word| *word != "--"))
        .append(options)
        .args(args().skip_while(|word| *word != "--"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clear_reply_decides() {
        let chosen = |reply| parse_reply(reply, 3).map(Vec::from_iter);
        assert_eq!(chosen("Y"), Some(vec![1, 2, 3]));
        assert_eq!(chosen("no"), Some(vec![]));
        assert_eq!(chosen("3, 1"), Some(vec![1, 3]));
        assert_eq!(["4", "0", "1-2", "sure"].map(chosen), [const { None }; 4]);
    }
}
