//! Prompts for secrets, which the terminal does not echo.

use std::io::{self, BufRead as _, Read as _};

use anyhow::{Context as _, Result};
use rustix::termios::{LocalModes, OptionalActions, isatty, tcgetattr, tcsetattr};
use zeroize::Zeroizing;

use crate::output::note;

/// Maximum number of bytes read for one prompt.
const BYTES_MAX: usize = 4 << 10;

/// Returns whether stdin is a terminal.
pub(crate) fn is_available() -> bool {
    isatty(io::stdin())
}

/// Reads lines until their text `is_complete`, or the input ends. Discards the rest of a paste,
/// which the shell would otherwise run and save in its history.
pub(crate) fn read(prompt: &str, is_complete: fn(&str) -> bool) -> Result<Zeroizing<String>> {
    let terminal = io::stdin();
    mesh30k_terminal::prompt(prompt);
    let shown = tcgetattr(&terminal).context("reading the terminal's settings")?;
    let mut hidden = shown.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&terminal, OptionalActions::Flush, &hidden).context("disabling terminal echo")?;

    let text = read_lines(is_complete);
    tcsetattr(&terminal, OptionalActions::Flush, &shown).context("restoring the terminal")?;
    note("");
    text.context("reading from the terminal")
}

fn read_lines(is_complete: fn(&str) -> bool) -> io::Result<Zeroizing<String>> {
    let mut input = io::stdin().lock().take(BYTES_MAX as u64);
    let mut text = Zeroizing::new(String::with_capacity(BYTES_MAX));
    loop {
        if input.read_line(&mut text)? == 0 || is_complete(&text) {
            return Ok(text);
        }
    }
}
