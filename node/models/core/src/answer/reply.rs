//! A reply, split into what the rules look at.

use std::sync::LazyLock;

use regex::Regex;

use super::tokens::{Token, sentences};
use crate::pattern::pattern;

/// Words that carry no part of an answer.
const FILLERS: &str = "a an the is are was were be been it its this that these those they he she \
    there of in on at to by for as with and so sure certainly well course okay ok here answer \
    correct right final therefore thus hence i think believe would will has have had called known \
    named located indeed actually about approximately great good question what which who how do \
    does did our";
const CONCLUSIONS: &str = "so therefore thus hence total altogether answer";

/// The ways in which models announce their answer. The group is the answer.
static MARKER: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?x)
          \\boxed\{((?:[^{}]|\{(?:[^{}]|\{[^{}]*\})*\})*)\}
        | <answer>\s*([^<]+)</answer>
        | (?:^|\n)(?:\#{4}|A:)\ *([^\n]+)\s*$
        | (?i:(?:^|[\n.\#]\ *|(?:final|correct)\ )answer\ *: | answer\ is\ *:?)\s*([^\n]+)",
    )
});

pub(super) struct Reply {
    /// The first sentence after the last marker.
    pub(super) marked: Option<Vec<Token>>,
    pub(super) sentences: Vec<Vec<Token>>,
}

impl Reply {
    /// Reads a text without markup.
    pub(super) fn of(plain: &str) -> Self {
        // "The answer is \boxed{5}" has two markers, of which the inner one counts.
        let last = |text| {
            let answers = MARKER
                .captures_iter(text)
                .filter_map(|found| found.iter().skip(1).flatten().next());
            answers
                .map(|answer| answer.as_str())
                .filter(|answer| !answer.starts_with("correct"))
                .last()
        };
        let marked = last(plain).map(|answer| last(answer).unwrap_or(answer));
        let split = |text| {
            sentences(text)
                .into_iter()
                .map(|sentence| without_remarks(&sentence))
        };
        Self {
            marked: marked.and_then(|answer| split(answer).next()),
            sentences: split(plain).collect(),
        }
    }
}

pub(super) fn is_filler(token: &Token) -> bool {
    token.is_any_of(FILLERS)
}

/// Returns whether a sentence has a word such as `therefore`.
pub(super) fn is_conclusion(sentence: &[Token]) -> bool {
    sentence.iter().any(|token| token.is_any_of(CONCLUSIONS))
}

/// Removes the remarks in parentheses. Arithmetic stays, and so does a letter, which is an option
/// or a variable.
fn without_remarks(sentence: &[Token]) -> Vec<Token> {
    let is_long_word = |token: &Token| matches!(token, Token::Word { text, .. } if text.len() > 1);
    let is_unit = |token: &Token| matches!(token, Token::Number { unit: Some(_), .. });
    let mut kept: Vec<Token> = Vec::new();
    let mut opened = None;
    for token in sentence {
        kept.push(token.clone());
        if *token == Token::Symbol('(') {
            opened = Some(kept.len() - 1);
        } else if let Some(start) = opened
            .take_if(|_| *token == Token::Symbol(')'))
            .filter(|start| *start > 0)
            && kept
                .iter()
                .skip(start)
                .any(|token| is_long_word(token) || is_unit(token))
        {
            kept.truncate(start);
        }
    }
    kept
}
