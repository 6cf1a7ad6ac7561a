use super::form::{Form, Slots};
use super::grammar::RULES;
use super::{Grammar, Translation};
use crate::cmd::mesh::say::{nearest, parse};

/// Returns `(sentence, expected command)` pairs. The command is `-` for a sentence that must be
/// rejected.
fn sentences() -> impl Iterator<Item = (&'static str, &'static str)> {
    include_str!("sentences.txt")
        .lines()
        .filter_map(|line| line.split_once(" => "))
}

#[test]
fn sentences_translate_to_expected_commands() {
    let grammar = Grammar::new();
    assert!(sentences().count() >= 30);
    for (sentence, wanted) in sentences() {
        let meaning = grammar
            .understand(sentence, None)
            .inspect(|meaning| drop(parse(meaning).unwrap()));
        let meant = meaning.map_or_else(
            || "-".to_owned(),
            |meaning| meaning.to_string().replace("mesh30k ", ""),
        );
        assert_eq!(meant, wanted, "{sentence}");
    }
}

#[test]
fn negated_or_qualified_commands_never_match() {
    let grammar = Grammar::new();
    let is_order = |sentence: &&str| {
        grammar
            .understand(sentence, None)
            .is_some_and(|meaning| meaning.writes)
    };
    let orders: Vec<&str> = sentences()
        .map(|(sentence, _)| sentence)
        .filter(is_order)
        .collect();
    assert!(orders.len() >= 10, "{orders:?}");
    for order in orders {
        let before = [
            "don't",
            "never",
            "should I",
            "how do I",
            "who can",
            "why did you",
            "tomorrow",
        ];
        let after = [
            " except sector 9",
            ", but not agent 1",
            " tomorrow",
            " if it fails",
            " in 10 minutes",
            ", no wait",
        ];
        let changed = before
            .iter()
            .map(|words| format!("{words} {order}"))
            .chain(after.map(|words| format!("{order}{words}")));
        for sentence in changed {
            let meaning = grammar.understand(&sentence, None);
            assert!(meaning.is_none(), "{sentence}: {meaning:?}");
        }
    }
}

#[test]
fn every_rule_yields_valid_command() {
    let values = "sector=1 cluster=1-2 agent=3 node=4 proposal=5 conflict=0:6 class=C region=KE \
        capability=compute number=7 minutes=60 name=bob key=alice text=hello";
    let mut all: Slots = values
        .split(' ')
        .filter_map(|pair| pair.split_once('='))
        .map(|(slot, value)| (slot, value.to_owned()))
        .collect();
    all.extend([("event", "a".repeat(32)), ("hash", "a".repeat(64))]);
    for rule in Grammar::new().rules {
        // Some commands take an agent or a sector but not both, so test each rule once without the
        // agent and once without the sector.
        let without = |slot| {
            Translation::of(
                rule.template,
                rule.writes,
                all.clone()
                    .into_iter()
                    .filter(|(name, _)| *name != slot)
                    .collect(),
            )
        };
        let meanings: Vec<Translation> = ["agent", "sector"]
            .into_iter()
            .filter_map(without)
            .collect();
        assert!(
            !meanings.is_empty() && !rule.forms.is_empty(),
            "{}",
            rule.template
        );
        for meaning in &meanings {
            parse(meaning).unwrap();
        }
        assert!(
            !rule.writes
                || rule
                    .forms
                    .iter()
                    .all(|form| matches!(form, Form::InOrder(_))),
            "{}",
            rule.template
        );
    }
}

#[test]
fn rules_are_well_formed() {
    for head in RULES
        .lines()
        .filter_map(|line| line.split_whitespace().next())
    {
        assert!(
            head.starts_with('@') || ["#", "read", "write", "words", "order"].contains(&head),
            "{head}"
        );
    }
    let vocabulary = Grammar::new().matcher.vocabulary;
    assert_eq!(
        vocabulary
            .iter()
            .find(|word| word.contains(['@', '?', '*', '+'])),
        None,
        "a class before its definition"
    );
}

#[test]
fn suggests_similar_commands_for_unknown_sentences() {
    let grammar = Grammar::new();
    for (sentence, wanted) in [
        ("freze sector 3", "freeze"),
        ("how do I rotate my key?", "wallet key rotate"),
        ("unfreeze", "thaw"),
    ] {
        let found = nearest(&grammar, sentence);
        assert!(
            found.iter().any(|(name, _)| name == wanted),
            "{sentence}: {found:?}"
        );
    }
    assert_eq!(grammar.unknown("freeze the northern sectors"), ["northern"]);
}
