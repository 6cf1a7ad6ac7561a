//! Streaming splitter that cuts text into parts at record boundaries.
//!
//! A part ends at the first record boundary at or after the part size. A cut depends only on the
//! bytes before it, so appending to the input changes only the last part and adds new ones. All
//! other parts keep their cached results.
//!
//! The splitter examines the start of the input, and refuses well-known formats that its cuts would
//! damage.

use std::io::{self, BufRead, Chain, Cursor, Read as _};
use std::num::NonZeroUsize;

use memchr::memchr_iter;
use mesh30k_table::{Table, TableError};
use mesh30k_types::failure::Failure;
use mesh30k_types::json::parse_untrusted;

/// The most bytes that are read past the part size to complete a record. It also limits a CSV
/// header.
const RECORD_BYTES_MAX: usize = 16 << 20;
/// Replaces [`RECORD_BYTES_MAX`] for FASTA, where a record can be a whole chromosome.
const FASTA_RECORD_BYTES_MAX: usize = 1 << 30;
/// Number of bytes from which the input's format is recognised.
const HEAD_BYTES: u64 = 64 << 10;
const FASTQ_LINES: usize = 4;
/// The magic numbers of gzip, zstd, xz, lz4 and zip.
const COMPRESSED: [&[u8]; 5] = [
    b"\x1f\x8b",
    b"\x28\xb5\x2f\xfd",
    b"\xfd7zXZ",
    b"\x04\x22\x4d\x18",
    b"PK\x03\x04",
];

/// The kind of record that must stay in one part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Cut after a newline.
    Lines,
    /// Cut after a newline outside quotes. Every part repeats the header, and any title above it.
    Csv,
    /// Cut after a multiple of this number of lines, whatever the text looks like.
    Records(NonZeroUsize),
    /// Cut between FASTQ records of four lines.
    Fastq,
    /// Cut before a line that starts with `>`.
    Fasta,
}

/// A kind of input that cannot be cut after an arbitrary line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Content {
    #[error("it is compressed; decompress it first, for example with `zcat`")]
    Compressed,
    #[error(
        "it is UTF-16 or UTF-32; convert it first, for example with `iconv -f UTF-16 -t UTF-8`"
    )]
    WideText,
    #[error("it is binary; divide it into files with a tool for its format, and use --each")]
    Binary,
    #[error("it looks like FASTQ, whose records have four lines; use `--split fastq`")]
    Fastq,
    #[error("it looks like FASTA, whose records have several lines; use `--split fasta`")]
    Fasta,
    #[error(
        "it looks like JSON that spans lines; write one value per line first, for example with \
         `jq -c '.[]'`"
    )]
    Json,
    #[error(
        "it looks like {0}, and only the first part would have the header; divide it into files \
         and use --each, or cut it anyway with `--split lines --record-lines 1`"
    )]
    WithHeader(&'static str),
}

/// The reason why an input cannot be split.
#[derive(Debug, thiserror::Error)]
pub enum SplitError {
    #[error("cannot read the input")]
    Read(#[from] io::Error),
    #[error(
        "the record near byte {offset} of the input is longer than the limit of {bytes_max} bytes; \
         check that the input is text with newlines, and that a CSV file has no unclosed quote"
    )]
    LongRecord { offset: usize, bytes_max: usize },
    #[error("cannot split the input: {0}")]
    Unsuitable(Content),
    #[error("cannot find the header of the input: {0}")]
    Header(#[from] TableError),
    #[error(
        "the last record has {found} of {expected} lines; check that the input is complete and has \
         no header"
    )]
    ShortRecord { found: usize, expected: usize },
    #[error(
        "the text at byte {0} of the input is not a FASTQ record of four lines; unwrap it with \
         `seqtk seq -l0`"
    )]
    NotFastq(usize),
    #[error("the input does not start with `>`, so it is not FASTA; choose another format")]
    NotFasta,
}

