//! Streaming splitter that cuts text into parts at record boundaries.
//!
//! A part ends at the first record boundary at or after the part size. A cut depends only on the bytes before it, so
//! appending to the input changes only the last part and adds new ones. All other parts keep their cached results.

use std::io::{self, BufRead, Read as _};

use memchr::memchr_iter;
use mesh30k_types::failure::Failure;

/// The most bytes that are read past the part size to complete a record. It also limits a CSV header.
const RECORD_BYTES_MAX: usize = 16 << 20;

/// The kind of record that must stay in one part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Cut after a newline.
    Lines,
    /// Cut after a newline outside quotes, and repeat the header in every part.
    Csv,
}

/// The reason why an input cannot be split.
#[derive(Debug, thiserror::Error)]
pub enum SplitError {
    #[error("cannot read the input")]
    Read(#[from] io::Error),
    #[error(
        "the record near byte {0} of the input is longer than the limit of {RECORD_BYTES_MAX} bytes; check that the \
         input is text with newlines, and that a CSV file has no unclosed quote"
    )]
    LongRecord(usize),
}

impl From<SplitError> for Failure {
    fn from(error: SplitError) -> Self {
        match error {
            SplitError::Read(error) => error.into(),
            SplitError::LongRecord(_) => Self::invalid(error.to_string()),
        }
    }
}

/// Reads one part at a time. Even an empty input has one part.
pub struct Splitter<R> {
    reader: R,
    format: Format,
    /// Minimum size of a part without its header. The last part may be smaller.
    part_bytes: u64,
    /// The prefix of every part. `None` until the first part is read.
    header: Option<Vec<u8>>,
    consumed_bytes: usize,
}

impl<R: BufRead> Splitter<R> {
    /// Creates a splitter whose parts have at least `part_bytes` bytes after the header, except for the last part.
    pub fn new(reader: R, format: Format, part_bytes: u64) -> Self {
        Self { reader, format, part_bytes: part_bytes.max(1), header: None, consumed_bytes: 0 }
    }

    /// Returns the next part, or `None` at the end of the input.
    ///
    /// # Errors
    /// Fails if reading fails, or a record is longer than 16 MiB.
    pub fn next_part(&mut self) -> Result<Option<Vec<u8>>, SplitError> {
        let is_first = self.header.is_none();
        if is_first {
            self.header = Some(self.read_header()?);
        }
        let mut part = self.header.clone().unwrap_or_default();
        let read = self.reader.by_ref().take(self.part_bytes).read_to_end(&mut part)?;
        if read == 0 {
            return Ok(is_first.then_some(part));
        }
        self.consumed_bytes += read;
        self.finish_record(&mut part)?;
        Ok(Some(part))
    }

    /// Reads the first record of a CSV file, with any empty lines before it.
    fn read_header(&mut self) -> Result<Vec<u8>, SplitError> {
        let mut header = Vec::new();
        while self.format == Format::Csv {
            let start = header.len();
            let has_more = self.read_line(&mut header, RECORD_BYTES_MAX)?;
            if !has_more || header[start..].iter().any(|byte| !matches!(byte, b'\r' | b'\n')) {
                self.finish_record(&mut header)?;
                break;
            }
        }
        Ok(header)
    }

    /// Extends `text`, which starts at a record boundary, until it ends at one or the input ends.
    fn finish_record(&mut self, text: &mut Vec<u8>) -> Result<(), SplitError> {
        let length_max = text.len() + RECORD_BYTES_MAX;
        let mut quotes = Quotes::default();
        while !text.ends_with(b"\n") || (self.format == Format::Csv && quotes.is_open_after(text)) {
            if !self.read_line(text, length_max)? {
                break;
            }
        }
        Ok(())
    }

    /// Appends the rest of the current line. Returns false at the end of the input.
    fn read_line(&mut self, text: &mut Vec<u8>, length_max: usize) -> Result<bool, SplitError> {
        let room = length_max.saturating_sub(text.len()) as u64 + 1;
        let read = self.reader.by_ref().take(room).read_until(b'\n', text)?;
        self.consumed_bytes += read;
        if text.len() > length_max {
            return Err(SplitError::LongRecord(self.consumed_bytes.saturating_sub(RECORD_BYTES_MAX)));
        }
        Ok(read > 0)
    }
}

/// Tracks whether a growing CSV text ends inside a quoted field (RFC 4180). It visits only the quote characters.
#[derive(Default)]
struct Quotes {
    scanned_bytes: usize,
    is_open: bool,
    /// The position after the last closing quote. A quote there is an escaped quote, and the field continues.
    closed_at: Option<usize>,
}

