//! Sentence patterns and their matcher. A pattern matches words either in any order or in a fixed
//! order.

use std::collections::{BTreeMap, BTreeSet};

use super::token::Token;

/// Pattern placeholders that capture a name. They match any word outside the grammar's vocabulary.
const NAMES: [&str; 3] = ["name", "payer", "key"];

/// Maps each `{placeholder}` (slot) in a pattern to its captured value.
pub(super) type Slots = BTreeMap<&'static str, String>;
/// A set of alternative phrases. The words within a phrase are joined by `_`.
pub(super) type Choice = Vec<&'static str>;

pub(super) enum Form {
    /// Requires one phrase from each of `needs`, in any order. All other words must be in `allows`.
    /// Plurals also match.
    AnyOrder {
        needs: Vec<Choice>,
        allows: Choice,
    },
    InOrder(Vec<Step>),
}

/// One element of an ordered pattern: a set of alternative phrases, and how often it may occur.
pub(super) enum Step {
    Once(Choice),
    Maybe(Choice),
    Repeated(Choice),
}

/// Matches tokenised sentences against patterns.
pub(super) struct Matcher {
    pub(super) vocabulary: BTreeSet<&'static str>,
}

impl Matcher {
    /// Returns the captured values if `tokens` match `form`.
    pub(super) fn fit(&self, form: &Form, tokens: &[Token]) -> Option<Slots> {
        match form {
            Form::AnyOrder { needs, allows } => self.any_order(needs, allows, tokens),
            Form::InOrder(steps) => self.in_order(steps, tokens, &Slots::new()),
        }
    }

    /// Strips the longest matching phrase in `choice` from the start of `tokens`, and returns the
    /// rest.
    pub(super) fn after<'a>(
        &self,
        choice: &[&'static str],
        tokens: &'a [Token],
    ) -> Option<&'a [Token]> {
        tokens.get(
            choice
                .iter()
                .filter_map(|phrase| Some(self.phrase(phrase, tokens, false)?.0))
                .max()?..,
        )
    }

    pub(super) fn knows(&self, word: &str) -> bool {
        self.vocabulary.contains(word) || self.vocabulary.contains(singular(word))
    }

    fn any_order(&self, needs: &[Choice], allows: &Choice, tokens: &[Token]) -> Option<Slots> {
        let mut slots = Slots::new();
        let mut covered = BTreeSet::new();

        for (choice, is_needed) in needs
            .iter()
            .map(|choice| (choice, true))
            .chain([(allows, false)])
        {
            let mut is_met = false;
            let known = slots.len();
            for start in 0..tokens.len() {
                let rest = tokens.get(start..)?;
                for (length, values) in choice
                    .iter()
                    .filter_map(|phrase| self.phrase(phrase, rest, true))
                {
                    slots = joined(&slots, values)?;
                    covered.extend(start..start + length);
                    is_met = true;
                }
            }

            // Reject the sentence if one entry of `needs` captures two values. The command would
            // silently ignore one of them.
            if is_needed && (!is_met || slots.len() > known + 1) {
                return None;
            }
        }

        (covered.len() == tokens.len()).then_some(slots)
    }

    fn in_order(&self, steps: &[Step], tokens: &[Token], slots: &Slots) -> Option<Slots> {
        let Some((step, later)) = steps.split_first() else {
            return tokens.is_empty().then(|| slots.clone());
        };

        let (choice, next, may_skip) = match step {
            Step::Once(choice) => (choice, later, false),
            Step::Maybe(choice) => (choice, later, true),
            Step::Repeated(choice) => (choice, steps, true),
        };

        let taken = choice.iter().find_map(|phrase| {
            let (length, values) = self.phrase(phrase, tokens, false)?;
            self.in_order(next, tokens.get(length..)?, &joined(slots, values)?)
        });
        if taken.is_none() && may_skip {
            return self.in_order(later, tokens, slots);
        }
        taken
    }

    /// Returns the length and captured values of `phrase` if it is a prefix of `tokens`.
    fn phrase(
        &self,
        phrase: &'static str,
        tokens: &[Token],
        plurals: bool,
    ) -> Option<(usize, Slots)> {
        let mut values = Slots::new();

        for (index, wanted) in phrase.split('_').enumerate() {
            match (
                wanted
                    .strip_prefix('{')
                    .and_then(|slot| slot.strip_suffix('}')),
                tokens.get(index)?,
            ) {
                (None, Token::Word(word))
                    if word == wanted || plurals && singular(word) == wanted => {}
                (Some(slot), Token::Word(word)) if NAMES.contains(&slot) && self.is_name(word) => {
                    values.insert(slot, word.clone());
                }
                (Some(slot), Token::Value(name, value))
                    if slot == *name || slot.split_once('=') == Some((name, value)) =>
                {
                    values.insert(name, value.clone());
                }
                _ => return None,
            }
        }

        Some((phrase.split('_').count(), values))
    }

    fn is_name(&self, word: &str) -> bool {
        word.starts_with(char::is_alphabetic)
            && word
                .chars()
                .all(|letter| letter.is_ascii_alphanumeric() || "-_".contains(letter))
            && !self.knows(word)
    }
}

/// Merges captured values. Returns `None` if a slot would get two different values.
fn joined(slots: &Slots, more: Slots) -> Option<Slots> {
    let agree = more
        .iter()
        .all(|(slot, value)| slots.get(slot).is_none_or(|known| known == value));
    agree.then(|| slots.clone().into_iter().chain(more).collect())
}

pub(super) fn singular(word: &str) -> &str {
    word.strip_suffix('s')
        .filter(|stem| stem.len() > 2)
        .unwrap_or(word)
}