impl From<SplitError> for Failure {
    fn from(error: SplitError) -> Self {
        match error {
            SplitError::Read(error) => error.into(),
            _ => Self::invalid(error.to_string()),
        }
    }
}

/// Reads one part at a time. Even an empty input has one part.
pub struct Splitter<R> {
    /// The bytes that were read ahead to recognise the format, and then the rest.
    reader: Chain<Cursor<Vec<u8>>, R>,
    format: Format,
    /// Minimum size of a part without its header. The last part may be smaller.
    part_bytes: u64,
    /// The prefix of every part. `None` until the first part is read.
    header: Option<Vec<u8>>,
    consumed_bytes: usize,
}

impl<R: BufRead> Splitter<R> {
    /// Creates a splitter whose parts have at least `part_bytes` bytes after the header, except for
    /// the last part.
    pub fn new(reader: R, format: Format, part_bytes: u64) -> Self {
        let reader = Cursor::new(Vec::new()).chain(reader);
        Self {
            reader,
            format,
            part_bytes: part_bytes.max(1),
            header: None,
            consumed_bytes: 0,
        }
    }

    /// Returns the next part, or `None` at the end of the input.
    ///
    /// # Errors
    /// Fails if reading fails, the input does not have the format, or a record exceeds 16 MiB
    /// (FASTA: 1 GiB).
    pub fn next_part(&mut self) -> Result<Option<Vec<u8>>, SplitError> {
        self.next_part_in(Vec::new())
    }

    /// Like [`Self::next_part`], but reuses the memory of `part`.
    pub fn next_part_in(&mut self, mut part: Vec<u8>) -> Result<Option<Vec<u8>>, SplitError> {
        let is_first = self.header.is_none();
        if is_first {
            self.check_head()?;
            self.header = Some(self.read_header()?);
        }

        part.clear();
        part.extend_from_slice(self.header.as_deref().unwrap_or_default());
        let read = self
            .reader
            .by_ref()
            .take(self.part_bytes)
            .read_to_end(&mut part)?;
        if read == 0 {
            return Ok(is_first.then_some(part));
        }
        self.consumed_bytes += read;
        self.finish_record(&mut part)?;
        Ok(Some(part))
    }

    fn check_head(&mut self) -> Result<(), SplitError> {
        let (head, rest) = self.reader.get_mut();
        let head = head.get_mut();
        rest.take(HEAD_BYTES).read_to_end(head)?;

        match (recognise(head), self.format) {
            (Some(content @ (Content::Compressed | Content::WideText)), _) => {
                Err(SplitError::Unsuitable(content))
            }
            (_, Format::Records(_))
            | (Some(Content::Fastq), Format::Fastq)
            | (Some(Content::Fasta), Format::Fasta) => Ok(()),
            (Some(content), _) => Err(SplitError::Unsuitable(content)),
            (None, Format::Fasta) if !matches!(head.trim_ascii_start(), [] | [b'>', ..]) => {
                Err(SplitError::NotFasta)
            }
            (None, _) => Ok(()),
        }
    }

    fn record_bytes_max(&self) -> usize {
        if self.format == Format::Fasta {
            FASTA_RECORD_BYTES_MAX
        } else {
            RECORD_BYTES_MAX
        }
    }

    /// Reads the header of a CSV file, with the lines above it.
    fn read_header(&mut self) -> Result<Vec<u8>, SplitError> {
        let mut header = Vec::new();
        if self.format != Format::Csv {
            return Ok(header);
        }

        let head = mesh30k_text::preview(self.reader.get_ref().0.get_ref());
        let lines_above = Table::with_header(&head)?.preamble().matches('\n').count();
        for _ in 0..lines_above {
            self.read_line(&mut header, RECORD_BYTES_MAX)?;
        }

        let mut names = Vec::new();
        self.finish_record(&mut names)?;
        header.extend(names);
        Ok(header)
    }

