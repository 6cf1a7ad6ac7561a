//! Finds the answer markers in a reply, such as `Answer:`, `<answer>` and `\boxed{}`.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use super::spelling;
use crate::pattern::pattern;

/// The text to append to a question, so that the model marks its answer.
pub const MARK_INSTRUCTION: &str = "If one short answer settles this request, such as a number, a \
    name, a choice or a command, end your reply with a line that has only \"Answer:\" and that \
    answer. Otherwise, or if the request asks for another format, write no such line.";

static JSON_FIELD: LazyLock<Regex> = LazyLock::new(|| pattern(r#""answer"\s*:\s*"#));
static TAG: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?s)<answer>(.*?)</answer>"));
const BOX: &str = r"\boxed{";
/// `Answer:` at the start of a line or a sentence, in any Markdown emphasis.
static LABEL: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"(?im)(?:^[#>* ]*|\. \**)(?:final |correct )?answer(?:\*\*:|:\*\*|:)")
});
static PHRASE: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?i)\banswer is\b:?"));
/// [`PHRASE`] as a sentence of its own, which no other words qualify.
static CONCLUSION: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(?im)(?:^[#>* ]*|\. \**)the (?:final |correct )?answer is\b:?"));
/// The labels of GSM8K, on which many models were trained.
static LAST_LINE: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?m)^(?:A:|####) (.+)\s*\z"));

/// A way to mark an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Marker {
    JsonField,
    Tag,
    Box,
    Label,
    Phrase,
    LastLine,
}

/// The answers that a reply marks. Several may be the parts of one answer.
pub(super) struct Marked {
    pub(super) marker: Marker,
    /// If the marker does not show where an answer ends, each has all text up to the next marker.
    pub(super) texts: Vec<String>,
}

impl Marker {
    const ALL: [Self; 6] = [
        Self::JsonField,
        Self::Tag,
        Self::Box,
        Self::Label,
        Self::Phrase,
        Self::LastLine,
    ];

    /// Returns the markers that a request mentions.
    pub(super) fn named_in(request: &str) -> impl Iterator<Item = Self> {
        Self::ALL
            .into_iter()
            .filter(move |marker| request.contains(marker.name()))
    }

    const fn name(self) -> &'static str {
        match self {
            Self::JsonField => r#""answer""#,
            Self::Tag => "<answer>",
            Self::Box => r"\boxed",
            Self::Label => "Answer:",
            Self::Phrase => "answer is",
            Self::LastLine => "#### ",
        }
    }

    /// Returns whether the marker also shows where its answer ends.
    pub(super) const fn is_delimited(self) -> bool {
        matches!(self, Self::JsonField | Self::Tag | Self::Box)
    }

    /// Returns a text that has only this marker and `answer`, which was found in `reply`.
    pub(super) fn write(self, answer: &str, reply: &str) -> String {
        match self {
            Self::JsonField => {
                let is_string = JSON_FIELD
                    .split(reply)
                    .skip(1)
                    .any(|it| it.starts_with('"'));
                if is_string || serde_json::from_str::<Value>(answer).is_err() {
                    format!(r#"{{"answer": {}}}"#, Value::from(answer))
                } else {
                    format!(r#"{{"answer": {answer}}}"#)
                }
            }
            Self::Tag => format!("<answer>{answer}</answer>"),
            Self::Box => format!("{BOX}{answer}}}"),
            Self::Label => format!("Answer: {answer}"),
            Self::Phrase => format!("The answer is {answer}"),
            Self::LastLine => format!("#### {answer}"),
        }
    }
}

impl Marked {
    fn one(marker: Marker, text: &str) -> Self {
        Self {
            marker,
            texts: vec![text.to_owned()],
        }
    }
}

/// Returns whether a request mentions a delimited marker, which means that it prescribes its own
/// answer format.
pub fn names_a_marker(request: &str) -> bool {
    Marker::named_in(request).any(Marker::is_delimited)
}

/// Returns the labelled or delimited answers. If the reply has several kinds of marker, the most
/// explicit kind wins.
pub(super) fn find(reply: &str) -> Option<Marked> {
    let labelled: Vec<&str> = texts_after(&LABEL, reply).collect();
    // A reply may box the result of a step, and label its answer afterwards.
    let ends_with_label = labelled.last().is_some_and(|last| !names_a_marker(last));
    if ends_with_label {
        let answers = labelled.into_iter().map(without_inner_phrase);
        return Some(Marked {
            marker: Marker::Label,
            texts: answers.map(str::to_owned).collect(),
        });
    }

    [Marker::JsonField, Marker::Tag, Marker::Box]
        .into_iter()
        .zip([json_fields, tags, boxes])
        .map(|(marker, find_all)| Marked {
            marker,
            texts: find_all(reply),
        })
        .find(|marked| !marked.texts.is_empty())
}

/// Returns the answer with which a reply concludes, as in "The answer is 5" or "#### 5".
pub(super) fn find_conclusion(reply: &str) -> Option<Marked> {
    if let Some(answer) = texts_after(&CONCLUSION, reply).last() {
        return Some(Marked::one(Marker::Phrase, answer));
    }
    // With any text but a number, the line is a heading or a part of a dialogue.
    let answer = LAST_LINE.captures(reply)?.get(1)?.as_str().trim();
    spelling::number(answer).map(|_| Marked::one(Marker::LastLine, answer))
}

/// Returns what follows the last "answer is", in whatever sentence.
pub(super) fn find_phrase(reply: &str) -> Option<Marked> {
    let answer = texts_after(&PHRASE, reply).last()?;
    Some(Marked::one(Marker::Phrase, answer))
}

fn texts_after<'a>(marker: &'a Regex, reply: &'a str) -> impl Iterator<Item = &'a str> {
    let texts = marker.split(reply).skip(1).map(str::trim);
    texts.filter(|text| text.contains(|it: char| it != '*' && !it.is_whitespace()))
}

/// In "Final answer: The answer is 5", the inner marker counts.
fn without_inner_phrase(text: &str) -> &str {
    match PHRASE.find(text) {
        Some(inner) if text[..inner.start()].eq_ignore_ascii_case("the ") => {
            text[inner.end()..].trim()
        }
        _ => text,
    }
}

/// Returns the values of the fields `answer`. The JSON around them is often invalid.
fn json_fields(reply: &str) -> Vec<String> {
    JSON_FIELD
        .split(reply)
        .skip(1)
        .filter_map(json_value_at_start)
        .collect()
}

fn json_value_at_start(text: &str) -> Option<String> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter();
    match values.next()? {
        // Models do not escape LaTeX, so `\frac` and `\boxed` arrive as control characters.
        Ok(Value::String(value)) => Some(value.replace('\u{c}', r"\f").replace('\u{8}', r"\b")),
        // The original text keeps all digits of a long number.
        Ok(_) => Some(text[..values.byte_offset()].to_owned()),
        // A variable's name shows that this is code, and not an answer.
        Err(_) if text.starts_with(char::is_lowercase) => None,
        Err(_) => text.lines().next().map(str::to_owned),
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
