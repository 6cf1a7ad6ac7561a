use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::*;

/// Returns the header and the rows, with `|` between the values.
fn contents(table: &Table<'_>) -> Result<Vec<String>, TableError> {
    let rows = table.rows().map(|row| Ok(row?.cells.join("|")));
    std::iter::once(Ok(table.columns().join("|")))
        .chain(rows)
        .collect()
}

fn by_shape(text: &str) -> Result<Vec<String>, TableError> {
    contents(&Table::with_header(text)?)
}

fn by_name<'a>(text: &'a str, name: &str) -> Option<Table<'a>> {
    Table::with_known_header(text, |cells| cells.iter().filter(|it| *it == name).count())
}

#[test]
fn saved_forms_give_the_same_table() {
    for text in [
        "id,x\na,1\nb,2",
        "id;x\ra;1\rb;2\r",
        "id\tx\r\n\r\na\t1\r\n\t\r\nb\t2\r\n",
        "sep=;\r\nid;x\r\na;1\r\nb;2\r\n",
        "sep=|\nid|x\na|1\nb|2\n",
        "id, x\n a, \"1\" \n\"b\" ,2\n",
        "id,x,\na,1,\nb,2,,\n,,\n",
        "Runs in May,\n,\nid,x\na,1\nb,2\n",
        "Runs in May\nid,x\na,1\nb,2\n",
        "Runs, May\n\nid;x\na;1\nb;2\n",
        "# exported, \"today\nid,x\na,1\n# c,3\nb,2\n",
        "#TYPE System.Object\r\n\"id\",\"x\"\r\n\"a\",\"1\"\r\n\"b\",\"2\"\r\n",
        "id,x\na,1\n\u{feff}\"id\",x\nb,2\n",
    ] {
        let expected = ["id|x", "a|1", "b|2"];
        assert_eq!(by_shape(text).unwrap(), expected, "{text:?}");
        assert_eq!(contents(&by_name(text, "x").unwrap()).unwrap(), expected);
    }
}

#[test]
fn row_names_get_a_column_without_a_name() {
    for text in [
        ",id,x\n1,a,5\n2,b,6\n",
        "\"\";\"id\";\"x\"\n\"1\";\"a\";5\n\"2\";\"b\";6\n",
        "\"id\"\t\"x\"\n\"1\"\t\"a\"\t5\n\"2\"\t\"b\"\t6\n",
    ] {
        assert_eq!(by_shape(text).unwrap(), ["|id|x", "1|a|5", "2|b|6"]);
    }
}

#[test]
fn values_stay_as_written() {
    let text = "id\tx\n#N/A\t\"Fast\" at first\n5\" disk\t\"two\r\n\"\"lines\"\"\"\n\"# 1\"\t1\n";
    let table = by_name(text, "x").unwrap();
    assert_eq!(
        contents(&table).unwrap()[1..],
        ["#N/A|\"Fast\" at first", "5\" disk|two\n\"lines\"", "# 1|1"]
    );
    let lines: Vec<_> = table.rows().map(|row| row.unwrap().line).collect();
    assert_eq!(lines, [2, 3, 5]);
}

#[test]
fn data_is_never_taken_for_a_title_or_a_header() {
    assert!(by_name("a,1\nid,x\nb,2\n", "x").is_none());
    assert_eq!(by_shape("# a,b\n1,2\n3,4\n").unwrap()[0], "# a|b");
    assert_eq!(
        Table::with_header("x\n1,5\n2,5\n").unwrap().columns(),
        ["x"]
    );
    assert_eq!(
        contents(&by_name("x\none, two\nthree, four\n", "x").unwrap()).unwrap(),
        ["x", "one, two", "three, four"]
    );
}