impl Quotes {
    fn is_open_after(&mut self, text: &[u8]) -> bool {
        let start = std::mem::replace(&mut self.scanned_bytes, text.len());
        for at in memchr_iter(b'"', &text[start..]).map(|at| start + at) {
            if self.is_open {
                self.is_open = false;
                self.closed_at = Some(at + 1);
            } else {
                // A quote inside an unquoted field, as in `5" disk`, is an ordinary character. The text may start with
                // a byte order mark.
                let starts_field =
                    matches!(&text[..at], [] | [0xef, 0xbb, 0xbf] | [.., b',' | b';' | b'\t' | b'\r' | b'\n']);
                self.is_open = starts_field || self.closed_at == Some(at);
            }
        }
        self.is_open
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use proptest::prelude::*;

    use super::*;

    /// Splits through a tiny buffer, so that reads end at every position of a record.
    fn split(input: &[u8], format: Format, part_bytes: u64) -> Vec<Vec<u8>> {
        let mut splitter = Splitter::new(BufReader::with_capacity(3, input), format, part_bytes);
        std::iter::from_fn(|| splitter.next_part().unwrap()).collect()
    }

    /// The oracle: the records that the csv crate finds, including the header.
    fn records(text: &[u8], delimiter: u8) -> Vec<csv::ByteRecord> {
        let mut reader = csv::ReaderBuilder::new();
        reader.delimiter(delimiter).has_headers(false).flexible(true);
        reader.from_reader(text).into_byte_records().map(Result::unwrap).collect()
    }

    fn records_of_parts(parts: &[Vec<u8>], delimiter: u8) -> Vec<csv::ByteRecord> {
        let mut all = records(&parts[0], delimiter);
        for part in &parts[1..] {
            let found = records(part, delimiter);
            assert_eq!(found.first(), all.first(), "every part starts with the header");
            all.extend(found.into_iter().skip(1));
        }
        all
    }

    proptest! {
        #[test]
        fn lines_are_cut_at_the_first_boundary(input in "[a\"\r\n]{0,60}", size in 1..12_usize) {
            let parts = split(input.as_bytes(), Format::Lines, size as u64);
            prop_assert_eq!(parts.concat(), input.as_bytes());
            for (index, part) in parts.iter().enumerate() {
                let boundary = (size..=part.len()).find(|end| part[end - 1] == b'\n');
                prop_assert!(boundary == Some(part.len()) || (boundary.is_none() && index + 1 == parts.len()));
            }
        }

        #[test]
        fn valid_csv_is_cut_at_the_first_boundary(
            rows in prop::collection::vec(prop::collection::vec("[a,;\t\"\r\n]{0,5}", 2), 2..12),
            delimiter in prop::sample::select(b",;\t".to_vec()),
            is_crlf in any::<bool>(),
            size in 1..40_usize,
        ) {
            let encode = |row: &Vec<String>| {
                let mut writer = csv::WriterBuilder::new();
                let terminator = if is_crlf { csv::Terminator::CRLF } else { csv::Terminator::Any(b'\n') };
                let mut writer = writer.delimiter(delimiter).terminator(terminator).from_writer(Vec::new());
                writer.write_record(row).unwrap();
                writer.into_inner().unwrap()
            };
            let rows: Vec<Vec<u8>> = rows.iter().map(encode).collect();
            let mut expected = vec![rows[0].clone()];
            for row in &rows[1..] {
                if expected.last().unwrap().len() - rows[0].len() >= size {
                    expected.push(rows[0].clone());
                }
                expected.last_mut().unwrap().extend(row);
            }
            prop_assert_eq!(split(&rows.concat(), Format::Csv, size as u64), expected);
        }

        #[test]
        fn malformed_csv_keeps_its_records(input in "(a|,|\"|\n|\r\n){0,50}", size in 1..12_u64) {
            let parts = split(input.as_bytes(), Format::Csv, size);
            prop_assert_eq!(records_of_parts(&parts, b','), records(input.as_bytes(), b','));
        }

        #[test]
        fn appending_changes_only_the_last_part(
            old in "[a,\"\n]{0,50}",
            new in "[a,\"\n]{0,20}",
            format in prop::sample::select(vec![Format::Lines, Format::Csv]),
            size in 1..12_u64,
        ) {
            let before = split(old.as_bytes(), format, size);
            let after = split([old, new].concat().as_bytes(), format, size);
            prop_assert!(after.len() >= before.len() && after.starts_with(&before[..before.len() - 1]));
        }
    }

    #[test]
    fn quoted_header_may_follow_a_byte_order_mark() {
        let parts = split("\u{feff}\"a\nb\"\n1\n2\n".as_bytes(), Format::Csv, 1);
        assert_eq!(parts, ["\u{feff}\"a\nb\"\n1\n".as_bytes(), "\u{feff}\"a\nb\"\n2\n".as_bytes()]);
    }

    #[test]
    fn endless_record_is_an_error() {
        let cases = [(Format::Lines, "", b'a'), (Format::Csv, "", b'a'), (Format::Csv, "a\n\"\n", b'a')];
        for (format, start, filler) in cases {
            let mut splitter = Splitter::new(BufReader::new(start.as_bytes().chain(io::repeat(filler))), format, 1);
            assert!(matches!(splitter.next_part(), Err(SplitError::LongRecord(_))), "{format:?} {start:?}");
        }
    }
}
