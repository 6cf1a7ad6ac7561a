//! What a draft starts from: the request, the files and the catalog.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_agents_core::keywords::Keywords;
use mesh30k_agents_core::{Description, InputSchema};
use mesh30k_ledger::types::Uftns;
use mesh30k_models_core::checks::find_secret;
use mesh30k_table::{DecimalMark, Number, Table};

use crate::catalog::Catalog;

/// The model sees at most this many lines of a file, and this many characters of each.
const HEAD_LINES_MAX: usize = 3;
const HEAD_LINE_CHARS_MAX: usize = 160;
/// A CSV file with more columns, or with a longer column name, is treated as plain text.
const COLUMNS_MAX: usize = 128;
const COLUMN_BYTES_MAX: usize = 64;
/// Maximum number of agents that the model is offered because their descriptions match the request.
const MATCHES_MAX: usize = 5;

/// The inputs of one draft.
#[derive(Clone, Debug)]
pub struct Brief {
    /// What the user wants, in their own words.
    pub request: String,
    /// The only files that the draft may read.
    pub files: Vec<GivenFile>,
    pub catalog: Catalog,
    /// By name, the agents that the draft may use even if the request does not name them.
    pub described: BTreeMap<String, DescribedAgent>,
    /// The plan's budget, if the user has set one.
    pub budget: Option<Uftns>,
}

/// What an owner says about an agent.
#[derive(Clone, Debug)]
pub struct DescribedAgent {
    pub description: Description,
    pub input_schema: Option<InputSchema>,
}

/// A file that the user has offered to the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GivenFile {
    /// The path in the plan's folder.
    pub path: String,
    /// The first lines, in a table from its header on. Empty if the file is not text, or if they
    /// seem to contain a secret.
    pub head: Vec<String>,
    /// Empty unless this is a CSV file.
    pub columns: Vec<Column>,
    pub(super) dialect: Dialect,
}

/// What SQLite must be told to import a CSV file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Dialect {
    pub(super) separator: u8,
    pub(super) header_line: usize,
    pub(super) has_decimal_comma: bool,
}

/// A column of a CSV file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    /// True if the first rows have only numbers and empty fields.
    pub is_numeric: bool,
}

impl Brief {
    /// Returns the files that are not programs.
    pub(super) fn data(&self) -> impl Iterator<Item = &GivenFile> {
        self.files.iter().filter(|file| !file.is_program())
    }

    pub(super) fn has_file(&self, path: &str) -> bool {
        self.files.iter().any(|file| file.path == path)
    }

    /// Returns the first program whose file name starts with `name`, such as `python` for
    /// `bin/python-3.12.wasm`.
    pub(super) fn interpreter(&self, name: &str) -> Option<&GivenFile> {
        self.files
            .iter()
            .find(|file| file.is_program() && file.table().starts_with(name))
    }

    /// Returns the words of the request, with the punctuation inside them, such as `spell-check`.
    fn mentions(&self) -> BTreeSet<&str> {
        let words = self
            .request
            .split(|it: char| !it.is_alphanumeric() && !"._-/".contains(it));
        words
            .map(|word| word.trim_start_matches("./").trim_end_matches('.'))
            .collect()
    }

    /// Returns the agents that the request names, and then those whose descriptions match it best.
    pub(super) fn agents(&self) -> Vec<String> {
        let mentions = self.mentions();
        let models = self.catalog.models.as_deref().unwrap_or_default();
        let is_named = |name: &&String| mentions.iter().any(|word| word.eq_ignore_ascii_case(name));
        let callable = self
            .catalog
            .agents
            .iter()
            .flatten()
            .filter(|name| !models.contains(name));
        let (named, others): (Vec<&String>, Vec<&String>) = callable.partition(is_named);

        let described: Vec<_> = others
            .into_iter()
            .filter_map(|name| self.described.get_key_value(name))
            .collect();
        let wanted = Keywords::of(&self.request);
        let matches = wanted.search(described, |(name, agent)| {
            format!("{name} {}", agent.description)
        });
        let best = matches.into_iter().take(MATCHES_MAX).map(|(name, _)| name);
        named.into_iter().chain(best).cloned().collect()
    }

