//! Rule-based translation of English sentences into commands, for `mesh30k mesh say`.
//!
//! `token` splits a sentence into words and values. `grammar` loads the rules from `grammar.txt`
//! and matches them with the patterns in `form`. The result is a `Translation`: the command's
//! arguments, and whether it changes state.
//!
//! The translator never guesses:
//! - A rule matches only if it accounts for every word. A "not", an "except" or any unknown word
//!   therefore yields no command rather than a wrong one.
//! - A sentence for a read-only command may have its words in any order.
//! - A sentence for a command that changes state must be an imperative that matches a pattern word
//!   by word.

mod form;
mod grammar;
mod meaning;
#[cfg(test)]
mod tests;
mod token;

pub(crate) use grammar::Grammar;
pub(crate) use meaning::Translation;
