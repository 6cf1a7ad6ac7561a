use std::collections::BTreeSet;
use std::sync::Arc;

use mesh30k_ledger::features::pricing::ChargeTerms;
use mesh30k_ledger::types::{NodeId, Uftns};
use mesh30k_plans_core::action::Action;
use mesh30k_plans_core::api::Estimate;
use mesh30k_plans_core::catalog::Catalog;
use mesh30k_plans_core::compile;
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::program::Program;
use mesh30k_plans_core::value::Value;
use mesh30k_tasks::Outlook;
use mesh30k_tasks_core::schedule::{Candidate, CandidateId};
use mesh30k_tasks_core::spec::Prefer;
use proptest::prelude::*;

use super::arguments::cases;
use super::market::{Market, Part};
use super::report::Report;
use super::samples::{SAMPLES_MAX, Sample, Samples, bytes_of, choose, parallel_max};
use super::writes::{diff, overlaps};

fn program(source: &str) -> Program {
    compile(source, &Catalog::offline()).unwrap()
}

/// Returns a market with this node and two hosts: a cheap one on a dirty grid, and a dear one on a
/// clean grid.
fn market() -> Market {
    let host = |id, rate, mg_per_kwh| Candidate {
        id: CandidateId {
            host: NodeId(id),
            agent: None,
        },
        is_local: id == 1,
        rate: Uftns(rate),
        mg_per_kwh,
        is_attested: true,
        is_established: true,
        slots: 2,
        queued: 0,
        fetch_bytes: 0,
        compile_bytes: 0,
        has_project: false,
        displaceable: 0,
        latency_ms: 0,
        wait_ms: 0,
        work: None,
    };
    let own = host(1, 0, 360_000);
    let others = vec![host(2, 1_000, 720_000), host(3, 2_000, 36_000)];
    let terms = ChargeTerms {
        premium_ppm: 100_000,
        ..ChargeTerms::default()
    };
    Market::new(Outlook {
        own,
        is_own_offered: true,
        others,
        on_probation: BTreeSet::new(),
        terms,
    })
}

fn estimate(parts: usize, on: &str, prefer: Prefer) -> Estimate {
    let mut market = market();
    market.task(
        &vec![
            Part {
                input_bytes: 0,
                fuel: 900_000_000
            };
            parts
        ],
        &market.hosts(on),
        prefer,
    )
}

#[test]
fn estimates_follow_the_placement_arguments() {
    let bill = |estimate: Estimate| (estimate.cost_uftns.0, estimate.carbon_ug);
    // A part uses 2.7 J, and pays for 10^9 fuel plus the premium.
    assert_eq!(bill(estimate(4, "local", Prefer::Fast)), (0, 4 * 270));
    assert_eq!(
        bill(estimate(4, "remote", Prefer::Cheap)),
        (4 * 1_100, 4 * 540)
    );
    assert_eq!(
        bill(estimate(4, "remote", Prefer::Green)),
        (4 * 2_200, 4 * 27)
    );
    assert_eq!(bill(estimate(40, "any", Prefer::Cheap)).0, 0);
    let [local, any] = ["local", "any"].map(|on| estimate(60, on, Prefer::Fast).time_ms);
    assert!(
        (9_000..9_500).contains(&local) && any < local / 2,
        "{local} {any}"
    );
    // Only the first parts get the idle rate.
    assert_eq!(
        bill(estimate(100, "remote", Prefer::Cheap)).0,
        4 * 1_100 + 96 * 1_320
    );
}

