//! Parses the rules in `grammar.txt` and finds the rule that matches a sentence.

use std::collections::{BTreeMap, BTreeSet};

use super::form::{Choice, Form, Matcher, Step, singular};
use super::meaning::Translation;
use super::token::Token;

pub(super) const RULES: &str = include_str!("grammar.txt");
/// Maximum number of tokens in a sentence. No command needs more, and the limit bounds the search.
const TOKENS_MAX: usize = 40;
/// Phrases that introduce free text at the end of a sentence. Each is paired with the placeholder
/// that captures that text.
const TAILS: [(&str, &str); 10] = [
    (" because of ", "reason"),
    (" because ", "reason"),
    (" due to ", "reason"),
    (" reason: ", "reason"),
    (" reason ", "reason"),
    (", ", "aside"),
    (" - ", "aside"),
    (": ", "message"),
    (" that ", "message"),
    (" saying ", "message"),
];

pub(super) struct Rule {
    pub(super) template: &'static str,
    pub(super) writes: bool,
    pub(super) forms: Vec<Form>,
}

pub(crate) struct Grammar {
    classes: BTreeMap<&'static str, Choice>,
    pub(super) rules: Vec<Rule>,
    pub(super) matcher: Matcher,
}

impl Grammar {
    pub(crate) fn new() -> Self {
        let mut grammar = Self {
            classes: BTreeMap::new(),
            rules: Vec::new(),
            matcher: Matcher {
                vocabulary: BTreeSet::new(),
            },
        };

        for (head, rest) in RULES.lines().filter_map(|line| line.trim().split_once(' ')) {
            let form = match head {
                "#" => None,
                "read" | "write" => {
                    grammar.rules.push(Rule {
                        template: rest,
                        writes: head == "write",
                        forms: Vec::new(),
                    });
                    None
                }
                "words" => {
                    let (needs, allows) = rest.split_once(" + ").unwrap_or((rest, ""));
                    let needs = needs.split(' ').map(|need| grammar.choice(need)).collect();
                    Some(Form::AnyOrder {
                        needs,
                        allows: [grammar.choice(allows), grammar.choice("@filler")].concat(),
                    })
                }
                "order" => Some(Form::InOrder(
                    rest.split(' ').map(|step| grammar.step(step)).collect(),
                )),
                class => {
                    let phrases = grammar.choice(rest);
                    grammar.classes.entry(class).or_default().extend(phrases);
                    None
                }
            };

            if let Some(rule) = grammar.rules.last_mut() {
                rule.forms.extend(form);
            }
        }

        grammar
    }

    fn choice(&mut self, text: &'static str) -> Choice {
        let phrases = text.split([' ', '|']).filter(|phrase| !phrase.is_empty());
        let choice: Choice = phrases
            .flat_map(|phrase| {
                self.classes
                    .get(phrase)
                    .cloned()
                    .unwrap_or_else(|| vec![phrase])
            })
            .collect();
        self.matcher
            .vocabulary
            .extend(choice.iter().flat_map(|phrase| phrase.split('_')));
        choice
    }

    fn step(&mut self, text: &'static str) -> Step {
        match (text.strip_suffix('?'), text.strip_suffix('*')) {
            (Some(text), _) => Step::Maybe(self.choice(text)),
            (_, Some(text)) => Step::Repeated(self.choice(text)),
            _ => Step::Once(self.choice(text)),
        }
    }

    /// Translates `sentence` into a command. `key` is the default signing key; the sentence may
    /// name a different one.
    pub(crate) fn understand(&self, sentence: &str, key: Option<&str>) -> Option<Translation> {
        let with_tails = TAILS
            .iter()
            .filter_map(|(mark, slot)| self.with_tail(sentence, mark, slot));
        let mut readings = Token::all(sentence)
            .into_iter()
            .chain(with_tails)
            .filter(|tokens| tokens.len() <= TOKENS_MAX);

        readings.find_map(|tokens| {
            // "freeze sector 3?" is a question, whereas "could you freeze sector 3?" is a request.
            let is_question = sentence.trim_end_matches([' ', '!']).ends_with('?')
                && self.after("@request", &tokens).is_none();
            self.apply(&tokens, key)
                .filter(|meaning| !(meaning.writes && is_question))
        })
    }

