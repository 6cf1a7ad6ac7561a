//! The form of the answer that a question asks for.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::Regex;

use super::reply::is_filler;
use super::tokens::{Token, plain, sentences};
use crate::pattern::pattern;

/// A sentence that starts with one of these asks for a text.
const OPEN_VERBS: &str = "write explain review describe summarise summarize translate compare \
    suggest draft design discuss rewrite improve implement create generate refactor debug fix \
    analyse analyze critique outline propose recommend plan help why should";
const COMPARISONS: &str = "differences pros advantages benefits";
const POLITE_WORDS: &str = "please can could would you now briefly";
const AUXILIARIES: &str = "do does did is are was were will would can could should to has have";
/// After `how`, these ask for a number.
const MEASURES: &str = "many much long old far tall high fast big wide deep heavy often";
/// Soon after `what`, these ask for a value.
const QUANTITIES: &str = "time date day sum product total average median probability percent \
    percentage fraction price cost profit area volume perimeter speed temperature point population \
    year age length height weight distance root";
const NAME_WORDS: &str = "who whom whose where capital city country";

/// The label of an option in a multiple-choice question: `A)`, `(a)`, `A.` or `A:`.
static OPTION_LABEL: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(?:^|\s)(?:\(?([A-Ja-j])\)|([A-J])[.:])\s+"));

/// A question, reduced to what is needed to read the replies to it.
#[derive(Clone, Debug)]
pub struct Question {
    pub(super) form: Form,
    /// The keys of its words and numbers. A reply that repeats them adds nothing.
    keys: BTreeSet<String>,
    /// How many numbers, times and dates it has.
    pub(super) values: usize,
    /// The word after `how many`.
    pub(super) counted: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// A number, without which a reply has no answer.
    Count,
    /// Most likely a number, a time or a date.
    Value,
    YesOrNo,
    /// A person or a place.
    Name,
    /// The words of each option, from A on.
    Choice(Vec<Vec<String>>),
    /// The question names its possible answers, as in "Is it Paris or Lyon?". These are the words
    /// beside `or` and the commas.
    Alternatives(Vec<String>),
    /// A text, such as an explanation or a program.
    Open,
    /// The replies decide whether there is a short answer.
    Unknown,
}

impl Question {
    /// Reads a question. Of a long text, only the start and the end count.
    pub fn new(text: &str) -> Self {
        let text = plain(text);
        let sentences = sentences(&text);
        let tokens = || sentences.iter().flatten();
        let has_question_mark =
            |sentence: &&Vec<Token>| sentence.last() == Some(&Token::Symbol('?'));
        let asking = sentences
            .iter()
            .rfind(has_question_mark)
            .or(sentences.last())
            .map_or(&[][..], Vec::as_slice);
        let opening = sentences.first().map_or(&[][..], Vec::as_slice);
        // A list in the material of "Review this change" has no options, but one after "Why ...?"
        // does.
        let has_material = asks_for_text(opening) && opening.last() != Some(&Token::Symbol('?'));
        let counted = asking.windows(3).find_map(|words| match words {
            [how, many, noun] if how.is_any_of("how") && many.is_any_of("many") => noun.key(),
            _ => None,
        });
        Self {
            form: options(&text)
                .filter(|_| !has_material)
                .map_or_else(|| form(opening, asking), Form::Choice),
            keys: tokens().filter_map(Token::key).map(str::to_owned).collect(),
            values: tokens().filter(|token| token.is_value()).count(),
            counted: counted.map(str::to_owned),
        }
    }

    /// Returns whether the question asks for a text, such as an explanation or a program.
    pub fn is_open(&self) -> bool {
        self.form == Form::Open
    }

    /// Returns whether a sentence has a meaningful word of the question.
    pub(super) fn is_repeated_in(&self, sentence: &[Token]) -> bool {
        sentence.iter().any(|token| {
            matches!(token, Token::Word { .. }) && !is_filler(token) && !self.lacks(token)
        })
    }

    /// Returns whether a token of a reply is a word or a number that the question does not have.
    pub(super) fn lacks(&self, token: &Token) -> bool {
        // "When does it arrive?" is answered with "It arrives".
        let has = |key: &str| {
            self.keys.contains(key)
                || key
                    .strip_suffix('s')
                    .is_some_and(|stem| stem.len() > 3 && self.keys.contains(stem))
        };
        token.key().is_some_and(|key| !has(key))
    }
}