#[test]
fn faults_name_their_line() {
    let width = |found| Fault::Width { found, expected: 2 };
    let wide = format!("a,b\n1,2\n{}", "1,".repeat(COLUMNS_MAX));
    for (text, line, fault) in [
        ("a,b\n1,2\n\n3\n", 4, width(1)),
        ("a,b,\n1,2,\n3,4,\n5,1,500\n", 4, width(3)),
        ("a,b\r1,\"2\r3,4\r", 2, Fault::Quote),
        ("a,b\n1,\"2", 2, Fault::Quote),
        ("a,b\n1,\"say \\\"hi\\\"\"\n", 2, Fault::Quote),
        ("text\none, two\nthree, four\n", 1, Fault::AmbiguousHeader),
        ("# name,city\nAnn,Rome\n", 1, Fault::AmbiguousHeader),
        ("a\n1\na\n", 3, Fault::AmbiguousRepeat),
        (&wide, 3, Fault::TooWide),
    ] {
        assert_eq!(
            by_shape(text),
            Err(TableError { line, fault }),
            "{text:.40}"
        );
    }
}

#[test]
fn list_skips_comments_but_not_values_with_a_hash() {
    let found: Vec<_> = lines("# May\r a \r\n\n#\n#ff0000").collect();
    assert_eq!(found, [(2, "a"), (5, "#ff0000")]);
}

fn numbers(values: &[&str], separator: u8) -> Result<Vec<String>, AmbiguousNumber> {
    let numbers = values.iter().map(|it| Number::parse(it).unwrap());
    let mark = DecimalMark::of(numbers.clone(), separator);
    numbers.map(|number| number.with_point(mark)).collect()
}

#[test]
fn decimal_mark_is_settled_for_the_file() {
    for (values, separator, expected) in [
        (["1.500", "7"], b',', ["1.500", "7"]),
        (["1.500", "2.25"], b';', ["1.500", "2.25"]),
        (["1,500", "0,125"], b';', ["1.500", "0.125"]),
        (["1.500,25", "-1,5E-06"], b';', ["1500.25", "-1.5E-06"]),
        (["1,500.25", "1,500,000"], b',', ["1500.25", "1500000"]),
        (["1\u{a0}500,25", "1'500"], b';', ["1500.25", "1500"]),
        (["12,5", "0.0005"], b',', ["12.5", "0.0005"]),
    ] {
        assert_eq!(numbers(&values, separator).unwrap(), expected);
    }
    for (values, separator) in [
        (["1.500", "2,25"], b','),
        (["1,500", "2.25"], b','),
        (["1,500", "7"], b';'),
        (["1.500", "7"], b'\t'),
    ] {
        assert!(numbers(&values, separator).is_err(), "{values:?}");
    }
    for text in [
        "", "-", "1,2,3", "1.2.3", "1 5", "1e", "e5", "0x1", "1,50.0",
    ] {
        assert_eq!(Number::parse(text), None, "{text}");
    }
}

/// How a program saves a table.
#[derive(Clone, Debug)]
struct Dialect {
    separator: u8,
    line_end: &'static str,
    quoting: csv::QuoteStyle,
    has_decimal_comma: bool,
    groups_thousands: bool,
    has_sep_line: bool,
    has_comment: bool,
    has_title: bool,
    has_empty_rows: bool,
    has_empty_column: bool,
}

prop_compose! {
    fn dialects()(
        separator in select(b",;\t".to_vec()),
        line_end in select(vec!["\n", "\r\n", "\r"]),
        quoting in select(vec![csv::QuoteStyle::Necessary, csv::QuoteStyle::Always, csv::QuoteStyle::NonNumeric]),
        flags in any::<[bool; 7]>(),
    ) -> Dialect {
        Dialect {
            separator,
            line_end,
            quoting,
            has_decimal_comma: flags[0],
            groups_thousands: flags[1],
            has_sep_line: flags[2],
            has_comment: flags[3],
            has_title: flags[4],
            has_empty_rows: flags[5],
            has_empty_column: flags[6],
        }
    }
}

