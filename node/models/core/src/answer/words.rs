//! Reads an answer that is a name, a few words, or yes or no.

use super::question::{Form, Question};
use super::reply::{Reply, is_filler};
use super::tokens::Token;

/// A later sentence that starts with one of these may overrule the first.
const TURNS: &str = "so therefore thus hence however but actually";

/// If more than this follows the first statement, a reply to a question of unknown form is an
/// explanation.
const REMARK_TOKENS_MAX: usize = 30;

/// Returns the answer to a question that asks for yes or no.
pub(super) fn yes_or_no(question: &Question, reply: &Reply) -> Option<&'static str> {
    let mut statements = reply
        .marked
        .iter()
        .chain(reply.sentences.first())
        .chain(reply.sentences.last());
    if let Some(word) = statements.find_map(|sentence| said_yes_or_no(sentence)) {
        return Some(word);
    }
    // "17 is not prime" says no more than the question, apart from its negation.
    let last = reply.sentences.last()?;
    let adds_nothing = last
        .iter()
        .all(|token| !question.lacks(token) || is_filler(token) || token.is_negation());
    let is_negated = last
        .iter()
        .any(|token| token.is_negation() && question.lacks(token));
    (adds_nothing && question.is_repeated_in(last)).then_some(if is_negated { "no" } else { "yes" })
}

fn said_yes_or_no(sentence: &[Token]) -> Option<&'static str> {
    let start = sentence
        .iter()
        .position(|token| token.key().is_some() && !is_filler(token))?;
    let word = match sentence.split_at(start).1 {
        [word] | [word, Token::Symbol(_), ..] => word,
        [word, next, ..] if next.is_any_of("it they he she there") => word,
        [.., is, word] if is.is_any_of("is") => word,
        _ => return None,
    };
    [("yes true", "yes"), ("no false", "no")]
        .into_iter()
        .find(|(words, _)| word.is_any_of(words))
        .map(|(_, it)| it)
}

/// Returns the terms by which a reply goes beyond the question.
pub(super) fn terms(question: &Question, form: &Form, reply: &Reply) -> Option<Vec<Token>> {
    let first = reply.marked.as_ref().or(reply.sentences.first())?;
    if let Some(word) = said_yes_or_no(first).filter(|_| *form == Form::Unknown) {
        return Some(vec![Token::Word {
            text: word.to_owned(),
            lowercase: word.to_owned(),
        }]);
    }
    if let Some(marked) = &reply.marked {
        return Some(of_sentence(question, form, marked));
    }
    // The answer is complete once a sentence has said it in the words of the question.
    let answers = |sentence: &Vec<Token>| {
        let is_announcement = sentence.last() == Some(&Token::Symbol(':'))
            || sentence.iter().any(|it| it.is_any_of("let"));
        question.is_repeated_in(sentence)
            && !is_announcement
            && !sentence.first().is_some_and(|it| it.is_any_of("to"))
    };
    let end = reply
        .sentences
        .iter()
        .position(answers)
        .map_or(reply.sentences.len(), |at| at + 1);
    let (statement, remarks) = reply.sentences.split_at(end);
    if *form == Form::Unknown && remarks.iter().map(Vec::len).sum::<usize>() > REMARK_TOKENS_MAX {
        return None;
    }
    let turns = remarks
        .iter()
        .filter(|sentence| sentence.first().is_some_and(|word| word.is_any_of(TURNS)));
    let mut terms: Vec<Token> = statement
        .iter()
        .chain(turns)
        .flat_map(|it| of_sentence(question, form, it))
        .collect();
    terms.dedup_by(|later, earlier| later.key() == earlier.key() && later.key().is_some());
    Some(terms)
}

fn of_sentence(question: &Question, form: &Form, sentence: &[Token]) -> Vec<Token> {
    // Signs matter in an answer such as `-sin(x)` or `AB-`, but not in `Jean-Paul`.
    let is_term = |at: usize, token: &Token| match token {
        Token::Symbol('-') => at == 0 || at + 1 == sentence.len(),
        Token::Symbol(symbol) => "+*/^<>".contains(*symbol),
        // An article needs a word after it, so it is none in "The answer is A" or in `ls -a`.
        _ if token.is_any_of("a") => sentence.get(at + 1).is_none_or(|next| next.key().is_none()),
        _ => !is_filler(token),
    };
    let is_new =
        |token: &Token| token.key().is_none() || question.lacks(token) || token.is_negation();
    let answer = sentence
        .iter()
        .enumerate()
        .position(|(at, token)| is_term(at, token) && is_new(token));
    let clause = main_clause(sentence, answer.unwrap_or(sentence.len()));
    let mut terms: Vec<&Token> = clause
        .iter()
        .enumerate()
        .filter(|(at, it)| is_term(*at, it))
        .map(|(_, it)| it)
        .collect();

    let is_addition =
        |term: &&Token| question.lacks(term) && !term.is_negation() && !term.is_any_of("than");
    match form {
        // "Gold is heavier than silver" only rearranges the question, and starts with its choice.
        Form::Alternatives(alternatives)
            if !terms
                .iter()
                .any(|term| is_addition(term) || term.is_negation() || term.is_any_of("or")) =>
        {
            let is_named = |phrase: &&[Token]| {
                phrase
                    .iter()
                    .filter_map(Token::key)
                    .any(|word| alternatives.iter().any(|it| it == word))
            };
            if let Some(phrase) = clause
                .split(|token| is_filler(token) || token.key().is_none())
                .find(is_named)
            {
                return phrase.to_vec();
            }
        }
        Form::Alternatives(_) => {}
        _ if terms.iter().any(is_addition) => terms.retain(|term| is_new(term)),
        _ => {}
    }
    // The verbs and years around a name vary, but the rest of `Leonardo da Vinci` or `Apollo 11`
    // belongs to it.
    let is_name = |term: &&Token| {
        !(term.is_lowercase_word() || term.is_number())
            || term.is_negation()
            || term.is_any_of("or")
    };
    if *form == Form::Name
        && let Some((first, last)) = terms
            .iter()
            .position(is_name)
            .zip(terms.iter().rposition(is_name))
    {
        terms.truncate(
            last + 1 + usize::from(terms.get(last + 1).is_some_and(|next| next.is_number())),
        );
        terms.drain(..first);
    }
    terms.into_iter().cloned().collect()
}

/// Cuts a sentence before a clause that only describes its answer, as in "It is Paris, which lies
/// on the Seine".
fn main_clause(sentence: &[Token], answer: usize) -> &[Token] {
    let is_aside = |(at, pair): (usize, &[Token])| match pair {
        [Token::Symbol(','), word]
            if at > answer && word.is_any_of("which who a an the located known with not") =>
        {
            Some(at)
        }
        _ => None,
    };
    sentence
        .split_at(
            sentence
                .windows(2)
                .enumerate()
                .find_map(is_aside)
                .unwrap_or(sentence.len()),
        )
        .0
}
