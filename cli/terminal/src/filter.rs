//! An allow-list filter for terminal escape sequences (ECMA-48).
//!
//! The filter never copies an escape character. It parses each sequence, and writes a new one if
//! that is allowed. So a terminal that would parse the input differently still gets only allowed
//! sequences.

use mesh30k_ledger::types::visible;

pub(crate) const ERASE_TO_LINE_END: &str = "\x1b[K";
const RESET_STYLE: &str = "\x1b[0m";
/// Enough for three 24-bit colours and several attributes. The rest of a longer sequence is shown
/// as text.
const PARAMETER_BYTES_MAX: usize = 96;

/// What happens to the escape sequences in untrusted bytes. Line breaks and tabs always pass, and
/// other unprintable characters are escaped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Escapes {
    /// For a program's output. It may colour and redraw its current line. Other sequences are
    /// removed.
    Colours,
    /// For a quotation from a program's output. All sequences are removed.
    Removed,
    /// For a file's content, of which nothing may stay hidden. Sequences and carriage returns are
    /// shown as text.
    Shown,
}

enum State {
    Text,
    Escape,
    /// Inside a control sequence (CSI), with its parameters so far.
    Sequence(String),
    /// Inside a control string, such as the OSC that sets the title or the clipboard.
    ControlString,
}

/// Filters one stream. The result does not depend on how the stream is cut into pieces.
pub(crate) struct Filter {
    escapes: Escapes,
    state: State,
    /// The first bytes of an incomplete character.
    partial: Vec<u8>,
    is_styled: bool,
}

impl Escapes {
    /// Filters a complete text.
    pub fn apply(self, bytes: &[u8]) -> String {
        let mut filter = Filter::new(self);
        let shown = filter.push(bytes);
        shown + &filter.finish()
    }
}

impl Filter {
    pub(crate) const fn new(escapes: Escapes) -> Self {
        Self {
            escapes,
            state: State::Text,
            partial: Vec::new(),
            is_styled: false,
        }
    }

    /// Takes the next bytes, and returns what to show.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> String {
        let mut input = std::mem::take(&mut self.partial);
        input.extend_from_slice(bytes);
        // Hold back invalid bytes at the end (at most three). They may be the start of a UTF-8
        // character that the next call completes.
        let invalid_bytes = input
            .utf8_chunks()
            .last()
            .map_or(0, |chunk| chunk.invalid().len());
        self.partial = input.split_off(input.len() - invalid_bytes);
        let mut shown = String::with_capacity(input.len());
        for letter in String::from_utf8_lossy(&input).chars() {
            self.state = self.step(letter, &mut shown);
        }
        shown
    }

    /// Ends the stream, and returns what to show. The filter is then like a new one.
    pub(crate) fn finish(&mut self) -> String {
        let mut shown = String::from_utf8_lossy(&self.partial).into_owned();
        self.reset_style(&mut shown);
        *self = Self::new(self.escapes);
        shown
    }

    /// Returns the next state. A character that cannot continue a sequence ends it, so none
    /// outlasts its line.
    fn step(&mut self, letter: char, shown: &mut String) -> State {
        let is_parsed = self.escapes != Escapes::Shown;
        match (std::mem::replace(&mut self.state, State::Text), letter) {
            (_, '\x1b') if is_parsed => return State::Escape,
            (_, '\x07') if is_parsed => {}
            (State::Escape, '[') => return State::Sequence(String::new()),
            (State::Escape, ']' | 'P' | 'X' | '^' | '_') => return State::ControlString,
            (State::Escape, ' '..='/') => return State::Escape,
            (State::Escape, '0'..='~') => {}
            (State::Sequence(mut parameters), ' '..='?')
                if parameters.len() < PARAMETER_BYTES_MAX =>
            {
                parameters.push(letter);
                return State::Sequence(parameters);
            }
            (State::Sequence(parameters), '@'..='~') => {
                self.end_sequence(&parameters, letter, shown)
            }
            (State::ControlString, ' '..) => return State::ControlString,
            (_, '\n' | '\r') if is_parsed => {
                // Reset the style at each line end, as `less -R` does. Otherwise black on black
                // could hide the lines of other writers.
                self.reset_style(shown);
                shown.push(letter);
            }
            (_, '\n' | '\t') => shown.push(letter),
            _ => shown.push_str(&visible(letter.encode_utf8(&mut [0; 4]))),
        }
        State::Text
    }

    fn end_sequence(&mut self, parameters: &str, command: char, shown: &mut String) {
        let is_numeric = parameters
            .chars()
            .all(|letter| matches!(letter, '0'..='9' | ':' | ';'));
        if self.escapes != Escapes::Colours || !is_numeric {
            return;
        }
        match (command, parameters) {
            ('m', _) => {
                self.is_styled = !matches!(parameters, "" | "0");
                shown.extend(["\x1b[", parameters, "m"]);
            }
            // Erasing the whole line (2) would also remove a label before the program's text.
            ('K', "" | "0" | "2") => shown.push_str(ERASE_TO_LINE_END),
            _ => {}
        }
    }

    fn reset_style(&mut self, shown: &mut String) {
        if std::mem::take(&mut self.is_styled) {
            shown.push_str(RESET_STYLE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_can_only_colour_and_redraw_its_line() {
        for (output, expected) in [
            (
                "\x1b[1;38;5;9mé\x1b[0m\t字\r\n",
                "\x1b[1;38;5;9mé\x1b[0m\t字\r\n",
            ),
            ("10%\r\x1b[2K20%", "10%\r\x1b[K20%"),
            (
                "a\x1b]0;title\x07b\x1b]52;c;eA==\x1b\\c\x1bP$qm\x1b\\",
                "abc",
            ),
            (
                "\x1b[2J\x1b[9A\x1b[6n\x1b[?1049h\x1b[>4;2m\x1b[1K\x1bc\x1b(0a",
                "a",
            ),
            ("\u{9b}2J\x08\x0e\u{202e}", r"\u009b2J\u0008\u000e\u202e"),
            (
                "\x1b[8ma\nb\x1b[30;40m",
                "\x1b[8ma\x1b[0m\nb\x1b[30;40m\x1b[0m",
            ),
            ("\x1b]0;endless\nnext\x1b[1\nlast\x1b", "\nnext\nlast"),
        ] {
            assert_eq!(Escapes::Colours.apply(output.as_bytes()), expected);
        }
    }

    #[test]
    fn file_content_hides_nothing() {
        assert_eq!(
            Escapes::Shown.apply(b"a\x1b]b\x07\r\t\n\xe5"),
            "a\\u001b]b\\u0007\\u000d\t\n\u{fffd}"
        );
    }

    #[test]
    fn every_short_stream_is_safe_however_it_is_cut() {
        const BYTES: &[u8; 8] = b"\x1b[]2m\n\xc2\x9b";
        for number in 0..1_usize << 15 {
            let output = [0, 3, 6, 9, 12].map(|shift| BYTES[(number >> shift) % BYTES.len()]);
            let mut filter = Filter::new(Escapes::Colours);
            let mut shown: String = output.chunks(1).map(|byte| filter.push(byte)).collect();
            shown.push_str(&filter.finish());
            assert_eq!(shown, Escapes::Colours.apply(&output));
            let rest = shown
                .replace(['0', '2'], "")
                .replace("\x1b[m", "")
                .replace('\n', "");
            assert!(!rest.contains(char::is_control), "{shown:?}");
        }
    }
}
