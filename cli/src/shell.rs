//! Shell quoting, for commands that are printed for the user to copy.

/// Puts `word` in single quotes for a POSIX shell.
pub(crate) fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Quotes `word` if a POSIX shell would split or expand it. Placeholders such as `{}` and `{name}`
/// stay unquoted.
pub(crate) fn quote_if_needed(word: &str) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "_@%+=:,./-{}".contains(letter);
    // Bash expands `{a,b}` and `{1..3}`.
    let may_expand = word.contains('{') && (word.contains(',') || word.contains(".."));

    if word.is_empty() || may_expand || !word.chars().all(is_plain) {
        quote(word)
    } else {
        word.to_owned()
    }
}
