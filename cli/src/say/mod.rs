//! From a sentence to the command it means, by the rules of `grammar.txt`.
//!
//! Nothing is guessed. A rule applies only when it accounts for every word, so that a "not", an "except" or a word that nobody thought of
//! ends in no command rather than in another one. What reads may have its words in any order; what writes must be an order, word by word.

mod form;
mod grammar;
mod meaning;
#[cfg(test)]
mod tests;
mod token;

pub(crate) use grammar::Grammar;
pub(crate) use meaning::Meaning;
