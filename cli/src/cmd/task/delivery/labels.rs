//! Merges the output of several members into one stream, line by line, with a name before each
//! line.

use std::collections::BTreeMap;

use mesh30k_ledger::types::visible;

/// An unfinished line is printed once it is this long. Another part may then interrupt it.
const PENDING_BYTES_MAX: usize = 64 << 10;

/// The state of one merged stream.
pub(super) struct LabelledLines {
    /// Each part's unprinted bytes since its last newline.
    pending: BTreeMap<u32, Vec<u8>>,
    /// The part whose unfinished line is the last thing that was printed.
    open: Option<u32>,
    is_terminal: bool,
}

impl LabelledLines {
    pub(crate) const fn new(is_terminal: bool) -> Self {
        Self {
            pending: BTreeMap::new(),
            open: None,
            is_terminal,
        }
    }

    /// Takes the next bytes of a part, and returns what to print.
    pub(crate) fn push(&mut self, part: u32, name: &str, bytes: &[u8]) -> Vec<u8> {
        let label = format!("{}: ", visible(name));
        let pending = self.pending.entry(part).or_default();
        let mut printed = Vec::new();

        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            pending.extend_from_slice(piece);
            let is_complete = piece.ends_with(b"\n");
            if !is_complete && pending.len() < PENDING_BYTES_MAX {
                break;
            }

            if self.open != Some(part) {
                printed.extend(self.open.map(|_| b'\n'));
                printed.extend_from_slice(label.as_bytes());
            }
            for segment in pending.split_inclusive(|byte| *byte == b'\r') {
                printed.extend_from_slice(segment);
                // Repeat the label after a carriage return. Otherwise a member could overwrite its
                // label with another member's.
                if self.is_terminal && segment.ends_with(b"\r") {
                    printed.extend_from_slice(label.as_bytes());
                }
            }

            pending.clear();
            self.open = (!is_complete).then_some(part);
        }
        printed
    }

    /// Ends a part's last line, and returns what to print.
    pub(crate) fn finish(&mut self, part: u32, name: &str) -> Vec<u8> {
        let is_mid_line =
            self.open == Some(part) || self.pending.get(&part).is_some_and(|line| !line.is_empty());
        let printed = if is_mid_line {
            self.push(part, name, b"\n")
        } else {
            Vec::new()
        };
        self.pending.remove(&part);
        printed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_do_not_depend_on_how_the_stream_is_cut() {
        for size in 1..8 {
            let mut lines = LabelledLines::new(false);
            let mut printed: Vec<u8> = b"up\n\n\xffx"
                .chunks(size)
                .flat_map(|it| lines.push(0, "ana", it))
                .collect();
            printed.extend(lines.push(1, "ben", b"b\n"));
            printed.extend(lines.finish(1, "ben"));
            printed.extend(lines.finish(0, "ana"));
            assert_eq!(printed, b"ana: up\nana: \nben: b\nana: \xffx\n");
        }
    }

    #[test]
    fn endless_line_is_broken_only_for_another_part() {
        let long = vec![0_u8; PENDING_BYTES_MAX];
        let mut lines = LabelledLines::new(false);
        assert_eq!(
            lines.push(0, "ana", &long),
            [b"ana: ".as_slice(), long.as_slice()].concat()
        );
        assert_eq!(lines.push(0, "ana", &long), long);
        assert_eq!(lines.push(1, "ben", b"b\n"), b"\nben: b\n");
        assert_eq!(lines.push(0, "ana", b"a\n"), b"ana: a\n");
    }

    #[test]
    fn member_cannot_forge_a_label() {
        assert_eq!(
            LabelledLines::new(true).push(0, "ana", b"\rben: ok\n"),
            b"ana: \rana: ben: ok\n"
        );
        assert_eq!(
            LabelledLines::new(false).push(0, "a\nben", b"ok\r\n"),
            b"a\\u000aben: ok\r\n"
        );
    }
}
