//! Tests of the interpreter. `agent.ask` stands for any action.

use std::collections::BTreeSet;

use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::FailureCode;
use proptest::prelude::*;

use super::evaluate::STARTED_STEP_BYTES;
use super::*;
use crate::catalog::Catalog;
use crate::compile;
use crate::value::ValueError;

struct NoFiles;

impl Contents for NoFiles {
    fn read(&self, _: BlobRef) -> Result<Vec<u8>, ValueError> {
        Err(ValueError::Unreadable(Failure::internal(
            "there are no files",
        )))
    }
}

/// A finished or stuck run.
struct Trace {
    interpreter: Interpreter,
    /// The id and the input of each call.
    calls: Vec<(String, Value)>,
    failures: Vec<FailedStep>,
}

impl Trace {
    /// Runs a plan in which `ask(` calls an agent. `picks` chooses which open call is answered
    /// next.
    fn new(
        source: &str,
        picks: &[usize],
        answer: impl Fn(&Call) -> Result<Value, Failure>,
    ) -> Self {
        let program = compile(
            &source.replace("ask(", "agent.ask(agent=\"a\", "),
            &Catalog::offline(),
        )
        .unwrap();
        let mut interpreter = Interpreter::new(Arc::new(program), Arc::new(NoFiles), Fields::new());
        let mut open = Vec::new();
        let mut calls = Vec::new();
        let mut failures = Vec::new();
        for pick in picks.iter().copied().chain(std::iter::repeat(0)) {
            for request in interpreter.advance() {
                match request {
                    Request::Call(call) => open.push(call),
                    Request::Failure(failure) => failures.push(failure),
                }
            }
            if open.is_empty() {
                break;
            }
            let call = open.remove(pick % open.len());
            interpreter.finish(&call.id, answer(&call));
            calls.push((call.id, call.arguments["input"].clone()));
        }
        Self {
            interpreter,
            calls,
            failures,
        }
    }

    fn of(source: &str) -> Self {
        Self::new(source, &[], echo)
    }

    fn ids(&self) -> Vec<&str> {
        self.calls.iter().map(|(id, _)| id.as_str()).collect()
    }

    fn text(&self, step: &str) -> String {
        self.interpreter
            .result(step)
            .unwrap()
            .to_text(&NoFiles)
            .unwrap()
            .to_string()
    }
}

/// Returns the input. The input `bad` always fails, and `flaky` fails unless it is a retry.
fn echo(call: &Call) -> Result<Value, Failure> {
    let input = call.arguments["input"].clone();
    let fails = input == Value::text("bad") || input == Value::text("flaky") && call.retry == 0;
    if fails {
        Err(Failure::declined("refused"))
    } else {
        Ok(input)
    }
}