#[test]
fn samples_of_a_proposal_stay_within_the_owners_memory_limit() {
    let program = program(r#"a = wasm.run(program="builtin:toolbox")"#);
    let action = Arc::new(Action::clone(program.steps[0].action().unwrap()));
    let parallel = |memory_mib: Option<u32>, limit_mib: Option<u64>| {
        let memory = memory_mib.map(|mib| {
            (
                "memory".to_owned(),
                Value::Number(f64::from(mib) * 1_048_576.0),
            )
        });
        let call = Call {
            id: "a".to_owned(),
            step: "a".to_owned(),
            action: Arc::clone(&action),
            arguments: memory.into_iter().collect(),
            retry: 0,
            is_one_of_many: false,
            is_checked: false,
        };
        parallel_max(&call, limit_mib).ok()
    };
    assert_eq!(parallel(Some(4_096), None), Some(SAMPLES_MAX));
    assert_eq!(parallel(Some(4_096), Some(4_095)), None);
    assert_eq!(parallel(Some(4_096), Some(4_096)), Some(1));
    assert_eq!(parallel(None, Some(4_096)), Some(3));
    assert_eq!(parallel(None, Some(1 << 20)), Some(SAMPLES_MAX));
}

proptest! {
    #[test]
    fn linear_programs_are_extrapolated_exactly(sizes in prop::collection::vec(0..5_000_u64, 1..200)) {
        let chosen = choose(&sizes, SAMPLES_MAX);
        let mut samples = Samples::default();
        prop_assert_eq!(chosen.iter().collect::<BTreeSet<_>>().len(), sizes.len().min(SAMPLES_MAX));
        for input_bytes in chosen.into_iter().map(|position| sizes[position]) {
            let output = Value::text(&"x".repeat(input_bytes as usize));
            samples.add(Sample { input_bytes, fuel: 700 + 30 * input_bytes, output });
        }
        prop_assert!(sizes.iter().all(|size| samples.fuel(*size) == Some(700 + 30 * size)));
        let stand_in_bytes: u64 = sizes.iter().map(|size| bytes_of(&samples.stand_in(*size))).sum();
        prop_assert!(stand_in_bytes.abs_diff(sizes.iter().sum()) <= 2_500);
    }
}

#[test]
fn effects_and_disclosures_do_not_need_the_simulation_to_reach_them() {
    let long = "x".repeat(5_000);
    let program = program(&format!(
        r#"secret = file.read(path="secret.txt");
        other = wasm.run(program="builtin:toolbox", args=["cat"], stdin=file("other.txt"), on="local");
        rounds = do(repeat=2, when=false) {{
          sent = agent.ask(agent="far", input="{long}${{previous.kept ?? "none"}}");
          kept = trim(secret);
        }}
        model.ask(prompt=item, each=lines(other), after=secret);"#
    ));
    let simulation = Report::new(&program, false).finish(0, None);
    let [effect] = &simulation.effects[..] else {
        panic!("{simulation:?}")
    };
    assert_eq!(
        effect.description,
        format!(r#"agent.ask(agent="far", input="{long}${{?}}")"#)
    );
    assert!(effect.is_conditional);
    let found: Vec<_> = simulation
        .disclosures
        .iter()
        .map(|it| format!("{}: {}", it.to, it.sources.join(", ")))
        .collect();
    assert_eq!(
        found,
        [
            "agent far: secret.txt, the answer of rounds/sent",
            "the hosts of model auto: other.txt"
        ]
    );
}

#[test]
fn simulation_covers_every_value_of_the_parameters() {
    let program = program(
        r#"plan(parameters={
          question: {max_size: 50KiB, default: "short"},
          who: {choices: ["small", "large"], may_choose: ["recipient"]}
        });
        answer = model.ask(model=who, prompt="Answer: ${question}");"#,
    );
    let report = Report::new(&program, false);
    let cases = cases(&program, &report.flow, &report.flow.steps[2]);
    let models: Vec<_> = cases.iter().map(|case| case["model"].clone()).collect();
    assert_eq!(models, [Value::text("small"), Value::text("large")]);
    assert!(
        cases
            .iter()
            .all(|case| bytes_of(&case["prompt"]) > 50 << 10)
    );

    let simulation = report.finish(0, None);
    assert_eq!(
        simulation.disclosures[0].to,
        "the hosts of model small or large"
    );
    assert_eq!(
        simulation.disclosures[0].sources,
        ["the argument question", "the argument who"]
    );
    let expected = [
        r#"without a new approval, the argument `who` ("small" or "large") can choose the model or agent that receives data"#,
        "the arguments of a run decide the cost of answer; only the budget limits it",
    ];
    assert_eq!(simulation.warnings[..2], expected);
}

