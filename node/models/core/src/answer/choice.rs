//! Reads the answer to a multiple-choice question.

use std::collections::BTreeSet;

use super::reply::{Reply, is_conclusion};
use super::tokens::Token;

/// Returns the letter of the option that a reply chooses. `options` has the words of each, from A
/// on.
///
/// A reply often discusses every option, so the position of a sentence says nothing.
pub(super) fn letter(options: &[Vec<String>], reply: &Reply) -> Option<String> {
    let is_rejection =
        |token: &Token| token.is_negation() || token.is_any_of("incorrect wrong or either");
    if let Some(marked) = &reply.marked {
        let (before, _) =
            marked.split_at(marked.iter().position(is_rejection).unwrap_or(marked.len()));
        let is_undecided =
            marked.iter().any(|token| token.is_any_of("or")) && labels(options, marked).len() > 1;
        let chosen = labels(options, before)
            .first()
            .copied()
            .or_else(|| only(quoted(options, marked)));
        return chosen.filter(|_| !is_undecided).map(String::from);
    }

    // A reply without labels may quote an option instead.
    let has_labels = reply
        .sentences
        .iter()
        .any(|sentence| !labels(options, sentence).is_empty());
    let named = |sentence: &Vec<Token>| {
        if has_labels {
            labels(options, sentence)
        } else {
            quoted(options, sentence)
        }
    };
    // In "D) It does not", the negation is a part of the option.
    let is_plain =
        |sentence: &&Vec<Token>| !without_options(options, sentence).iter().any(is_rejection);
    let is_decision = |sentence: &&Vec<Token>| {
        is_conclusion(sentence)
            || sentence
                .iter()
                .any(|token| token.is_any_of("correct best right choose"))
    };
    let plain = || reply.sentences.iter().filter(is_plain);
    let decided: Vec<char> = plain().filter(is_decision).flat_map(named).collect();
    only(if decided.is_empty() {
        plain().flat_map(named).collect()
    } else {
        decided
    })
    .map(String::from)
}

fn only(letters: Vec<char>) -> Option<char> {
    let letters = BTreeSet::from_iter(letters);
    letters.first().copied().filter(|_| letters.len() == 1)
}

/// Returns the letters in a sentence, in order. The article `A`, the pronoun `I` and `Vitamin C` do
/// not count.
fn labels(options: &[Vec<String>], sentence: &[Token]) -> Vec<char> {
    let sentence = without_options(options, sentence);
    let label = |(at, token): (usize, &Token)| {
        let Token::Word { text, .. } = token else {
            return None;
        };
        let letter = ('A'..='J')
            .take(options.len())
            .find(|letter| text.eq_ignore_ascii_case(&letter.to_string()))?;
        let next = sentence.get(at + 1);
        let is_closed = next == Some(&Token::Symbol(')')) || sentence.len() == 1;
        let is_word = matches!(letter, 'A' | 'I')
            && next.is_some_and(|next| next.key().is_some() && !next.is_any_of("is or"));
        (is_closed || (!token.is_lowercase_word() && !is_word)).then_some(letter)
    };
    sentence.iter().enumerate().filter_map(label).collect()
}

/// Returns the letters of the options whose words are in a sentence.
fn quoted(options: &[Vec<String>], sentence: &[Token]) -> Vec<char> {
    let words: Vec<&str> = sentence.iter().filter_map(Token::key).collect();
    let is_quoted = |option: &Vec<String>| {
        !option.is_empty() && words.windows(option.len()).any(|it| it == option)
    };
    ('A'..)
        .zip(options)
        .filter(|(_, option)| is_quoted(option))
        .map(|(letter, _)| letter)
        .collect()
}

/// Removes the options of several words from a sentence.
fn without_options(options: &[Vec<String>], sentence: &[Token]) -> Vec<Token> {
    let mut kept: Vec<Token> = Vec::new();
    for token in sentence {
        kept.push(token.clone());
        let ends_with = |option: &&Vec<String>| {
            let end = kept.iter().rev().take(option.len()).map(Token::key);
            option.len() > 1 && end.eq(option.iter().rev().map(|word| Some(word.as_str())))
        };
        if let Some(option) = options.iter().find(ends_with) {
            kept.truncate(kept.len() - option.len());
        }
    }
    kept
}
