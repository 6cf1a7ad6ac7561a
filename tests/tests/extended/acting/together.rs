//! `run --all` and `run --together`.

use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{Lab, exits, ok, read, start};
use serde_json::Value;

use super::{CLOCK_ERROR_US, comparison};

#[test]
fn every_member_runs_once_or_is_named() {
    let mut lab = Lab::start();
    labels_outputs_and_failures(&lab);
    comparison::majority_of_agents_wins_and_an_operator_settles(&lab);
    comparison::native_jobs_need_two_thirds_of_all_members(&lab);
    lines_are_live(lab.ana());
    reported_starts_match_the_programs(lab.ana());
    exits(
        lab.ana(),
        MESH_FAILED,
        "mesh30k run --together --array 1-200 -- true",
        &["at once", "nothing was started"],
    );

    lab.members[2].node = None;
    let refused = exits(
        lab.ana(),
        MESH_FAILED,
        "mesh30k run --all --together -- echo up",
        &["(cleo) has no result"],
    );
    assert_eq!(refused.stdout, "");
    let words = ["(cleo) has no result", "2 of 3 parts reported a start"];
    let partial = exits(
        lab.ana(),
        0,
        "mesh30k run --all --together --min 2 -- echo up >up && sort up",
        &words,
    );
    assert_eq!(partial.stdout, "ana: up\nben: up\n");
}

#[test]
#[ignore = "restarts a node several times: make soak"]
fn restart_of_the_requester_starts_nothing_twice() {
    let mut lab = Lab::start();
    let log = lab.members[1].shell.home().join("calls");
    ok(
        &lab.members[1],
        &format!(
            "mesh30k agent attach mark --save --no-trial -- tee -a {}",
            log.display()
        ),
    );
    let ana = &mut lab.members[0];
    for round in 0..5 {
        let id = ok(
            ana,
            &format!("mesh30k run mark --all --together --detach --text {round}"),
        );
        ana.prints(&format!("task show {id}"), "scheduled");
        ana.node = None;
        ana.resume();
        ana.wait_ready();
        let json = ok(
            ana,
            &format!("mesh30k task wait {id} >/dev/null || true; mesh30k task show {id} --json"),
        );
        let report: Value = serde_json::from_str(&json).unwrap();
        let calls = std::fs::read_to_string(&log)
            .unwrap_or_default()
            .matches(&round.to_string())
            .count();
        assert_eq!(report["task"]["group"]["started"], calls, "{report}");
    }
}

fn labels_outputs_and_failures(lab: &Lab) {
    let ana = lab.ana();
    for (member, code) in [("ana", 0), ("ben", 0), ("cleo", 3)] {
        lab.install(
            member,
            "which-host",
            &format!("printf {member} | tee out/name; exit {code}"),
        );
    }
    exits(
        ana,
        3,
        "mesh30k run --all --out names --keep-names -- which-host >lines",
        &["(cleo)", "2 of 3 parts succeeded"],
    );
    assert_eq!(ok(ana, "sort lines"), "ana: ana ben: ben cleo: cleo");
    assert_eq!(read(ana, "names/ben/name"), "ben");
    exits(
        ana,
        0,
        "mesh30k run --all --min 60% -- which-host",
        &["the minimum is 2"],
    );
    exits(
        ana,
        MESH_FAILED,
        "mesh30k run --all --min 4 -- which-host",
        &["--min is 4"],
    );
    let echoed = ok(
        ana,
        "echo hi | mesh30k run builtin:toolbox --all --together -- cat | sort",
    );
    assert_eq!(echoed, "ana: hi ben: hi cleo: hi");
}

fn lines_are_live(user: &Member) {
    let run = start(
        user,
        "live",
        "exec mesh30k run --all --together -- sh -c 'echo up; sleep 600'",
    );
    for member in ["ana", "ben", "cleo"] {
        run.wait_for(&format!("{member}: up"));
    }
    let cancelled = run.interrupt();
    assert!(cancelled.stderr.contains("T was"), "{cancelled:?}");
}

fn reported_starts_match_the_programs(user: &Member) {
    let report: Value = serde_json::from_str(&ok(
        user,
        "mesh30k run --json --all --together -- date +%s%N",
    ))
    .unwrap();
    let group = &report["task"]["group"];
    assert_eq!(group["started"], 3, "{report}");
    for part in report["parts"].as_array().unwrap() {
        let logged_us = part["stdout"]
            .as_str()
            .unwrap()
            .trim()
            .parse::<i64>()
            .unwrap()
            / 1_000;
        let reported_us =
            group["start_at_us"].as_i64().unwrap() + part["start"]["error_us"].as_i64().unwrap();
        assert!(
            logged_us >= reported_us - CLOCK_ERROR_US,
            "a program ran early: {report}"
        );
    }
}
