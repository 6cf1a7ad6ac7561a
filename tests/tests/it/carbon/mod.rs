//! Carbon commands, against a small mesh.

mod oracles;
mod roles;

use std::fs;

use mesh30k_api::carbon::CarbonSummary;
use mesh30k_api::tasks::TaskStatus;
use mesh30k_client::ApiClient;
use mesh30k_client::carbon_totals::CarbonTotals;
use mesh30k_ledger::query::Use;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::guide;
use mesh30k_tests::mesh::TestMesh;

/// The annual averages of Germany and Kenya, in mg/kWh.
const GERMANY: f64 = 419_740.0;
const KENYA: f64 = 109_570.0;

fn report(shell: &Shell, options: &str) -> Use {
    let totals: CarbonTotals =
        serde_json::from_str(&shell.run_ok(&format!("market carbon report {options} --json")))
            .unwrap();
    totals.report().total()
}

#[test]
fn carbon_guide_runs_and_reports_match_bills() {
    let home = tempfile::tempdir().unwrap();
    let mesh = TestMesh::start_for_voting(4, 4, 30);
    let shell = guide::shell(home.path(), &mesh);
    assert!(
        shell
            .run_ok("market carbon report")
            .contains("No paid tasks found")
    );
    let said = guide::run_in(&shell, "docs/guides/carbon.md#Lower and report emissions");
    for words in [
        "region KE: 0 of 2 attestations",
        "350 kg over 35064 hours, 4 concurrent tasks: 2.5 g per task-hour",
        "starting now, because no host's grid has live intensity data",
        "0ug held, 100ug retired, of which 100ug has offset carbon charges",
        "climate-science raises priority; attested until",
        "0.0 % live, 100.0 % annual average, 0.0 % fallback",
        "the total supply balance exactly",
    ] {
        assert!(said.contains(words), "`{words}` is not in:\n{said}");
    }
    assert_eq!(
        said.matches("climate-science is not attested").count(),
        1,
        "{said}"
    );

    let tasks: Vec<TaskStatus> = serde_json::from_str(&shell.run_ok("task list --json")).unwrap();
    assert_eq!(tasks.len(), 5);
    let mut total = Use::default();
    for TaskStatus { id, bill, .. } in &tasks {
        let sum = report(&shell, &format!("--task {}", id.short()));
        assert_eq!(
            [
                sum.total_uftns,
                sum.energy_mj,
                sum.carbon_ug,
                sum.baseline_ug,
                sum.credits_ug
            ],
            [
                bill.cost_uftns.0,
                bill.energy_mj - bill.extra_energy_mj,
                bill.carbon_ug,
                bill.baseline_ug,
                bill.credits_ug
            ]
        );
        assert_eq!(sum.waived_premium_uftns, bill.waived_premium_uftns.0);
        assert!(bill.extra_runs >= bill.verified_parts, "{bill:?}");
        assert!(
            bill.extra_energy_mj >= sum.energy_mj * u64::from(bill.verified_parts),
            "{bill:?}"
        );
        total.add(&sum);
    }
    assert_eq!(report(&shell, "--last 1h"), total);
    let api = ApiClient::new(&mesh.node(1).api_url());
    let summary: CarbonSummary = api.get("/v1/carbon/summary").unwrap();
    assert_eq!((summary.is_complete, summary.total), (true, total));
    let mut changed = CarbonTotals::fetch(&api).unwrap();
    changed.uses[0].figures.carbon_uftns += 1;
    assert!(
        changed
            .failures()
            .iter()
            .any(|failure| failure.contains("carbon pool")),
        "1 uFTNS must be noticed"
    );
    figures_follow_the_method(
        &shell,
        tasks.iter().map(|task| task.bill.fuel).max().unwrap(),
    );
    let csv = fs::read_to_string(home.path().join("carbon.csv")).unwrap();
    assert!(
        csv.lines().count() > 3 && csv.lines().next().unwrap().contains("baseline_ug"),
        "{csv}"
    );
    verified_task_earns_at_most_its_net_saving(&shell);
    roles::invalid_requests_are_refused(&shell, &mesh);
    roles::climate_award_keeps_pool_reconciled(&shell, &mesh);
    roles::emergency_replaces_attestation(&shell, &mesh);
}

fn verified_task_earns_at_most_its_net_saving(shell: &Shell) {
    shell.run_ok("run builtin:toolbox --host 3 --verify always --key alice -- spin 100");
    let newest = || {
        let tasks: Vec<TaskStatus> =
            serde_json::from_str(&shell.run_ok("task list --json")).unwrap();
        tasks.into_iter().max_by_key(|task| task.created).unwrap()
    };
    // The report waits for the payment, which completes the bill.
    let avoided_ug = report(shell, &format!("--task {}", newest().id.short())).avoided_ug();
    let bill = newest().bill;
    assert!(bill.extra_carbon_ug > 0, "{bill:?}");
    assert_eq!(
        avoided_ug,
        i128::from(bill.baseline_ug) - i128::from(bill.carbon_ug),
        "{bill:?}"
    );
    assert!(
        bill.credits_ug <= bill.baseline_ug.saturating_sub(bill.carbon_ug),
        "{bill:?}"
    );
}

/// Recomputes Alice's task in Kenya, which used `fuel`, from the formulas in the guide.
fn figures_follow_the_method(shell: &Shell, fuel: u64) {
    let alice = report(shell, "--account alice");
    let bob = report(shell, "--account bob");
    let energy_mj = fuel as f64 * 3e-6;
    let carbon_ug = energy_mj * KENYA * 0.3 / 3.6e6;
    let baseline_ug = energy_mj * GERMANY / 3.6e6;
    for (found, expected) in [
        (alice.energy_mj, energy_mj),
        (alice.renewable_mj, energy_mj * 0.7),
        (alice.carbon_ug - alice.extra_carbon_ug, carbon_ug),
        (alice.baseline_ug, baseline_ug),
        (alice.credits_ug, baseline_ug - carbon_ug),
    ] {
        assert!(
            (found as f64 - expected).abs() < 2.0,
            "{found} is not {expected}: {alice:?}"
        );
    }
    assert_eq!(
        (alice.attested_mj, alice.access_hosts_uftns),
        (alice.energy_mj, alice.base_uftns)
    );
    // Bob is on the access list, and his host's location is not attested.
    assert_eq!((bob.premium_uftns, bob.offset_ug), (0, 100));
    assert_eq!(
        (alice.waived_premium_uftns, bob.waived_premium_uftns),
        (0, bob.base_uftns.div_ceil(5))
    );
    assert_eq!(
        bob.carbon_uftns,
        (bob.carbon_ug - bob.extra_carbon_ug - 100).div_ceil(10)
    );
    assert_eq!(
        (bob.attested_mj, bob.credits_ug, bob.access_hosts_uftns),
        (0, 0, 0)
    );
}