/// Decides the form from the first sentence, and from the one that asks.
fn form(opening: &[Token], asking: &[Token]) -> Form {
    let has = |words| asking.iter().any(|token| token.is_any_of(words));
    let has_pair = |first, second| {
        asking
            .windows(2)
            .any(|pair| starts_with(pair, first, second))
    };
    let mut after_what = asking
        .iter()
        .skip_while(|token| !token.is_any_of("what"))
        .take(6);
    let names_quantity =
        has_pair("what", AUXILIARIES) && after_what.any(|token| token.is_any_of(QUANTITIES));
    let starts =
        |sentence: &[Token], words| sentence.first().is_some_and(|word| word.is_any_of(words));
    if starts(opening, "calculate compute") || starts(asking, "calculate compute") {
        Form::Count
    } else if asks_for_text(asking) {
        Form::Open
    } else if has_pair("how", MEASURES) {
        Form::Count
    } else if asks_for_text(opening) {
        // What follows the instruction is its material, which may contain anything.
        Form::Open
    } else if has("or") && !has_pair("yes true", "or") {
        Form::Alternatives(alternatives(asking))
    } else if starts(asking, AUXILIARIES) && !has("what which who where when tell") {
        Form::YesOrNo
    } else if has_pair("when", AUXILIARIES) || has_pair("what", QUANTITIES) || names_quantity {
        Form::Value
    } else if has(NAME_WORDS) {
        Form::Name
    } else {
        Form::Unknown
    }
}

fn alternatives(sentence: &[Token]) -> Vec<String> {
    let (list, last) = sentence.split_at(
        sentence
            .iter()
            .rposition(|token| token.is_any_of("or"))
            .unwrap_or(0),
    );
    let is_word =
        |token: &&Token| token.key().is_some() && !is_filler(token) && !token.is_any_of("or");
    // In "Which is larger, A or B?", a single comma does not separate alternatives.
    let items: Vec<&[Token]> = list.split(|token| *token == Token::Symbol(',')).collect();
    let skipped = usize::from(
        items.len() > 1
            && items
                .first()
                .is_some_and(|first| first.iter().any(|it| it.is_any_of("which who what"))),
    );
    let words = items
        .into_iter()
        .skip(skipped)
        .filter_map(|item| item.iter().rfind(is_word))
        .chain(last.iter().find(is_word));
    words.filter_map(Token::key).map(str::to_owned).collect()
}

fn asks_for_text(sentence: &[Token]) -> bool {
    let start = sentence
        .iter()
        .position(|token| token.key().is_some() && !token.is_any_of(POLITE_WORDS));
    let (_, request) = sentence.split_at(start.unwrap_or(0));
    request
        .first()
        .is_some_and(|verb| verb.is_any_of(OPEN_VERBS))
        || starts_with(request, "how", AUXILIARIES)
        || starts_with(request, "what", "should")
        || (starts_with(request, "what", "is are")
            && request.iter().any(|token| token.is_any_of(COMPARISONS)))
        || (starts_with(request, "who", "is was")
            && request.get(2).is_some_and(|name| !name.is_lowercase_word()))
}

fn starts_with(tokens: &[Token], first_words: &str, second_words: &str) -> bool {
    matches!(tokens, [first, second, ..] if first.is_any_of(first_words) && second.is_any_of(second_words))
}

/// Returns the words of each option of a multiple-choice question. After examples, the last list of
/// options counts.
fn options(text: &str) -> Option<Vec<Vec<String>>> {
    // Where each option's label starts and ends.
    let mut labels: Vec<(usize, usize)> = Vec::new();
    let mut complete = Vec::new();
    for found in OPTION_LABEL.captures_iter(text) {
        let label = found.get(0)?;
        let letter = found
            .get(1)
            .or(found.get(2))?
            .as_str()
            .bytes()
            .next()?
            .to_ascii_uppercase();
        if letter == b'A' {
            labels.clear();
        }
        if usize::from(letter - b'A') == labels.len() {
            labels.push((label.start(), label.end()));
        }
        if labels.len() >= 2 {
            complete.clone_from(&labels);
        }
    }
    // `f(a) + g(b) ` is no list, and `a) How far? b) How fast?` has two questions.
    let starts_line = |(start, _): &(usize, usize)| {
        text.get(*start..)
            .is_some_and(|rest| rest.starts_with('\n'))
    };
    let is_list = complete.len() > 2 || complete.last().is_some_and(starts_line);
    if !is_list
        || text
            .get(complete.first()?.1..complete.last()?.0)?
            .contains('?')
    {
        return None;
    }
    let ends = complete
        .iter()
        .skip(1)
        .map(|(start, _)| *start)
        .chain([text.len()]);
    let words = |((_, start), end): (&(usize, usize), usize)| {
        let first = sentences(text.get(*start..end).unwrap_or_default())
            .into_iter()
            .next()
            .unwrap_or_default();
        first
            .iter()
            .filter_map(Token::key)
            .map(str::to_owned)
            .collect()
    };
    Some(complete.iter().zip(ends).map(words).collect())
}