impl Dialect {
    /// Writes a row with the csv crate, which is independent of the reader's rules.
    fn row(&self, cells: [&str; 3]) -> String {
        let mut writer = csv::WriterBuilder::new()
            .delimiter(self.separator)
            .quote_style(self.quoting)
            .from_writer(Vec::new());
        let padding = self.has_empty_column.then_some("");
        writer
            .write_record(cells.into_iter().chain(padding))
            .unwrap();
        let text = String::from_utf8(writer.into_inner().unwrap()).unwrap();
        text.replace('\n', self.line_end)
    }

    fn number(&self, whole: u32, fraction: &str) -> String {
        let (mark, group) = if self.has_decimal_comma {
            (',', '.')
        } else {
            ('.', ',')
        };
        let mut text = whole.to_string();
        if self.groups_thousands && whole >= 1000 {
            text.insert(text.len() - 3, group);
        }
        if fraction.is_empty() {
            text
        } else {
            format!("{text}{mark}{fraction}")
        }
    }

    fn save(&self, rows: &[(String, String, u32, String)]) -> String {
        let mut text = String::new();
        if self.has_sep_line {
            text += &format!("sep={}{}", char::from(self.separator), self.line_end);
        }
        if self.has_comment {
            text += &format!("# saved; \"May, June{}", self.line_end);
        }
        if self.has_title {
            text += &self.row(["Rates, 2026", "", ""]);
        }
        text += &self.row(["id", "note", "rate"]);
        for (id, note, whole, fraction) in rows {
            text += &self.row([id, note, &self.number(*whole, fraction)]);
            if self.has_empty_rows {
                text += &self.row([""; 3]);
            }
        }
        text
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(400) })]

    #[test]
    fn random_dialects_give_the_same_values_or_a_refusal_as_ambiguous(
        dialect in dialects(),
        rows in prop::collection::vec(
            ("#?[a\"é][,;a]{0,2}", "([a\"][ a,;\t\"\n#]{0,6}[a\"])?", prop_oneof![0..20_u32, 0..200_000_u32], "[0-9]{0,4}"),
            1..6,
        ),
    ) {
        let text = dialect.save(&rows);
        for table in [by_name(&text, "rate").unwrap(), Table::with_header(&text).unwrap()] {
            prop_assert_eq!(table.columns(), ["id", "note", "rate"]);
            let found: Vec<Row> = table.rows().map(Result::unwrap).collect();
            prop_assert_eq!(found.len(), rows.len());

            let rates: Vec<&str> = found.iter().map(|row| row.cells[2].as_str()).collect();
            let rates = numbers(&rates, table.separator());
            for (index, (id, note, whole, fraction)) in rows.iter().enumerate() {
                prop_assert_eq!(&found[index].cells[..2], [id.as_str(), note.as_str()]);

                // A lone `1.500` between commas is 1.5 in every reader of CSV.
                let is_unreadable = dialect.separator == b','
                    && dialect.has_decimal_comma
                    && found.iter().all(|row| !row.cells[2].contains(','));
                if let (Ok(rates), false) = (&rates, is_unreadable) {
                    let expected = format!("{whole}.{fraction}");
                    prop_assert_eq!(&rates[index], expected.trim_end_matches('.'));
                }
            }

            let could_be_a_group = |(_, _, whole, fraction): &(String, String, u32, String)| {
                fraction.len() == 3 || (dialect.groups_thousands && *whole >= 1000)
            };
            prop_assert!(rates.is_ok() || rows.iter().any(could_be_a_group));
        }
    }

    #[test]
    fn any_text_gives_full_rows_or_an_error(text in "[a1é,;\t\" #\r\n]{0,30}") {
        if let Ok(table) = Table::with_header(&text) {
            for row in table.rows().flatten() {
                prop_assert!(table.columns().is_empty() || row.cells.len() == table.columns().len());
            }
        }
    }
}
