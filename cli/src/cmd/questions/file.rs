//! A file of questions, with one JSON value on each line.
//!
//! ```text
//! "What is the capital of Peru?"
//! {"question": "What is 9 * 60?", "answer": 540, "id": "q2"}
//! {"question": "Which city lies on the Bosporus?", "answer": ["Istanbul", "Constantinople"]}
//! {"messages": [{"role": "user", "content": "Hello"}], "max_tokens": 20}
//! ```

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use mesh30k_models::RequestBody;
use mesh30k_models_core::calls::REQUEST_BYTES_MAX;
use mesh30k_text::{CommandLine, nearest};
use mesh30k_types::json::parse_untrusted;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;

use super::request_of;
use crate::exit::UsageError;

const FILE_BYTES_MAX: u64 = 256 << 20;
/// No model takes a larger request.
const LINE_BYTES_MAX: usize = REQUEST_BYTES_MAX;
/// The fields of a line. `id` and `kind` are the user's labels. A line with `messages` is a whole
/// request, whose other fields go to the model.
const FIELDS: [&str; 6] = ["question", "prompt", "messages", "answer", "id", "kind"];

/// What to do about a field that has no effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unused {
    Refuse,
    /// For a saved set, which was accepted when it was saved.
    Ignore,
}

/// A line that is not empty.
pub(crate) struct Line {
    /// The line number, starting at 1.
    pub(crate) number: usize,
    pub(crate) entry: Result<Entry, LineError>,
}

/// One question.
pub(crate) struct Entry {
    /// The user's own label, or null.
    pub(crate) id: Value,
    pub(crate) request: RequestBody,
    /// The text of the last message.
    pub(crate) question: String,
    /// The accepted answers. A reply that matches any of them is right.
    pub(crate) known_answers: Vec<String>,
}

/// The reason why a line is not a valid question.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LineError {
    #[error("it is not JSON (the error is at column {0})")]
    NotJson(usize),
    #[error("it is too large: {0}")]
    TooLarge(String),
    #[error("it has neither a text in `question` nor a list in `messages`")]
    NoQuestion,
    #[error(
        "its `choices` would not be sent; put them in `question`, on lines that start with `A)`, \
         `B)` and so on"
    )]
    SeparateChoices,
    #[error("its field `{field}` is unknown; did you mean `{valid}`?")]
    Misspelt { field: String, valid: &'static str },
    #[error(
        "its field `{0}` would not be sent; put a text for the model in `question` and a label in \
         `id`, or write a whole request with `messages`"
    )]
    Unknown(String),
    #[error("it has both `{0}` and `{1}`; keep one")]
    Both(&'static str, &'static str),
    #[error("it has `{0}` twice; keep one")]
    Repeated(String),
}

impl LineError {
    /// Returns the error for the whole file.
    pub(crate) fn at(&self, number: usize, path: &Path) -> UsageError {
        let shown = path.display();
        UsageError(format!("line {number} of {shown} is no question: {self}"))
    }
}

/// Reads a file without parsing it. `-` is stdin.
pub(crate) fn read(path: &Path) -> Result<String> {
    let text = if path == Path::new("-") {
        mesh30k_text::read_from(io::stdin(), "stdin", FILE_BYTES_MAX)
    } else {
        mesh30k_text::read(path, FILE_BYTES_MAX)
    };
    Ok(text?)
}

/// Parses the text of the file at `path`. A damaged line does not affect the others, but at least
/// one line must be a question.
pub(crate) fn lines_of(
    text: &str,
    path: &Path,
    questions_max: usize,
    unused: Unused,
) -> Result<Vec<Line>> {
    let shown = path.display();
    check_layout(text, path)?;

    // Count first, because a parsed line takes far more memory than its text.
    if let Some((number, _)) = numbered(text).nth(questions_max) {
        bail!(UsageError(format!(
            "{shown} has more than the limit of {questions_max} questions; split it before line \
             {number}"
        )));
    }

    let lines: Vec<Line> = numbered(text)
        .map(|(number, line)| Line {
            number,
            entry: parse_line(line, unused),
        })
        .collect();
    let Some(first) = lines.first() else {
        bail!(UsageError(format!("{shown} has no questions")));
    };
    if let Err(error) = &first.entry {
        ensure!(
            lines.iter().any(|line| line.entry.is_ok()),
            error.at(first.number, path)
        );
    }
    Ok(lines)
}

/// Returns the lines that are not empty, with their numbers.
fn numbered(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.lines().flat_map(|line| line.split('\r'));
    (1..).zip(lines).filter(|(_, line)| !line.trim().is_empty())
}

