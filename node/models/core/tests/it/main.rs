//! Replays the recorded answers of real models to 700 questions of GSM8K.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};

use flate2::read::GzDecoder;
use mesh30k_models_core::answer::Question;
use mesh30k_models_core::council::{Action, Council, Ending, Mode, Outcome, Panel};
use regex::Regex;
use serde::Deserialize;

const MODELS: [&str; 3] = ["mixtral-8x7b", "175b-verification", "gpt-4"];

#[derive(Deserialize)]
struct Record {
    question: String,
    answer: String,
    responses: BTreeMap<String, String>,
}

fn records() -> Vec<Record> {
    let lines = BufReader::new(GzDecoder::new(
        &include_bytes!("../data/gsm8k.jsonl.gz")[..],
    ))
    .lines();
    lines
        .map(|line| serde_json::from_str(&line.unwrap()).unwrap())
        .collect()
}

/// The data set's own rule, which is independent of this crate: the last number must be the known
/// answer.
fn oracle() -> impl Fn(&Record, &str) -> bool {
    let number = Regex::new(r"-?[0-9][0-9,]*(\.[0-9]+)?").unwrap();
    move |record, model| {
        let last = |text| {
            number
                .find_iter(text)
                .last()
                .map(|it| it.as_str().replace(',', "").parse::<f64>().unwrap())
        };
        last(&record.responses[model]) == last(&record.answer)
    }
}

#[test]
fn council_matches_the_strong_model_with_fewer_calls_to_it() {
    let is_right = oracle();
    let records = records();
    let mut right = 0;
    let mut escalated = 0;
    for record in &records {
        let question = Question::new(&record.question);
        let mut council = Council::new(
            Panel {
                voters: vec![0, 1],
                strongest: Some(2),
            },
            Mode::Cascade,
        );
        let mut called = Vec::new();
        let verdict = loop {
            match council.poll(0) {
                Action::Call { model, .. } => {
                    let vote = question.vote(&record.responses[MODELS[model]]);
                    council.on_ended(
                        called.len(),
                        vote.map_or(Ending::Inconclusive, |it| Ending::Answered(it.answer)),
                        0,
                    );
                    called.push(MODELS[model]);
                }
                Action::Finish(verdict) => break verdict,
                Action::Wait { .. } => unreachable!("every call has ended"),
            }
        };
        right += usize::from(is_right(record, called[verdict.winner.unwrap()]));
        escalated += usize::from(verdict.outcome == Outcome::Escalated);
    }
    let strong_right = records
        .iter()
        .filter(|record| is_right(record, "gpt-4"))
        .count();
    let seen =
        format!("{right} right against {strong_right}, with {escalated} calls to the strong model");
    assert!(
        right + records.len() / 100 >= strong_right && escalated * 100 <= records.len() * 60,
        "{seen}"
    );
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "is slow: make test-all"]
    fn grading_agrees_with_the_rule_of_the_data_set() {
        let is_right = oracle();
        let mut missed = Vec::new();
        let mut replies = 0;
        for record in records() {
            let question = Question::new(&record.question);
            for (model, reply) in &record.responses {
                replies += 1;
                if question
                    .grade(reply, std::slice::from_ref(&record.answer))
                    .is_right
                    != is_right(&record, model)
                {
                    missed.push(format!(
                        "{} in {:?}",
                        record.answer,
                        reply.trim().lines().last()
                    ));
                }
            }
        }
        // The rule itself is wrong for an ending such as "The total is 54 for the 3 days".
        assert!(
            missed.len() * 50 < replies,
            "{} of {replies}:\n{}",
            missed.len(),
            missed.join("\n")
        );
    }
}
