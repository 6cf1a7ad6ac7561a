//! Fuzz target for the source of a plan, which a model or the holder of a spending token may write.

use std::collections::BTreeSet;

use mesh30k_plans_core::catalog::Catalog;
use mesh30k_plans_core::compile;
use mesh30k_plans_core::program::SOURCE_BYTES_MAX;
use mesh30k_plans_core::syntax::Plan;

/// Uses most of the language.
const SAMPLE: &str = r#"# A sample.
plan(name="sample", budget=1.5, inputs=["a.csv"]);
limit = {size: 2 * 4KiB, rounds: [3, -1e2][0]};  # constants
parts = file.split(from=file("a.csv"), format="csv", size=limit.size);
sums = wasm.run(program="a.wasm", each=parts, mount={"/in": file("d")}, timeout=5m, retries=2);
rounds = do(repeat=limit.rounds, until=not (result.a.n < 3 or false)) {
  a = model.ask(prompt="""
"\${\u00e9${previous.a ?? "x"}""", schema={type: "object", properties: {n: {type: "number"}}}, check=result != null);
  # the end
}
ok = human.confirm(question="${sum(rounds.a.n)}?", after=[sums], on_failure="skip");
file.write(from=file.join(from=sums), path="out/${len(parts)}.txt", when=ok);
"#;

/// Parses and checks a plan. A plan that parses must read back unchanged from both forms, and be
/// valid in all forms or in none. The steps of a valid plan must have unique paths, and diagnostics
/// must point into the source and be printable.
pub fn plan_source(bytes: &[u8]) {
    let source = String::from_utf8_lossy(bytes);
    let catalog = Catalog::offline();
    let compiled = compile(&source, &catalog);
    if let Ok(plan) = Plan::parse(&source) {
        serde_json::from_str::<serde::de::IgnoredAny>(&plan.to_json()).unwrap();
        // Indentation can make a printed plan too large.
        for printed in [plan.to_text(), plan.to_json()]
            .into_iter()
            .filter(|it| it.len() <= SOURCE_BYTES_MAX)
        {
            assert_eq!(Plan::parse(&printed).as_ref(), Ok(&plan), "{printed}");
            assert_eq!(
                compile(&printed, &catalog).is_ok(),
                compiled.is_ok(),
                "{printed}"
            );
        }
    }
    match compiled {
        Ok(program) => {
            let mut earlier = BTreeSet::new();
            for row in program.rows() {
                assert!(
                    row.needs.iter().all(|need| earlier.contains(need)),
                    "{row:?}"
                );
                assert!(
                    !row.text.contains(char::is_control) && earlier.insert(row.path.clone()),
                    "{row:?}"
                );
            }
        }
        Err(diagnostics) => {
            assert!(!diagnostics.is_empty());
            for diagnostic in diagnostics {
                assert!(
                    source.get(diagnostic.start..diagnostic.end).is_some(),
                    "{diagnostic:?}"
                );
                assert!(
                    !diagnostic
                        .render("a.plan", &source)
                        .contains(|it: char| it.is_control() && it != '\n')
                );
            }
        }
    }
}

/// Returns a valid plan in both forms, and one with mistakes.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    compile(SAMPLE, &Catalog::offline()).unwrap();
    let json = Plan::parse(SAMPLE).unwrap().to_json();
    vec![
        ("text", SAMPLE.into()),
        ("json", json.into()),
        ("mistakes", SAMPLE.replacen("parts", "part", 1).into()),
    ]
}
