//! `--each FILE`: one part for each row of a CSV or TSV table, or for each line of a list.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use mesh30k_api::tasks::PARTS_MAX;
use mesh30k_table::{DecimalMark, Row};
use mesh30k_text::nearest;

use super::hazards::Draft;
use super::template::{Placeholder, Template, Values, looks_like_column};
use super::{decimals, row_name};
use crate::output::note;

const FILE_BYTES_MAX: u64 = 64 << 20;
/// Bounds the memory for a file of short values.
const VALUES_MAX: usize = 10_000_000;

/// A table. A list has the columns `{}` and `{name}`.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) columns: Vec<String>,
    pub(super) is_list: bool,
    rows: Vec<Row>,
}

impl Table {
    /// Reads a file, and checks that it has what the arguments name.
    pub(crate) fn read(path: &Path, args: &[String], mark: Option<DecimalMark>) -> Result<Self> {
        let text = mesh30k_text::read(path, FILE_BYTES_MAX)?;
        let extension = path
            .extension()
            .unwrap_or_default()
            .to_string_lossy()
            .to_lowercase();
        Self::parse(&text, &extension, args, mark)
            .with_context(|| format!("--each {}", path.display()))
    }

    fn parse(
        text: &str,
        extension: &str,
        args: &[String],
        mark: Option<DecimalMark>,
    ) -> Result<Self> {
        if text.contains('\0') {
            bail!(
                "this is not a text file in UTF-8; to give a job one file, use --input or --mount"
            );
        }

        if mesh30k_table::lines(text).next().is_none() {
            bail!("the file is empty");
        }

        // The header is the row that has the names in the arguments.
        let used_names =
            |names: &[String]| names.iter().filter(|it| is_used_column(it, args)).count();
        let source = match mesh30k_table::Table::with_known_header(text, used_names) {
            Some(source) => source,
            None if matches!(extension, "csv" | "tsv") => mesh30k_table::Table::with_header(text)?,
            None => {
                let list = Self::of_lines(text);
                list.check_arguments(args, None)?;
                list.check_rows()?;
                return Ok(list);
            }
        };

        let mut table = Self::of_rows(&source)?;
        let used = table.check_arguments(args, Some(source.header_line()))?;
        if decimals::convert(&mut table.rows, &used, source.separator(), mark)? && mark.is_none() {
            note("hint: decimal commas are passed as points; to keep them, add --decimal-point");
        }
        table.check_rows()?;
        Ok(table)
    }