    /// Returns at most `count` of `items`. If there are more, it keeps those that share the most
    /// words with the request.
    pub(super) fn relevant<T>(
        &self,
        mut items: Vec<T>,
        count: usize,
        text: impl Fn(&T) -> String,
    ) -> Vec<T> {
        if items.len() > count {
            Keywords::of(&self.request).rank(&mut items, text);
            items.truncate(count);
        }
        items
    }
}

impl GivenFile {
    /// Describes the file at `path` by its first bytes.
    pub fn new(path: &str, start: &[u8]) -> Self {
        let mut file = Self {
            path: path.to_owned(),
            head: Vec::new(),
            columns: Vec::new(),
            dialect: Dialect {
                separator: b',',
                header_line: 1,
                has_decimal_comma: false,
            },
        };

        let text = mesh30k_text::preview(start);
        let is_csv = path.to_lowercase().ends_with(".csv");
        let table = is_csv.then(|| Table::with_header(&text).ok()).flatten();
        let preamble = table.as_ref().map_or("", Table::preamble);
        let head: Vec<_> = text[preamble.len()..]
            .lines()
            .take(HEAD_LINES_MAX)
            .collect();

        // The model sees the first lines only of a text without secrets.
        if !file.is_program()
            && !start.contains(&0)
            && find_secret(head.join("\n").as_bytes()).is_none()
        {
            file.head = head
                .iter()
                .map(|line| line.chars().take(HEAD_LINE_CHARS_MAX).collect())
                .collect();
            // SQLite would import a file with CR line ends as one row.
            let ends_lines_with_cr = text.contains('\r') && !text.contains('\n');
            if let Some(table) = table.filter(|_| !ends_lines_with_cr) {
                file.describe_columns(&table);
            }
        }
        file
    }

    fn describe_columns(&mut self, table: &Table<'_>) {
        let names = table.columns();
        let distinct: BTreeSet<_> = names
            .iter()
            .filter(|name| name.len() <= COLUMN_BYTES_MAX)
            .collect();
        if distinct.len() != names.len() || names.len() > COLUMNS_MAX {
            return;
        }

        let rows: Vec<_> = table.rows().map_while(Result::ok).take(100).collect();
        let cells = rows.iter().flat_map(|row| &row.cells);
        let mark = DecimalMark::of(cells.filter_map(|it| Number::parse(it)), table.separator());
        self.dialect = Dialect {
            separator: table.separator(),
            header_line: table.header_line(),
            has_decimal_comma: mark == Some(DecimalMark::Comma),
        };

        let columns = names.iter().enumerate().map(|(index, name)| Column {
            name: name.clone(),
            is_numeric: rows
                .iter()
                .all(|row| self.dialect.may_be_number(&row.cells[index])),
        });
        self.columns = columns.collect();
    }

    pub(super) fn is_program(&self) -> bool {
        self.path.ends_with(".wasm")
    }

    /// Returns the file's name without its directory and extension, as a name for SQL.
    pub(super) fn table(&self) -> String {
        let name = self.path.rsplit('/').next().unwrap_or_default();
        let stem = name
            .rsplit_once('.')
            .map_or(name, |(stem, _)| stem)
            .to_lowercase();
        let lead = if stem.starts_with(|it: char| it.is_ascii_alphabetic()) {
            ""
        } else {
            "t"
        };
        lead.to_owned() + &stem.replace(|it: char| !it.is_ascii_alphanumeric(), "_")
    }
}

impl Dialect {
    /// Returns whether a CSV field can be in a numeric column.
    fn may_be_number(self, field: &str) -> bool {
        let field = match self.has_decimal_comma {
            true if field.contains('.') => return false,
            true => &field.replace(',', "."),
            false => field,
        };
        // A leading zero marks a code, such as a postcode.
        let is_code = field.starts_with('0') && field.len() > 1 && !field.starts_with("0.");
        field.is_empty() || (field.parse().is_ok_and(f64::is_finite) && !is_code)
    }
}
