//! `--each FILE`: one part for each row of a CSV or TSV table, or for each line of a list.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use csv::ReaderBuilder;
use mesh30k_api::tasks::PARTS_MAX;
use mesh30k_terminal::{count, read_text};

use super::hazards::Draft;
use super::template::{Placeholder, Template, Values, looks_like_column};
use crate::output::note;

const FILE_BYTES_MAX: u64 = 64 << 20;
/// A longer name of a part is cut, because it may become the name of a directory.
const NAME_CHARS_MAX: usize = 60;
/// The candidate delimiters. The most frequent one in the header is used, and the later one wins a
/// tie.
const DELIMITERS: [u8; 3] = [b';', b',', b'\t'];

/// A table. A list has the columns `{}` and `{name}`.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) columns: Vec<String>,
    rows: Vec<Row>,
}

#[derive(Debug)]
struct Row {
    line: usize,
    cells: Vec<String>,
}

impl Table {
    /// Reads a file, and checks that it has what the arguments name.
    pub(crate) fn read(path: &Path, args: &[String]) -> Result<Self> {
        let text = read_text(path, FILE_BYTES_MAX)?;
        let extension = path
            .extension()
            .unwrap_or_default()
            .to_string_lossy()
            .to_lowercase();
        Self::parse(&text, &extension, args).with_context(|| format!("--each {}", path.display()))
    }

    fn parse(text: &str, extension: &str, args: &[String]) -> Result<Self> {
        if text.contains('\0') {
            bail!(
                "this is not a text file in UTF-8; to give a job one file, use --input or --mount"
            );
        }

        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let first = text
            .lines()
            .find(|line| !line.trim().is_empty())
            .context("the file is empty")?;

        // Guess the delimiter from the first line, outside quotes.
        let unquoted: String = first.split('"').step_by(2).collect();
        let frequent = DELIMITERS
            .into_iter()
            .max_by_key(|it| unquoted.matches(char::from(*it)).count());
        let delimiter = match frequent {
            Some(delimiter) if extension != "tsv" => delimiter,
            _ => b'\t',
        };

        let mut words = first
            .split(char::from(delimiter))
            .map(|word| word.trim().trim_matches('"'));
        let has_header =
            matches!(extension, "csv" | "tsv") || words.any(|word| is_used_column(word, args));

        let table = if has_header {
            Self::with_header(&text, delimiter)?
        } else {
            Self::of_lines(&text)
        };

        table.check_arguments(args, has_header)?;
        table.check_rows()?;
        Ok(table)
    }

    fn of_lines(text: &str) -> Self {
        let lines = (1..)
            .zip(text.lines().map(str::trim))
            .filter(|(_, value)| !value.is_empty());
        let rows = lines.take(PARTS_MAX + 1).map(|(line, value)| {
            let path = Path::new(value);
            let stem = path
                .file_stem()
                .filter(|_| value.contains('/') || path.is_file());
            Row {
                line,
                cells: vec![
                    value.to_owned(),
                    stem.and_then(|stem| stem.to_str())
                        .unwrap_or(value)
                        .to_owned(),
                ],
            }
        });

        Self {
            columns: vec![String::new(), "name".to_owned()],
            rows: rows.collect(),
        }
    }

