//! The arguments of a run: which values are accepted, and what they can choose.

use std::collections::BTreeMap;

use mesh30k_plans_core::compile;
use mesh30k_plans_core::parameter::{Target, bind};
use mesh30k_plans_core::value::Value;

use crate::catalog;

#[test]
fn arguments_are_converted_and_checked() {
    let source = r#"plan(parameters={
          question: {type: "text", max_size: 8B},
          count: {type: "integer", min: 1, max: 5, default: 3},
          seed: {type: "integer", default: -1},
          share: {type: "number", default: 0.5},
          is_long: {type: "boolean", default: false},
          tone: {choices: ["dry", "warm"], default: "dry"}
        });
        a = 1;"#;
    let parameters = compile(source, &catalog()).unwrap().parameters;
    let with = |name: &str, text: &str| {
        let mut given = BTreeMap::from([("question".to_owned(), "why".to_owned())]);
        given.insert(name.to_owned(), text.to_owned());
        bind(&parameters, &given)
    };
    for (name, text, expected) in [
        ("question", " 12345\n", Value::text(" 12345\n")),
        ("count", "5\n", Value::Number(5.0)),
        ("share", "1e-2", Value::Number(0.01)),
        ("is_long", "true", Value::Bool(true)),
        ("tone", "warm\n", Value::text("warm")),
    ] {
        assert_eq!(with(name, text).unwrap()[name], expected);
    }
    assert_eq!(with("question", "").unwrap()["seed"], Value::Number(-1.0));
    for (name, text, message) in [
        (
            "question",
            "123456789",
            "has 9 bytes, but its `max_size` is 8",
        ),
        ("count", "6", "integer from 1 to 5"),
        ("count", "2.5", "integer from 1 to 5"),
        ("seed", "9007199254740993", "its type is integer"),
        ("share", "NaN", "its type is number"),
        ("is_long", "yes", "its type is boolean"),
        ("tone", "cold", r#""dry" or "warm""#),
        ("topic", "x", "its parameters are: question, count"),
    ] {
        let error = with(name, text).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
    assert!(
        bind(&parameters, &BTreeMap::new())
            .unwrap_err()
            .to_string()
            .contains("--arg question=VALUE")
    );
}

/// Returns the diagnostics of steps that can use the parameter `given`.
fn mistakes(steps: &str, may_choose: &[Target]) -> Vec<String> {
    let names: Vec<_> = may_choose.iter().map(|target| target.name()).collect();
    let choice = if steps.contains("model=given") {
        "student"
    } else {
        "reviewer"
    };
    let source = format!(
        "plan(parameters={{given: {{choices: [{choice:?}], may_choose: {names:?}}}}}); {steps}"
    );
    compile(&source, &catalog())
        .err()
        .unwrap_or_default()
        .into_iter()
        .map(|found| found.message)
        .collect()
}

#[test]
fn argument_chooses_only_what_its_parameter_declares() {
    use Target::{Command, Path, Recipient, Tool};
    for (steps, target) in [
        ("native.run(command=given);", Command),
        (
            r#"native.run(command="sh", args=["-c", "echo ${given}"]);"#,
            Command,
        ),
        (r#"native.run(command="sh", each=lines(given));"#, Command),
        (
            r#"native.run(command="sh", env={BASH_ENV: given});"#,
            Command,
        ),
        (
            r#"native.run(command="python", requirements=given);"#,
            Command,
        ),
        (
            r#"native.run(command="sh", args=["a"], mount={"/a": model.ask(prompt=given)});"#,
            Command,
        ),
        (
            r#"wasm.run(program="builtin:toolbox", args=[given]);"#,
            Command,
        ),
        (r#"wasm.run(program="python.wasm", stdin=given);"#, Command),
        (r#"file.write(from="x", path="out/${given}");"#, Path),
        (
            r#"b = do { a = trim(given); } file.write(from="x", path="out/${b.a}");"#,
            Path,
        ),
        ("browser.navigate(url=given);", Tool),
        // The value arrives through the next round, a condition, a lookup and an error.
        (
            "do(repeat=2) { browser.navigate(url=previous.a); a = given; }",
            Tool,
        ),
        (
            r#"b = do(when=given == "") { a = "x"; } browser.navigate(url=b.a ?? "y");"#,
            Tool,
        ),
        (r#"browser.navigate(url={reviewer: "x"}[given]);"#, Tool),
        (
            r#"b = do(on_failure="skip") { file.join(from=[given], check=false); } browser.navigate(url=error(b));"#,
            Tool,
        ),
        (
            r#"b = do(on_failure="skip") { file.join(from=[given], check=false); a = "x"; } browser.navigate(url=b.a);"#,
            Tool,
        ),
        (r#"agent.ask(agent=given, input="x");"#, Recipient),
        (r#"model.ask(model=given, prompt="x");"#, Recipient),
    ] {
        let others: Vec<_> = Target::ALL
            .into_iter()
            .filter(|other| *other != target)
            .collect();
        let found = mistakes(steps, &others);
        assert!(
            matches!(&found[..], [only] if only.ends_with(target.meaning())),
            "{steps}: {found:?}"
        );
        assert_eq!(mistakes(steps, &[target]), Vec::<String>::new(), "{steps}");
    }
}

#[test]
fn argument_needs_no_declaration_to_be_data_or_a_condition() {
    let steps = r#"answer = model.ask(prompt=given);
        agent.ask(agent="reviewer", input=answer);
        loud = wasm.run(program="builtin:toolbox", args=["upper"], stdin=answer);
        file.write(from=loud, path="a.txt");
        native.run(command="make", when=given == "reviewer", after=answer);"#;
    assert_eq!(mistakes(steps, &[]), Vec::<String>::new());
}
