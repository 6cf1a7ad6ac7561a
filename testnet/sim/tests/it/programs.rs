//! Tests of events for programs on recorded delays.

use mesh30k_sim::{MAX_NODES, ProgramsReport, SimConfig, SimError, Step, run_programs};

fn small() -> SimConfig {
    SimConfig {
        waves: 3,
        ..SimConfig::of_size(600)
    }
}

fn run(config: &SimConfig) -> ProgramsReport {
    let report = run_programs(config, &|_| {}).unwrap();
    assert_eq!(report.violations, Vec::<String>::new());
    report
}

#[test]
fn sender_learns_of_readiness_after_each_hop_and_before_t() {
    let report = run(&small());
    assert_eq!(report, run(&small()));
    assert_eq!(report.counts.enrolled, 3 * 600);
    assert!(report.counts.released >= 3 * 594, "{report:?}");
    assert_ne!(report.events[0].sender, report.events[1].sender);

    for event in &report.events {
        let causes = Step::ALL.iter().filter(|it| **it != Step::UnbatchedReady);
        let times_us: Vec<i64> = causes.map(|step| event.reached_us[step]).collect();
        assert!(times_us.is_sorted_by(|a, b| a < b), "{event:?}");
        for step in [Step::SenderKnowsReady, Step::SenderKnowsActed] {
            assert_eq!(event.reached_us[&step], event.delivered_us[&step]);
        }
        // Half of the recorded round trips exceed 147 ms, and the event crosses three links.
        assert!(event.reached_us[&Step::AtHost] > 3 * 73_000, "{event:?}");
    }
}

#[test]
fn programs_that_are_not_ready_at_t_never_act() {
    let report = run(&SimConfig {
        lead_us: Some(300_000),
        ..small()
    });
    assert!(report.counts.released <= report.counts.armed_by_t + 30);
    assert!(report.counts.released < 3 * 400, "{report:?}");
    assert_eq!(report.steps[&Step::SenderKnowsActed].p50_us, None);
}

#[test]
fn too_many_nodes_are_refused() {
    let refused = run_programs(&SimConfig::of_size(MAX_NODES + 1), &|_| {});
    assert!(matches!(
        refused,
        Err(SimError::Field {
            limit: MAX_NODES,
            ..
        })
    ));
}
