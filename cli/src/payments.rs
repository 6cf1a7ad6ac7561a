//! Parser for batch payment files in CSV or JSON Lines format. Errors include line numbers.

use mesh30k_ledger::operation::MAX_TRANSFERS;
use mesh30k_ledger::types::{AmountError, Uftns};
use serde::Deserialize;

use crate::spreadsheet::{AmbiguousNumber, fields, lines, normalise_decimal, separator};

/// Maximum number of invalid lines reported individually.
const ERRORS_MAX: usize = 10;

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

/// The separator and column order of a CSV file.
#[derive(Clone, Copy)]
struct Form {
    separator: u8,
    amount_first: bool,
}

/// A payment in JSON Lines format.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Row {
    to: String,
    amount: String,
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

/// Parses a payment file.
///
/// Lines that start with `{` are JSON. Other lines are `to,amount`, with an optional header. Empty
/// lines and lines that start with `#` are ignored.
pub(crate) fn read(text: &str) -> Result<Vec<Payment>, BadLines> {
    let mut payments = Vec::new();
    let mut bad_lines = BadLines::default();
    let mut form = Form {
        separator: b',',
        amount_first: false,
    };

    for (place, (number, line)) in lines(text).enumerate() {
        if place == 0 {
            form.separator = separator(line);
            let heading = fields(&line.to_lowercase(), form.separator);
            form.amount_first = heading.iter().eq(["amount", "to"]);
            if form.amount_first || heading.iter().eq(["to", "amount"]) {
                continue;
            }
        }

        match payment(line, form) {
            Ok((to, amount)) if payments.len() < MAX_TRANSFERS => payments.push(Payment {
                line: number,
                to,
                amount,
            }),
            Ok(_) => {
                bad_lines.add(
                    number,
                    format!(
                        "payment {} exceeds the limit of {MAX_TRANSFERS} per file",
                        place + 1
                    ),
                );
                break;
            }
            Err(why) => bad_lines.add(number, why.to_string()),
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

/// Truncates a line for an error message.
fn short(line: &str) -> String {
    line.chars().take(60).collect()
}

/// The reason why a line is not a payment.
#[derive(Debug, thiserror::Error)]
enum LineError {
    #[error("expected {{\"to\":\"ACCOUNT\",\"amount\":\"12.5\"}} with the amount as a string: {0}")]
    Json(serde_json::Error),
    #[error("`{start}` must have the two fields `ACCOUNT,AMOUNT`, but has {fields}")]
    FieldCount { start: String, fields: usize },
    #[error("the recipient is missing")]
    NoRecipient,
    #[error(transparent)]
    Ambiguous(#[from] AmbiguousNumber),
    #[error(transparent)]
    Amount(#[from] AmountError),
    #[error("amount is 0 for {to}; the minimum is 0.000001 FTNS")]
    Zero { to: String },
}

fn payment(line: &str, form: Form) -> Result<(String, Uftns), LineError> {
    let (to, amount) = if line.starts_with('{') {
        let row: Row = serde_json::from_str(line).map_err(LineError::Json)?;
        (row.to, row.amount)
    } else {
        let found = fields(line, form.separator);
        match (found.get(0), found.get(1), found.len()) {
            (Some(amount), Some(to), 2) if form.amount_first => (to.to_owned(), amount.to_owned()),
            (Some(to), Some(amount), 2) => (to.to_owned(), amount.to_owned()),
            _ => {
                return Err(LineError::FieldCount {
                    start: short(line),
                    fields: found.len(),
                });
            }
        }
    };

    if to.is_empty() {
        return Err(LineError::NoRecipient);
    }
    let amount: Uftns = normalise_decimal(&amount, form.separator)?.parse()?;
    if amount.is_zero() {
        return Err(LineError::Zero { to });
    }
    Ok((to, amount))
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
    fn reports_invalid_lines_with_line_numbers() {
        let text = "to,amount\nbob,1\nbob\nbob,1,2\n,1\nbob,1.2345678\nbob,0\nto,amount\n{\"to\":\"bob\",\"amount\":1}\nbob,\"1,500\"\n";
        let messages = read(text).unwrap_err().to_string();
        for part in [
            "line 3: `bob` must have the two fields `ACCOUNT,AMOUNT`, but has 1",
            "line 4: `bob,1,2` must have the two fields `ACCOUNT,AMOUNT`, but has 3",
            "line 5: the recipient is missing",
            "line 6: amount `1.2345678` has more than six decimals",
            "line 7: amount is 0 for bob",
            "line 8: amount `amount` is not a number",
            "line 9: expected {\"to\"",
            "line 10: `1,500` is ambiguous",
        ] {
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
