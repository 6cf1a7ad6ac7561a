//! A question, and the rules that read the replies to it.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::Regex;

use super::marker::{self, Marked, Marker};
use super::{FinalAnswer, spelling};
use crate::pattern::pattern;

/// The label of an option in a question, such as `B)` or `B.`.
static OPTION: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?:^|[\s(（])([A-Z])[.．、)）:]"));
/// A capital letter that is not part of a word.
static LETTER: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?-u:\b)[A-Z](?-u:\b)"));
/// An option's label at the start of an answer.
static CHOSEN: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\**\(?([A-Z])(?:[.．):]|\**$)"));
/// What may precede an unmarked option on its line: a short label in any language.
static OPTION_LEAD: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^[^:：】\],.，。]{1,24}[:：】\]]+"));
/// What may precede an unmarked number: a calculation, or the `A:` and `####` of question sets.
static NUMBER_LEAD: LazyLock<Regex> = LazyLock::new(|| pattern(r"^(?:A: |#+ |[^\p{L}]+=)"));
/// A tag or a full stop at the end of a line.
static LINE_END: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?:[.。]|</?\w+>)$"));

/// Reads the replies to one question.
#[derive(Clone, Debug)]
pub struct Question {
    /// The letters of a multiple-choice question. Empty for any other.
    options: BTreeSet<char>,
    /// The built-in markers that the request mentions.
    named: Vec<Marker>,
    /// Replaces the built-in markers in a grade.
    marker: Option<Regex>,
}

impl Question {
    /// Takes the text of the user's last message.
    pub fn new(text: &str) -> Self {
        let labels: BTreeSet<char> = OPTION
            .captures_iter(text)
            .filter_map(|found| found[1].chars().next())
            .collect();
        let mut options: BTreeSet<char> = ('A'..='Z')
            .take_while(|letter| labels.contains(letter))
            .collect();
        if options.len() < 2 {
            options.clear();
        }
        Self {
            options,
            named: Marker::named_in(text).collect(),
            marker: None,
        }
    }

    /// Adds the request's instructions, such as its system message, which may name a marker.
    #[must_use]
    pub fn with_instructions(mut self, text: &str) -> Self {
        self.named.extend(Marker::named_in(text));
        self
    }

    /// Reads only the answers that `marker` matches. The answer is the first group of the last
    /// match, or that match if there is no group.
    #[must_use]
    pub fn with_marker(self, marker: Regex) -> Self {
        Self {
            marker: Some(marker),
            ..self
        }
    }

    /// Returns the answer by which a complete reply is graded. Unlike a [vote](Self::vote), it can be
    /// an unmarked number or letter on the last line.
    pub fn final_answer(&self, reply: &str) -> Option<FinalAnswer> {
        if let Some(marker) = &self.marker {
            let found = marker.captures_iter(reply).last()?;
            let answer = found.get(1).or_else(|| found.get(0))?;
            let answer = answer.as_str().trim();
            return (!answer.is_empty()).then(|| self.delimited(answer));
        }

        match marker::find(reply).or_else(|| marker::find_phrase(reply)) {
            Some(marked) => self.marked(&marked),
            None => FinalAnswer::of_json_text(reply)
                .or_else(|| self.last_line(reply))
                .or_else(|| FinalAnswer::of_line(reply)),
        }
    }

    /// Reads the answers that a reply marks.
    pub(super) fn marked(&self, Marked { marker, texts }: &Marked) -> Option<FinalAnswer> {
        if marker.is_delimited() {
            return FinalAnswer::joined(texts.iter().map(|text| self.delimited(text)));
        }
        FinalAnswer::joined(texts.iter().map(|text| self.prose(text))).map(FinalAnswer::open_ended)
    }

    /// Returns whether the request mentions `marker`.
    pub(super) fn names(&self, marker: Marker) -> bool {
        self.named.contains(&marker)
    }

    pub(super) fn is_multiple_choice(&self) -> bool {
        !self.options.is_empty()
    }

    pub(super) const fn has_own_marker(&self) -> bool {
        self.marker.is_some()
    }

    /// Reads a text that has nothing but an answer.
    pub(super) fn delimited(&self, text: &str) -> FinalAnswer {
        let text = spelling::unwrapped(text);
        FinalAnswer::short(self.option(text).unwrap_or(text))
    }

    /// Reads the text after a label or a phrase.
    pub(super) fn prose(&self, text: &str) -> FinalAnswer {
        // The marker and the answer may share one emphasis, as in `**Answer: 5**`.
        let text = without_full_stop(text);
        let text = match text.strip_suffix("**") {
            Some(inner) if !inner.contains("**") => without_full_stop(inner),
            _ => text,
        };
        self.delimited(text)
    }

    /// Reads an unmarked number or option letter from the last line. Returns `None` if another line
    /// has the same form, because the lines are then probably a list.
    fn last_line(&self, reply: &str) -> Option<FinalAnswer> {
        let mut lines = reply.trim().lines().rev();
        let last = lines.next()?;
        let answer = self.line(last)?;
        let is_list = lines.any(|line| self.line(line).is_some());
        (!is_list).then_some(answer)
    }

    fn line(&self, line: &str) -> Option<FinalAnswer> {
        let line = LINE_END.replace(line.trim(), "");
        let after = |lead: &Regex| {
            let start = lead.find(&line).map_or(0, |lead| lead.end());
            spelling::unwrapped(line[start..].trim())
        };
        let number = after(&NUMBER_LEAD);
        let number = spelling::number(number).map(|_| number);
        self.option(after(&OPTION_LEAD))
            .or(number)
            .map(FinalAnswer::short)
    }

    /// Extracts the letter from `B`, `(B)` or `B) Jupiter`. Returns `None` if the text also
    /// mentions another option.
    pub(super) fn option<'a>(&self, text: &'a str) -> Option<&'a str> {
        let letter = CHOSEN.captures(text)?.get(1)?.as_str();
        let is_option = |word: &str| word.chars().all(|it| self.options.contains(&it));
        let has_other = LETTER
            .find_iter(text)
            .any(|other| other.as_str() != letter && is_option(other.as_str()));
        (is_option(letter) && !has_other).then_some(letter)
    }
}

/// Removes a sentence's final full stop, but keeps the dots in `cd ..` and `git add .`.
pub(super) fn without_full_stop(text: &str) -> &str {
    match text.strip_suffix(['.', '。']) {
        Some(sentence) if !sentence.ends_with([' ', '.', '/']) => sentence,
        _ => text,
    }
}
