//! Keeps secrets out of a record, which users share together with their results.
//!
//! The values of a task's secrets are known. Other credentials are recognised by their form.

use std::sync::LazyLock;

use mesh30k_api::tasks::Secrets;
use mesh30k_text::CommandLine;
use regex::bytes::{Captures, Regex};

pub(super) const HIDDEN: &str = "REDACTED";
/// A shorter value, such as that of `OMP_NUM_THREADS`, would match by chance.
const SECRET_BYTES_MIN: usize = 8;
/// A generated credential has a run of at least this many letters and digits.
const RANDOM_BYTES_MIN: usize = 16;

/// In each pattern, the group `value` is the secret.
const URL_LOGIN: &str = r"(?:https?://|://[^/\s:@]*:)(?<value>[^/\s@${}]+)@";
/// The end of the name of an option, a variable or a column that holds a secret.
const SURE_NAME: &str = r"(?:secret|password|passwd|passphrase|api[_-]?key)";
/// These also name ordinary parameters, such as `sort_key` and `eos_token`. So they hide only a
/// value of at least `LONG_VALUE_BYTES`.
const DOUBTFUL_NAME: &str = r"(?:token|signature|\w[_-]key)";
const LONG_VALUE_BYTES: usize = 20;

static URL: LazyLock<Option<Regex>> = LazyLock::new(|| pattern(URL_LOGIN));
static ASSIGNMENT: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let name = format!("(?:{SURE_NAME}|(?<doubtful>{DOUBTFUL_NAME}))");
    let option = format!("(?:{SURE_NAME}|(?<doubtful_option>{DOUBTFUL_NAME}))");
    pattern(&format!(
        r#"(?:{name}["']?[ \t]*[=:][ \t]*|--[\w-]*{option} +|bearer +)["']?(?<value>[^\s"'&${{][^\s"'&]*)"#
    ))
});
/// In a file: a quoted text, or a last word with a digit, and not an expression.
static LITERAL: LazyLock<Option<Regex>> = LazyLock::new(|| {
    pattern(&format!(
        r#"(?m){SURE_NAME}["']?[ \t]*[=:][ \t]*(?<value>["'][^\s"'${{][^\n"']{{3,}}["']|[\w@#%!+-]{{3,}}\d[\w@#%!+-]*[ \t\r]*$)"#
    ))
});
static NAME: LazyLock<Option<Regex>> =
    LazyLock::new(|| pattern(&format!("(?:{SURE_NAME}|(?<doubtful>{DOUBTFUL_NAME}))$")));

/// The values of a task's secrets.
pub(in crate::cmd::task) struct SecretValues(Vec<String>);

impl SecretValues {
    pub(in crate::cmd::task) fn of(secrets: &Secrets) -> Self {
        let mut variables = Default::default();
        secrets.add_to(&mut variables);
        let values = variables.into_values();
        Self(Vec::from_iter(
            values.filter(|it| it.len() >= SECRET_BYTES_MIN),
        ))
    }

    /// Returns the positions of the words that contain a value, counted from the end.
    pub(super) fn positions<'a>(
        &self,
        words: impl DoubleEndedIterator<Item = &'a String>,
    ) -> impl Iterator<Item = u32> {
        let words = (0..).zip(words.rev());
        words.filter_map(|(position, word)| self.is_in(word).then_some(position))
    }

    /// Returns whether the text of a file contains a value or another credential.
    pub(super) fn is_any_secret_in(&self, text: &str) -> bool {
        // Source code has many harmless assignments to `token`.
        self.is_in(text)
            || text.contains("://") && values(&URL, text).next().is_some()
            || values(&LITERAL, text).next().is_some()
            || text.lines().filter(|line| looks_random(line)).any(|line| {
                values(&ASSIGNMENT, line).any(|range| line.get(range).is_some_and(looks_random))
            })
    }

    fn is_in(&self, text: &str) -> bool {
        self.0.iter().any(|value| text.contains(value))
    }
}

/// Returns a command without its secrets. `secret_positions` count from the end.
pub(in crate::cmd::task) fn redacted(words: &[String], secret_positions: &[u32]) -> CommandLine {
    let mut shown = Vec::new();
    let mut previous = "";
    for (index, word) in words.iter().enumerate() {
        let position = words.len() - 1 - index;
        let is_secret = secret_positions.iter().any(|it| *it as usize == position);
        let is_variable = previous == "--env" || word.starts_with("--env=");

        let variable = variable_name(word).filter(|_| is_variable);
        shown.push(match variable {
            Some(name) if is_secret || looks_random(&word[name.len()..]) => {
                format!("{name}={HIDDEN}")
            }
            _ if is_secret || is_value_of_secret_option(previous, word) => HIDDEN.to_owned(),
            _ => without_credentials(word),
        });
        previous = word;
    }
    CommandLine::of(shown)
}

/// Returns the start of `NAME=VALUE` or `--env=NAME=VALUE`, up to the value's `=`.
fn variable_name(word: &str) -> Option<&str> {
    let (_, value) = word.trim_start_matches("--env=").split_once('=')?;
    word.get(..word.len() - value.len() - 1)
}

