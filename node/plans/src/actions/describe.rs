//! Calls as one line of text, for audit logs and questions.

use mesh30k_plans_core::action::Hazard;
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::redact::{REDACTED, redact};
use mesh30k_plans_core::value::Value;

/// Maximum length of a text, unless the call has a high hazard.
const TEXT_CHARS_MAX: usize = 200;
const ITEMS_SHOWN_MAX: usize = 12;
const LINE_CHARS_MAX: usize = 2_000;
/// The value of an argument or a field is hidden if it has no white space, and its name contains
/// one of these.
const SECRET_NAMES: [&str; 7] = [
    "password",
    "passphrase",
    "secret",
    "token",
    "apikey",
    "privatekey",
    "authorization",
];

/// Returns `action(name=value, ...)` with long values shortened and secrets redacted. An unknown
/// value is `?`.
pub(crate) fn describe(call: &Call, answers: &[String]) -> String {
    let chars_max = if call.action.hazard == Hazard::High {
        LINE_CHARS_MAX
    } else {
        TEXT_CHARS_MAX
    };
    let quote = |text: &str| quoted(text, answers, chars_max);
    let arguments: Vec<_> = call
        .arguments
        .iter()
        .map(|(name, value)| format!("{name}={}", field(name, value, &quote)))
        .collect();
    format!(
        "{}({})",
        call.action.name,
        shortened(&arguments.join(", "), LINE_CHARS_MAX + chars_max)
    )
}

/// Returns `name=value` for an argument of a run, shortened and redacted like that of a call.
pub(crate) fn describe_argument(name: &str, value: &Value) -> String {
    format!(
        "{name}={}",
        field(name, value, &|text: &str| quoted(text, &[], LINE_CHARS_MAX))
    )
}

/// Cuts a text, and says how much is missing.
pub(crate) fn shortened(text: &str, chars_max: usize) -> String {
    let Some((end, _)) = text.char_indices().nth(chars_max) else {
        return text.to_owned();
    };
    format!(
        "{}[{} more bytes not shown]",
        &text[..end],
        text.len() - end
    )
}

/// Redacts, shortens and quotes a text. Redaction comes first, because a truncated secret would not
/// be recognised.
fn quoted(text: &str, answers: &[String], chars_max: usize) -> String {
    format!("{:?}", shortened(&redact(text, answers), chars_max))
}

fn field(name: &str, value: &Value, quote: &dyn Fn(&str) -> String) -> String {
    let letters = name.to_lowercase().replace(['_', '-'], "");
    let is_one_word = matches!(value, Value::Text(text) if !text.contains(char::is_whitespace));
    let is_secret = is_one_word && SECRET_NAMES.iter().any(|secret| letters.contains(secret));
    if is_secret {
        REDACTED.to_owned()
    } else {
        shown(value, quote)
    }
}

fn shown(value: &Value, quote: &dyn Fn(&str) -> String) -> String {
    let joined = |items: &mut dyn ExactSizeIterator<Item = String>| {
        let more = items
            .len()
            .checked_sub(ITEMS_SHOWN_MAX + 1)
            .map(|more| format!("and {} more", more + 1));
        shortened(
            &items
                .take(ITEMS_SHOWN_MAX)
                .chain(more)
                .collect::<Vec<_>>()
                .join(", "),
            LINE_CHARS_MAX,
        )
    };

    match value {
        Value::Null => "null".to_owned(),
        Value::Unknown => "?".to_owned(),
        Value::Bool(truth) => truth.to_string(),
        Value::Number(number) => number.to_string(),
        Value::Text(text) => quote(text),
        Value::File(blob) => format!("<file {} of {} bytes>", blob.hash.short(), blob.size),
        Value::Directory(blob) => format!("<directory {}>", blob.hash.short()),
        Value::List(items) => format!(
            "[{}]",
            joined(&mut items.iter().map(|item| shown(item, quote)))
        ),
        Value::Record(fields) => {
            let named = |(name, value): (&String, _)| {
                format!("{}: {}", quote(name), field(name, value, quote))
            };
            format!("{{{}}}", joined(&mut fields.iter().map(named)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::call;
    use super::*;

    #[test]
    fn secrets_and_answers_are_redacted_wherever_the_text_is_cut() {
        let token = format!("ghp_{}", "a1".repeat(18));
        let answers = ["open \"sesame\"".to_owned(), "xxx".to_owned()];
        for padding in 0..TEXT_CHARS_MAX + 10 {
            let text = Value::text(&format!("{} {token} {}", "x".repeat(padding), answers[0]));
            let line = describe(&call("wasm.run", "a", &[("stdin", text)]), &answers);
            assert!(
                !line.contains("ghp_")
                    && !line.contains("open")
                    && line.contains(&"x".repeat(padding.min(9)))
            );
        }
        assert_eq!(
            redact(&format!("got {:?}", answers[0]), &answers),
            r#"got "[redacted]""#
        );
        let env = Value::record([
            ("DB_PASSWORD", Value::text("P@ss!")),
            ("TOKEN", Value::text("rm -r")),
        ]);
        let line = describe(&call("wasm.run", "a", &[("env", env)]), &[]);
        assert_eq!(
            line,
            r#"wasm.run(env={"DB_PASSWORD": [redacted], "TOKEN": "rm -r"})"#
        );
    }
}
