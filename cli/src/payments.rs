//! Parser for batch payment files in CSV or JSON Lines format. Errors include line numbers.

use mesh30k_ledger::operation::MAX_TRANSFERS;
use mesh30k_ledger::types::{AmountError, Uftns};
use mesh30k_table::{AmbiguousNumber, DecimalMark, Fault, Number, Table, TableError};
use mesh30k_text::{nearest, with_nearest};
use serde::Deserialize;

/// Maximum number of invalid lines reported individually.
const ERRORS_MAX: usize = 10;
/// The names that a header may give the recipient's column.
const RECIPIENT_NAMES: [&str; 3] = ["to", "account", "recipient"];
const AMOUNT_NAME: &str = "amount";
/// No amount has more digits, so a larger exponent is not written out.
const EXPONENT_MAX: usize = 30;

/// A parsed payment. The recipient is still text and has not been resolved to an account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Payment {
    /// Line number, starting at 1.
    pub(crate) line: usize,
    /// An account or a key name.
    pub(crate) to: String,
    pub(crate) amount: Uftns,
}

/// Parse errors for a file: one message per invalid line, up to a limit, and a count of the
/// remaining errors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BadLines {
    messages: Vec<String>,
    more: usize,
}

/// A payment as it is written. This is also the form of a JSON line.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    to: String,
    amount: String,
}

/// The entry of each line that is not empty, with the line's number.
type Entries = Vec<(usize, Result<Entry, LineError>)>;

/// The reason why a line is not a payment.
#[derive(Debug, thiserror::Error)]
enum LineError {
    #[error("expected {{\"to\":\"ACCOUNT\",\"amount\":\"12.5\"}} with the amount as a string: {0}")]
    Json(String),
    #[error(transparent)]
    Table(Fault),
    #[error(
        "the column `{name}` would be ignored{hint}; a file has one column `to` and one column \
         `amount`"
    )]
    UnknownColumn { name: String, hint: String },
    #[error("`{start}` must have the two fields `ACCOUNT,AMOUNT`, but has {fields}")]
    FieldCount { start: String, fields: usize },
    #[error("the recipient is missing")]
    NoRecipient,
    #[error("the recipient is `{0}`, which a spreadsheet shows for a failed formula")]
    FailedFormula(String),
    #[error("{0}; remove a thousands separator, or add a fourth decimal place")]
    Ambiguous(#[from] AmbiguousNumber),
    #[error(transparent)]
    Amount(#[from] AmountError),
    #[error("amount is 0 for {to}; the minimum is 0.000001 FTNS")]
    Zero { to: String },
}

impl BadLines {
    /// Records an invalid line. Lines beyond the limit are only counted.
    pub(crate) fn add(&mut self, line: usize, what: impl std::fmt::Display) {
        if self.messages.len() < ERRORS_MAX {
            self.messages.push(format!("line {line}: {what}"));
        } else {
            self.more += 1;
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }
}

impl std::fmt::Display for BadLines {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.messages.join("; "))?;
        if self.more > 0 {
            write!(f, "; and {} more lines", self.more)?;
        }
        Ok(())
    }
}

/// Parses a payment file: JSON lines, or a table of `to,amount` with an optional header.
pub(crate) fn read(text: &str) -> Result<Vec<Payment>, BadLines> {
    let is_json = mesh30k_table::lines(text)
        .next()
        .is_some_and(|(_, line)| line.starts_with(['{', '[']));
    let (entries, separator) = if is_json {
        (json_entries(text), b',')
    } else {
        let table = Table::with_known_header(text, |names| positions(names).map_or(0, |_| 1))
            .unwrap_or_else(|| Table::without_header(text));
        (table_entries(&table), table.separator())
    };

    let amounts = entries.iter().flat_map(|(_, entry)| entry);
    let mark = DecimalMark::of(amounts.filter_map(Entry::number), separator);

    let mut payments = Vec::new();
    let mut bad_lines = BadLines::default();
    for (line, entry) in entries {
        match entry.and_then(|entry| entry.into_payment(line, mark)) {
            Ok(_) if payments.len() == MAX_TRANSFERS => {
                let count = MAX_TRANSFERS + 1;
                let why = format!("payment {count} exceeds the limit of {MAX_TRANSFERS} per file");
                bad_lines.add(line, why);
                break;
            }
            Ok(payment) => payments.push(payment),
            Err(why) => bad_lines.add(line, why),
        }
    }

    if payments.is_empty() && bad_lines.is_empty() {
        bad_lines.add(
            1,
            "the file contains no payments; each line must be `ACCOUNT,AMOUNT` or \
             {\"to\":ACCOUNT,\"amount\":AMOUNT}",
        );
    }
    if bad_lines.is_empty() {
        Ok(payments)
    } else {
        Err(bad_lines)
    }
}

