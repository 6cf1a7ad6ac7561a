//! A simulation predicts a run's bill, and changes and pays nothing.

use std::fmt::Write as _;
use std::time::Duration;

use mesh30k_client::carbon_totals::CarbonTotals;
use mesh30k_plans_core::api::{PlanDetail, RunDetail, Simulation};
use mesh30k_tests::audit::{Audit, wait_for_earlier_payments};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;

/// The ratios of the estimate to the bill that count as accurate.
const ACCURATE: std::ops::RangeInclusive<f64> = 0.8..=1.2;

/// Placement arguments of `wasm.run`.
const REMOTE: &str = r#"on="remote""#;
const CLEANEST: &str = r#"on="remote", prefer="green""#;
const ANY: &str = r#"on="any""#;

#[test]
fn simulation_predicts_the_bill_and_has_no_effect() {
    let mesh = TestMesh::start(2, 1, 20);
    let user = Requester::at(&mesh, 1);
    // The host takes the two unsampled parts at once, at its idle rate. With more, the cost depends
    // on timing.
    let (cost, carbon) = accuracy(&mesh, &user, "few", 7, REMOTE, 100);
    assert!(
        ACCURATE.contains(&cost) && ACCURATE.contains(&carbon),
        "{cost} {carbon}"
    );
    let (_, carbon) = accuracy(&mesh, &user, "many", 20, REMOTE, 100);
    assert!(ACCURATE.contains(&carbon), "{carbon}");
    only_exact_content_has_a_diff(&user);
    failures_are_reported(&user);
}

#[test]
#[ignore = "takes minutes, and the hosts' rates depend on timing: make soak"]
fn estimates_are_within_a_fifth_on_several_hosts() {
    let mesh = TestMesh::start(4, 4, 40);
    let user = Requester::at(&mesh, 1);
    let mut checked = Vec::new();
    for (parts, rows) in [(30, 100), (30, 2_000), (100, 500)] {
        let ratios = |name, placement| {
            accuracy(
                &mesh,
                &user,
                &format!("{name}{parts}x{rows}"),
                parts,
                placement,
                rows,
            )
        };
        // The hosts' grids differ severalfold. Without a preference, timing decides which host gets
        // a part, and whether it stays on the node. The ratios that depend on this are only
        // reported.
        let (cost, any_grid_carbon) = ratios("remote", REMOTE);
        let (_, carbon) = ratios("cleanest", CLEANEST);
        let (any_host_cost, _) = ratios("any", ANY);
        println!("{parts}x{rows}: cost: remote {cost:.2}, any {any_host_cost:.2}");
        println!("{parts}x{rows}: carbon: cleanest {carbon:.2}, remote {any_grid_carbon:.2}");
        checked.extend([cost, carbon]);
    }
    assert!(
        checked.iter().all(|ratio| ACCURATE.contains(ratio)),
        "{checked:?}"
    );
}

/// Simulates and runs three steps on files whose sizes differ a hundredfold. Returns the ratio of
/// the estimated cost to the run's, and that of the estimated carbon to the carbon of the parts
/// that other nodes ran.
fn accuracy(
    mesh: &TestMesh,
    user: &Requester,
    name: &str,
    parts: usize,
    placement: &str,
    rows_min: usize,
) -> (f64, f64) {
    for part in 0..parts {
        let mut csv = "NAME,K,V\n".to_owned();
        let rows = rows_min * ((part * 7 % parts) * 10 / parts + 1).pow(2) + part * 13;
        for row in 0..rows {
            writeln!(csv, "{name},{name}{part}-{},{row}.5", row % 9).unwrap();
        }
        user.write(&format!("{name}/data/{part}.csv"), csv);
    }
    let source = format!(
        r#"files = file.list(from=file("data"));
        upper = wasm.run(program="builtin:toolbox", args=["upper"], each=files.content, {placement});
        sums = wasm.run(program="builtin:colstats", args=["K", "V"], each=upper, {placement});
        total = wasm.run(program="builtin:colstats", args=["--merge"], stdin=file.join(from=sums), {placement});
        file.write(from=total, path="total.csv");"#
    );
    let file = format!("{name}/job.plan");
    let written = user.path(&format!("{name}/total.csv"));
    let requester = mesh.id(1);
    let audit = Audit::of(mesh.api(1), user.api().node_account(requester).unwrap());
    let simulation = simulate(user, &file, &source);
    assert!(
        audit.finish().escrows.is_empty() && !written.exists(),
        "the simulation had an effect"
    );
    assert_eq!(std::fs::read_dir(user.path(name)).unwrap().count(), 2);
    assert!(
        simulation.warnings.is_empty() && simulation.writes[0].diff.is_none(),
        "{simulation:?}"
    );
    assert!(
        simulation
            .disclosures
            .iter()
            .all(|it| it.to == "any host" && it.sources == ["data"]),
        "{simulation:?}"
    );

    // A simulation cannot know which parts will be verified, so it predicts the emissions of the
    // paid runs.
    let paid = || {
        wait_for_earlier_payments(&mesh.api(1));
        let uses = CarbonTotals::fetch(&mesh.api(1)).unwrap().uses;
        let remote = uses.iter().filter(|row| row.key.host != requester);
        remote.fold((0, 0), |(ug, mj), row| {
            (
                ug + row.figures.carbon_ug - row.figures.extra_carbon_ug,
                mj + row.figures.energy_mj,
            )
        })
    };
    let (before_ug, before_mj) = paid();
    // Hosts run other nodes' jobs at the lowest priority, so a busy machine delays them for long.
    let ran = user
        .start("run", &format!("--json plan run --yes {file}"))
        .ended_within(Duration::from_secs(600));
    let RunDetail { run, .. } =
        serde_json::from_str(&ran.stdout).unwrap_or_else(|_| panic!("{ran:?}"));
    assert!(written.exists());
    let cost = simulation.total.cost_uftns.0 as f64;
    let carbon = simulation.total.carbon_ug as f64;
    let (after_ug, after_mj) = paid();
    let emitted_ug = after_ug - before_ug;
    assert!(
        run.carbon_ug >= emitted_ug,
        "{} is less than {emitted_ug}",
        run.carbon_ug
    );
    let run_ms = run.ended.unwrap().since_ms(run.started);
    println!(
        "{name}: estimated {} ms and {carbon} ug",
        simulation.total.time_ms
    );
    println!(
        "{name}: took {run_ms} ms, {emitted_ug} ug and {} mJ",
        after_mj - before_mj
    );
    (cost / run.cost_uftns.0 as f64, carbon / emitted_ug as f64)
}

