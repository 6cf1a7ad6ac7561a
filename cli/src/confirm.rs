//! Confirmation prompts.

use std::io::{self, IsTerminal as _};

use anyhow::{Context as _, Result};

use crate::output::note;

/// Returns whether a person can see and answer a question. A background process would be stopped if
/// it read the terminal.
pub(crate) fn is_interactive() -> bool {
    io::stderr().is_terminal()
        && rustix::termios::tcgetpgrp(io::stdin()) == Ok(rustix::process::getpgrp())
}

/// Asks a yes-or-no question on stderr. Any answer but yes, and the end of the input, mean no.
pub(crate) fn is_confirmed(question: &str) -> Result<bool> {
    let mut lines = question.split('\n');
    let last_line = lines.next_back().unwrap_or(question);
    for line in lines {
        note(line);
    }
    let answer = ask(&format!("{last_line} [y/N] "))?;
    Ok(["y", "yes"].contains(&answer.to_lowercase().as_str()))
}

/// Prints `prompt` on stderr, and returns the trimmed reply. It is empty at the end of the input.
pub(crate) fn ask(prompt: &str) -> Result<String> {
    mesh30k_terminal::prompt(prompt);
    let mut answer = String::new();
    if io::stdin()
        .read_line(&mut answer)
        .context("reading the answer")?
        == 0
    {
        note("");
    }
    Ok(answer.trim().to_owned())
}