    fn apply(&self, mut tokens: &[Token], key: Option<&str>) -> Option<Translation> {
        while let Some(rest) = self.after("@polite", tokens) {
            tokens = rest;
        }

        // Do not match an imperative against query patterns, which accept any word order. A
        // misunderstood instruction must fail instead of running a query.
        let is_question = self.after("@order", tokens).is_none() && !self.has("@advice", tokens);

        self.rules.iter().find_map(|rule| {
            let mut forms = rule
                .forms
                .iter()
                .filter(|form| is_question || matches!(form, Form::InOrder(_)));
            let mut slots = forms.find_map(|form| self.matcher.fit(form, tokens))?;
            if let Some(key) = key {
                slots.entry("key").or_insert_with(|| key.to_owned());
            }
            Translation::of(rule.template, rule.writes, slots)
        })
    }

    /// Tokenises the sentence, treating all text after `mark` as one value.
    ///
    /// Returns `None` if a supposed reason looks like a restriction on the command, such as "but
    /// not agent 1".
    fn with_tail(&self, sentence: &str, mark: &str, slot: &'static str) -> Option<Vec<Token>> {
        let (head, tail) = sentence.split_once(mark)?;
        let tail_tokens = Token::all(tail)?;
        let limits = self.has("@limit", &tail_tokens)
            || tail.contains([',', ';'])
            || tail_tokens
                .iter()
                .any(|token| matches!(token, Token::Value(..)));
        let slot = match slot {
            "message" => slot,
            "reason" if !limits => slot,
            "aside" if !limits && self.has("@cause", &tail_tokens) => "reason",
            _ => return None,
        };
        let mut tokens = Token::all(head)?;
        tokens.push(Token::Value(slot, tail.trim().to_owned()));
        Some(tokens)
    }

    fn after<'a>(&self, class: &str, tokens: &'a [Token]) -> Option<&'a [Token]> {
        self.matcher.after(self.classes.get(class)?, tokens)
    }

    fn has(&self, class: &str, tokens: &[Token]) -> bool {
        (0..tokens.len())
            .filter_map(|start| tokens.get(start..))
            .any(|rest| self.after(class, rest).is_some())
    }

    /// Returns the words in `sentence` that are not in the grammar's vocabulary.
    pub(crate) fn unknown(&self, sentence: &str) -> Vec<String> {
        let unknown = |token| match token {
            Token::Word(word)
                if !self.matcher.knows(&word) && word.contains(char::is_alphabetic) =>
            {
                Some(word)
            }
            _ => None,
        };
        Token::all(sentence)
            .into_iter()
            .flatten()
            .filter_map(unknown)
            .collect()
    }

    /// Scores how similar a sentence is to the command `name`, using the command's name, rule
    /// keywords and help text.
    pub(crate) fn similarity(&self, sentence: &str, name: &str, help: &str) -> usize {
        let forms = self
            .rules
            .iter()
            .filter(|rule| rule.template.starts_with(name))
            .flat_map(|rule| &rule.forms);
        let leading = forms.filter_map(|form| match form {
            Form::AnyOrder { needs, .. } => needs.first(),
            Form::InOrder(steps) => steps.iter().find_map(|step| {
                if let Step::Once(choice) = step {
                    Some(choice)
                } else {
                    None
                }
            }),
        });

        let help = help.to_lowercase();
        let weighted: [(usize, Vec<&str>); 3] = [
            (4, name.split([' ', '-']).collect()),
            (3, leading.flatten().copied().collect()),
            (
                1,
                help.split(|letter: char| !letter.is_alphabetic()).collect(),
            ),
        ];

        let scores = Token::all(sentence)
            .into_iter()
            .flatten()
            .map(|token| match &token {
                Token::Word(word) if !self.has("@filler", std::slice::from_ref(&token)) => weighted
                    .iter()
                    .filter(|(_, words)| words.iter().any(|known| is_near(word, known)))
                    .map(|(weight, _)| weight)
                    .sum(),
                Token::Word(_) => 0,
                Token::Value(slot, _) => usize::from(help.contains(slot)),
            });
        scores.sum()
    }
}

/// Returns whether two words are equal, ignoring plurals and one typo.
fn is_near(one: &str, other: &str) -> bool {
    let one = singular(one);
    let other = singular(other);
    let front = one
        .bytes()
        .zip(other.bytes())
        .take_while(|(a, b)| a == b)
        .count();
    let back = one
        .bytes()
        .rev()
        .zip(other.bytes().rev())
        .take_while(|(a, b)| a == b)
        .count();
    let longest = one.len().max(other.len());
    one == other || longest > 4 && front + back + 1 >= longest
}
