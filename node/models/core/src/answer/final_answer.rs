//! What a reply finally answers, and the votes for it.

use std::cmp::Reverse;
use std::fmt;

use serde_json::Value;

use super::tokens::Token;

/// A whole text is displayed with at most this many characters.
const SHOWN_CHARS_MAX: usize = 80;

/// The part of a reply that is compared with other replies. It displays as one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinalAnswer(Content);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Content {
    /// Numbers, times and words, in their order.
    Terms(Vec<Token>),
    /// JSON with sorted keys.
    Json(String),
    /// A whole reply to an open question.
    Text(String),
}

impl FinalAnswer {
    /// Returns an answer that is structured data. The order of an object's keys does not matter.
    pub fn of_json(mut json: Value) -> Self {
        normalise(&mut json);
        Self(Content::Json(json.to_string()))
    }

    /// Returns `None` if there are no terms.
    pub(super) fn of_terms(terms: Vec<Token>) -> Option<Self> {
        (!terms.is_empty()).then_some(Self(Content::Terms(terms)))
    }

    pub(super) fn of_word(word: &str) -> Self {
        Self(Content::Terms(vec![Token::Word {
            text: word.to_owned(),
            lowercase: word.to_lowercase(),
        }]))
    }

    /// Returns an answer that is the whole text. Case, spacing and a final full stop matter only if
    /// it has several lines, as code has.
    pub fn of_text(text: &str) -> Self {
        let text = text.trim();
        if text.contains('\n') {
            return Self(Content::Text(text.to_owned()));
        }
        let words: Vec<&str> = text.trim_end_matches('.').split_whitespace().collect();
        Self(Content::Text(words.join(" ").to_lowercase()))
    }

    /// Returns whether the reply had no short answer, so that its whole text is compared.
    pub const fn is_whole_text(&self) -> bool {
        matches!(self.0, Content::Text(_))
    }

    /// Returns whether two answers are the same. This is not transitive: `5` agrees with `5 km` and
    /// with `5 miles`.
    pub fn agrees_with(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Content::Terms(own), Content::Terms(other)) => are_same_terms(own, other),
            (own, other) => own == other,
        }
    }

    /// Returns whether this answer has the `known` one, which no negation or `or` puts in doubt. It
    /// may have more, such as a first name or a unit.
    pub(super) fn includes(&self, known: &Self) -> bool {
        let (Content::Terms(own), Content::Terms(known)) = (&self.0, &known.0) else {
            return self.agrees_with(known);
        };
        let start = own
            .windows(known.len())
            .position(|terms| are_same_terms(terms, known));
        // A number in a formula is not the formula's value.
        let is_formula = own.len() > known.len() && own.iter().any(|term| term.key().is_none());
        let is_doubtful = |term: &Token| term.is_negation() || term.is_any_of("or than");
        start.is_some_and(|start| !is_formula && !own.iter().take(start).any(is_doubtful))
    }
}

impl fmt::Display for FinalAnswer {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        match &self.0 {
            Content::Terms(terms) => {
                let is_formula = terms.iter().any(|term| term.key().is_none());
                formatter.write_str(
                    &Vec::from_iter(terms.iter().map(shown)).join(if is_formula {
                        ""
                    } else {
                        " "
                    }),
                )
            }
            Content::Json(json) => formatter.write_str(json),
            Content::Text(text) => {
                let line = text.lines().next().unwrap_or_default();
                let is_cut = line.len() < text.len() || line.chars().count() > SHOWN_CHARS_MAX;
                write!(
                    formatter,
                    "{line:.SHOWN_CHARS_MAX$}{}",
                    if is_cut { "…" } else { "" }
                )
            }
        }
    }
}

/// Returns a term without its unit, so that a program can parse a number.
fn shown(term: &Token) -> String {
    match term {
        Token::Number { text, .. } | Token::Time(text) | Token::Word { text, .. } => text.clone(),
        Token::Symbol(symbol) => symbol.to_string(),
    }
}

fn are_same_terms(left: &[Token], right: &[Token]) -> bool {
    let is_same = |pair: (&Token, &Token)| match pair {
        (
            Token::Number {
                unit: Some(left), ..
            },
            Token::Number {
                unit: Some(right), ..
            },
        ) if left != right => false,
        (
            Token::Number {
                per: Some(left), ..
            },
            Token::Number {
                per: Some(right), ..
            },
        ) if left != right => false,
        (Token::Symbol(left), Token::Symbol(right)) => left == right,
        (left, right) => left.key() == right.key(),
    };
    left.len() == right.len() && left.iter().zip(right).all(is_same)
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

/// An answer, and those who gave it.
#[derive(Clone, Debug)]
pub struct Group<Voter> {
    /// The answer in the form of the first voter.
    pub answer: FinalAnswer,
    pub voters: Vec<Voter>,
}

/// Groups the answers that all agree with each other. The largest group comes first. Groups of one
/// size keep the order of their first voters, so the caller must check for a tie.
pub fn tally<Voter>(votes: impl IntoIterator<Item = (Voter, FinalAnswer)>) -> Vec<Group<Voter>> {
    let mut groups: Vec<(Group<Voter>, Vec<FinalAnswer>)> = Vec::new();
    for (voter, answer) in votes {
        match groups
            .iter_mut()
            .find(|(_, answers)| answers.iter().all(|other| other.agrees_with(&answer)))
        {
            Some((group, answers)) => {
                group.voters.push(voter);
                answers.push(answer);
            }
            None => groups.push((
                Group {
                    answer: answer.clone(),
                    voters: vec![voter],
                },
                vec![answer],
            )),
        }
    }
    groups.sort_by_key(|(group, _)| Reverse(group.voters.len()));
    groups.into_iter().map(|(group, _)| group).collect()
}
