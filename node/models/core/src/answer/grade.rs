//! Grading: compares a reply with the known answers to its question.
//!
//! A grade may be more lenient than a vote, because one side is known to be right. It states its
//! [`Basis`], so that a check can say how many marks rest on a lenient rule.

use std::sync::LazyLock;

use regex::Regex;
use serde::{Deserialize, Serialize};

use super::{FinalAnswer, Question, spelling};
use crate::pattern::pattern;

/// A number with a currency sign before it, or a unit after it.
static QUANTITY: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^\\?\p{Sc}?([-−0-9,.]+)(?:\\?%|°[CF]?| [\p{L}/]+)?$"));
/// A number, a word, or one character of a script that has no spaces between its words.
static WORD: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?x) (?:\B-)? [0-9]+ (?:[.,][0-9]+)*
        | [\p{Han}\p{Hiragana}\p{Katakana}\p{Thai}]
        | [[\p{L}\p{M}]--[\p{Han}\p{Hiragana}\p{Katakana}\p{Thai}]]+",
    )
});

/// The mark of one reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grade {
    pub is_right: bool,
    pub basis: Basis,
}

/// The rule that has decided a grade.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Basis {
    /// The reply's final answer was compared with the known ones.
    FinalAnswer,
    /// The final answer matches a known one, ignoring a unit, a trailing remark or the case of its
    /// first letter.
    Lenient,
    /// The reply marks no answer, so it was searched for the words of a known one. This also finds
    /// "Paris" in "It is not Paris".
    Search,
    /// The reply marks no answer, and a text search would be unreliable, as for a multiple-choice
    /// question. The reply counts as wrong.
    Unread,
}

impl Question {
    /// Grades a complete reply. Any of the `known` answers is right.
    pub fn grade(&self, reply: &str, known: &[String]) -> Grade {
        let known: Vec<FinalAnswer> = known
            .iter()
            .flat_map(|text| {
                let as_json = FinalAnswer::of_json_text(text);
                [Some(self.delimited(text)), as_json]
            })
            .flatten()
            .collect();

        let (is_right, basis) = match self.final_answer(reply) {
            Some(answer) if known.contains(&answer) => (true, Basis::FinalAnswer),
            Some(answer) if !answer.is_whole_reply() => {
                if known.iter().any(|known| self.is_nearly(&answer, known)) {
                    (true, Basis::Lenient)
                } else {
                    (false, Basis::FinalAnswer)
                }
            }
            // A reply to a multiple-choice question often discusses every option.
            _ if self.is_multiple_choice() || self.has_own_marker() => (false, Basis::Unread),
            _ => {
                let reply = words(reply);
                let is_found = known
                    .iter()
                    .any(|known| contains(&reply, &words(known.text())));
                (is_found, Basis::Search)
            }
        };
        Grade { is_right, basis }
    }

    fn is_nearly(&self, answer: &FinalAnswer, known: &FinalAnswer) -> bool {
        if !answer.is_open_ended() {
            return has_only_minor_difference(answer, known);
        }

        // The known answer may end with a full stop too, as an abbreviation does.
        let known = self.prose(known.text());
        let text = answer.text();
        let starts = ["\n", ". ", "。", ") "].map(|end| text.split(end).next().unwrap_or(text));
        starts.into_iter().any(|start| {
            let start = self.prose(start.trim_end());
            start == known || has_only_minor_difference(&start, &known)
        })
    }
}

/// Returns whether `answer` differs from `known` only by a unit (`5 km` for `5`) or by the case of
/// its first letter (`paris` for `Paris`).
fn has_only_minor_difference(answer: &FinalAnswer, known: &FinalAnswer) -> bool {
    if let Some(known) = spelling::number(known.text()) {
        let quantity = QUANTITY.captures(answer.text());
        return quantity.and_then(|parts| spelling::number(&parts[1])) == Some(known);
    }

    let mut answer = answer.text().chars();
    let mut known = known.text().chars();
    let (Some(first), Some(known_first)) = (answer.next(), known.next()) else {
        return false;
    };
    first.to_lowercase().eq(known_first.to_lowercase())
        && answer.as_str() == known.as_str()
        && known.as_str().starts_with(char::is_lowercase)
}

fn words(text: &str) -> Vec<String> {
    WORD.find_iter(text)
        .map(|word| spelling::number(word.as_str()).unwrap_or_else(|| word.as_str().to_lowercase()))
        .collect()
}

fn contains(words: &[String], wanted: &[String]) -> bool {
    !wanted.is_empty() && words.windows(wanted.len()).any(|run| run == wanted)
}