    /// Parses a CSV or TSV table. Each row must be one line, so that a stray quote cannot swallow
    /// the following rows.
    fn with_header(text: &str, delimiter: u8) -> Result<Self> {
        let mut builder = ReaderBuilder::new();
        let records = builder
            .delimiter(delimiter)
            .has_headers(false)
            .flexible(true);
        let lines = (1..)
            .zip(text.lines())
            .filter(|(_, content)| !content.is_empty());

        // Append a newline. It becomes part of a value if the last line has an unclosed quote,
        // which is then detected below.
        let ended = format!("{text}\n");
        let mut rows: Vec<Row> = Vec::new();
        for ((line, _), record) in lines.zip(records.from_reader(ended.as_bytes()).into_records()) {
            let record = record?;
            if record.iter().any(|cell| cell.contains('\n')) {
                bail!("a quote in line {line} is not closed; a value cannot have several lines");
            }

            let cells: Vec<_> = record.iter().map(|cell| cell.trim().to_owned()).collect();
            if cells.iter().all(String::is_empty) {
                continue;
            }
            if let Some(header) = rows
                .first()
                .filter(|header| header.cells.len() != cells.len())
            {
                bail!(
                    "line {line} has {}, but the header has {}",
                    count(cells.len(), "value"),
                    header.cells.len()
                );
            }

            rows.push(Row { line, cells });
            if rows.len() > PARTS_MAX + 1 {
                break;
            }
        }

        let mut rows = rows.into_iter();
        Ok(Self {
            columns: rows.next().context("the file is empty")?.cells,
            rows: rows.collect(),
        })
    }

    fn check_rows(&self) -> Result<()> {
        if self.rows.is_empty() {
            bail!("the table has only a header");
        }
        if self.rows.len() > PARTS_MAX {
            bail!(
                "the file has more than {PARTS_MAX} rows, which is the limit of a task; submit \
                 several tasks"
            );
        }
        let mut seen = BTreeMap::new();
        for Row { line, cells } in &self.rows {
            if let Some(first) = seen.insert(cells, line) {
                bail!(
                    "line {line} repeats line {first}; remove it, or add a column that tells them \
                     apart"
                );
            }
        }
        Ok(())
    }

    fn check_arguments(&self, args: &[String], has_header: bool) -> Result<()> {
        let names: Vec<_> = self
            .columns
            .iter()
            .map(|column| format!("{{{}}}", column.escape_debug()))
            .collect();
        let choices = if has_header {
            format!("its first line names the columns {}", names.join(", "))
        } else {
            "write {} for each line of a list, or add a first line that names the columns"
                .to_owned()
        };

        let mut uses_column = false;
        for arg in args {
            let template = Template::with_columns(arg, &self.columns);
            if let Some(word) = &template.unknown {
                bail!(
                    "there is no column {{{word}}}; {choices}. For this very text, write \
                     {{{{{word}}}}}"
                );
            }

            for used in template
                .placeholders()
                .filter(|used| *used != Placeholder::Index)
            {
                let Placeholder::Column(position) = used else {
                    bail!("there is no column {used}; {choices}")
                };
                if names[position + 1..].contains(&names[position]) {
                    bail!("several columns are named {}; rename one", names[position]);
                }
                uses_column = true;
            }

            if let Some(name) = names
                .iter()
                .find(|name| has_header && arg.contains(&format!("${name}")))
            {
                note(format_args!(
                    "hint: ${name} is left for a shell; for the column, write {name}"
                ));
            }
        }

        if !uses_column {
            bail!(
                "the command uses no value of this file; {choices}. To give a job the whole file, \
                 use --input"
            );
        }
        Ok(())
    }

    /// Returns the part of each row. It is named after as few leading values as tell the rows
    /// apart.
    pub(crate) fn drafts(&self) -> Vec<Draft> {
        let width = (1..=self.columns.len().min(NAME_CHARS_MAX)).find(|width| {
            let mut seen = BTreeSet::new();
            self.rows
                .iter()
                .all(|row| seen.insert(label(&row.cells[..*width])))
        });

        let drafts = self.rows.iter().enumerate().map(|(index, row)| Draft {
            name: match width {
                Some(width) => label(&row.cells[..width]),
                None => format!("{},{index}", label(&row.cells[..1])),
            },
            values: Values {
                index: index.to_string(),
                cells: row.cells.clone(),
                ..Values::default()
            },
        });
        drafts.collect()
    }
}

/// Returns whether `word` could be the name of a column, and an argument has its placeholder.
fn is_used_column(word: &str, args: &[String]) -> bool {
    let columns = [word.to_owned()];
    looks_like_column(&word.replace(' ', "_"))
        && args.iter().any(|arg| {
            Template::with_columns(arg, &columns)
                .placeholders()
                .any(|it| it == Placeholder::Column(0))
        })
}

