//! A question, and the rules that read the replies to it.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::Regex;

use super::marker::{self, Marked};
use super::{FinalAnswer, spelling};
use crate::pattern::pattern;

/// The label of an option in a question, such as `B)` or `B.`.
static OPTION: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?:^|[\s(（])([A-Z])[.．、)）:]"));
/// A capital letter that is not part of a word.
static LETTER: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?-u:\b)[A-Z](?-u:\b)"));
/// An option's label at the start of an answer.
static CHOSEN: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\**\(?([A-Z])(?:[.．):]|\**$)"));
/// What may precede an unmarked answer on its line: a short label, a heading or a calculation.
static LEAD: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^(?:[^:：】\],.，。]{1,24}[:：】\]]+|#+|[^\p{L}]+=)"));
/// A tag or a full stop at the end of a line.
static LINE_END: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?:[.。]|</?\w+>)$"));

/// Reads the replies to one question.
#[derive(Clone, Debug)]
pub struct Question {
    /// The letters of a multiple-choice question. Empty for any other.
    options: BTreeSet<char>,
    /// Replaces the built-in markers.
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
            marker: None,
        }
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

    /// Returns the final answer of a complete reply, by the rules of [the module](super).
    pub fn final_answer(&self, reply: &str) -> Option<FinalAnswer> {
        if let Some(marker) = &self.marker {
            let found = marker.captures_iter(reply).last()?;
            let answer = found.get(1).or_else(|| found.get(0))?;
            let answer = answer.as_str().trim();
            return (!answer.is_empty()).then(|| self.delimited(answer));
        }

        match marker::find(reply) {
            Some(Marked::Delimited(answers)) => self.all_of(&answers),
            Some(Marked::Prose(answer)) => self.prose(&answer),
            None => FinalAnswer::of_json_text(reply)
                .or_else(|| self.last_line(reply))
                .or_else(|| FinalAnswer::of_line(reply)),
        }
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

    /// Joins the different answers of one reply, which may be the parts of one answer.
    fn all_of(&self, texts: &[String]) -> Option<FinalAnswer> {
        let mut answers: Vec<FinalAnswer> = texts.iter().map(|text| self.delimited(text)).collect();
        answers.dedup();
        if answers.len() < 2 {
            return answers.pop();
        }
        let parts: Vec<&str> = answers.iter().map(FinalAnswer::text).collect();
        Some(FinalAnswer::short(&parts.join(", ")))
    }

    fn prose(&self, text: &str) -> Option<FinalAnswer> {
        // Only after a number or a letter is it certain that a full stop ends the answer, and not
        // an abbreviation or the number of an item in a list.
        let first_line = text.lines().next()?;
        if let Some((sentence, _)) = first_line.split_once(". ")
            && first_line.len() == text.len()
            && let Some(answer) = self.number_or_option(sentence)
        {
            return Some(answer);
        }
        if let Some(sentence) = first_line.trim_end().strip_suffix('.')
            && let Some(answer) = self.number_or_option(sentence)
        {
            return Some(answer);
        }

        // The marker and the answer may share one emphasis, as in `**Answer: 5**`.
        let text = match text.strip_suffix("**") {
            Some(inner) if !inner.contains("**") => inner,
            _ => text,
        };
        Some(self.delimited(without_full_stop(text.trim())))
    }

    /// The rule for unmarked numbers and choices. If other lines look the same, they are a list.
    fn last_line(&self, reply: &str) -> Option<FinalAnswer> {
        let mut lines = reply.trim().lines().rev();
        let last = lines.next()?;
        let answer = self.line(last)?;
        let is_list = lines.any(|line| self.line(line).is_some());
        (!is_list).then_some(answer)
    }

    fn line(&self, line: &str) -> Option<FinalAnswer> {
        let line = LEAD.replace(line.trim(), "");
        self.number_or_option(&LINE_END.replace(&line, ""))
    }

    fn number_or_option(&self, text: &str) -> Option<FinalAnswer> {
        let text = spelling::unwrapped(text.trim());
        match self.option(text) {
            Some(letter) => Some(FinalAnswer::short(letter)),
            None => spelling::number(text).map(|_| FinalAnswer::short(text)),
        }
    }

    /// Returns the letter of `B`, `(B)` or `B) Jupiter`, unless the text has another option's.
    fn option<'a>(&self, text: &'a str) -> Option<&'a str> {
        let letter = CHOSEN.captures(text)?.get(1)?.as_str();
        let is_option = |word: &str| word.chars().all(|it| self.options.contains(&it));
        let has_other = LETTER
            .find_iter(text)
            .any(|other| other.as_str() != letter && is_option(other.as_str()));
        (is_option(letter) && !has_other).then_some(letter)
    }
}

/// Removes the full stop of a sentence. That of `cd ..` or `git add .` stays.
pub(super) fn without_full_stop(text: &str) -> &str {
    match text.strip_suffix('.') {
        Some(sentence) if !sentence.ends_with([' ', '.', '/']) => sentence,
        _ => text,
    }
}
