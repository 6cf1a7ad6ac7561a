//! Chooses the rule by which a reply is read.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use super::final_answer::FinalAnswer;
use super::question::{Form, Question};
use super::reply::Reply;
use super::tokens::{Token, plain, sentences};
use super::{choice, values, words};
use crate::pattern::pattern;

/// A reply with more terms than this is an explanation, and not a short answer.
const TERMS_MAX: usize = 6;
/// A longer reply is not parsed as JSON.
const JSON_BYTES_MAX: usize = 1 << 20;
/// The fields of a JSON reply that may differ between two replies with the same `answer`.
const REASONING_FIELDS: [&str; 6] = [
    "reasoning",
    "reason",
    "explanation",
    "steps",
    "thought",
    "confidence",
];

static ABSTENTION: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?ix) (?-u:\b)I(?:\ am|['’]m)?\ (?:do\ not|don['’]t|cannot|can['’]t|not\ sure|unable|sorry)(?-u:\b)
        | not\ enough\ information | cannot\ be\ determined",
    )
});
/// A code block, a heading, a list, or a line that announces more.
static LAYOUT: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(?m)```|^ *(?:#+|[-*•]|[0-9]+[.)]) |:\s*\n.*\n"));

impl Question {
    /// Returns the final answer in a complete reply to this question.
    ///
    /// Returns `None` if the reply is empty, declines to answer, or lacks the number or the choice
    /// that was asked for.
    pub fn final_answer(&self, reply: &str) -> Option<FinalAnswer> {
        self.read(&self.form, reply, TERMS_MAX)
    }

    /// Returns whether a complete `reply` gives the `known` answer to this question.
    pub fn is_answered_by(&self, reply: &str, known: &str) -> bool {
        if FinalAnswer::of_text(reply) == FinalAnswer::of_text(known) {
            return true;
        }
        // The known answer says more about the form than the question does.
        let tokens = sentences(&plain(known)).concat();
        let form = match &self.form {
            Form::Choice(_) | Form::Alternatives(_) | Form::YesOrNo => &self.form,
            _ if tokens
                .iter()
                .filter(|token| token.key().is_some())
                .all(Token::is_value) =>
            {
                &Form::Count
            }
            Form::Open | Form::Count => &Form::Unknown,
            form => form,
        };
        let read = |text| self.read(form, text, usize::MAX);
        read(reply)
            .zip(read(known))
            .is_some_and(|(own, known)| own.includes(&known))
    }

    fn read(&self, form: &Form, reply: &str, terms_max: usize) -> Option<FinalAnswer> {
        // A reasoning model thinks aloud before it answers.
        let text = reply
            .rsplit("</think>")
            .next()
            .filter(|text| !text.contains("<think>"))?
            .trim();
        if let Some(json) = self.json(text) {
            return match sole_answer(&json) {
                Some(Value::String(answer)) if *form != Form::Open => {
                    self.read(form, answer, terms_max)
                }
                Some(answer @ Value::Number(_)) => self.read(form, &answer.to_string(), terms_max),
                answer => Some(FinalAnswer::of_json(answer.unwrap_or(&json).clone())),
            };
        }
        let plain = plain(text);
        let reply = Reply::of(&plain);
        let is_unmarked = reply.marked.is_none();
        let declines = plain
            .lines()
            .next_back()
            .is_none_or(|line| ABSTENTION.is_match(line));
        if is_unmarked && declines && (*form != Form::Open || text.is_empty()) {
            return None;
        }
        let short_or_whole = || {
            let is_document = is_unmarked && (*form == Form::Open || LAYOUT.is_match(text));
            let terms = words::terms(self, form, &reply)
                .filter(|terms| !is_document && terms.len() <= terms_max);
            terms
                .and_then(FinalAnswer::of_terms)
                .or_else(|| Some(FinalAnswer::of_text(text)))
        };
        match form {
            Form::Choice(options) => {
                choice::letter(options, &reply).map(|letter| FinalAnswer::of_word(&letter))
            }
            Form::YesOrNo => words::yes_or_no(self, &reply)
                .map(FinalAnswer::of_word)
                .or_else(short_or_whole),
            Form::Count => {
                FinalAnswer::of_terms(values::result(self, &reply, values::Repeats::Count))
            }
            Form::Unknown | Form::Open | Form::Name
                if !values::is_calculation(self, form, &reply) =>
            {
                short_or_whole()
            }
            Form::Value | Form::Unknown | Form::Open | Form::Name => {
                FinalAnswer::of_terms(values::result(self, &reply, values::Repeats::DoNotCount))
                    .or_else(short_or_whole)
            }
            Form::Alternatives(_) => short_or_whole(),
        }
    }

    /// Returns the object or the list that a reply is. If the question mentions JSON, text may
    /// surround it.
    fn json(&self, text: &str) -> Option<Value> {
        let (before, rest) = text.split_at(text.find(['{', '['])?);
        let (json, after) = rest.split_at(rest.rfind(['}', ']'])? + 1);
        let is_fence =
            |text: &str| matches!(text.trim().to_lowercase().as_str(), "" | "```" | "```json");
        let is_wanted = !self.lacks(&Token::Word {
            text: String::new(),
            lowercase: "json".to_owned(),
        });
        let is_answer =
            json.len() <= JSON_BYTES_MAX && (is_wanted || (is_fence(before) && is_fence(after)));
        is_answer.then(|| serde_json::from_str(json).ok())?
    }
}

/// Returns the field `answer` of an object whose other fields only explain it.
fn sole_answer(json: &Value) -> Option<&Value> {
    let mut fields = json
        .as_object()?
        .iter()
        .filter(|(name, _)| !REASONING_FIELDS.contains(&name.as_str()));
    let (name, answer) = fields.next()?;
    (matches!(name.as_str(), "answer" | "final_answer") && fields.next().is_none())
        .then_some(answer)
}
