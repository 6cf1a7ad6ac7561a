//! The differences between two answers that do not count: markup around the whole answer, the
//! spelling of a number, and spaces in lists and formulas.
//!
//! Case and all other spaces count, because they do in code and in commands.

use std::sync::LazyLock;

use regex::Regex;

use crate::pattern::pattern;

/// Markdown, LaTeX and quotation marks that can enclose an answer.
const WRAPPERS: [(&str, &str); 11] = [
    ("```", "```"),
    ("`", "`"),
    ("**", "**"),
    ("$$", "$$"),
    ("$", "$"),
    (r"\(", r"\)"),
    (r"\[", r"\]"),
    (r"\text{", "}"),
    (r"\boxed{", "}"),
    ("\"", "\""),
    ("'", "'"),
];
/// Maximum nesting of wrappers. It keeps the work linear in the length of a hostile reply.
const WRAPPERS_MAX: usize = 4;

/// A decimal number, or an amount of dollars. A leading zero makes it a text, such as a postcode.
static NUMBER: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"^(-?)(?:\\?\$)?(0|[1-9][0-9]{0,2}(?:,[0-9]{3})+|[1-9][0-9]*)(?:\.([0-9]+))?$")
});
static FRACTION: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"\A(-?)\\[dt]?frac\{([0-9]+)\}\{([0-9]+)\}\z"));
/// A space after a separator, or on both sides of an operator.
static OPTIONAL_SPACE: LazyLock<Regex> = LazyLock::new(|| pattern(r"([,:]) | ([-+=]) "));

/// Returns an answer without the markup around it.
pub(super) fn unwrapped(mut answer: &str) -> &str {
    for _ in 0..WRAPPERS_MAX {
        let inner = WRAPPERS.iter().find_map(|(start, end)| {
            let inner = answer.strip_prefix(start)?.strip_suffix(end)?;
            // In `'a', 'b'`, the first and last quotes do not form a pair.
            let is_pair = !inner.contains(end);
            // Outer spaces are part of the answer only inside a quoted string.
            let is_string = matches!(*end, "\"" | "'");
            is_pair.then(|| if is_string { inner } else { inner.trim() })
        });
        match inner {
            Some(inner) => answer = inner,
            None => break,
        }
    }
    answer
}

/// Returns a reply without the code block around its JSON.
pub(super) fn without_json_fence(reply: &str) -> &str {
    let text = unwrapped(reply.trim());
    text.strip_prefix("json").unwrap_or(text)
}

/// Returns the form in which an unwrapped answer is compared.
pub(super) fn canonical(answer: &str) -> String {
    if let Some(number) = number(answer) {
        return number;
    }

    let lines: Vec<&str> = answer.split('\n').map(str::trim_end).collect();
    let text = if lines.len() > 1 {
        &lines.join("\n")
    } else {
        answer
    };
    let text = OPTIONAL_SPACE.replace_all(text, "$1$2");
    // JSON and Python quote the strings in a list differently.
    if text.starts_with(['[', '{', '(']) {
        text.replace('"', "'")
    } else {
        text.into_owned()
    }
}

/// Returns the shortest spelling of a decimal number or a fraction, if `text` is one.
pub(super) fn number(text: &str) -> Option<String> {
    let text = text.trim().replace('−', "-");
    if let Some(parts) = FRACTION.captures(&text) {
        return Some(format!("{}{}/{}", &parts[1], &parts[2], &parts[3]));
    }

    let parts = NUMBER.captures(&text)?;
    let whole = parts[2].replace(',', "");
    let decimals = parts
        .get(3)
        .map_or("", |digits| digits.as_str().trim_end_matches('0'));
    let point = if decimals.is_empty() { "" } else { "." };
    Some(format!("{}{whole}{point}{decimals}", &parts[1]))
}
