//! What the checker makes of valid plans.

use mesh30k_plans_core::action::Hazard;
use mesh30k_plans_core::compile;
use mesh30k_plans_core::value::Value;

use crate::catalog;

/// Asserts the graph of a plan, with one line `PATH <- NEEDS: TEXT` for each step.
#[track_caller]
fn assert_rows(source: &str, expected: &[&str]) {
    let rows = compile(source, &catalog()).unwrap().rows();
    let lines: Vec<_> = rows
        .iter()
        .map(|row| format!("{} <- {}: {}", row.path, row.needs.join(" "), row.text))
        .collect();
    assert_eq!(lines, expected);
}

#[test]
fn implied_reads_are_shared_by_path_across_blocks() {
    let source = r#"
        b = do(each=[1]) { c = wasm.run(program="./a.wasm", stdin=file("d/a.csv")); }
        wasm.run(program="a.wasm", each=lines(file("./d/a.csv")), retries=1);
        wasm.run(program="a.wasm", each=b.c, args=[item]);"#;
    assert_rows(
        source,
        &[
            r#"file("a.wasm") <- : file.read(path="a.wasm")"#,
            r#"file("d/a.csv") <- : file.read(path="d/a.csv")"#,
            r#"b <- file("a.wasm") file("d/a.csv"): b = do(each=[1])"#,
            r#"b/c <- : c = wasm.run(program="./a.wasm", stdin=file("d/a.csv"))"#,
            r#"wasm.run <- file("a.wasm") file("d/a.csv"): wasm.run(program="a.wasm", stdin=item, each=lines(file("./d/a.csv")), retries=1)"#,
            r#"wasm.run(2) <- file("a.wasm") b: wasm.run(program="a.wasm", each=b.c, args=[item])"#,
        ],
    );
}

#[test]
fn nested_call_takes_over_when_and_after() {
    let source = r#"a = db.query(); ok = human.confirm(question="?");
        model.ask(prompt=browser.click(), when=ok, after=a);"#;
    assert_rows(
        source,
        &[
            "a <- : a = db.query()",
            r#"ok <- : ok = human.confirm(question="?")"#,
            "browser.click <- a ok: browser.click(after=a, when=ok)",
            "model.ask <- a ok browser.click: model.ask(prompt=browser.click(), when=ok, after=a)",
        ],
    );
}

#[test]
fn tools_of_one_server_and_writes_of_one_file_keep_their_order() {
    let source = r#"browser.navigate(); db.query(); do(each=[1]) { browser.click(); } browser.click();
        file.write(from="1", path="a"); file.write(from="2", path="./a", append=true);"#;
    let program = compile(source, &catalog()).unwrap();
    let needs: Vec<_> = program.steps.iter().map(|step| &step.needs[..]).collect();
    assert_eq!(needs, [&[][..], &[], &[0], &[2], &[], &[4]]);
    assert!(program.steps[2].is_serial);
    assert_eq!(program.rows()[2].hazard, Hazard::High);
    assert!(
        program
            .all_steps()
            .iter()
            .all(|step| !step.is_named() && !step.is_implied)
    );
}

#[test]
fn constants_are_folded_and_shown_to_the_approver() {
    let source = r#"c = {who: ["x", "review"], wait: 2 * 30s}; n = 1;
        agent.ask(agent="${c.who[n]}er", input="\u001b", timeout=c.wait, retries=n + 1);"#;
    let step = compile(source, &catalog()).unwrap().steps.remove(2);
    assert_eq!(
        step.text,
        r#"agent.ask(agent="reviewer", input="\u001b", timeout=60000ms, retries=n + 1)"#
    );
    assert_eq!(
        (step.constant("agent"), step.retries),
        (Some(&Value::text("reviewer")), 2)
    );
}

#[test]
fn operators_have_the_documented_precedence() {
    let source = r#"model.ask(prompt=[1 + 2 * 3, 8 - 2 - 1, 8 / 2 / 2, not 1 > 2 and false or 1 == 1, 1 ?? 2 + 3, 1.5KiB]);"#;
    let program = compile(source, &catalog()).unwrap();
    assert_eq!(
        program.steps[0].constant("prompt"),
        Some(&Value::text("[7,5,2,true,1,1536]"))
    );
}

#[test]
fn json_form_accepts_plain_strings_for_sizes_and_step_names() {
    let source = r#"{"budget": "1.5 FTNS", "steps": [{"name": "a", "value": 1},
        {"action": "file.split", "args": {"from": "a\nb", "size": "1KiB"}, "after": ["a"]}]}"#;
    let program = compile(source, &catalog()).unwrap();
    assert_eq!(
        (program.budget.0, &program.steps[1].needs[..]),
        (1_500_000, &[0][..])
    );
    assert_eq!(
        program.steps[1].constant("size"),
        Some(&Value::Number(1024.0))
    );
}
