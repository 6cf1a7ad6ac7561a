mod churn;

use std::fs;

use mesh30k_ledger::types::Uftns;

use super::*;

fn options() -> ReplayOptions {
    let month = "2022-03".to_owned();
    let fund = Uftns::ftns(10_000);
    let pools = GenesisPools {
        carbon_pool: fund,
        treasury: fund,
    };
    ReplayOptions {
        month,
        days: Some(2),
        seed: 1,
        cores: 768,
        pools,
        grids: vec![],
        jobs: vec![],
        requests: vec![],
    }
}

/// Replays `jobs` on one host with 32 cores. Its grid is clean at 20:00, and reports nothing from
/// 02:00 to 08:59.
fn replay_files(jobs: &str) -> Result<ReplaySummary> {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: String| {
        fs::write(dir.path().join(name), text).unwrap();
        vec![dir.path().join(name)]
    };
    let row = |hour: u32| {
        let grams = match hour % 24 {
            2..=8 => "",
            20 => "300",
            _ => "500",
        };
        format!(
            "2022-10-{:02}T{:02}:00Z,MISO,{grams}\n",
            1 + hour / 24,
            hour % 24
        )
    };
    let grids = file(
        "grids",
        format!(
            "ts_utc,ba,ci_g_per_kwh\n{}",
            (0..72).map(row).collect::<String>()
        ),
    );
    let jobs = file("jobs", format!("arrival_s,length_s,cpus\n{jobs}"));
    let requests = file(
        "requests",
        "t_ms,context_tokens,generated_tokens\n".to_owned(),
    );
    run(&ReplayOptions {
        month: "2022-10".to_owned(),
        cores: 32,
        grids,
        jobs,
        requests,
        ..options()
    })
}

#[test]
fn emissions_follow_the_hours_in_which_a_task_ran() {
    // A core draws 10 W. The first job runs into the gap in the data, and the second arrives at
    // 15:00 on day two.
    let summary = replay_files("16000000,21600,1\n16140400,3600,10\n").unwrap();
    assert_eq!(summary.failures(), [""; 0]);
    let grams = |ug: u64| (ug as f64 / 1e6).round() as u64;
    let audited: Vec<_> = summary
        .scenarios
        .iter()
        .map(|scenario| grams(scenario.audited_ug))
        .collect();
    assert_eq!(audited, [10 + 50, 10 + 30, 10 + 50, 10 + 30]);
    // The last report stays valid for two more whole hours. Then the annual average of 410 g/kWh
    // applies.
    assert_eq!(grams(summary.scenarios[0].unreported_ug), 10 + 8);
    assert_eq!(summary.scenarios[1].max_wait_ms, 5 * data::HOUR_MS);
}

#[test]
fn overload_misses_deadlines() {
    let failures = replay_files("0,50000,48\n").unwrap().failures();
    assert_eq!(
        failures[0],
        "scenario default: 1 of 3 tasks missed their deadline"
    );
}

#[test]
fn rejects_invalid_months_and_jobs() {
    for month in ["2021-12", "2022-13", "March", ""] {
        assert!(
            run(&ReplayOptions {
                month: month.to_owned(),
                ..options()
            })
            .is_err(),
            "{month}"
        );
    }
    for jobs in [
        "0,0,1\n",
        "0,1,0\n",
        "0,18446744073709551615,1\n",
        "0,1,4294967295\n",
        "0,x,1\n",
    ] {
        assert!(replay_files(jobs).is_err(), "{jobs}");
    }
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "is slow: make test-all"]
    fn two_recorded_days_pass_all_checks() {
        let summary = run(&options()).unwrap();
        assert_eq!(summary.failures(), [""; 0]);
        let [default, deferral, green, _] = summary.scenarios.as_slice() else {
            panic!("{summary:?}")
        };
        assert!(
            summary.tasks > 500 && default.income_uftns.len() == 6,
            "{summary:?}"
        );
        assert!(
            green.totals.carbon_ug < default.totals.carbon_ug
                && green.credits_ug > default.credits_ug
        );
        assert!(deferral.mean_wait_ms > default.mean_wait_ms);
        assert!(!plot(&summary).contains("NaN"));
    }
}
