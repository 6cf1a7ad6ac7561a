//! A file of questions, with one JSON value on each line.
//!
//! ```text
//! "What is the capital of Peru?"
//! {"question": "What is 9 * 60?", "answer": 540, "id": "q2"}
//! {"question": "Which city lies on the Bosporus?", "answer": ["Istanbul", "Constantinople"]}
//! {"messages": [{"role": "user", "content": "Hello"}], "max_tokens": 20}
//! ```

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use mesh30k_models::RequestBody;
use serde_json::Value;

use super::request_of;
use crate::exit::UsageError;

const FILE_BYTES_MAX: u64 = 256 << 20;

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
    #[error("it has neither a text in `question` nor a list in `messages`")]
    NoQuestion,
    #[error(
        "its `choices` would not be sent; put them in `question`, on lines that start with `A)`, \
         `B)` and so on"
    )]
    SeparateChoices,
}

/// Reads a file. A damaged line does not affect the others.
pub(crate) fn read(path: &Path) -> Result<Vec<Line>> {
    lines_of(&read_bytes(path)?, path)
}

/// Reads a file without parsing it. `-` is stdin.
pub(crate) fn read_bytes(path: &Path) -> Result<Vec<u8>> {
    let shown = path.display();
    let mut bytes = Vec::new();
    let file = File::open(if path == Path::new("-") {
        Path::new("/dev/stdin")
    } else {
        path
    });
    file.and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .with_context(|| format!("cannot read {shown}"))?;
    ensure!(
        bytes.len() as u64 <= FILE_BYTES_MAX,
        UsageError(format!(
            "{shown} has more than {FILE_BYTES_MAX} bytes; split it"
        ))
    );
    Ok(bytes)
}

/// Parses the content of the file at `path`.
pub(crate) fn lines_of(bytes: &[u8], path: &Path) -> Result<Vec<Line>> {
    let shown = path.display();
    let lines = parse(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes));
    ensure!(
        !lines.is_empty(),
        UsageError(format!("{shown} has no questions"))
    );
    Ok(lines)
}

fn parse(bytes: &[u8]) -> Vec<Line> {
    let lines = (1..)
        .zip(bytes.split(|byte| *byte == b'\n'))
        .filter(|(_, line)| !line.trim_ascii().is_empty());
    lines
        .map(|(number, line)| Line {
            number,
            entry: parse_line(line),
        })
        .collect()
}

fn parse_line(line: &[u8]) -> Result<Entry, LineError> {
    let json: Value =
        serde_json::from_slice(line).map_err(|error| LineError::NotJson(error.column()))?;
    if json["choices"] != Value::Null {
        return Err(LineError::SeparateChoices);
    }

    let text = [&json, &json["question"], &json["prompt"]]
        .into_iter()
        .find_map(Value::as_str);
    let (request, question) = match (
        text.filter(|text| !text.trim().is_empty()),
        json["messages"].as_array(),
    ) {
        (Some(question), _) => (request_of(question), question),
        (None, Some(messages)) => {
            // The line is a whole request. `Value` would reorder the properties of a schema in it.
            let mut request = RequestBody::parse(line).map_err(|_| LineError::NoQuestion)?;
            for field in ["id", "answer", "stream", "stream_options"] {
                request.remove(field);
            }
            (
                request,
                messages.last().ok_or(LineError::NoQuestion)?["content"]
                    .as_str()
                    .unwrap_or_default(),
            )
        }
        (None, None) => return Err(LineError::NoQuestion),
    };

    let known_answers = match &json["answer"] {
        Value::Array(answers) => answers.iter().filter_map(answer_text).collect(),
        answer => answer_text(answer).into_iter().collect(),
    };
    Ok(Entry {
        id: json["id"].clone(),
        request,
        question: question.to_owned(),
        known_answers,
    })
}

fn answer_text(answer: &Value) -> Option<String> {
    match answer {
        Value::Null => None,
        Value::String(text) if text.trim().is_empty() => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_lines_keep_their_numbers_and_spare_the_others() {
        let file =
            b"\"a\"\r\n\n{\"question\": \"b\", \"answer\": 5, \"other\": 1}\n{\"question\": \"\xff\"}\n[1]\n{\"que";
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
        assert_eq!(Vec::from_iter(parse(file).iter().map(describe)), expected);
    }

    #[test]
    fn list_has_the_accepted_answers() {
        let entry = parse_line(br#"{"question": "a", "answer": ["b", 2, [3, 4], " "]}"#).unwrap();
        assert_eq!(entry.known_answers, ["b", "2", "[3,4]"]);
    }
}
