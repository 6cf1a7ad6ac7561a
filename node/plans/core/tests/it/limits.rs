//! Huge and damaged plans.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use mesh30k_plans_core::compile;
use mesh30k_plans_core::interpreter::{Decision, Interpreter, PROCESSED_BYTES_MAX, Request};
use mesh30k_plans_core::program::{Program, STEPS_MAX};
use mesh30k_plans_core::syntax::Plan;
use mesh30k_plans_core::value::{Contents, Value, ValueError};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use crate::{catalog, mistakes, reference};

/// Returns a plan of `count` steps, in which `@` stands for the step before.
fn chain(first: &str, next: &str, count: usize) -> String {
    let step = |number: usize| {
        format!(
            "s{number} = {};\n",
            next.replace('@', &format!("s{}", number - 1))
        )
    };
    format!("s0 = {first};\n") + &(1..count).map(step).collect::<String>()
}

#[track_caller]
fn assert_refused(source: &str, message: &str) {
    let found = compile(source, &catalog()).map(drop).unwrap_err();
    assert!(
        matches!(&found[..], [only] if only.message.contains(message)),
        "{found:?}"
    );
    assert!(found[0].render("a.plan", source).len() < 1_000);
}

#[test]
fn size_and_number_of_steps_are_limited() {
    assert_refused(
        &"# comment\n".repeat(1_000_000),
        "the plan has 10000000 bytes, but the limit is 524288",
    );
    let plan = |count| {
        chain(
            "\"a\"",
            "wasm.run(program=\"builtin:toolbox\", args=[\"cat\"], stdin=@)",
            count,
        )
    };
    assert_eq!(
        compile(&plan(STEPS_MAX), &catalog()).unwrap().rows().len(),
        STEPS_MAX
    );
    assert_refused(&plan(STEPS_MAX + 1), "more than 4096 steps");
    let schemas: String = (0..129)
        .map(|it| format!("model.ask(prompt=\"a\", schema={{maxLength: {it}}});"))
        .collect();
    assert_refused(&schemas, "more than 128 different schemas");
}

#[test]
fn constants_cannot_grow_exponentially() {
    assert_refused(
        &chain("1", "{a: @, b: @}", 4_000),
        "when each use is counted",
    );
    assert_refused(
        &chain("\"ab\"", "\"${@}${@}\"", 4_000),
        "when each use is counted",
    );
    assert_refused(
        &format!("a = [{}];", "range(10000),".repeat(30_000)),
        "when each use is counted",
    );
    assert_refused(&chain("1", "[@]", 4_000), "nested more than 32 levels");
}

#[test]
fn types_cannot_grow_exponentially() {
    for next in ["{a: @, b: @}", "[@]"] {
        compile(&chain("human.ask(question=\"?\")", next, 4_000), &catalog()).unwrap();
    }
}

#[test]
fn nested_calls_cannot_multiply_a_condition() {
    let plan = |when: &str| {
        format!(
            "model.ask(prompt=[{}], when={when});",
            "db.query(),".repeat(4_000)
        )
    };
    assert_refused(
        &plan(&format!("\"{}\" == \"\"", "a".repeat(400_000))),
        "when each use is counted",
    );
    assert_refused(&plan("missing"), "unknown name");
}

#[test]
fn nested_calls_cannot_multiply_their_arguments() {
    let innermost = format!("[{}]", "\"\",".repeat(100_000));
    let nested = (0..12).fold(innermost, |inner, _| format!("[file.join(from={inner})]"));
    assert_refused(&format!("a = {nested};"), "when each use is counted");
}

struct NoFiles;

impl Contents for NoFiles {
    fn read(&self, _: BlobRef) -> Result<Vec<u8>, ValueError> {
        Err(ValueError::Unreadable(Failure::internal("no files")))
    }
}

/// Runs a program with unknown results. The interpreter finds a name only if the checker recorded
/// the need for it.
fn assert_sound(program: Program) {
    let rows = program.rows();
    assert_eq!(
        rows.iter()
            .map(|row| &row.path)
            .collect::<BTreeSet<_>>()
            .len(),
        rows.len()
    );
    let mut interpreter =
        Interpreter::with_limit(Arc::new(program), Arc::new(NoFiles), PROCESSED_BYTES_MAX);
    for _ in 0..50 {
        for request in interpreter.advance() {
            match request {
                Request::Call(call) => interpreter.finish(&call.id, Ok(Value::Unknown)),
                Request::Failure(failed) => {
                    assert!(
                        !failed.failure.detail.contains("is not defined"),
                        "{failed:?}"
                    );
                    interpreter.decide(&failed.id, Decision::Skip);
                }
            }
        }
    }
}

/// The examples of the reference in both forms, and the mistakes.
static SOURCES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let valid = reference::examples()
        .map(|source| Plan::parse(source).unwrap())
        .flat_map(|it| [it.to_text(), it.to_json()]);
    let valid: Vec<_> = valid.collect();
    let invalid = mistakes::cases().map(|(_, source)| source.replace('‸', ""));
    valid.into_iter().cycle().take(200).chain(invalid).collect()
});

proptest! {
    #[test]
    fn damaged_plan_is_refused_or_sound(source in select(&SOURCES[..]), edits in prop::collection::vec(any::<(Index, Index, u8)>(), 0..4)) {
        let extra = ["\"", "\\", "${", "é", "\u{1b}", "\n", "#", "item", "result", "previous", ", each=[1]", ", repeat=2", "file(\"a\")"];
        let mut tokens: Vec<&str> = source.split_inclusive(|it: char| !it.is_alphanumeric()).collect();
        for (at, from, choice) in edits {
            let at = at.index(tokens.len());
            let other = *from.get(&tokens);
            match choice % 4 {
                0 => tokens[at] = "",
                1 => tokens[at] = other,
                2 => tokens.insert(at, other),
                _ => tokens.insert(at, extra[from.index(extra.len())]),
            }
        }
        let source = tokens.concat();
        if let Ok(plan) = Plan::parse(&source) {
            prop_assert_eq!([Plan::parse(&plan.to_text()), Plan::parse(&plan.to_json())], [Ok(plan.clone()), Ok(plan)]);
        }
        match compile(&source, &catalog()) {
            Ok(program) => assert_sound(program),
            Err(found) => {
                prop_assert!(!found.is_empty());
                for diagnostic in found {
                    prop_assert!(source.get(diagnostic.start..diagnostic.end).is_some(), "{:?}", diagnostic);
                    prop_assert!(!diagnostic.render("a.plan", &source).contains(|it: char| it.is_control() && it != '\n'));
                }
            }
        }
    }
}
