use mesh30k_ledger::types::{NodeId, Uftns};
use proptest::prelude::*;

use super::*;

/// Applies an event as it is read back from a journal.
fn apply(record: &mut RunRecord, event: &Event) {
    record.apply(
        TimeMs(1),
        serde_json::from_str(&serde_json::to_string(event).unwrap()).unwrap(),
    );
}

fn opened(id: Hash, call: &str, limit: Uftns) -> Event {
    Event::Opened {
        id,
        batch: Batch {
            calls: vec![call.to_owned()],
            limit,
            intent: Intent::Task,
        },
    }
}

fn doubt(subject: &str) -> Event {
    let subject = subject.to_owned();
    let step = String::new();
    let text = String::new();
    Event::Asked(Inquiry {
        subject,
        topic: Topic::Effect,
        step,
        text,
        show: None,
    })
}

fn answered(question: u64, answer: &str) -> Event {
    Event::Answered {
        question,
        answer: answer.to_owned(),
    }
}

proptest! {
    /// Each task pays for its parts until its limit is too small, and tasks end in any order.
    #[test]
    fn budget_is_never_exceeded_and_runs_out_only_if_it_is_too_small(
        tasks in prop::collection::vec(prop::collection::vec(0..50_u64, 1..5), 1..12),
        total in 0..1_200_u64,
        order in prop::collection::vec(any::<prop::sample::Index>(), 16),
    ) {
        let mut record = RunRecord::default();
        let needed = tasks.iter().flatten().sum::<u64>();
        apply(&mut record, &Event::Started { definition: Hash::ZERO, budget: Uftns(total), sequence: 0, is_trial: false });
        let mut waiting: Vec<_> = tasks.into_iter().map(|prices| (prices, Demand::Share)).collect();
        let mut running = Vec::new();
        for turn in 0_usize.. {
            prop_assert!(turn < 2_000);
            for (prices, demand) in std::mem::take(&mut waiting) {
                let id = Hash::of(format!("{turn} {}", running.len()).as_bytes());
                match record.budget.grant(demand, turn as u64 % 3) {
                    Some(limit) => {
                        apply(&mut record, &opened(id, "call", limit));
                        running.push((id, prices, limit.0));
                    }
                    None => waiting.push((prices, demand)),
                }
            }
            prop_assert!(record.budget.spent.0 + record.budget.reserved.0 <= total);
            if running.is_empty() {
                break;
            }
            let (id, mut prices, limit) = running.swap_remove(order[turn % 16].index(running.len()));
            let mut cost = 0;
            while let Some(price) = prices.pop_if(|price| cost + *price <= limit) {
                cost += price;
            }
            apply(&mut record, &Event::Closed { id, cost: Uftns(cost), carbon_ug: 0 });
            waiting.extend((!prices.is_empty()).then_some((prices, Demand::MoreThan(Uftns(limit - cost)))));
        }
        prop_assert_eq!(waiting.is_empty(), needed <= total);
        prop_assert_eq!(record.budget.reserved, Uftns::ZERO);
    }
}

#[test]
fn closing_an_old_batch_does_not_release_a_call_that_was_sent_again() {
    let mut record = RunRecord::default();
    let old = Hash::of(b"old");
    let new = Hash::of(b"new");
    let closed = Event::Closed {
        id: old,
        cost: Uftns(3),
        carbon_ug: 0,
    };
    for event in [
        opened(old, "a", Uftns(5)),
        doubt("a"),
        answered(1, "retry"),
        opened(new, "a", Uftns(7)),
    ] {
        apply(&mut record, &event);
    }
    apply(&mut record, &closed);
    apply(&mut record, &closed);
    assert_eq!(
        (
            record.batch_of("a"),
            record.budget.spent,
            record.budget.reserved
        ),
        (Some(new), Uftns(3), Uftns(7))
    );
}

#[test]
fn only_the_owner_can_retry_an_effect_that_was_given_up() {
    let mut record = RunRecord::default();
    apply(&mut record, &doubt("block/send[1]"));
    assert!(record.check_answer("1", "yes").is_err() && record.check_answer("2", "fail").is_err());
    apply(&mut record, &answered(1, "fail"));
    assert!(record.check_answer("1", "retry").is_err());
    assert_eq!(
        record.take_outcome("block/send[1]"),
        Some(Err(Failure::incomplete(GIVEN_UP)))
    );
    assert!(record.is_given_up("block~12/send[1]~1") && !record.is_given_up("block/send[10]"));
    for (failure, is_given_up) in [("bloc", true), ("block~2", false)] {
        apply(
            &mut record,
            &Event::Resumed {
                budget: Uftns::ZERO,
                retried: vec![failure.to_owned()],
            },
        );
        assert_eq!(record.is_given_up("block~3/send[1]"), is_given_up);
    }
}

#[test]
fn answers_are_counted_by_step_model_and_host_up_to_a_limit() {
    let mut record = RunRecord::default();
    let served = |step: &str, hosts: &[u64]| {
        let sources = hosts.iter().map(|host| ModelSource {
            model: "small".to_owned(),
            host: NodeId(*host),
        });
        Event::Served {
            step: step.to_owned(),
            sources: sources.collect(),
        }
    };
    apply(&mut record, &served("a", &[1, 2, 1]));
    apply(&mut record, &served("b", &Vec::from_iter(0..2_000)));
    apply(&mut record, &served("a", &[2, 2]));
    let models = record.models();
    let first: Vec<_> = models
        .iter()
        .take(3)
        .map(|it| (it.step.as_str(), it.source.host.0, it.calls))
        .collect();
    assert_eq!(first, [("a", 1, 2), ("a", 2, 3), ("b", 0, 1)]);
    assert_eq!(models.len(), MODELS_MAX);
}