fn is_value_of_secret_option(previous: &str, word: &str) -> bool {
    previous.starts_with("--")
        && !previous.contains('=')
        && !word.starts_with(['-', '{'])
        && is_secret_value(previous, word)
}

/// Returns whether `value` is a secret, as the value of an option or a column with this `name`.
pub(in crate::cmd::task) fn is_secret_value(name: &str, value: &str) -> bool {
    let groups = NAME.as_ref().and_then(|it| it.captures(name.as_bytes()));
    !value.is_empty() && groups.is_some_and(|groups| is_convincing(&groups, value.len()))
}

fn is_convincing(groups: &Captures<'_>, value_bytes: usize) -> bool {
    let doubtful = groups.name("doubtful").or(groups.name("doubtful_option"));
    doubtful.is_none() || value_bytes >= LONG_VALUE_BYTES
}

/// Replaces the logins in URLs, and the values of what has the name of a secret.
pub(in crate::cmd::task) fn without_credentials(word: &str) -> String {
    let mut word = word.to_owned();
    if !word.contains([':', '=', ' ']) {
        return word;
    }
    for pattern in [&URL, &ASSIGNMENT] {
        for range in Vec::from_iter(values(pattern, &word)).into_iter().rev() {
            word.replace_range(range, HIDDEN);
        }
    }
    word
}

/// Finds the secrets that a pattern matches. Each begins and ends beside an ASCII character, so it
/// splits no other.
fn values<'a>(
    pattern: &'a Option<Regex>,
    text: &'a str,
) -> impl Iterator<Item = std::ops::Range<usize>> {
    let matches = pattern
        .iter()
        .flat_map(|it| it.captures_iter(text.as_bytes()));
    matches.filter_map(|groups| {
        let value = groups.name("value")?.range();
        is_convincing(&groups, value.len()).then_some(value)
    })
}

fn looks_random(text: &str) -> bool {
    text.as_bytes()
        .split(|byte| !byte.is_ascii_alphanumeric())
        .filter(|run| run.len() >= RANDOM_BYTES_MIN)
        .any(|run| run.iter().any(u8::is_ascii_digit) && run.iter().any(u8::is_ascii_alphabetic))
}

/// Returns `None` if the pattern is invalid, which the tests rule out.
fn pattern(text: &str) -> Option<Regex> {
    Regex::new(&format!("(?i-u){text}")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret_values() -> SecretValues {
        let pairs = [("KEY", "hunter-two"), ("THREADS", "4")];
        SecretValues::of(&Secrets::from_iter(
            pairs.map(|(a, b)| (a.into(), b.into())),
        ))
    }

    #[test]
    fn command_loses_its_secrets_and_nothing_else() {
        for (typed, shown) in [
            (
                "--env|KEY|--|fit|4|x-hunter-two",
                "--env|KEY|--|fit|4|REDACTED",
            ),
            (
                "--env|RATE=0.1|--env|HF_TOKEN=hf_abcdefghijklmnopqrstuvwxyz",
                "--env|RATE=0.1|--env|HF_TOKEN=REDACTED",
            ),
            ("--env=W=0123456789abcdef01", "--env=W=REDACTED"),
            (
                "--api-key|abc|--password=é|--key|ana",
                "--api-key|REDACTED|--password=REDACTED|--key|ana",
            ),
            (
                "--max-tokens|9|--token-file|t|--use-token|--",
                "--max-tokens|9|--token-file|t|--use-token|--",
            ),
            (
                "https://me:pw@a/b@v1?id=3&token=abcdefghijklmnopqrstuvwxyz",
                "https://REDACTED@a/b@v1?id=3&token=REDACTED",
            ),
            (
                "pg://me:pw@db|ssh://git@a",
                "pg://me:REDACTED@db|ssh://git@a",
            ),
            (
                "curl -H 'A: Bearer abc' --secret x",
                "curl -H 'A: Bearer REDACTED' --secret REDACTED",
            ),
            (
                "--sort-key|name|--eos_token|END|--max_token=512",
                "--sort-key|name|--eos_token|END|--max_token=512",
            ),
            (
                "TOKEN=$1 fit --api-key={key}",
                "TOKEN=$1 fit --api-key={key}",
            ),
        ] {
            let words = Vec::from_iter(typed.split('|').map(str::to_owned));
            let positions = Vec::from_iter(secret_values().positions(words.iter()));
            assert_eq!(
                redacted(&words, &positions).to_string(),
                CommandLine::of(shown.split('|')).to_string()
            );
        }
    }

    #[test]
    fn credentials_in_a_file_are_told_from_code() {
        for (text, expected) in [
            ("login('hunter-two')", true),
            ("--index-url https://me:pw@pypi.example/simple", true),
            ("API_KEY = \"sk-0123456789abcdefXYZ\"", true),
            ("--index-url https://me:${PW}@pypi.example/simple", false),
            ("db:\n  password: hunter2hunter2\n", true),
            ("DB_PASSWORD = \"correct horse\"", true),
            ("password = args.password1\nsecret = 42", false),
            ("token = tokens[4]; sort_key = by_name", false),
            ("commit = '0123456789abcdef0123'", false),
        ] {
            assert_eq!(secret_values().is_any_secret_in(text), expected, "{text}");
        }
    }
}