/// Joins values into the name of a part.
fn label(cells: &[String]) -> String {
    // A slash would put the part's files into a subdirectory of `--out`.
    cells
        .join(",")
        .replace(['/', '\\'], "_")
        .chars()
        .take(NAME_CHARS_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns `NAME=ARGUMENT` for each part.
    fn parts(text: &str, extension: &str, arg: &str) -> Result<Vec<String>> {
        let table = Table::parse(text, extension, &[arg.to_owned()])?;
        let template = Template::with_columns(arg, &table.columns);
        Ok(table
            .drafts()
            .iter()
            .map(|part| format!("{}={}", part.name, template.expand(&part.values)))
            .collect())
    }

    #[test]
    fn dialects_give_the_same_parts() {
        for (text, extension) in [
            ("id,x\r\n\r\na,\"1,\"\"2\"\r\n,\r\nb, 3 ", "csv"),
            ("\"id\";\"x\"\ra;1,\"2\rb;3\r", "csv"),
            ("\n \nid\tx\na\t1,\"2\nb\t3\n\n", "txt"),
        ] {
            assert_eq!(
                parts(text, extension, "{x}").unwrap(),
                ["a=1,\"2", "b=3"],
                "{text:?}"
            );
        }
    }

    #[test]
    fn list_has_no_header() {
        assert_eq!(
            parts("a.1\n\nd/b.fq\n", "txt", "{}:{name}").unwrap(),
            ["a.1=a.1:a.1", "d_b.fq=d/b.fq:b"]
        );
        assert_eq!(parts("1\nprint", "", "{} x{1}").unwrap().len(), 2);
    }

    #[test]
    fn names_tell_the_rows_apart() {
        assert_eq!(
            parts("a,b,c\n1,1,x\n1,2,y", "csv", "{c}").unwrap(),
            ["1,1=x", "1,2=y"]
        );
        assert_eq!(
            parts("a\nx/y\nx_y", "csv", "{a}").unwrap(),
            ["x_y,0=x/y", "x_y,1=x_y"]
        );
    }

    #[test]
    fn mistakes_are_named() {
        for (text, arg, words) in [
            (
                "a,b\n\n1,2\n3\n",
                "{a}",
                "line 4 has 1 value, but the header has 2",
            ),
            ("a,b\n1,\"2\n3,4\n", "{a}", "quote in line 2"),
            ("a,b\n1,\"2", "{a}", "quote in line 2"),
            ("a\n1\n2\n1\n", "{a}", "line 4 repeats line 2"),
            ("a,a\n1,2\n", "{a}", "several columns"),
            (
                "sample\n1\n",
                "{sample} {smaple}",
                "no column {smaple}; its first line names the columns {sample}",
            ),
            ("ant\nbee\n", "{}", "no column {}"),
            ("a\n1\n", "{index}", "uses no value"),
            ("a\n", "{a}", "only a header"),
            (",\n", "{a}", "empty"),
        ] {
            let error = parts(text, "csv", arg).unwrap_err().to_string();
            assert!(error.contains(words), "{text:?}: {error}");
        }
    }

    #[test]
    fn rows_beyond_the_limit_are_refused_and_not_dropped() {
        let text = "a\n".repeat(PARTS_MAX + 2);
        for arg in ["{a}", "{}"] {
            assert!(
                parts(&text, "", arg)
                    .unwrap_err()
                    .to_string()
                    .contains("more than")
            );
        }
    }

    proptest! {
        #[test]
        fn every_line_with_a_value_becomes_a_part(body in "[12,\" \n\r]{0,16}") {
            if let Ok(parts) = parts(&format!("a,b\n{body}"), "csv", "{a}") {
                prop_assert!(parts.len() >= body.split(['\n', '\r']).filter(|line| line.contains(['1', '2'])).count());
            }
        }
    }
}