    /// Extends `text`, which starts at a record boundary, until it ends at one or the input ends.
    fn finish_record(&mut self, text: &mut Vec<u8>) -> Result<(), SplitError> {
        let length_max = text.len() + self.record_bytes_max();
        let mut quotes = Quotes::default();
        while !text.ends_with(b"\n") || (self.format == Format::Csv && quotes.is_open_after(text)) {
            if !self.read_line(text, length_max)? {
                break;
            }
        }

        match self.format {
            Format::Lines | Format::Csv => Ok(()),
            Format::Records(lines) => self.finish_lines(text, lines.get(), length_max),
            Format::Fastq => {
                self.finish_lines(text, FASTQ_LINES, length_max)?;
                check_fastq(text, self.consumed_bytes.saturating_sub(text.len()))
            }
            Format::Fasta => {
                while !matches!(self.reader.fill_buf()?, [] | [b'>', ..]) {
                    self.read_line(text, length_max)?;
                }
                Ok(())
            }
        }
    }

    /// Extends `text` to a multiple of `expected` lines. Only blank lines may be left over at the
    /// end of the input.
    fn finish_lines(
        &mut self,
        text: &mut Vec<u8>,
        expected: usize,
        length_max: usize,
    ) -> Result<(), SplitError> {
        let line_count = memchr_iter(b'\n', text).count() + usize::from(!text.ends_with(b"\n"));
        let mut found = line_count % expected;
        while found > 0 && self.read_line(text, length_max)? {
            found = (found + 1) % expected;
        }
        let is_complete = lines(text)
            .rev()
            .take(found)
            .all(|line| line.trim_ascii().is_empty());
        if is_complete {
            Ok(())
        } else {
            Err(SplitError::ShortRecord { found, expected })
        }
    }

    /// Appends the rest of the current line. Returns false at the end of the input.
    fn read_line(&mut self, text: &mut Vec<u8>, length_max: usize) -> Result<bool, SplitError> {
        let room = length_max.saturating_sub(text.len()) as u64 + 1;
        let read = self.reader.by_ref().take(room).read_until(b'\n', text)?;
        self.consumed_bytes += read;
        if text.len() > length_max {
            let bytes_max = self.record_bytes_max();
            return Err(SplitError::LongRecord {
                offset: self.consumed_bytes.saturating_sub(bytes_max),
                bytes_max,
            });
        }
        Ok(read > 0)
    }
}

fn lines(text: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    text.split_inclusive(|byte| *byte == b'\n')
}

/// Checks the markers of each record in `part`, which starts at byte `offset` of the input.
fn check_fastq(part: &[u8], mut offset: usize) -> Result<(), SplitError> {
    let markers: [&str; FASTQ_LINES] = ["@", "", "+", ""];
    for (line, marker) in lines(part.trim_ascii_end()).zip(markers.iter().cycle()) {
        if !line.starts_with(marker.as_bytes()) {
            return Err(SplitError::NotFastq(offset));
        }
        offset += line.len();
    }
    Ok(())
}

/// Recognises an input by its first bytes. Returns `None` for what looks like independent lines.
fn recognise(head: &[u8]) -> Option<Content> {
    let is_bzip2 = matches!(head, [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..]);
    if is_bzip2 || COMPRESSED.iter().any(|magic| head.starts_with(magic)) {
        return Some(Content::Compressed);
    }
    if matches!(
        head,
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [1..=0xff, 0, 1..=0xff, 0, ..]
    ) {
        return Some(Content::WideText);
    }
    if head.contains(&0) || head.starts_with(b"%PDF-") {
        return Some(Content::Binary);
    }

    let text = mesh30k_text::preview(head);
    let text = text.as_bytes().trim_ascii_start();
    let headers = [
        ("<?xml", "XML"),
        ("##fileformat=VCF", "VCF"),
        ("@HD\t", "SAM"),
        ("@SQ\t", "SAM"),
    ];
    if let Some((_, name)) = headers
        .into_iter()
        .find(|(start, _)| text.starts_with(start.as_bytes()))
    {
        return Some(Content::WithHeader(name));
    }

    let mut lines = lines(text).map(<[u8]>::trim_ascii_end);
    let first = lines.next()?;
    let second = lines.next()?;
    match first {
        [b'@', ..] if is_sequence(second) => {
            // A long read can fill the whole head.
            let is_cut_off = head.len() as u64 == HEAD_BYTES;
            let separator = lines.find(|line| !is_sequence(line));
            separator
                .map_or(is_cut_off, |line| line.starts_with(b"+"))
                .then_some(Content::Fastq)
        }
        [b'>', ..] if is_sequence(second) => Some(Content::Fasta),
        [b'{' | b'[', ..] => {
            let is_open =
                parse_untrusted::<serde_json::Value>(first).is_err_and(|error| error.is_eof());
            is_open.then_some(Content::Json)
        }
        _ => None,
    }
}

