//! Reads an answer that is a number, a time, a date or a formula.

use super::question::{Form, Question};
use super::reply::{Reply, is_conclusion, is_filler};
use super::tokens::Token;

/// Whether a reply that has only values of the question has answered with one of them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeats {
    Count,
    DoNotCount,
}

/// Returns whether a reply to a question of unknown form ends in a value that it has computed.
pub(super) fn is_calculation(question: &Question, form: &Form, reply: &Reply) -> bool {
    if let Some(marked) = &reply.marked {
        return marked
            .iter()
            .find(|token| token.key().is_some())
            .is_some_and(Token::is_value)
            || is_formula(marked);
    }
    if let [only] = reply.sentences.as_slice()
        && only.first().is_some_and(Token::is_value)
        && is_formula(only)
    {
        return true;
    }
    let has_result = |sentence: &Vec<Token>| {
        has_equals(sentence) || sentence.iter().any(|it| is_new(question, it))
    };
    let is_explanation = reply
        .sentences
        .iter()
        .rev()
        .take_while(|sentence| !has_result(sentence))
        .count()
        > 1;
    *form == Form::Unknown
        && question.values >= 2
        && reply.sentences.iter().any(has_result)
        && !is_explanation
}

/// Returns the values that a reply gives as its result.
pub(super) fn result(question: &Question, reply: &Reply, repeats: Repeats) -> Vec<Token> {
    let has_value = |sentence: &&Vec<Token>| sentence.iter().any(Token::is_value);
    if let Some(marked) = reply
        .marked
        .as_ref()
        .filter(|marked| has_value(marked) || is_formula(marked))
    {
        return stated(question, marked);
    }
    let has_result = |sentence: &&Vec<Token>| {
        has_equals(sentence) || sentence.iter().any(|it| is_new(question, it))
    };
    let concluding = reply
        .sentences
        .iter()
        .rfind(has_value)
        .filter(|last| is_conclusion(last) && repeats == Repeats::Count);
    let repeating = || {
        reply
            .sentences
            .iter()
            .rfind(has_value)
            .filter(|_| repeats == Repeats::Count)
    };
    let Some(last) = concluding
        .or_else(|| reply.sentences.iter().rfind(has_result))
        .or_else(repeating)
    else {
        return Vec::new();
    };
    // A reply can also start with its result, in the words of the question, and explain it
    // afterwards.
    let is_plain =
        |token: &Token| !token.is_lowercase_word() || is_filler(token) || !question.lacks(token);
    let claim = reply
        .sentences
        .iter()
        .find(has_result)
        .filter(|first| *first != last && !has_equals(first) && !is_conclusion(last));
    match claim {
        Some(fact)
            if question.values == 0
                && (question.is_repeated_in(fact) || fact.iter().any(is_filler)) =>
        {
            stated(question, fact)
        }
        Some(first)
            if question.values == 0
                || (Some(first) == reply.sentences.first() && first.iter().all(is_plain)) =>
        {
            let mut both = [stated(question, first), stated(question, last)].concat();
            both.dedup_by(|later, earlier| later.key() == earlier.key());
            both
        }
        _ => stated(question, last),
    }
}

/// Returns the values that a sentence states, without the operands that lead to them.
fn stated(question: &Question, sentence: &[Token]) -> Vec<Token> {
    // "He had 36 and ate 5, so he has 31 left."
    let after_so = sentence
        .rsplit(|token| token.is_any_of("so therefore"))
        .next();
    let sentence = after_so
        .filter(|clause| clause.iter().any(|token| is_new(question, token)))
        .unwrap_or(sentence);
    let sides: Vec<&[Token]> = sentence.split(is_equals).collect();
    let values = |side: &[Token]| {
        side.iter()
            .filter(|token| token.is_value())
            .cloned()
            .collect::<Vec<_>>()
    };
    let mut results = Vec::new();
    match sides.as_slice() {
        [.., last] if is_formula(last) => {
            return last
                .iter()
                .filter(|token| !is_filler(token))
                .cloned()
                .collect();
        }
        [_, between @ .., last] if !values(last).is_empty() => {
            // In `x = 2 and y = 3`, the 2 is a result. In `x = 6 / 2 = 3`, the 6 is not.
            let is_operator =
                |token: &Token| matches!(token, Token::Symbol('+' | '-' | '*' | '/' | '×' | '÷'));
            let is_result =
                |side: &&&[Token]| values(side).len() == 1 && !side.iter().any(is_operator);
            results.extend(
                between
                    .iter()
                    .filter(is_result)
                    .flat_map(|side| values(side)),
            );
            let after = values(last).into_iter().enumerate();
            results.extend(
                after
                    .filter(|(at, value)| *at == 0 || question.lacks(value))
                    .map(|(_, value)| value),
            );
        }
        _ => {
            let counted = question.counted.as_deref();
            let counts = sentence
                .windows(2)
                .filter(|pair| counted.is_some() && pair.last().and_then(Token::key) == counted);
            results.extend(counts.flat_map(values));
            if results.len() != 1 {
                results = values(sentence);
            }
            // The others repeat the question, unless the answer happens to be one of its values.
            if results.iter().any(|value| question.lacks(value)) {
                results.retain(|value| question.lacks(value));
            }
        }
    }
    results.dedup_by(|later, earlier| later.key() == earlier.key());
    // `20 July 1969` and `July 20, 1969` are one date.
    results.sort_by_key(Token::is_number);
    results
}

/// Returns whether the numbers in a text mean nothing without its symbols, as in `2\sqrt{2}` or
/// `x > 3`.
fn is_formula(tokens: &[Token]) -> bool {
    tokens.iter().any(|token| match token {
        Token::Symbol(symbol) => "+*^<>[\\√±≤≥".contains(*symbol) || symbol.is_numeric(),
        _ => token.is_any_of("x y z π"),
    })
}

fn is_new(question: &Question, token: &Token) -> bool {
    token.is_value() && question.lacks(token)
}

const fn is_equals(token: &Token) -> bool {
    matches!(token, Token::Symbol('=' | '≈'))
}

fn has_equals(sentence: &[Token]) -> bool {
    sentence.iter().any(is_equals)
}
