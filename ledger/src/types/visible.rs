//! Escaping of untrusted text for display.
//!
//! [`is_unprintable`] is the only definition of the characters that must not reach a person. The
//! writers of terminals and logs apply [`visible`] to all text, so other code need not escape what
//! it prints.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Escapes characters that can control a terminal, or hide or reorder text. This prevents spoofing,
/// for example in proposal titles. Line breaks are escaped too. The escapes use JSON syntax
/// (`\u001b`), so escaped JSON stays valid and equivalent.
pub fn visible(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unprintable) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len().saturating_add(16));
    for letter in text.chars() {
        if is_unprintable(letter) {
            for unit in letter.encode_utf16(&mut [0; 2]) {
                // Writing to a `String` cannot fail.
                let _ = write!(escaped, "\\u{unit:04x}");
            }
        } else {
            escaped.push(letter);
        }
    }
    Cow::Owned(escaped)
}

/// Replaces each character that [`visible`] would escape with a space. The text never grows, so
/// this suits a line that is stored or sent under a size limit.
pub fn plain_line(text: &str) -> String {
    text.replace(is_unprintable, " ")
}

/// Matches control characters, line breaks, bidirectional marks and zero-width characters. Joiners
/// are allowed, because several scripts need them.
///
/// The ledger rejects a node profile with one of these, so a change needs a new protocol version.
pub fn is_unprintable(letter: char) -> bool {
    letter.is_control()
        || matches!(
            letter,
            '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}'
        )
        || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{fff9}'..='\u{fffb}')
        || matches!(letter, '\u{e0000}'..='\u{e0fff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_only_control_characters() {
        let calm = "12 µg, 90 ‰, ├ नमस्ते, می\u{200c}خواهم, \\u";
        assert!(matches!(visible(calm), Cow::Borrowed(text) if text == calm));
        assert_eq!(
            visible("-> 41\u{1b}[8m\r\nx\u{9b}2K"),
            "-> 41\\u001b[8m\\u000d\\u000ax\\u009b2K"
        );
        assert_eq!(
            visible("a\u{202e}b\u{2066}c\u{e0041}"),
            "a\\u202eb\\u2066c\\udb40\\udc41"
        );
    }

    #[test]
    fn escaped_json_keeps_its_meaning() {
        let title = "a\u{202e}b \\ \u{9b}\u{e0041}\n\u{7f}";
        let json = serde_json::to_string(title).unwrap();
        let shown = visible(&json);
        assert_ne!(shown, json);
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), title);
    }

    #[test]
    fn plain_line_needs_no_escape() {
        assert_eq!(plain_line("a\nb\u{1b}c\u{202e}é\u{e0041}"), "a b c é ");
    }
}
