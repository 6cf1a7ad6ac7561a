//! Patterns for secrets and personal data. They find well-known formats, and prefer a miss to a
//! false positive.

use std::sync::LazyLock;

use regex::bytes::{Regex, RegexBuilder};

use super::RuleError;

/// Maximum length of a user's pattern, in bytes.
pub(super) const PATTERN_BYTES_MAX: usize = 512;
/// Maximum size of a compiled pattern, in bytes. It bounds the search time for each byte of text.
pub(super) const COMPILED_BYTES_MAX: usize = 64 << 10;
/// Levels of JSON escapes that are removed. A tool call's argument can itself be JSON in a string.
const ESCAPE_LEVELS: usize = 3;

/// The name of a kind of data, its pattern, and a test that confirms a match.
type Kind = (&'static str, &'static str, fn(&[u8]) -> bool);

const SECRETS: &[Kind] = &[
    (
        "a private key",
        r"-----BEGIN [A-Z0-9 ]{0,20}PRIVATE KEY|AGE-SECRET-KEY-1[0-9A-Z]{58}",
        any,
    ),
    ("a mesh30k token", r"m30k_[0-9a-f]{32}", any),
    ("an AWS access key", r"(?:AKIA|ASIA)[0-9A-Z]{16}\b", any),
    (
        "a GitHub token",
        r"gh[pousr]_[0-9A-Za-z]{36}|github_pat_\w{22}",
        any,
    ),
    ("a GitLab token", r"glpat-[\w-]{20}", any),
    ("a Google API key", r"AIza[\w-]{35}", any),
    ("a Hugging Face token", r"\bhf_[0-9A-Za-z]{34}", any),
    (
        "an npm or PyPI token",
        r"\bnpm_[0-9A-Za-z]{36}|pypi-AgE[\w-]{50}",
        any,
    ),
    (
        "a Slack token",
        r"xox[abeprs]-\d{8,}-|hooks\.slack\.com/services/T\w+/B\w+/\w{20}",
        any,
    ),
    ("a Stripe key", r"[sr]k_live_[0-9A-Za-z]{20}", any),
    ("an API key", r"\bsk-[\w-]{32,}", |text| {
        text.iter().filter(|byte| byte.is_ascii_digit()).count() > 1
    }),
    (
        "a JSON Web Token",
        r"eyJ[\w-]{8,}\.eyJ[\w-]{8,}\.[\w-]{16}",
        any,
    ),
    (
        "a URL with a password",
        r#"://[^\s:/@"]*:[^\s/@"<$\{*][^\s/@"]{2,}@\w"#,
        any,
    ),
];

const PII: &[Kind] = &[
    (
        "an email address",
        r"[\w.+-]@(?:[0-9A-Za-z-]+\.)+[A-Za-z]{2,}\b",
        any,
    ),
    ("a phone number", r"\B\+[1-9](?:[ ()-]{0,2}\d){9,14}\b", any),
    (
        "a US Social Security number",
        r"\b[0-8]\d\d-\d\d-\d{4}\b",
        any,
    ),
    (
        "a payment card number",
        r"(?:^|[^\w.])(?:[2-6]\d{3}(?:[ -]?\d{4}){3}|3[47]\d\d[ -]?\d{6}[ -]?\d{5})\b",
        is_luhn,
    ),
    (
        "an IBAN",
        r"\b[A-Z]{2}\d\d(?: ?[0-9A-Z]{4}){2,7}(?: ?[0-9A-Z]{1,3})?\b",
        is_iban,
    ),
];

/// Compiles a pattern. Its character classes are ASCII unless it starts with `(?u)`.
pub(super) fn compile(pattern: &str) -> Result<Regex, RuleError> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(RuleError::PatternTooLong(pattern.len()));
    }
    RegexBuilder::new(pattern)
        .unicode(false)
        .size_limit(COMPILED_BYTES_MAX)
        .build()
        .map_err(|error| match error {
            regex::Error::CompiledTooBig(limit) => RuleError::PatternTooComplex(limit),
            other => RuleError::PatternSyntax(
                other
                    .to_string()
                    .lines()
                    .last()
                    .unwrap_or_default()
                    .to_owned(),
            ),
        })
}