/// Refuses JSON that is not JSON Lines. Some of its lines may look like questions.
fn check_layout(text: &str, path: &Path) -> Result<(), UsageError> {
    let text = text.trim_start();
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let (cause, convert) = if text.starts_with('[') {
        ("is a JSON array", "jq -c '.[]'")
    } else if matches!(values.next(), Some(Ok(_)))
        && text
            .bytes()
            .take(values.byte_offset())
            .any(|it| it == b'\n')
    {
        ("has a JSON object of several lines", "jq -c .")
    } else {
        return Ok(());
    };
    Err(UsageError(format!(
        "{} {cause}, but must have one question on each line; convert it with `{}`",
        path.display(),
        CommandLine::new(convert).path(path)
    )))
}

fn parse_line(line: &str, unused: Unused) -> Result<Entry, LineError> {
    let mut fields = fields_of(line)?;
    if fields.raw("choices").is_some() {
        return Err(LineError::SeparateChoices);
    }
    if unused == Unused::Refuse {
        check_fields(&fields)?;
    }

    let id = fields.raw("id").map_or(Value::Null, id_of);
    let known_answers = fields.raw("answer").map(answers_of).unwrap_or_default();
    let text = ["question", "prompt"]
        .into_iter()
        .find_map(|name| fields.get::<String>(name).ok().flatten())
        .filter(|text| !text.trim().is_empty());
    let (request, question) = if let Some(question) = text {
        (request_of(&question), question)
    } else {
        let messages = fields.value("messages");
        let last = messages.as_array().and_then(|messages| messages.last());
        let content = &last.ok_or(LineError::NoQuestion)?["content"];
        for field in ["id", "answer", "stream", "stream_options"] {
            fields.remove(field);
        }
        (fields, content.as_str().unwrap_or_default().to_owned())
    };

    Ok(Entry {
        id,
        request,
        question,
        known_answers,
    })
}

/// Returns the fields of a line as they are written. A [`Value`] would round numbers, and reorder
/// the properties of a schema.
fn fields_of(line: &str) -> Result<RequestBody, LineError> {
    if line.len() > LINE_BYTES_MAX {
        let limit = LINE_BYTES_MAX >> 20;
        return Err(LineError::TooLarge(format!("the limit is {limit} MiB")));
    }

    let json: Box<RawValue> = parse_untrusted(line.as_bytes()).map_err(|error| {
        if error.is_data() {
            LineError::TooLarge(error.to_string())
        } else {
            LineError::NotJson(error.column())
        }
    })?;
    if json.get().starts_with('"') {
        return Ok(RequestBody::default().with("question", &json));
    }
    serde_json::from_str(json.get()).map_err(|_| LineError::NoQuestion)
}

/// Fails if a field would have no effect.
fn check_fields(fields: &RequestBody) -> Result<(), LineError> {
    let mut names = BTreeSet::new();
    if let Some(name) = fields.names().find(|name| !names.insert(*name)) {
        return Err(LineError::Repeated(name.to_owned()));
    }

    let mut questions = ["question", "prompt", "messages"]
        .into_iter()
        .filter(|name| fields.raw(name).is_some());
    match (questions.next(), questions.next()) {
        (Some(first), Some(second)) => return Err(LineError::Both(first, second)),
        (Some("messages"), None) => return Ok(()),
        _ => {}
    }

    let Some(field) = fields.names().find(|name| !FIELDS.contains(name)) else {
        return Ok(());
    };
    let field = field.to_owned();
    match nearest(&field, FIELDS) {
        Some(valid) => Err(LineError::Misspelt { field, valid }),
        None => Err(LineError::Unknown(field)),
    }
}

/// Returns a label. A number whose digits would change becomes a string.
fn id_of(written: &RawValue) -> Value {
    match serde_json::from_str(written.get()) {
        Ok(Value::Number(number)) if number.to_string() != written.get() => written.get().into(),
        Ok(id) => id,
        Err(_) => written.get().into(),
    }
}

/// Returns the accepted answers: one value, or a list of them.
fn answers_of(answer: &RawValue) -> Vec<String> {
    let list: Vec<&RawValue> = serde_json::from_str(answer.get()).unwrap_or_else(|_| vec![answer]);
    let mut answers = Vec::new();
    for written in list.into_iter().map(RawValue::get) {
        match serde_json::from_str(written) {
            Ok(Value::Null) => {}
            Ok(Value::String(text)) if text.trim().is_empty() => {}
            Ok(Value::String(text)) => answers.push(text),
            Ok(Value::Number(_)) | Err(_) => {
                answers.push(written.to_owned());
                answers.extend(without_exponent(written));
            }
            Ok(other) => answers.push(other.to_string()),
        }
    }
    answers
}