fn only_exact_content_has_a_diff(user: &Requester) {
    user.write("diff/exact.txt", "A\nold\n");
    let source = r#"ok = human.confirm(question="Write?");
        exact = wasm.run(program="builtin:toolbox", args=["upper"], stdin="a\nnew\n");
        file.write(from=exact, path="exact.txt", when=ok);
        maybe = wasm.run(program="builtin:toolbox", args=["echo", "yes"], when=ok);
        file.write(from=maybe ?? "no", path="maybe.txt");
        file.write(from="never", path="never.txt", when=len(exact) == 0);
        file.write(from="x", path="job.plan");
        file.write(from=[file("new")][sum([ok])], path="src");
        file.write(from=file("new"), path="src/");"#;
    for directory in ["new", "src"] {
        user.write(&format!("diff/{directory}/a"), directory);
    }
    let Simulation {
        effects,
        writes,
        warnings,
        ..
    } = simulate(user, "diff/job.plan", source);
    let diffs: Vec<_> = writes
        .iter()
        .take(2)
        .map(|write| (write.path.as_str(), write.diff.as_deref()))
        .collect();
    let diff = "--- exact.txt\n+++ exact.txt\n@@ -1,2 +1,2 @@\n A\n-old\n+NEW\n";
    assert_eq!(diffs, [("exact.txt", Some(diff)), ("maybe.txt", None)]);
    let last: Vec<_> = writes
        .iter()
        .rev()
        .take(2)
        .map(|write| (write.path.as_str(), write.exists))
        .collect();
    assert_eq!(last, [("src/a", true), ("src/*", false)]);
    assert!(
        effects.len() == 6 && effects[2].description.contains("never.txt"),
        "{effects:?}"
    );
    assert!(
        warnings.concat().contains("overwrites the plan itself"),
        "{warnings:?}"
    );
    assert_eq!(
        (user.read("diff/exact.txt"), user.read("diff/job.plan")),
        (b"A\nold\n".into(), source.into())
    );
}

fn failures_are_reported(user: &Requester) {
    let source = r#"plan(budget=0);
        bad = wasm.run(program="builtin:toolbox", args=["cat", "/missing"]);
        next = wasm.run(program="builtin:toolbox", args=["cat"], each=lines(bad), on="remote");"#;
    let Simulation {
        steps,
        failures,
        warnings,
        ..
    } = simulate(user, "failures/job.plan", source);
    let [failure] = &failures[..] else {
        panic!("{failures:?}")
    };
    assert!(
        failure.starts_with("step bad (line 2) fails") && failure.contains("toolbox: /missing"),
        "{failure}"
    );
    for words in ["exceeds the budget", "number of calls of next"] {
        assert!(warnings.concat().contains(words), "{words}: {warnings:?}");
    }
    assert_eq!(
        steps.iter().map(|step| step.calls).collect::<Vec<_>>(),
        [Some(1), None]
    );
}

fn simulate(user: &Requester, file: &str, source: &str) -> Simulation {
    user.write(file, source);
    let detail: PlanDetail =
        serde_json::from_str(&user.ok(&format!("--json plan simulate {file}"))).unwrap();
    detail.simulation.unwrap()
}
