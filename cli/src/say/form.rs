//! The two ways in which a rule says which sentences it takes.

use std::collections::{BTreeMap, BTreeSet};

use super::token::Token;

/// Slots that take any word which the grammar does not know.
const NAMES: [&str; 3] = ["name", "payer", "key"];

/// Values by their slot.
pub(super) type Slots = BTreeMap<&'static str, String>;
/// Phrases of which any will do; `_` joins the words of one.
pub(super) type Choice = Vec<&'static str>;

pub(super) enum Form {
    /// One of each of `needs`, and beside them only what is in `allows`. Plurals count.
    AnyOrder {
        needs: Vec<Choice>,
        allows: Choice,
    },
    InOrder(Vec<Step>),
}

/// A choice, so many times.
pub(super) enum Step {
    Once(Choice),
    Maybe(Choice),
    Repeated(Choice),
}

/// Holds sentences against forms.
pub(super) struct Matcher {
    pub(super) vocabulary: BTreeSet<&'static str>,
}

impl Matcher {
    /// The values of a sentence that has this form.
    pub(super) fn fit(&self, form: &Form, tokens: &[Token]) -> Option<Slots> {
        match form {
            Form::AnyOrder { needs, allows } => self.any_order(needs, allows, tokens),
            Form::InOrder(steps) => self.in_order(steps, tokens, &Slots::new()),
        }
    }

    /// What follows the longest phrase of `choice` that `tokens` begin with.
    pub(super) fn after<'a>(&self, choice: &[&'static str], tokens: &'a [Token]) -> Option<&'a [Token]> {
        tokens.get(choice.iter().filter_map(|phrase| Some(self.phrase(phrase, tokens, false)?.0)).max()?..)
    }

    pub(super) fn knows(&self, word: &str) -> bool {
        self.vocabulary.contains(word) || self.vocabulary.contains(singular(word))
    }

    fn any_order(&self, needs: &[Choice], allows: &Choice, tokens: &[Token]) -> Option<Slots> {
        let (mut slots, mut covered) = (Slots::new(), BTreeSet::new());
        for (choice, is_needed) in needs.iter().map(|choice| (choice, true)).chain([(allows, false)]) {
            let (mut is_met, known) = (false, slots.len());
            for start in 0..tokens.len() {
                let rest = tokens.get(start..)?;
                for (length, values) in choice.iter().filter_map(|phrase| self.phrase(phrase, rest, true)) {
                    slots = joined(&slots, values)?;
                    covered.extend(start..start + length);
                    is_met = true;
                }
            }
            // Of two values for one need the command would take only one.
            if is_needed && (!is_met || slots.len() > known + 1) {
                return None;
            }
        }
        (covered.len() == tokens.len()).then_some(slots)
    }

    fn in_order(&self, steps: &[Step], tokens: &[Token], slots: &Slots) -> Option<Slots> {
        let Some((step, later)) = steps.split_first() else { return tokens.is_empty().then(|| slots.clone()) };
        let (choice, next, may_skip) = match step {
            Step::Once(choice) => (choice, later, false),
            Step::Maybe(choice) => (choice, later, true),
            Step::Repeated(choice) => (choice, steps, true),
        };
        let taken = choice.iter().find_map(|phrase| {
            let (length, values) = self.phrase(phrase, tokens, false)?;
            self.in_order(next, tokens.get(length..)?, &joined(slots, values)?)
        });
        taken.or_else(|| may_skip.then(|| self.in_order(later, tokens, slots))?)
    }

    /// Length and values of `phrase`, if `tokens` begin with it.
    fn phrase(&self, phrase: &'static str, tokens: &[Token], plurals: bool) -> Option<(usize, Slots)> {
        let mut values = Slots::new();
        for (index, wanted) in phrase.split('_').enumerate() {
            match (wanted.strip_prefix('{').and_then(|slot| slot.strip_suffix('}')), tokens.get(index)?) {
                (None, Token::Word(word)) if word == wanted || plurals && singular(word) == wanted => {}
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
            && word.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_".contains(letter))
            && !self.knows(word)
    }
}

/// None where a slot would have two values.
fn joined(slots: &Slots, more: Slots) -> Option<Slots> {
    let agree = more.iter().all(|(slot, value)| slots.get(slot).is_none_or(|known| known == value));
    agree.then(|| slots.clone().into_iter().chain(more).collect())
}

pub(super) fn singular(word: &str) -> &str {
    word.strip_suffix('s').filter(|stem| stem.len() > 2).unwrap_or(word)
}
