//! The markers with which a reply sets its final answer apart.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use crate::pattern::pattern;

/// The text to append to a question, so that the model marks its answer.
pub const MARK_INSTRUCTION: &str = "If one short answer settles this request, such as a number, a \
    name, a choice or a command, end your reply with a line that has only \"Answer:\" and that \
    answer. If the request asks for another format, follow the request.";

static JSON_FIELD: LazyLock<Regex> = LazyLock::new(|| pattern(r#""answer"\s*:\s*"#));
static TAG: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?s)<answer>(.*?)</answer>"));
const BOX: &str = r"\boxed{";
/// `Answer:` at the start of a line or a sentence, in any Markdown emphasis.
static LABEL: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"(?im)(?:^[#>* ]*|\. \**)(?:final |correct )?answer(?:\*\*:|:\*\*|:)")
});
static PHRASE: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?i)\banswer is\b:?"));

/// The answers that a reply marks.
pub(super) enum Marked {
    /// The marker also shows where each answer ends.
    Delimited(Vec<String>),
    /// The rest of a paragraph.
    Prose(String),
}

/// Returns whether a request names one of the markers, and so has a format of its own.
pub fn names_a_marker(request: &str) -> bool {
    [r#""answer""#, "<answer>", r"\boxed"]
        .iter()
        .any(|marker| request.contains(marker))
}

/// Returns what the reply marks with the most explicit kind of marker that it has.
pub(super) fn find(reply: &str) -> Option<Marked> {
    let delimited = [json_fields, tags, boxes]
        .iter()
        .map(|find_all| find_all(reply))
        .find(|answers| !answers.is_empty());
    if let Some(answers) = delimited {
        return Some(Marked::Delimited(answers));
    }

    let rest = after_last(&LABEL, reply).or_else(|| after_last(&PHRASE, reply))?;
    // In "Final answer: The answer is 5", the inner marker counts.
    let rest = match PHRASE.find(rest) {
        Some(inner) if rest[..inner.start()].eq_ignore_ascii_case("the ") => {
            rest[inner.end()..].trim()
        }
        _ => rest,
    };

    let paragraph = rest.split("\n\n").next().unwrap_or(rest);
    // A colon or a code block continues the answer beyond an empty line.
    let continues = paragraph.trim_end().ends_with(':') || rest.contains("```");
    let answer = if continues { rest } else { paragraph };
    Some(Marked::Prose(answer.to_owned()))
}

/// Returns the text after the last marker that has any.
fn after_last<'a>(marker: &Regex, reply: &'a str) -> Option<&'a str> {
    let reply = reply.trim_end();
    let ends = marker.find_iter(reply).map(|found| found.end());
    let end = ends.filter(|end| *end < reply.len()).last()?;
    Some(reply[end..].trim_start())
}

/// Returns the values of the fields `answer`. The JSON around them is often invalid.
fn json_fields(reply: &str) -> Vec<String> {
    JSON_FIELD
        .split(reply)
        .skip(1)
        .map(json_value_at_start)
        .collect()
}

fn json_value_at_start(text: &str) -> String {
    let mut values = serde_json::Deserializer::from_str(text).into_iter();
    match values.next() {
        // Models do not escape LaTeX, so `\frac` and `\boxed` arrive as control characters.
        Some(Ok(Value::String(value))) => value.replace('\u{c}', r"\f").replace('\u{8}', r"\b"),
        // The original text keeps all digits of a long number.
        Some(Ok(_)) => text[..values.byte_offset()].to_owned(),
        Some(Err(_)) | None => text.lines().next().unwrap_or_default().to_owned(),
    }
}

fn tags(reply: &str) -> Vec<String> {
    let contents = TAG.captures_iter(reply).map(|found| found[1].to_owned());
    // A reply may mention the opening tag before it uses it.
    contents
        .filter_map(|content| Some(content.rsplit("<answer>").next()?.trim().to_owned()))
        .filter(|answer| !answer.is_empty())
        .collect()
}

fn boxes(reply: &str) -> Vec<String> {
    reply
        .split(BOX)
        .skip(1)
        .filter_map(until_closing_brace)
        .map(|answer| answer.trim().to_owned())
        .filter(|answer| !answer.is_empty())
        .collect()
}

fn until_closing_brace(text: &str) -> Option<&str> {
    let mut depth = 0_usize;
    for (at, character) in text.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth == 0 => return Some(&text[..at]),
            '}' => depth -= 1,
            _ => {}
        }
    }
    None
}