#[test]
fn final_state_never_changes() {
    let mut record = RunRecord::default();
    let changed = |state| Event::Changed(Status::of(state));
    for event in [
        doubt("a"),
        changed(RunState::Cancelled),
        changed(RunState::Running),
    ] {
        apply(&mut record, &event);
    }
    assert_eq!(
        (record.status.state, record.ended, record.questions().len()),
        (RunState::Cancelled, Some(TimeMs(1)), 0)
    );
}

#[test]
fn failure_is_unchanged_after_a_replay() {
    let failure = Failure::of_exit(3, "the pond is frozen".to_owned());
    let finished = Event::Finished {
        call: "a".to_owned(),
        outcome: Err(failure.clone()),
        is_reused: false,
    };
    let changed = Event::Changed(Status::stopped(RunState::Failed, failure.clone()));
    let mut record = RunRecord::default();
    for event in [finished, changed] {
        let stored = serde_json::to_string(&event).unwrap();
        record.apply(TimeMs(1), serde_json::from_str(&stored).unwrap());
    }
    assert_eq!(record.take_outcome("a"), Some(Err(failure.clone())));
    assert_eq!(record.status.failure, Some(failure));
}

fn finished(call: &str, outcome: Result<Value, Failure>) -> Event {
    Event::Finished {
        call: call.to_owned(),
        outcome,
        is_reused: false,
    }
}

#[test]
fn only_the_owner_can_repeat_a_delivered_call() {
    let call = "block#1/go";
    let retry = "block#1~1/go~2";
    let arguments = Hash::of(b"go");
    let failure = Failure::failed("1 of 2 agents acted");
    let cases = [
        (
            vec![finished(call, Ok(Value::Bool(true)))],
            Some(Ok(Value::Bool(true))),
        ),
        (
            vec![finished(call, Err(failure.clone()))],
            Some(Err(failure)),
        ),
        (
            vec![doubt(call), answered(1, "skip")],
            Some(Ok(Value::Null)),
        ),
        (vec![doubt(call), answered(1, "retry")], None),
    ];
    for (events, expected) in cases {
        let mut record = RunRecord::default();
        apply(
            &mut record,
            &Event::Delivered {
                call: call.to_owned(),
                arguments,
            },
        );
        for event in &events {
            apply(&mut record, event);
        }
        apply(&mut record, &Event::Restored);
        assert_eq!(record.delivered_outcome(retry, arguments), expected);
        assert_eq!(
            matches!(record.delivered_outcome(retry, Hash::ZERO), Some(Err(_))),
            expected.is_some()
        );
        assert_eq!(record.delivered_outcome("block#2/go", arguments), None);
        apply(
            &mut record,
            &Event::Resumed {
                budget: Uftns::ZERO,
                retried: vec!["block#1~1".to_owned()],
            },
        );
        assert_eq!(record.delivered_outcome(retry, arguments), None);
    }
}

#[test]
fn timeout_counts_from_the_first_attempt_across_restarts() {
    let mut record = RunRecord::default();
    for at_ms in [100_u64, 200, 300] {
        let id = Hash::of(&at_ms.to_le_bytes());
        record.apply(TimeMs(at_ms), opened(id, "ask", Uftns::ZERO));
        record.apply(TimeMs(at_ms + 50), Event::Restored);
        record.apply(
            TimeMs(at_ms + 60),
            Event::Closed {
                id,
                cost: Uftns::ZERO,
                carbon_ug: 0,
            },
        );
        assert_eq!(record.first_made("ask"), Some(TimeMs(100)));
    }
    assert_eq!(record.first_made("ask~1"), None);
    apply(&mut record, &doubt("ask"));
    assert_eq!(
        record.first_made("ask"),
        None,
        "the owner's retry gets the whole timeout"
    );
}

#[test]
fn replacement_is_warned_of_the_effects_that_were_started() {
    let program =
        |source: &str| crate::compile(source, &crate::catalog::Catalog::offline()).unwrap();
    let old = program(
        r#"rounds = do(repeat=2) { pay = agent.ask(agent="bank", input="x"); }
           go = event.start(payload="x");
           think = model.ask(prompt="x");
           save = file.write(from="x", path="a.txt");"#,
    );
    let new = program(
        r#"again = agent.ask(agent="bank", input="y");
           other = agent.ask(agent="mail", input="x");
           save = file.write(from="x", path="a.txt");"#,
    );
    let mut past = PastEffects::default();
    for call in ["rounds#1/pay", "rounds#2~1/pay", "go", "think"] {
        past.apply(&opened(Hash::ZERO, call, Uftns::ZERO));
    }
    past.apply(&finished("rounds#1/pay", Ok(Value::Null)));
    past.apply(&finished("go", Err(Failure::failed("no quorum"))));
    let expected = [
        "step again may REPEAT an effect: the replaced run already performed its step rounds/pay \
         (agent.ask bank; 1 of 2 calls succeeded)",
        "the replaced run may have performed its step go (event.start; 0 of 1 calls succeeded)",
    ];
    assert_eq!(past.warnings(&old, &new), expected);

    past.apply(&opened(Hash::ZERO, "save", Uftns::ZERO));
    let irreversible = [
        "the run already performed its step rounds/pay (agent.ask bank; 1 of 2 calls succeeded)",
        "the run may have performed its step go (event.start; 0 of 1 calls succeeded)",
    ];
    assert_eq!(past.irreversible(&old), irreversible);
}