/// Returns the decimal form of a number with an exponent. Python saves 0.00001 as `1e-05`.
fn without_exponent(written: &str) -> Option<String> {
    let number: f64 = written.parse().ok()?;
    (written.contains(['e', 'E']) && number.is_normal()).then(|| number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Vec<Line>> {
        lines_of(text, Path::new("my file"), 5, Unused::Refuse)
    }

    fn refusal(text: &str) -> String {
        parse(text).err().unwrap().to_string()
    }

    fn entry(line: &str) -> Entry {
        parse_line(line, Unused::Refuse).unwrap()
    }

    #[test]
    fn damaged_lines_keep_their_numbers_and_spare_the_others() {
        let file = "\"a\"\r\n\n{\"question\": \"b\", \"answer\": 5, \"kind\": 1}\n{\"question\": é}\r[1]\n{\"que";
        let describe = |line: &Line| match &line.entry {
            Ok(entry) => {
                format!(
                    "{} {} {:?} {}",
                    line.number,
                    entry.question,
                    entry.known_answers,
                    entry.request.names().count()
                )
            }
            Err(LineError::NotJson(_)) => format!("{} not JSON", line.number),
            Err(_) => format!("{} no question", line.number),
        };
        let expected = [
            "1 a [] 1",
            "3 b [\"5\"] 1",
            "4 not JSON",
            "5 no question",
            "6 not JSON",
        ];
        let lines = parse(file).unwrap();
        assert_eq!(Vec::from_iter(lines.iter().map(describe)), expected);
    }

    #[test]
    fn list_has_the_accepted_answers() {
        let entry = entry(r#"{"question": "a", "answer": ["b", 2, [3, 4], " "]}"#);
        assert_eq!(entry.known_answers, ["b", "2", "[3,4]"]);
    }

    #[test]
    fn numbers_keep_their_digits() {
        let long = "123456789012345678901234567890";
        for written in ["0.0000001", "2.50", long] {
            let line = format!(r#"{{"question": "a", "answer": {written}, "id": {written}}}"#);
            assert_eq!(entry(&line).known_answers, [written]);
            assert_eq!(entry(&line).id, written);
        }
        let entry = entry(r#"{"question": "a", "answer": [1e-07], "id": 7}"#);
        assert_eq!(entry.known_answers, ["1e-07", "0.0000001"]);
        assert_eq!(entry.id, 7);
    }

    #[test]
    fn field_without_effect_is_refused_unless_the_set_is_saved() {
        for (field, cause) in [
            (r#""context": "b""#, "`context` would not be sent"),
            (r#""options": ["b"]"#, "`options` would not be sent"),
            (r#""max_tokens": 5"#, "a whole request with `messages`"),
            (r#""Answers": 5"#, "did you mean `answer`?"),
            (r#""prompt": "b""#, "both `question` and `prompt`"),
            (r#""question": "b""#, "`question` twice"),
        ] {
            let line = format!(r#"{{"question": "a", {field}}}"#);
            let message = refusal(&format!("\n{line}\n{line}"));
            assert!(message.starts_with("line 2 of my file"), "{message}");
            assert!(message.contains(cause), "{message}");
            assert_eq!(parse_line(&line, Unused::Ignore).unwrap().question, "a");
        }
    }

    #[test]
    fn whole_request_keeps_its_other_fields() {
        let sent = r#""messages":[{"role":"user","content":"a"}],"top_k":1.50"#;
        let entry = entry(&format!(r#"{{"id":1,{sent},"answer":2}}"#));
        assert_eq!(entry.request.to_bytes(), format!("{{{sent}}}").as_bytes());
        assert_eq!(entry.question, "a");
    }

    #[test]
    fn other_layouts_are_named_once() {
        assert_eq!(
            refusal("[\n\"a\",\n\"b\"\n]"),
            "my file is a JSON array, but must have one question on each line; convert it with \
             `jq -c '.[]' 'my file'`"
        );
        let indented = refusal("{\"question\": \"a\", \"answer\": [\n\"b\"\n]}");
        assert!(indented.contains("object of several lines"), "{indented}");
    }

    #[test]
    fn limits_come_before_parsing() {
        assert_eq!(parse(&"\"a\"\n\n".repeat(5)).unwrap().len(), 5);
        assert_eq!(
            refusal(&"{\n\n".repeat(6)),
            "my file has more than the limit of 5 questions; split it before line 11"
        );
        let long = parse_line(&"{".repeat(LINE_BYTES_MAX + 1), Unused::Refuse);
        assert_eq!(
            long.err().unwrap().to_string(),
            "it is too large: the limit is 32 MiB"
        );
    }

    #[test]
    fn utf16_is_decoded() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let units = "\u{feff}\"é\"\r\n".encode_utf16();
        std::fs::write(&file, Vec::from_iter(units.flat_map(u16::to_le_bytes))).unwrap();
        let lines = parse(&read(file.path()).unwrap()).unwrap();
        assert_eq!(lines[0].entry.as_ref().unwrap().question, "é");
    }
}
