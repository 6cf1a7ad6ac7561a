//! Shell commands that we print for the user to copy.

use std::ffi::OsStr;
use std::fmt;
use std::path::Path;

/// A command for a POSIX shell. Only literals of the source code stay unquoted, so a value can
/// neither split nor run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct CommandLine(String);

impl CommandLine {
    /// Starts with fixed words, such as `mesh30k task show`.
    pub fn new(words: &'static str) -> Self {
        Self(words.to_owned())
    }

    /// Returns the command that runs `words`, the first of which is the program.
    pub fn of(words: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        Self::default().args(words)
    }

    /// Adds fixed text: options, an operator such as `&&`, or a placeholder such as `FILE`.
    pub fn words(self, words: &'static str) -> Self {
        self.push(words)
    }

    /// Adds a value as one word.
    pub fn arg(self, value: impl AsRef<OsStr>) -> Self {
        self.push(&quote(value.as_ref()))
    }

    /// Adds each value as one word.
    pub fn args(self, values: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        values.into_iter().fold(self, Self::arg)
    }

    /// Adds a path as one word that no program takes for an option.
    pub fn path(self, path: impl AsRef<Path>) -> Self {
        let path = path.as_ref();
        if path.as_os_str().as_encoded_bytes().starts_with(b"-") {
            return self.arg(Path::new(".").join(path));
        }
        self.arg(path)
    }

    /// Adds a URL as one word. The `#` before a fragment starts no comment there, and stays bare.
    pub fn url(self, url: &str) -> Self {
        match url.split_once('#') {
            Some((base, fragment)) => {
                let [base, fragment] = [base, fragment].map(|part| quote(part.as_ref()));
                self.push(&format!("{base}#{fragment}"))
            }
            None => self.arg(url),
        }
    }

    /// Adds `NAME=value`, which sets a variable before a program or after `export`.
    pub fn variable(self, name: &'static str, value: impl AsRef<OsStr>) -> Self {
        self.push(&format!("{name}={}", quote(value.as_ref())))
    }

    /// Adds the words of another command.
    pub fn append(self, other: &Self) -> Self {
        self.push(&other.0)
    }

    fn push(mut self, text: &str) -> Self {
        if !self.0.is_empty() && !text.is_empty() {
            self.0.push(' ');
        }
        self.0.push_str(text);
        self
    }
}

impl fmt::Display for CommandLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

fn quote(value: &OsStr) -> String {
    let value = value.to_string_lossy();
    // Quoting fails only for a NUL, which is allowed here.
    let quoted = shlex::Quoter::new().allow_nul(true).quote(&value);
    quoted.unwrap_or_default().into_owned()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use proptest::prelude::*;

    use super::*;

    fn output_of(command: &CommandLine) -> String {
        let script = command.to_string();
        let output = Command::new("bash").args(["-c", &script]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn shell_passes_each_value_unchanged(
            values in prop::collection::vec("[a é'\"\\\\$`;&|*?~#!{},=\n-]{0,8}", 1..8),
        ) {
            let command = CommandLine::new(r"printf '%s\0'").args(&values);
            prop_assert_eq!(output_of(&command), values.join("\0") + "\0");
        }
    }

    #[test]
    fn variable_reaches_the_program() {
        let command = CommandLine::default()
            .variable("X", "a b;$c")
            .words("printenv X");
        assert_eq!(output_of(&command), "a b;$c\n");
    }

    #[test]
    fn path_and_url_stay_one_word() {
        let simulate = CommandLine::new("mesh30k plan simulate").path("my plan.plan");
        assert_eq!(simulate.to_string(), "mesh30k plan simulate 'my plan.plan'");

        let join = |url| CommandLine::new("join").url(url).to_string();
        assert_eq!(join("http://a/b#12"), "join http://a/b#12");
        assert_eq!(join("http://a/b?c&d#12"), "join 'http://a/b?c&d'#12");
    }

    #[test]
    fn path_is_no_option() {
        assert_eq!(CommandLine::new("rm").path("-rf").to_string(), "rm ./-rf");
    }
}
