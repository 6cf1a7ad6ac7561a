//! Collects the parts of a table in any order, and writes them as CSV in the order of the parts.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, Result};
use mesh30k_ledger::types::Hash;
use serde::{Deserialize, Serialize};

use super::columns::Columns;
use super::stdout::{Parsed, Parser, is_number};

/// What the table says about a part, apart from its stdout.
#[derive(Serialize, Deserialize)]
pub(super) struct Part {
    pub(super) index: u32,
    pub(super) values: Vec<String>,
    pub(super) state: String,
    /// Empty if there is none.
    pub(super) error: String,
}

/// A part in the temporary file.
#[derive(Serialize, Deserialize)]
struct Spooled {
    part: Part,
    text: String,
    /// The cells of each row, by the id of their column.
    rows: Vec<BTreeMap<usize, String>>,
}

pub(super) struct Sheet {
    /// The names of the parts' values.
    inputs: Vec<String>,
    parser: Parser,
    columns: Columns,
    spool: File,
    spool_bytes: u64,
    /// The offset and the length of each part in `spool`.
    spans: BTreeMap<u32, (u64, usize)>,
    /// The hashes of the parts' texts and headers. A text that is another part's header is a table
    /// without rows.
    texts: BTreeSet<Hash>,
    headers: BTreeSet<Hash>,
    /// The hash of each header that only other parts can confirm, by part. Until then, `spool` has
    /// that part's whole stdout as its text.
    doubtful: BTreeMap<u32, Hash>,
    has_errors: bool,
}

impl Sheet {
    pub(super) fn new(inputs: Vec<String>) -> Result<Self> {
        Ok(Self {
            inputs,
            parser: Parser::new()?,
            columns: Columns::default(),
            spool: tempfile::tempfile().context("cannot create a temporary file; set TMPDIR")?,
            spool_bytes: 0,
            spans: BTreeMap::new(),
            texts: BTreeSet::new(),
            headers: BTreeSet::new(),
            doubtful: BTreeMap::new(),
            has_errors: false,
        })
    }

    pub(super) fn add(&mut self, part: Part, stdout: &str) -> Result<()> {
        let parsed = self.parser.parse(stdout);
        let Some(header) = parsed.doubtful_header() else {
            return self.add_parsed(part, parsed);
        };

        self.doubtful.insert(part.index, hash(header));
        self.append(&Spooled {
            part,
            text: stdout.to_owned(),
            rows: Vec::new(),
        })
    }

    /// Accepts a doubtful header if a table with numbers has it too, or if no part has another.
    fn settle_doubts(&mut self) -> Result<()> {
        let doubtful = std::mem::take(&mut self.doubtful);
        let all = BTreeSet::from_iter(doubtful.values().chain(&self.headers));
        let is_unanimous = all.len() == 1;

        for (index, header) in doubtful {
            let (offset, length) = self.spans[&index];
            let Spooled { part, text, .. } = self.read(offset, length)?;
            let parsed = if is_unanimous || self.headers.contains(&header) {
                self.parser.parse(&text)
            } else {
                Parsed::text(&text)
            };
            self.add_parsed(part, parsed)?;
        }
        Ok(())
    }

    fn add_parsed(&mut self, part: Part, parsed: Parsed<'_>) -> Result<()> {
        let ids = self.columns.ids(part.index, &parsed.names, &self.inputs)?;
        let mut rows = Vec::new();
        for cells in parsed.rows {
            let cells = cells
                .into_iter()
                .map(|(position, cell)| (ids[position], cell));
            let row = BTreeMap::from_iter(cells);
            for (id, cell) in &row {
                self.columns.note_cell(*id, cell, &part.values);
            }
            rows.push(row);
        }

        if !parsed.text.is_empty() {
            self.texts.insert(hash(parsed.text));
        }
        self.headers.extend(parsed.header.map(hash));
        self.has_errors |= !part.error.is_empty();

        let text = parsed.text.to_owned();
        self.append(&Spooled { part, text, rows })
    }

    fn append(&mut self, spooled: &Spooled) -> Result<()> {
        let index = spooled.part.index;
        let bytes = serde_json::to_vec(spooled)?;
        self.spool
            .write_all(&bytes)
            .context("cannot write a temporary file; set TMPDIR")?;
        self.spans.insert(index, (self.spool_bytes, bytes.len()));
        self.spool_bytes += bytes.len() as u64;
        Ok(())
    }

    /// Writes the values, `state`, the output columns, `output` and `error`. The last two are left
    /// out if they are empty.
    pub(super) fn write(mut self, out: impl Write) -> Result<()> {
        self.settle_doubts()?;
        let has_text = !self.texts.is_subset(&self.headers);
        let mut header = self.inputs.clone();
        header.push(self.own_heading("state"));
        let outputs_at = header.len();
        if has_text {
            header.push(self.own_heading("output"));
        }
        if self.has_errors {
            header.push(self.own_heading("error"));
        }

        // A program's column keeps its heading, whether or not parts have failed.
        let reserved = ["output", "error"].map(|name| self.own_heading(name));
        let taken = [header.as_slice(), &reserved].concat();
        let (ids, headings): (Vec<_>, Vec<_>) = self.columns.headings(&taken).into_iter().unzip();
        header.splice(outputs_at..outputs_at, headings);

        let mut writer = csv::Writer::from_writer(out);
        write_row(&mut writer, header.iter().map(String::as_str))?;
        for (offset, length) in self.spans.values() {
            let Spooled { part, text, rows } = self.read(*offset, *length)?;

            // The text may be long, so only the part's first row has it.
            let mut text = text.as_str();
            for row in rows {
                let values = part.values.iter().chain([&part.state]).map(String::as_str);
                let outputs = ids.iter().map(|id| row.get(id).map_or("", String::as_str));
                let cells = values
                    .chain(outputs)
                    .chain(has_text.then_some(std::mem::take(&mut text)))
                    .chain(self.has_errors.then_some(part.error.as_str()));
                write_row(&mut writer, cells)?;
            }
        }
        Ok(writer.flush()?)
    }

    /// Reads a part back, with at least one row.
    fn read(&self, offset: u64, length: usize) -> Result<Spooled> {
        let mut bytes = vec![0; length];
        self.spool.read_exact_at(&mut bytes, offset)?;
        let mut spooled: Spooled = serde_json::from_slice(&bytes)?;

        if spooled.rows.is_empty() {
            spooled.rows.push(BTreeMap::new());
        }
        if self.headers.contains(&hash(&spooled.text)) {
            spooled.text.clear();
        }
        Ok(spooled)
    }

    /// Returns the heading of a column that this command adds. The sweep's columns keep theirs.
    fn own_heading(&self, name: &str) -> String {
        let mut heading = name.to_owned();
        while self.inputs.contains(&heading) {
            heading.insert_str(0, "part.");
        }
        heading
    }
}

fn hash(text: &str) -> Hash {
    Hash::of(text.as_bytes())
}

fn write_row<'a>(
    writer: &mut csv::Writer<impl Write>,
    cells: impl Iterator<Item = &'a str>,
) -> csv::Result<()> {
    for cell in cells {
        writer.write_field(without_formula(cell).as_bytes())?;
    }
    writer.write_record(None::<&[u8]>)
}

/// Prevents CSV injection: a cell that a spreadsheet would evaluate gets a leading `'`.
fn without_formula(cell: &str) -> Cow<'_, str> {
    let start = cell.trim_start();
    if start.starts_with(['=', '+', '-', '@']) && !is_number(start) {
        Cow::Owned(format!("'{cell}"))
    } else {
        Cow::Borrowed(cell)
    }
}