/// Returns whether a line could be a sequence of nucleotides or amino acids.
fn is_sequence(line: &[u8]) -> bool {
    !line.is_empty()
        && line
            .iter()
            .all(|byte| byte.is_ascii_alphabetic() || b"*-.".contains(byte))
}

/// Tracks whether a growing CSV text ends inside a quoted field (RFC 4180). It visits only the
/// quote characters, and holds for every separator, so no cut depends on which one the file has.
#[derive(Default)]
struct Quotes {
    scanned_bytes: usize,
    is_open: bool,
    /// The position after the last closing quote. A quote there is an escaped quote, and the field
    /// continues.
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
                // A quote inside an unquoted field, as in `5" disk`, is an ordinary character. The
                // text may start with a byte order mark.
                let starts_field = matches!(
                    &text[..at],
                    [] | [0xef, 0xbb, 0xbf] | [.., b',' | b';' | b'\t' | b'\r' | b'\n']
                );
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
        reader
            .delimiter(delimiter)
            .has_headers(false)
            .flexible(true);
        reader
            .from_reader(text)
            .into_byte_records()
            .map(Result::unwrap)
            .collect()
    }

    fn records_of_parts(parts: &[Vec<u8>], delimiter: u8) -> Vec<csv::ByteRecord> {
        let mut all = records(&parts[0], delimiter);
        for part in &parts[1..] {
            let found = records(part, delimiter);
            assert_eq!(
                found.first(),
                all.first(),
                "every part starts with the header"
            );
            all.extend(found.into_iter().skip(1));
        }
        all
    }

    /// A header that no generated row is wider than, so that it is not taken for a title.
    fn wide_header() -> String {
        "h,".repeat(80) + "h\n"
    }

    fn refusal(input: &[u8], format: Format) -> Option<SplitError> {
        let mut splitter = Splitter::new(input, format, 1);
        std::iter::from_fn(|| splitter.next_part().transpose()).find_map(Result::err)
    }

    #[test]
    fn input_that_cuts_would_damage_is_refused() {
        let cases: [(&[u8], Content); 8] = [
            (b"\x1f\x8b\x08\n", Content::Compressed),
            (b"\xff\xfea\0\n\0", Content::WideText),
            (b"\x89PNG\r\n\x1a\n\0", Content::Binary),
            (b"@read\r\nACGT\r\n+\r\nIIII\r\n", Content::Fastq),
            (b">gene\nACGT\nAC\n", Content::Fasta),
            (b"[\n  1\n]\n", Content::Json),
            (b"{\"a\": 1,\n \"b\": 2}\n", Content::Json),
            (b"##fileformat=VCFv4.2\n", Content::WithHeader("VCF")),
        ];
        for (input, content) in cases {
            for found in [Format::Lines, Format::Csv].map(|format| refusal(input, format)) {
                assert!(
                    matches!(found, Some(SplitError::Unsuitable(found)) if found == content),
                    "{content:?}"
                );
            }
        }
        for input in [
            "{\"a\":1}\n{\"a\":2}\n",
            "[INFO] a\n[WARN] b\n",
            "@ana\n@ben\n",
            "> quote\nmy reply\n",
        ] {
            assert!(
                refusal(input.as_bytes(), Format::Lines).is_none(),
                "{input}"
            );
        }
    }

    #[test]
    fn malformed_records_are_refused() {
        assert!(matches!(
            refusal(b"@a\nAC\nGT\n+\nII\nII\n", Format::Fastq),
            Some(SplitError::NotFastq(6))
        ));
        assert!(matches!(
            refusal(b"@a\nA\n+\nI\n@b", Format::Fastq),
            Some(SplitError::ShortRecord { found: 1, .. })
        ));
        assert!(matches!(
            refusal(b"plain\n", Format::Fasta),
            Some(SplitError::NotFasta)
        ));
        assert!(refusal(b"@a\nA\n+\nI\n\n", Format::Fastq).is_none());
    }

    proptest! {
        #[test]
        fn records_of_several_lines_stay_whole(
            fastq in prop::collection::vec("@r\n[ACGT]{3}\n\\+\n[@+I]{3}\n", 1..9),
            fasta in prop::collection::vec(">[a>]{0,3}\n([ACGT]{1,4}\n){0,3}", 1..9),
            triples in prop::collection::vec("([a{>]{0,3}\n){3}", 1..9),
            size in 1..40_usize,
        ) {
            let three = Format::Records(NonZeroUsize::new(3).unwrap());
            for (format, records) in [(Format::Fastq, fastq), (Format::Fasta, fasta), (three, triples)] {
                let mut expected: Vec<Vec<u8>> = Vec::new();
                for record in &records {
                    match expected.last_mut().filter(|part| part.len() < size) {
                        Some(part) => part.extend(record.bytes()),
                        None => expected.push(record.clone().into_bytes()),
                    }
                }
                prop_assert_eq!(split(records.concat().as_bytes(), format, size as u64), expected);
            }
        }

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
            let header = vec!["first".to_owned(), "second".to_owned()];
            let rows: Vec<Vec<u8>> = [&header].into_iter().chain(&rows).map(encode).collect();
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
            let input = wide_header() + &input;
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
            let old = wide_header() + &old;
            let before = split(old.as_bytes(), format, size);
            let after = split([old, new].concat().as_bytes(), format, size);
            prop_assert!(after.len() >= before.len() && after.starts_with(&before[..before.len() - 1]));
        }
    }

    #[test]
    fn every_part_has_the_header_below_a_title() {
        for above in [
            "# exported 2026-05-01\n",
            "Runs,\r\n,\r\n",
            "sep=,\n",
            "Runs\n",
            "\n",
        ] {
            let input = format!("{above}sample,rate\na,1\nb,2\n");
            assert_eq!(
                split(input.as_bytes(), Format::Csv, 1),
                ["a,1", "b,2"].map(|row| format!("{above}sample,rate\n{row}\n").into_bytes())
            );
        }
        assert!(matches!(
            refusal(b"text\none, two\nthree, four\n", Format::Csv),
            Some(SplitError::Header(_))
        ));
    }

    #[test]
    fn quoted_header_may_follow_a_byte_order_mark() {
        let parts = split("\u{feff}\"a\nb\"\n1\n2\n".as_bytes(), Format::Csv, 1);
        assert_eq!(
            parts,
            [
                "\u{feff}\"a\nb\"\n1\n".as_bytes(),
                "\u{feff}\"a\nb\"\n2\n".as_bytes()
            ]
        );
    }

    #[test]
    fn endless_record_is_an_error() {
        let cases = [
            (Format::Lines, "", b'a'),
            (Format::Csv, "", b'a'),
            (Format::Csv, "a\n\"\n", b'a'),
        ];
        for (format, start, filler) in cases {
            let mut splitter = Splitter::new(
                BufReader::new(start.as_bytes().chain(io::repeat(filler))),
                format,
                1,
            );
            assert!(
                matches!(splitter.next_part(), Err(SplitError::LongRecord { .. })),
                "{format:?} {start:?}"
            );
        }
    }
}