proptest! {
    #[test]
    fn order_of_answers_changes_neither_calls_nor_results(picks in prop::collection::vec(0..9_usize, 0..40)) {
        let source = r#"
            words = ask(each=["a", "flaky", "bad", "d"], retries=1, on_failure="skip");
            other = ask(input="x");
            rounds = do(repeat=5, until=len(result.text) > 12) {
              parts = ask(input="${item}${round}", each=flatten(words), when=index != 1);
              text = "${previous.text ?? other}${flatten(parts)}";
            }
            last = ask(input=rounds[-1].text);"#;
        let shuffled = Trace::new(source, &picks, echo);
        let ordered = Trace::of(source);
        let calls = |trace: &Trace| trace.calls.iter().map(|call| format!("{call:?}")).collect::<BTreeSet<_>>();
        prop_assert_eq!(calls(&shuffled), calls(&ordered));
        prop_assert_eq!(shuffled.ids().into_iter().collect::<BTreeSet<_>>().len(), 12);
        prop_assert_eq!(shuffled.text("last"), r#"x["a1","d1"]["a2","d2"]"#);
        prop_assert_eq!(shuffled.interpreter.end(), Some(Ok(())));
    }
}

#[test]
fn failure_stops_only_the_steps_that_need_it() {
    let mut trace = Trace::of(r#"a = ask(input="bad"); b = ask(input=a); c = ask(input="c");"#);
    assert_eq!(
        (trace.ids(), trace.interpreter.end()),
        (vec!["a", "c"], None)
    );
    trace
        .interpreter
        .decide(&trace.failures[0].id, Decision::Retry);
    assert!(matches!(&trace.interpreter.advance()[..], [Request::Call(call)] if call.id == "a~1"));
    trace.interpreter.finish("a~1", Ok(Value::text("good")));
    assert!(matches!(&trace.interpreter.advance()[..], [Request::Call(call)] if call.id == "b"));
}

#[test]
fn failure_of_a_call_keeps_its_code_through_retries_and_blocks() {
    for code in FailureCode::ALL {
        let failure = Failure::new(*code, "the pond is frozen");
        let raised = |source| {
            Trace::new(source, &[], |_| Err(failure.clone()))
                .failures
                .remove(0)
                .failure
        };
        assert_eq!(raised(r#"a = ask(input="x", retries=1);"#), failure);
        assert_eq!(
            raised(r#"a = do(retries=1) { b = ask(each=["x", "y"]); }"#).code,
            *code
        );
    }
}

#[test]
fn block_with_retries_repeats_all_its_steps() {
    let trace =
        Trace::of(r#"b = do(retries=1) { x = ask(input="x"); y = ask(input="flaky", after=x); }"#);
    assert_eq!(trace.ids(), ["b/x", "b/y", "b~1/x", "b~1/y"]);
    let trace = Trace::of(r#"a = ask(input="no", check=result == "yes", retries=2);"#);
    assert_eq!((trace.calls.len(), trace.failures.len()), (3, 1));
}

#[test]
fn skipped_step_skips_the_steps_that_need_its_result() {
    let trace = Trace::of(
        r#"a = ask(input="a", when=1 > 2); b = ask(input="${a}!"); c = ask(input=a ?? "c"); d = ask(input="d", after=a);"#,
    );
    assert_eq!(trace.ids(), ["c", "d"]);
    assert_eq!(
        trace.interpreter.progress()["b"],
        StepProgress {
            total: 1,
            skipped: 1,
            ..StepProgress::default()
        }
    );
}

#[test]
fn later_step_reads_the_error_of_the_last_attempt_without_its_secrets() {
    let token = format!("ghp_{}", "a1".repeat(18));
    let exits = |call: &Call| match call.id.as_str() {
        "a" => Err(Failure::busy("not now")),
        "a~1" => Err(Failure::of_exit(3, format!("refused {token}"))),
        _ => echo(call),
    };
    let source = r#"a = ask(input="a", retries=1, on_failure="skip");
        good = ask(input="flaky", retries=1, on_failure="skip");
        unwanted = ask(input="bad", when=false, on_failure="skip");
        block = do(on_failure="skip") { ask(input="bad"); }
        items = do(each=["x", "bad"]) { b = ask(input=item, on_failure="skip"); codes = [error(b).code, error(a).code]; }
        exited = error(a);
        others = [error(good), error(unwanted), error(block).code, error(block).stderr, items.codes];"#;
    let trace = Trace::new(source, &[], exits);
    let expected = serde_json::json!({
        "code": "exited",
        "exit_code": 3,
        "message": "the program exited with code 3: refused [redacted]",
        "stderr": "refused [redacted]",
    });
    assert_eq!(trace.text("exited"), expected.to_string());
    assert_eq!(
        trace.text("others"),
        r#"[null,null,"declined",null,[[null,"exited"],["declined","exited"]]]"#
    );
}

#[test]
fn simulation_reaches_the_steps_that_handle_an_error() {
    let source =
        r#"a = ask(input="a", on_failure="skip"); b = ask(input="b", when=error(a) != null);"#;
    assert_eq!(
        Trace::new(source, &[], |_| Ok(Value::Unknown)).ids(),
        ["a", "b"]
    );
    assert_eq!(Trace::of(source).ids(), ["a"]);
}

#[test]
fn argument_is_data_in_a_run_and_unknown_in_a_simulation() {
    let source = r#"plan(parameters={word: {type: "text", default: "x"}});
        key = "secret";
        do { agent.ask(agent="a", input="<${word}>"); }"#;
    let program = Arc::new(compile(source, &Catalog::offline()).unwrap());
    let input = |mut interpreter: Interpreter| match &interpreter.advance()[..] {
        [Request::Call(call)] => call.arguments["input"].clone(),
        other => panic!("{other:?}"),
    };
    let arguments = Fields::from([("word".to_owned(), Value::text("${key}"))]);
    assert_eq!(
        input(Interpreter::new(
            Arc::clone(&program),
            Arc::new(NoFiles),
            arguments
        )),
        Value::text("<${key}>")
    );
    assert_eq!(
        input(Interpreter::with_limit(
            program,
            Arc::new(NoFiles),
            PROCESSED_BYTES_MAX
        )),
        Value::Unknown
    );
}

#[test]
fn output_is_never_evaluated_or_taken_for_a_file() {
    let file = serde_json::to_string(&Value::File(BlobRef::of(b"private"))).unwrap();
    let hostile = |call: &Call| {
        if call.id == "a" {
            Ok(Value::text(&format!("[\"${{key}}\",{file}]")))
        } else {
            echo(call)
        }
    };
    let trace = Trace::new(
        r#"key = "secret"; a = ask(input="a"); b = json(a); c = ask(input="<${a}>");"#,
        &[],
        hostile,
    );
    assert!(trace.text("c").starts_with(r#"<["${key}""#));
    let parsed = trace.interpreter.result("b").unwrap();
    assert_eq!(
        serde_json::from_str::<Value>(&serde_json::to_string(&parsed).unwrap()).unwrap(),
        parsed
    );
    parsed.for_each_leaf(&mut |leaf| assert!(!matches!(leaf, Value::File(_))));
}

#[test]
fn unknown_value_reaches_every_step_that_might_run() {
    let source = r#"a = ask(input="a"); b = ask(input="b", when=a == "yes"); c = ask(each=lines(a)); d = ask(input=len(c));"#;
    let trace = Trace::new(source, &[], |_| Ok(Value::Unknown));
    assert_eq!(trace.ids(), ["a", "b", "c[*]", "d"]);
    assert_eq!(trace.calls[3].1, Value::Unknown);
}

#[test]
fn runaway_plan_ends_at_a_limit() {
    let big = format!("\"{}\"", "x".repeat(100_000));
    let doubling =
        format!("r = do(repeat=60) {{ x = [previous.x ?? {big}, previous.x ?? {big}]; }}");
    assert!(
        Trace::of(&doubling)
            .interpreter
            .end()
            .unwrap()
            .unwrap_err()
            .to_string()
            .contains("processed more than")
    );
    let nested = r#"n = json(ask(input="10000")); r = do(each=range(n)) { s = do(each=range(n)) { x = 1; } }"#;
    assert!(
        Trace::of(nested)
            .interpreter
            .end()
            .unwrap()
            .unwrap_err()
            .to_string()
            .contains("more than 200000 times")
    );
}

#[test]
fn waiting_blocks_small_records_and_long_ids_count_as_processed_data() {
    let chain: String = (1..1_000)
        .map(|step| format!("s{step} = s{};", step - 1))
        .collect();
    let waiting_steps = format!(r#"s0 = agent.ask(agent="a", input="x"); {chain}"#);
    let records = format!("x = {}index{};", "{a: ".repeat(20), "}".repeat(20));
    let parsed_records = format!(
        r#"x = json("{}${{index}}{}");"#,
        r#"{\"a\":"#.repeat(20),
        "}".repeat(20)
    );
    let long_ids = format!(
        r#"{} = agent.ask(agent="a", input="x", each=range(15));"#,
        "n".repeat(127)
    );
    // One hundred instances of each body take over 1.5 MB, besides the steps and items that each
    // instance starts.
    for (body, started) in [
        (waiting_steps, 2),
        (records, 2),
        (parsed_records, 2),
        (long_ids, 17),
    ] {
        let program = compile(
            &format!("r = do(each=range(100)) {{ {body} }}"),
            &Catalog::offline(),
        )
        .unwrap();
        let bytes_max = 1_500_000 + 100 * started * STARTED_STEP_BYTES as u64;
        let mut interpreter =
            Interpreter::with_limit(Arc::new(program), Arc::new(NoFiles), bytes_max);
        assert_eq!(interpreter.advance(), []);
        let end = interpreter.end();
        assert!(
            matches!(&end, Some(Err(failure)) if failure.detail.contains("processed more than")),
            "{end:?}"
        );
    }
}

#[test]
fn started_steps_and_items_count_as_processed_data() {
    let steps: String = (0..20)
        .map(|step| format!(r#"s{step} = agent.ask(agent="a", input="x");"#))
        .collect();
    let items = r#"s = agent.ask(agent="a", input="x", each=range(20));"#.to_owned();
    // The futures of 2,000 waiting calls take 6 MB.
    for body in [steps, items] {
        let program = compile(
            &format!("r = do(each=range(100)) {{ {body} }}"),
            &Catalog::offline(),
        )
        .unwrap();
        let mut interpreter =
            Interpreter::with_limit(Arc::new(program), Arc::new(NoFiles), 5_000_000);
        assert!(interpreter.advance().is_empty());
        assert!(
            interpreter
                .end()
                .unwrap()
                .unwrap_err()
                .to_string()
                .contains("processed more than")
        );
    }
}

#[test]
fn field_names_count_as_processed_data() {
    // One hundred waiting calls hold 10 MB of names, which no argument contains.
    let ask = format!(
        r#"agent.ask(agent="a", input="x", each=[{{"{}": index}}]);"#,
        "k".repeat(100_000)
    );
    let program = compile(
        &format!("r = do(each=range(100)) {{ s = {ask} }}"),
        &Catalog::offline(),
    )
    .unwrap();
    let mut interpreter = Interpreter::with_limit(Arc::new(program), Arc::new(NoFiles), 1_500_000);
    assert!(interpreter.advance().is_empty());
    assert!(
        interpreter
            .end()
            .unwrap()
            .unwrap_err()
            .to_string()
            .contains("processed more than")
    );
}

#[test]
fn json_escapes_count_as_processed_data() {
    // The text has 50 kB, and its JSON has 300 kB.
    let source = format!(
        r#"agent.ask(agent="a", each=["{}"], input=[item]);"#,
        "\\u0001".repeat(50_000)
    );
    let program = compile(&source, &Catalog::offline()).unwrap();
    let mut interpreter = Interpreter::with_limit(Arc::new(program), Arc::new(NoFiles), 200_000);
    assert!(interpreter.advance().is_empty());
    assert!(
        interpreter
            .end()
            .unwrap()
            .unwrap_err()
            .to_string()
            .contains("processed more than")
    );
}

#[test]
fn file_is_decoded_where_a_text_is_needed() {
    struct Utf16;
    impl Contents for Utf16 {
        fn read(&self, _: BlobRef) -> Result<Vec<u8>, ValueError> {
            Ok(b"\xff\xfea\0".to_vec())
        }
    }

    for value in [Value::text("\u{feff}a"), Value::File(BlobRef::of(b""))] {
        assert_eq!(&*value.to_text(&Utf16).unwrap(), "a");
    }
}

#[test]
fn json_limit_includes_escapes() {
    let texts = Value::List(vec![Value::text(&"\u{1}".repeat(1 << 20)); 11].into());
    assert!(matches!(
        texts.to_text(&NoFiles),
        Err(ValueError::JsonTooLarge { .. })
    ));
}

#[test]
fn references_to_large_files_cannot_be_multiplied() {
    let file = Value::File(BlobRef {
        hash: BlobRef::of(b"").hash,
        size: 8 << 20,
    });
    let files = Value::List(vec![file; 1_000].into());
    assert!(
        files
            .to_json(&NoFiles)
            .unwrap_err()
            .to_string()
            .contains("JSON is limited")
    );
    let answer = |call: &Call| {
        Ok(if call.id == "a" {
            files.clone()
        } else {
            Value::text(&"x".repeat(8 << 20))
        })
    };
    let trace = Trace::new(
        r#"a = ask(input="a"); b = ask(input="b"); c = contains(a, b);"#,
        &[],
        answer,
    );
    assert!(
        trace
            .interpreter
            .end()
            .unwrap()
            .unwrap_err()
            .to_string()
            .contains("processed more than")
    );
}

#[test]
fn expressions_have_their_documented_values() {
    for (expression, expected) in [
        ("1 + 2 * 3 - 4 / 8", "6.5"),
        ("not (1 < 2 and 2 <= 1) or false", "true"),
        ("range(4)[-1]", "3"),
        (
            r#"json("[{\"a\": true}, {\"a\": 2}, null]").a"#,
            "[true,2,null]",
        ),
        (r#"sum(json("[true, 2, null]"))"#, "3"),
        (r#"lines("a\r\n\n b ")"#, r#"["a"," b "]"#),
        (
            r#"[contains("abc", "bc"), contains(["abc"], "bc"), trim(" a\n") == "a"]"#,
            "[true,false,true]",
        ),
        ("flatten([[1, null], null, [[2]]])", "[1,[2]]"),
    ] {
        assert_eq!(
            Trace::of(&format!("x = {expression};")).text("x"),
            expected,
            "{expression}"
        );
    }
    for (expression, expected) in [
        (r#"json(ask(input="[1]"))[1]"#, "has no index 1"),
        (r#"json(ask(input="{\"a\": 1}")).b"#, "its fields are: a"),
        (r#"1 / json(ask(input="0"))"#, "division by zero"),
        (r#"json(ask(input="yes"))"#, "not JSON"),
    ] {
        let trace = Trace::of(&format!("x = {expression};"));
        assert!(
            trace.failures[0].failure.detail.contains(expected),
            "{}",
            trace.failures[0].failure.detail
        );
    }
}

#[test]
fn unreadable_file_delays_a_step_and_changes_no_call() {
    struct Flaky(AtomicBool);
    impl Contents for Flaky {
        fn read(&self, _: BlobRef) -> Result<Vec<u8>, ValueError> {
            if self.0.fetch_not(Ordering::Relaxed) {
                Err(ValueError::Unreadable(Failure::internal("disk error")))
            } else {
                Ok(b"x".to_vec())
            }
        }
    }
    let source = r#"a = ask(input="");
        b = ask(input="<${a}>", retries=2, when=len(lines(a)) == 1, check=len(lines(result)) == 1);
        c = ask(each=lines(b), on_failure="skip");
        d = do(repeat=2, until=len(lines(a)) == 1, after=c) { e = lines(a); }"#;
    let program = compile(
        &source.replace("ask(", "agent.ask(agent=\"a\", "),
        &Catalog::offline(),
    )
    .unwrap();
    let mut interpreter = Interpreter::new(
        Arc::new(program),
        Arc::new(Flaky(true.into())),
        Fields::new(),
    );
    let mut ids = Vec::new();
    let mut stalls = 0;
    while interpreter.end().is_none() && stalls < 99 {
        stalls += usize::from(interpreter.unreadable().is_some());
        interpreter.read_again();
        for request in interpreter.advance() {
            let Request::Call(call) = request else {
                panic!("{request:?}")
            };
            interpreter.finish(&call.id, Ok(Value::File(BlobRef::of(b"x"))));
            ids.push(call.id);
        }
    }
    assert_eq!((ids.join(" ").as_str(), stalls), ("a b c[0]", 6));
}

#[test]
fn calls_know_whether_a_check_applies() {
    let source = r#"a = ask(input=""); b = ask(input="", check=true); do(check=true) { c = ask(input=""); }"#;
    let trace = Trace::new(source, &[], |call| {
        assert_eq!(call.is_checked, call.id != "a");
        echo(call)
    });
    assert_eq!(trace.calls.len(), 3);
}