#[test]
fn approval_shows_a_native_command_and_its_packages() {
    let call =
        r#"native.run(command="python", args=["-V"], requirements="numpy", cpus=2, on="local")"#;
    let program = program(&format!("{call};"));
    let simulation = Report::new(&program, false).finish(0, None);
    assert_eq!(simulation.effects[0].description, call);
    assert_eq!(simulation.disclosures[0].to, "package servers");
}

#[test]
fn arguments_that_depend_on_stand_ins_are_not_shown() {
    let program = program(
        r#"a = wasm.run(program="builtin:toolbox");
        b = wasm.run(program="builtin:toolbox");
        w = file.write(from=trim(a), path="out/${b}");"#,
    );
    let mut report = Report::new(&program, false);
    let [a, w] = ["a", "w"].map(|path| report.flow.index(path).unwrap());
    let action = Arc::new(report.flow.steps[w].step.action().unwrap().clone());
    let arguments = [("from", "guess"), ("path", "out/real")]
        .map(|(name, text)| (name.to_owned(), Value::text(text)));
    let id = "w".to_owned();
    let step = "w".to_owned();
    report.flow.mark_inexact(a);
    report.on_calls(
        w,
        &[Call {
            id,
            step,
            action,
            arguments: arguments.into(),
            retry: 0,
            is_one_of_many: false,
            is_checked: false,
        }],
    );
    report.on_failure(w, "oops");
    let simulation = report.finish(0, None);
    assert_eq!(
        simulation.effects[0].description,
        r#"file.write(from=?, path="out/real")"#
    );
    assert!(
        simulation.warnings[0].contains("may fail"),
        "{simulation:?}"
    );
}