fn json_entries(text: &str) -> Entries {
    let entries = mesh30k_table::lines(text).map(|(number, line)| {
        let entry = serde_json::from_str(line);
        let entry = entry.map_err(|error| LineError::Json(with_nearest(&error.to_string())));
        (number, entry)
    });
    entries.collect()
}

fn table_entries(table: &Table<'_>) -> Entries {
    let columns = table.columns();
    let (to, amount) = positions(columns).unwrap_or((0, 1));

    // R and pandas number the rows in a first column that has no name.
    let mut others = (0..columns.len()).filter(|it| *it != to && *it != amount);
    if let Some(other) = others.find(|it| *it > 0 || !columns[0].is_empty()) {
        let name = short(&columns[other]);
        let hint = nearest(&name, [AMOUNT_NAME])
            .map(|name| format!(" (did you mean `{name}`?)"))
            .unwrap_or_default();
        let error = LineError::UnknownColumn { name, hint };
        return vec![(table.header_line(), Err(error))];
    }

    let entries = table.rows().map(|row| match row {
        Ok(row) if columns.is_empty() && row.cells.len() != 2 => {
            let start = short(&row.cells.join(&char::from(table.separator()).to_string()));
            let fields = row.cells.len();
            (row.line, Err(LineError::FieldCount { start, fields }))
        }
        Ok(row) => {
            let to = row.cells[to].clone();
            let amount = row.cells[amount].clone();
            (row.line, Ok(Entry { to, amount }))
        }
        Err(TableError { line, fault }) => (line, Err(LineError::Table(fault))),
    });
    entries.collect()
}

/// Returns the positions of the recipient and the amount, if a row names both.
fn positions(names: &[String]) -> Option<(usize, usize)> {
    let position = |wanted: &[&str]| {
        names
            .iter()
            .position(|name| wanted.contains(&name.to_lowercase().as_str()))
    };
    position(&RECIPIENT_NAMES).zip(position(&[AMOUNT_NAME]))
}

/// Truncates a line for an error message.
fn short(line: &str) -> String {
    line.chars().take(60).collect()
}

impl Entry {
    fn number(&self) -> Option<Number<'_>> {
        let amount = self.amount.trim();
        Number::parse(amount.strip_suffix("FTNS").unwrap_or(amount).trim_end())
    }

    fn into_payment(self, line: usize, mark: Option<DecimalMark>) -> Result<Payment, LineError> {
        if self.to.is_empty() {
            return Err(LineError::NoRecipient);
        }
        if self.to.starts_with('#') {
            return Err(LineError::FailedFormula(short(&self.to)));
        }

        let amount: Uftns = match self.number() {
            Some(number) => {
                let number = number.with_point(mark)?;
                without_exponent(&number).unwrap_or(number).parse()?
            }
            None => self.amount.parse()?,
        };
        let to = self.to;
        if amount.is_zero() {
            return Err(LineError::Zero { to });
        }
        Ok(Payment { line, to, amount })
    }
}