    fn of_lines(text: &str) -> Self {
        let lines = mesh30k_table::lines(text);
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
            is_list: true,
            rows: rows.collect(),
        }
    }

    fn of_rows(source: &mesh30k_table::Table<'_>) -> Result<Self> {
        let columns = source.columns().to_vec();
        let mut rows = Vec::new();
        for row in source.rows().take(PARTS_MAX + 1) {
            rows.push(row?);
            if rows.len() * columns.len() > VALUES_MAX {
                bail!("the table has more than {VALUES_MAX} values; remove the unused columns");
            }
        }
        if columns.is_empty() {
            bail!("the file is empty");
        }
        Ok(Self {
            columns,
            is_list: false,
            rows,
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

    /// Returns the positions of the columns that the arguments use. A list has no `header_line`.
    fn check_arguments(
        &self,
        args: &[String],
        header_line: Option<usize>,
    ) -> Result<BTreeSet<usize>> {
        let names: Vec<_> = self
            .columns
            .iter()
            .map(|column| format!("{{{}}}", column.escape_debug()))
            .collect();
        let choices = if let Some(line) = header_line {
            format!("line {line} names the columns {}", names.join(", "))
        } else {
            "write {} for each line of a list, or add a first line that names the columns"
                .to_owned()
        };

        let mut used_columns = BTreeSet::new();
        for arg in args {
            let template = Template::with_columns(arg, &self.columns);
            if let Some(word) = &template.unknown {
                let hint = nearest(word, self.columns.iter().map(String::as_str))
                    .filter(|name| !name.is_empty())
                    .map(|name| format!(" (did you mean {{{}}}?)", name.escape_debug()))
                    .unwrap_or_default();
                bail!(
                    "there is no column {{{word}}}{hint}; {choices}. For this very text, write \
                     {{{{{word}}}}}"
                );
            }

            for used in template.placeholders() {
                match used {
                    Placeholder::Column(position) => {
                        if names[position + 1..].contains(&names[position]) {
                            bail!("several columns are named {}; rename one", names[position]);
                        }
                        used_columns.insert(position);
                    }
                    Placeholder::Index => {
                        if let Some(name) =
                            names.iter().find(|it| it.eq_ignore_ascii_case("{index}"))
                        {
                            bail!(
                                "{{index}} is ambiguous; write {name} for the column, or rename the \
                                 column to get the part's number"
                            );
                        }
                    }
                    Placeholder::Path | Placeholder::Name => {
                        bail!("there is no column {used}; {choices}")
                    }
                }
            }

            if let Some(name) = names
                .iter()
                .find(|name| header_line.is_some() && arg.contains(&format!("${name}")))
            {
                note(format_args!(
                    "hint: ${name} is left for a shell; for the column, write {name}"
                ));
            }
        }

        if used_columns.is_empty() {
            bail!(
                "the command uses no value of this file; {choices}. To give a job the whole file, \
                 use --input"
            );
        }
        Ok(used_columns)
    }

    /// Returns the part of each row.
    pub(crate) fn drafts(&self) -> Vec<Draft> {
        let drafts = self.rows.iter().enumerate().map(|(index, row)| Draft {
            name: if self.is_list {
                row_name::of_line(&row.cells[0])
            } else {
                row_name::of_row(&self.columns, &row.cells)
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
    word.starts_with(|it: char| it.is_alphabetic() || it == '#')
        && (looks_like_column(word) || word.contains(' '))
        && args.iter().any(|arg| {
            Template::with_columns(arg, &columns)
                .placeholders()
                .any(|it| it == Placeholder::Column(0))
        })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns `FIRST=ARGUMENT` for each part, where `FIRST` is its first value.
    fn parts(text: &str, extension: &str, arg: &str) -> Result<Vec<String>> {
        let table = Table::parse(text, extension, &[arg.to_owned()], None)?;
        let template = Template::with_columns(arg, &table.columns);
        Ok(table
            .drafts()
            .iter()
            .map(|part| format!("{}={}", part.values.cells[0], template.expand(&part.values)))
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
    fn saved_tables_give_the_values_that_the_user_meant() {
        for text in [
            "sample;learning rate\na;0,01\nb;0,5\n",
            "sep=;\r\nSample;Learning Rate\r\na;0.01\r\nb;0.5\r\n",
            "May,\n,\nsample, learning rate\na, \"0.01\"\nsample,learning rate\nb, \"0.5\"\n",
            "sample,learning rate,note\na,0.01,\"two\nlines\"\nb,0.5,\"1,5\"\n",
        ] {
            let found = parts(text, "txt", "{sample} {learning rate}").unwrap();
            assert_eq!(found, ["a=a 0.01", "b=b 0.5"], "{text:?}");
        }
        assert_eq!(
            parts("# May\na\n#1\n", "txt", "{}").unwrap(),
            ["a=a", "#1=#1"]
        );
        assert_eq!(
            parts("a;gpus\nx;0,1\ny;0,1,2\n", "csv", "{gpus}").unwrap(),
            ["x=0,1", "y=0,1,2"]
        );
    }

    #[test]
    fn option_settles_the_decimal_mark() {
        for (mark, expected) in [
            (DecimalMark::Point, "1.500,25"),
            (DecimalMark::Comma, "1500.25"),
        ] {
            let table = Table::parse(
                "a,b\nx,\"1.500,25\"\n",
                "csv",
                &["{b}".to_owned()],
                Some(mark),
            );
            assert_eq!(table.unwrap().rows[0].cells[1], expected);
        }
    }

    #[test]
    fn list_has_no_header() {
        assert_eq!(
            parts("a.1\n\nd/b.fq\n", "txt", "{}:{name}").unwrap(),
            ["a.1=a.1:a.1", "d/b.fq=d/b.fq:b"]
        );
        assert_eq!(parts("1\nprint", "", "{} x{1}").unwrap().len(), 2);
    }

    #[test]
    fn name_does_not_depend_on_the_other_rows() {
        for text in ["a,b\n1,x", "a,b\n1,x\n2,x", "b,a\nx,1\ny,1"] {
            let table = Table::parse(text, "csv", &["{a}".to_owned()], None).unwrap();
            assert_eq!(table.drafts()[0].name, "a=1,b=x", "{text:?}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (text, arg, words) in [
            (
                "a,b\n\n1,2\n3\n",
                "{a}",
                "line 4: the header has 2 columns, but this row has 1",
            ),
            ("a,b\n1,\"2\n3,4\n", "{a}", "line 2: a quote is not closed"),
            ("a,b\n1,\"2", "{a}", "line 2: a quote is not closed"),
            ("a\n1\n2\n1\n", "{a}", "line 4 repeats line 2"),
            ("a,a\n1,2\n", "{a}", "several columns"),
            (
                "sample\n1\n",
                "{sample} {smaple}",
                "no column {smaple} (did you mean {sample}?); line 1 names the columns {sample}",
            ),
            (
                "a,learning rate\n1,2\n",
                "{a} {lerning rate}",
                "did you mean {learning rate}?",
            ),
            (
                "a,rate (%)\n1,2\n",
                "{a} {rate(%)}",
                "did you mean {rate (%)}?",
            ),
            ("Index,a\n17,1\n", "{index} {a}", "{index} is ambiguous"),
            (
                "a,b\nx,\"0,5\"\n",
                "{b}",
                "line 2: the decimal mark of `0,5`",
            ),
            (
                "a;b\nx;0,5\ny;0.25\n",
                "{b}",
                "line 2: the decimal mark of `0,5`",
            ),
            (
                "a;b\nx;1.500\n",
                "{b}",
                "line 2: the decimal mark of `1.500`",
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
        let text = "a\n".to_owned() + &"b\n".repeat(PARTS_MAX + 1);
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
        fn every_line_with_a_value_reaches_a_part(body in "[12,\" \n\r]{0,16}") {
            if let Ok(table) = Table::parse(&format!("a,b\n{body}"), "csv", &["{a}".to_owned()], None) {
                let values: String = table.rows.iter().map(|row| row.cells.join("\n") + "\n").collect();
                let count = |text: &str| text.split(['\n', '\r']).filter(|line| line.contains(['1', '2'])).count();
                prop_assert!(count(&values) >= count(&body));
            }
        }
    }
}
