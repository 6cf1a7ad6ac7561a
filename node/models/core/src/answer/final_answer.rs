//! The final answer of a reply, and majority voting over such answers.

use std::cmp::Reverse;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::question::without_full_stop;
use super::spelling;

/// The part of a reply that is compared with other replies. It displays as one line.
#[derive(Clone, Debug)]
pub struct FinalAnswer {
    /// The answer as the model wrote it, without markup.
    text: String,
    /// The form that is compared.
    canonical: String,
    extent: Extent,
    /// See [`Self::is_sufficient`].
    is_sufficient: bool,
}

/// How much of the reply a [`FinalAnswer`] covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Extent {
    /// Only the answer.
    Exact,
    /// The answer, and any remarks after it.
    OpenEnded,
    WholeReply,
}

/// A short hash of a [`FinalAnswer`]. It lets a score say which models agreed on a question,
/// without their answers. Two different answers have the same one with a probability of 2^-16.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Fingerprint(pub u16);

impl FinalAnswer {
    /// Returns an answer that is structured data. The order of an object's keys does not matter.
    pub fn of_json(mut json: Value) -> Self {
        normalise(&mut json);
        Self {
            text: json.to_string(),
            canonical: json.to_string(),
            extent: Extent::Exact,
            is_sufficient: true,
        }
    }

    /// Reads a reply that is one JSON object or list, possibly in a code block.
    pub(super) fn of_json_text(reply: &str) -> Option<Self> {
        let json: Value = serde_json::from_str(spelling::without_json_fence(reply)).ok()?;
        (json.is_object() || json.is_array()).then(|| Self::short(Self::of_json(json).text()))
    }

    /// Wraps a short answer that was extracted from a reply.
    pub(super) fn short(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            canonical: spelling::canonical(text),
            extent: Extent::Exact,
            is_sufficient: true,
        }
    }

    /// Joins the different answers of one reply.
    pub(super) fn joined(answers: impl Iterator<Item = Self>) -> Option<Self> {
        let mut answers: Vec<Self> = answers.collect();
        answers.dedup();
        if answers.len() < 2 {
            return answers.pop();
        }
        let parts: Vec<&str> = answers.iter().map(Self::text).collect();
        Some(Self::short(&parts.join(", ")))
    }

    pub(super) fn open_ended(self) -> Self {
        Self {
            extent: Extent::OpenEnded,
            ..self
        }
    }

    pub(super) fn insufficient(self) -> Self {
        Self {
            is_sufficient: false,
            ..self
        }
    }

    /// Returns whether the answer can be delivered without the rest of its reply.
    pub const fn is_sufficient(&self) -> bool {
        self.is_sufficient
    }

    /// Uses a one-line reply as the answer. Returns `None` for longer replies, which are almost
    /// never equal.
    pub(super) fn of_line(reply: &str) -> Option<Self> {
        let line = spelling::unwrapped(without_full_stop(reply.trim()));
        (line.lines().count() == 1).then(|| Self {
            extent: Extent::WholeReply,
            ..Self::short(line)
        })
    }

    /// Returns whether the reply had no short answer, so that its whole text is compared.
    pub const fn is_whole_reply(&self) -> bool {
        matches!(self.extent, Extent::WholeReply)
    }

    pub(super) fn is_open_ended(&self) -> bool {
        self.extent == Extent::OpenEnded
    }

    /// Returns the answer as the model wrote it, without markup. It can have several lines.
    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn fingerprint(&self) -> Fingerprint {
        let [first, second, ..] = *blake3::hash(self.canonical.as_bytes()).as_bytes();
        Fingerprint(u16::from_le_bytes([first, second]))
    }
}

impl PartialEq for FinalAnswer {
    fn eq(&self, other: &Self) -> bool {
        self.canonical == other.canonical
    }
}

impl Eq for FinalAnswer {}

impl fmt::Display for FinalAnswer {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str(&self.text.replace(['\r', '\n'], " "))
    }
}

/// Sorts the keys of objects, and writes `2.0` as `2`.
fn normalise(json: &mut Value) {
    match json {
        Value::Array(items) => items.iter_mut().for_each(normalise),
        Value::Object(fields) => {
            fields.sort_keys();
            fields.values_mut().for_each(normalise);
        }
        Value::Number(number) => {
            if let Some(Ok(integer)) = number.to_string().strip_suffix(".0").map(str::parse::<i64>)
            {
                *json = integer.into();
            }
        }
        _ => {}
    }
}

/// An answer and the voters who gave it.
#[derive(Clone, Debug)]
pub struct Group<Voter> {
    /// The answer as the first voter spelled it. It is sufficient if any voter's is.
    pub answer: FinalAnswer,
    pub voters: Vec<Voter>,
}

/// Groups equal answers. The largest group comes first. Groups of one size keep the order of their
/// first voters, so the caller must check for a tie.
pub fn tally<Voter>(votes: impl IntoIterator<Item = (Voter, FinalAnswer)>) -> Vec<Group<Voter>> {
    let mut groups: Vec<Group<Voter>> = Vec::new();
    for (voter, answer) in votes {
        match groups.iter_mut().find(|group| group.answer == answer) {
            Some(group) => {
                group.answer.is_sufficient |= answer.is_sufficient;
                group.voters.push(voter);
            }
            None => groups.push(Group {
                answer,
                voters: vec![voter],
            }),
        }
    }
    groups.sort_by_key(|group| Reverse(group.voters.len()));
    groups
}