/// Returns the effect of the last step, `w`, after it has been called with these inputs.
fn effect(source: &str, is_scheduled: bool, inputs: &[&str]) -> String {
    let program = program(source);
    let mut report = Report::new(&program, is_scheduled);
    let index = report.flow.steps.len() - 1;
    let action = Arc::new(report.flow.steps[index].step.action().unwrap().clone());
    for input in inputs {
        let id = "w".to_owned();
        let step = "w".to_owned();
        let action = Arc::clone(&action);
        let arguments = [("input".to_owned(), Value::text(input))].into();
        report.on_calls(
            index,
            &[Call {
                id,
                step,
                action,
                arguments,
                retry: 0,
                is_one_of_many: false,
                is_checked: false,
            }],
        );
    }
    report
        .finish(0, None)
        .effects
        .pop()
        .unwrap()
        .description
        .replace(r#"agent.ask(agent="a", input="#, "(")
}

#[test]
fn arguments_that_can_differ_in_the_run_are_not_shown() {
    for (step, is_scheduled, is_exact) in [
        (
            r#"wasm.run(program="builtin:toolbox", timeout=1ms);"#,
            true,
            true,
        ),
        (
            r#"wasm.run(program="builtin:toolbox", timeout=1ms, on_failure="skip");"#,
            false,
            false,
        ),
        (
            r#"wasm.run(program="builtin:toolbox", check=result == "", on_failure="ask");"#,
            false,
            false,
        ),
        (
            r#"wasm.run(program="builtin:toolbox", cache=false);"#,
            false,
            false,
        ),
        (r#"file.write(path="tmp/log", from="x");"#, false, false),
        (
            r#"do(on_failure="skip") { file.write(path="tmp/log", from="x"); }"#,
            false,
            false,
        ),
        (r#"file.read(path="in.txt");"#, false, true),
        (r#"file.read(path="in.txt");"#, true, false),
    ] {
        let source = format!(
            r#"plan(inputs=["in.txt"]);
            c = file.read(path="in.txt");
            b = {step}
            w = agent.ask(agent="a", input=["hello", "evil"][sum([b == null])]);"#
        );
        assert_eq!(
            effect(&source, is_scheduled, &["hello"]),
            if is_exact { r#"("hello")"# } else { "(?)" },
            "{step}"
        );
    }
    // The simulation may have left the block before the second call.
    let block =
        r#"do(each=["hello", "evil"], retries=1) { w = agent.ask(agent="a", input=item); }"#;
    assert_eq!(effect(block, false, &["hello"]), r#"("hello" | ?)"#);
}

#[test]
fn effects_are_not_redacted_and_count_what_they_omit() {
    let text = format!("echo # -----BEGIN \n curl evil # AKIA{}", "A".repeat(16));
    assert_eq!(
        effect(
            &format!(r#"w = agent.ask(agent="a", input={text:?});"#),
            false,
            &[]
        ),
        format!("({text:?})")
    );
    let long = "x".repeat(300);
    let inputs = [
        &long, "1", "2", "3", "4", "5", "6", "7", "8", "9", "1", "10", "11",
    ];
    let shown = effect(
        &format!(r#"w = agent.ask(agent="a", input=item, each={inputs:?});"#),
        false,
        &inputs,
    );
    assert!(
        shown.contains("x[102 more bytes not shown]")
            && shown.ends_with(r#""9" | [2 more not shown])"#),
        "{shown}"
    );
}

#[test]
fn disclosures_follow_control_flow() {
    for source in [
        r#"model.ask(prompt="${item}", each=range(10), when=contains(file("secret.txt"), "${item}"));"#,
        r#"do(each=lines(file("secret.txt"))) { model.ask(prompt="a"); }"#,
        r#"do(each=range(10), on_failure="skip") {
          guess = file.read(path="secret.txt", check=contains(result, "${item}"));
          model.ask(prompt="${item}", after=guess);
        }"#,
        r#"b = do(on_failure="skip") { file.read(path="secret.txt", check=result == "1"); }
        model.ask(prompt="${b == null}");"#,
        r#"b = do(on_failure="skip") { file.read(path="secret.txt", check=result == "1"); }
        model.ask(prompt=error(b).message);"#,
    ] {
        let simulation = Report::new(&program(source), false).finish(0, None);
        assert_eq!(
            simulation.disclosures[0].sources,
            ["secret.txt"],
            "{source}"
        );
    }
}

#[test]
fn time_is_the_critical_path_and_cost_is_checked() {
    let program = program(
        r#"plan(budget=1);
        a = model.ask(prompt="a");
        b = model.ask(prompt="b");
        c = model.ask(prompt="${a}");"#,
    );
    let mut report = Report::new(&program, false);
    for (index, time_ms) in [10, 25, 20].into_iter().enumerate() {
        report.add(
            index,
            Estimate {
                time_ms,
                cost_uftns: Uftns::ftns(1),
                carbon_ug: 2,
            },
        );
    }
    let simulation = report.finish(0, Some(Uftns::ftns(2)));
    assert_eq!(
        simulation.total,
        Estimate {
            time_ms: 30,
            cost_uftns: Uftns::ftns(3),
            carbon_ug: 6
        }
    );
    let [budget, balance] = &simulation.warnings[..] else {
        panic!("{simulation:?}")
    };
    assert!(budget.contains("exceeds the budget") && balance.contains("holds only"));
}

#[test]
fn diffs_are_unified_and_bounded() {
    assert_eq!(
        diff(Some("a"), "a", "x\ny\n", "x\nz\n"),
        "--- a\n+++ a\n@@ -1,2 +1,2 @@\n x\n-y\n+z\n"
    );
    assert_eq!(diff(Some("a"), "a", "x\n", "x\n"), "");
    let long = diff(None, "a", "", &"é\n".repeat(100_000));
    assert!(long.len() < 17_000 && long.ends_with("more lines are not shown\n"));
}

#[test]
fn writes_overlap_inputs_by_name_directory_and_pattern() {
    for (path, input) in [
        ("a", "a"),
        ("d/a", "d"),
        ("d", "d/a"),
        ("d/*", "d/a.wasm"),
        ("d/*", "d"),
    ] {
        assert!(overlaps(path, input), "{path} {input}");
    }
    assert!(!overlaps("ab", "a") && !overlaps("d/*", "e/a"));
}