/// Writes out a number such as `1e+05` or `2.5E-05`, which is how R and Excel save some amounts.
fn without_exponent(number: &str) -> Option<String> {
    let (digits, exponent) = number.split_once(['e', 'E'])?;
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let exponent: isize = exponent.parse().ok()?;
    if exponent.unsigned_abs() > EXPONENT_MAX || whole.starts_with(['-', '+']) {
        return None;
    }

    let zeros = "0".repeat(EXPONENT_MAX);
    let padded = format!("{zeros}{whole}{fraction}{zeros}");
    let point = (EXPONENT_MAX + whole.len()).checked_add_signed(exponent)?;
    let (whole, fraction) = padded.split_at(point);
    let whole = whole.trim_start_matches('0');
    let fraction = fraction.trim_end_matches('0');
    Some(format!("{whole:0>1}.{fraction:0<1}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(text: &str) -> Vec<(usize, String, u64)> {
        read(text)
            .unwrap()
            .into_iter()
            .map(|payment| (payment.line, payment.to, payment.amount.0))
            .collect()
    }

    #[test]
    fn csv_and_json_parse_identically() {
        let expected = vec![
            (2, "bob".to_owned(), 12_500_000),
            (4, "carol".to_owned(), 1),
        ];
        assert_eq!(
            rows("to,amount\nbob,12.5\n\ncarol, 0.000001FTNS\n"),
            expected
        );
        assert_eq!(
            rows("To,Amount\nbob,\"12,5\"\n\ncarol,0.000001\n"),
            expected
        );
        assert_eq!(
            rows("AMOUNT;TO\r\n12,50;bob\r\n\r\n0,000001;carol\r\n"),
            expected
        );
        assert_eq!(
            rows("\"to\",\"amount\"\r\n\"bob\",\"12.5\"\r\n# half\r\n carol ,0.000001\r\n"),
            expected
        );
        let json = "# may\n{\"to\":\"bob\",\"amount\":\"12.5\"}\n\n{\"amount\":\"0.000001\",\"to\":\"carol\"}";
        assert_eq!(rows(json), expected);
        assert_eq!(
            rows("bob,12.5"),
            [(1, "bob".to_owned(), 12_500_000)],
            "a heading is not needed"
        );
    }

    #[test]
    fn spreadsheet_exports_pay_the_same() {
        for text in [
            "ann,1500\rbob,2.25\rcy,0.125\r",
            "ACCOUNT,AMOUNT\nann,1500\nbob,2.25\ncy,0.125\n,\n,\n",
            "Payments for May,\n,\nto,amount\nann,1500\nbob,2.25\ncy,0.125\n",
            "to;amount\nann;1.500,00\nbob;2,250\ncy;0,125\n",
            ",to,amount\n0,ann,\"1,500.00\"\n1,bob,2.25\n2,cy,0.125\n",
            "\"to\"\t\"amount\"\n\"1\"\t\"ann\"\t1.5e+03\n\"2\"\t\"bob\"\t2.25\n\"3\"\t\"cy\"\t1.25E-01\n",
        ] {
            let paid: Vec<_> = rows(text)
                .into_iter()
                .map(|(_, to, uftns)| format!("{to} {uftns}"))
                .collect();
            assert_eq!(
                paid,
                ["ann 1500000000", "bob 2250000", "cy 125000"],
                "{text:?}"
            );
        }
    }

    #[test]
    fn reports_invalid_lines_with_line_numbers() {
        let text = "to,amount\nbob,1\nbob\nbob,1,2\n,1\nbob,1.2345678\nbob,0\nbob,much\n#N/A,1\nbob,\"1,500\"\n";
        let messages = read(text).unwrap_err().to_string();
        for part in [
            "line 3: the header has 2 columns, but this row has 1",
            "line 4: the header has 2 columns, but this row has 3",
            "line 5: the recipient is missing",
            "line 6: amount `1.2345678` has more than six decimals",
            "line 7: amount is 0 for bob",
            "line 8: amount `much` is not a number",
            "line 9: the recipient is `#N/A`",
            "line 10: `1,500` is ambiguous",
        ] {
            assert!(messages.contains(part), "`{part}` is not in: {messages}");
        }
        for (text, part) in [
            (
                "bob,1\nbob,1,2",
                "line 2: `bob,1,2` must have the two fields `ACCOUNT,AMOUNT`, but has 3",
            ),
            ("{\"to\":\"bob\",\"amount\":1}", "line 1: expected {\"to\""),
            (
                "bob,1\nto,amount\nbob,2",
                "line 2: amount `amount` is not a number",
            ),
            (
                "to,amount,memo\nbob,1,May",
                "line 1: the column `memo` would be ignored",
            ),
            (
                "to,amount\nbob,1.500\nbob,\"2,25\"",
                "line 2: `1.500` is ambiguous",
            ),
            ("bob,1.5e-6", "more than six decimals"),
            ("bob,-1e2", "is not a number"),
        ] {
            let messages = read(text).unwrap_err().to_string();
            assert!(messages.contains(part), "`{part}` is not in: {messages}");
        }
        assert!(read("").unwrap_err().to_string().contains("no payment"));
        assert!(
            read("to,amount\n")
                .unwrap_err()
                .to_string()
                .contains("no payment")
        );
        let many = read(&"bob\n".repeat(25)).unwrap_err().to_string();
        assert!(
            many.contains("line 10")
                && !many.contains("line 11")
                && many.ends_with("and 15 more lines"),
            "{many}"
        );
    }

    #[test]
    fn file_must_fit_one_transaction() {
        assert_eq!(rows(&"bob,1\n".repeat(MAX_TRANSFERS)).len(), MAX_TRANSFERS);
        let messages = read(&"bob,1\n".repeat(MAX_TRANSFERS + 9))
            .unwrap_err()
            .to_string();
        assert_eq!(
            messages,
            "line 1001: payment 1001 exceeds the limit of 1000 per file"
        );
    }

    #[test]
    fn rejects_ambiguous_thousands_separators() {
        for line in ["bob;1.500", "bob\t12.500FTNS", "bob;1,500FTNS"] {
            assert!(
                read(line).unwrap_err().to_string().contains("is ambiguous"),
                "{line}"
            );
        }
        for (line, uftns) in [
            ("bob,1.500", 1_500_000),
            ("bob;1.5000", 1_500_000),
            ("bob;0.500", 500_000),
        ] {
            assert_eq!(rows(line), [(1, "bob".to_owned(), uftns)]);
        }
    }
}