/// Returns the kind of a secret in `text`, if there is one.
pub fn find_secret(text: &[u8]) -> Option<&'static str> {
    static COMPILED: LazyLock<Vec<(Kind, Regex)>> = LazyLock::new(|| compile_all(SECRETS));
    find(&COMPILED, text)
}

/// Returns the kind of personal data in `text`, if there is any.
pub(super) fn find_pii(text: &[u8]) -> Option<&'static str> {
    static COMPILED: LazyLock<Vec<(Kind, Regex)>> = LazyLock::new(|| compile_all(PII));
    find(&COMPILED, text)
}

/// Searches `text` as it is, and as a JSON parser would decode it.
pub(super) fn find_unescaped<T>(text: &[u8], find: impl Fn(&[u8]) -> Option<T>) -> Option<T> {
    let levels = std::iter::successors(unescape(text), |text| unescape(text));
    find(text).or_else(|| levels.take(ESCAPE_LEVELS).find_map(|text| find(&text)))
}

/// Compiles the built-in patterns. An invalid one is skipped, which the tests catch because they
/// have a sample of each kind.
fn compile_all(kinds: &[Kind]) -> Vec<(Kind, Regex)> {
    kinds
        .iter()
        .filter_map(|kind| Some((*kind, compile(kind.1).ok()?)))
        .collect()
}

fn find(kinds: &[(Kind, Regex)], text: &[u8]) -> Option<&'static str> {
    kinds.iter().find_map(|((name, _, confirm), regex)| {
        regex
            .find_iter(text)
            .any(|found| confirm(found.as_bytes()))
            .then_some(*name)
    })
}

/// Decodes the JSON escapes in any text, because an answer may be JSON only in part. Returns `None`
/// if it has none.
fn unescape(text: &[u8]) -> Option<Vec<u8>> {
    if !text.contains(&b'\\') {
        return None;
    }

    let mut plain = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((first, tail)) = rest.split_first() {
        // The lengths of a short escape, a code unit and a surrogate pair.
        let decoded = [2, 6, 12]
            .into_iter()
            .take_while(|_| *first == b'\\')
            .find_map(|length| {
                let (escape, after) = rest.split_at_checked(length)?;
                Some((
                    serde_json::from_slice::<String>(&[b"\"", escape, b"\""].concat()).ok()?,
                    after,
                ))
            });

        if let Some((letter, after)) = decoded {
            plain.extend_from_slice(letter.as_bytes());
            rest = after;
        } else {
            plain.push(*first);
            rest = tail;
        }
    }
    Some(plain)
}

const fn any(_: &[u8]) -> bool {
    true
}

/// Verifies the Luhn check digit (ISO/IEC 7812-1).
fn is_luhn(text: &[u8]) -> bool {
    let digits = text
        .iter()
        .rev()
        .filter_map(|byte| char::from(*byte).to_digit(10));
    let terms = digits
        .zip([1, 2].into_iter().cycle())
        .map(|(digit, weight)| digit.saturating_mul(weight));
    terms
        .map(|term| (term / 10).saturating_add(term % 10))
        .sum::<u32>()
        .is_multiple_of(10)
}

/// Verifies the check digits of an IBAN (ISO 13616).
fn is_iban(text: &[u8]) -> bool {
    let values = text
        .iter()
        .cycle()
        .skip(4)
        .take(text.len())
        .filter_map(|byte| char::from(*byte).to_digit(36));
    let append = |rest: u32, value| {
        rest.saturating_mul(if value < 10 { 10 } else { 100 })
            .saturating_add(value)
            % 97
    };
    values.fold(0, append) == 1
}
