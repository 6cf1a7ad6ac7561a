use std::time::Duration;

use mesh30k_api::events::{EventReport, PlanRequest, Purpose};
use mesh30k_arrival_core::event::{ArrivalParams, EventId, EventKind, Strategy};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::heartbeat::AgentReport;
use mesh30k_runtime::clock::monotonic;
use mesh30k_types::time::TimeUs;

use super::super::*;
use super::fixture::{AGENTS, PER_NODE, Trio, signed};
use super::until::until;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Extra lead time in case the test machine stalls. Plans include no such margin, and unlike a real
/// client these tests do not retry.
const STALL_US: i64 = 2_000_000;

async fn run(
    trio: &Trio,
    kind: EventKind,
    strategy: Strategy,
    payload: &[u8],
) -> (EventId, EventReport) {
    let plan = trio.plan().await;
    assert!(plan.feasible && plan.enrolled == AGENTS, "{plan:?}");
    let event = signed(kind, strategy, plan.at_us + STALL_US, payload);
    let id = trio.nodes[0].start(event, Admission::InTime).await.unwrap();
    let before = trio.nodes[0].report(id).unwrap();
    assert_eq!(
        (before.selected, before.state.as_str()),
        (AGENTS, "planned"),
        "denominators are fixed at dispatch"
    );
    let report = trio.nodes[0].wait_report(id, TIMEOUT).await.unwrap();
    assert_eq!(report.state, "complete");
    assert_eq!(report.selected, AGENTS);
    assert_eq!(report.acted + report.conflict + report.transit, AGENTS);
    assert_eq!(
        report.classes.iter().map(|row| row.enrolled).sum::<u64>(),
        AGENTS
    );
    let counted: u64 = report.errors.iter().map(|row| row.count).sum();
    assert!(
        counted <= report.acted && (counted > 0 || report.acted == 0),
        "{report:?}"
    );
    let target = TimeUs(report.at_us);
    let knows =
        |node: &ArrivalHandle| node.targets_after(target.minus_us(1)).first() == Some(&target);
    assert!(
        trio.nodes.iter().all(knows),
        "every participating node knows the target time"
    );
    assert_eq!(trio.nodes[0].newest_reports(1)[0].event, id);
    (id, report)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn action_and_question_events_complete() {
    let trio = Trio::start();
    trio.warm().await;

    let (id, report) = run(&trio, EventKind::Cascade, Strategy::Hold, b"").await;
    let releases = trio.releases(id);
    let within = |omega_us: i64| {
        releases
            .iter()
            .filter(|row| row.error_us.abs() <= omega_us)
            .count() as u64
    };
    println!(
        "hold: {} of {AGENTS} within 20 ms, {} within 5 ms",
        within(20_000),
        within(5_000)
    );
    assert!(
        within(20_000) * 10 >= AGENTS * 9,
        "{:?}",
        releases.iter().map(|r| r.error_us).collect::<Vec<_>>()
    );
    assert!(report.acted * 10 >= AGENTS * 9, "{report:?}");
    assert!(releases.iter().all(|row| row.clock_error_us.is_some()));
    assert_eq!(report.quorum, "PROCEED");

    let (id, report) = run(&trio, EventKind::Broadcast, Strategy::Hold, b"hello").await;
    assert_eq!(report.emulated, AGENTS);
    let released: Vec<_> = trio.releases(id).iter().map(|row| row.agent).collect();
    let rows = trio.nodes[0].agents(id, None, usize::MAX).unwrap().agents;
    assert!(
        rows.iter()
            .all(|row| row.miss.is_some() || released.contains(&row.agent)),
        "{rows:?}"
    );
    assert!(report.acted * 10 >= AGENTS * 8, "{report:?}");

    let (_, report) = run(&trio, EventKind::Ask, Strategy::Hold, b"class").await;
    assert_eq!(
        report.answers.iter().map(|(_, count)| count).sum::<u64>(),
        report.acted,
        "{report:?}"
    );
    assert_eq!(report.answers[0].0, "A", "half of them are of class A");
    let (_, report) = run(&trio, EventKind::Ask, Strategy::Hold, b"context_hash").await;
    assert_eq!(
        report.answers.len(),
        1,
        "context hashes differ: {:?}",
        report.answers
    );
    let event = signed(
        EventKind::Ask,
        Strategy::Hold,
        mesh30k_runtime::clock::wall_us() + STALL_US,
        b"What is 2+2?",
    );
    let id = event.event.id;
    let refused = trio.nodes[0].start(event, Admission::Anyway).await;
    assert!(
        matches!(refused, Err(EventError::Question(_))),
        "{refused:?}"
    );
    assert!(trio.nodes[0].report(id).is_none(), "nothing was sent");
    let selected = format!("mesh30k_arrival_selected_total {}\n", 2 * AGENTS);
    assert!(
        trio.metrics(1).contains(&selected),
        "each action counts once, and questions do not count"
    );

    let measured: Vec<AgentReport> = trio.nodes[0].reports();
    assert!(
        measured
            .iter()
            .any(|report| report.reliability_ppm.is_some()),
        "releases count: {measured:?}"
    );
    assert_eq!(measured.len(), PER_NODE as usize);
    assert!(
        measured
            .iter()
            .all(|report| report.impedance.processing_p50_us > 0),
        "own work is measured"
    );
    let seen = measured
        .iter()
        .filter(|report| report.impedance.one_way_p50_us > 0)
        .count();
    assert!(
        seen * 10 >= measured.len() * 9,
        "{seen} of {} have estimates",
        measured.len()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn margin_shifts_plan_and_dead_host_stays_enrolled() {
    let trio = Trio::start();
    trio.warm().await;
    let before = trio.plan().await;
    trio.rules.lock().params = ArrivalParams::from_ledger(990_000, 3_000);
    // Planning makes each node reload the rules. In a real node, a task does this after every final
    // block.
    for node in &trio.nodes {
        let ask = PlanRequest::default();
        node.plan(&ask, Directory::default()).await.unwrap();
    }
    let mut after = before.clone();
    for _ in 0..100 {
        after = trio.plan().await;
        if after.needs_us - before.needs_us > 2_000_000 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let moved_us = after.needs_us - before.needs_us;
    assert!(
        (2_000_000..4_000_000).contains(&moved_us),
        "a 3 s hold margin moved the plan by {moved_us} us"
    );
    trio.rules.lock().params = ArrivalParams::from_ledger(990_000, 0);

    let listing = PlanRequest {
        list_selected: true,
        ..PlanRequest::default()
    };
    let listed = trio.nodes[0]
        .plan(&listing, Directory::default())
        .await
        .unwrap();
    assert_eq!(
        (listed.selected.len() as u64, after.selected.len()),
        (AGENTS, 0)
    );

    trio.kill(3);
    let drawn = PlanRequest {
        sample: Some(AGENTS as u32),
        ..PlanRequest::default()
    };
    let drawn = trio.nodes[0]
        .plan(&drawn, Directory::default())
        .await
        .unwrap()
        .agents;
    assert!(
        drawn.len() == 2 * PER_NODE as usize
            && drawn.iter().all(|agent| agent.0 <= 2 * u64::from(PER_NODE))
    );
    let event = signed(
        EventKind::Cascade,
        Strategy::Hold,
        mesh30k_runtime::clock::wall_us() + 4_000_000,
        b"",
    );
    let id = trio.nodes[0].start(event, Admission::Anyway).await.unwrap();
    let report = trio.nodes[0].wait_report(id, TIMEOUT).await.unwrap();
    assert_eq!(report.selected, AGENTS);
    // Node 3 hosts 20 of the 60 agents. It also leads a cluster that has 14 agents on the other two
    // nodes.
    assert!(report.transit >= u64::from(PER_NODE), "{report:?}");
    assert!(report.acted > 0, "the others arrive: {report:?}");
    assert_ne!(report.quorum, "PROCEED");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn planning_subscribes_outsider_to_all_sectors() {
    let trio = Trio::start();
    trio.warm().await;
    let outsider = trio.outsider();
    until("the outsider knows of a sector", TIMEOUT, || {
        outsider.warm_up().known_sectors > 0
    })
    .await;
    let before = outsider.warm_up();
    assert_eq!(
        (before.watched, before.sectors),
        (0, 0),
        "no subscription before a request"
    );
    let ask = PlanRequest::default();
    let plan = outsider.plan(&ask, Directory::default()).await.unwrap();
    assert!(
        plan.feasible && plan.enrolled == AGENTS,
        "the plan waits for the reports it needs: {plan:?}"
    );
    let event = signed(
        EventKind::Cascade,
        Strategy::Hold,
        plan.at_us + STALL_US,
        b"",
    );
    let id = outsider.start(event, Admission::InTime).await.unwrap();
    let report = outsider.wait_report(id, TIMEOUT).await.unwrap();
    assert!(
        report.state == "complete" && report.acted * 10 >= AGENTS * 9,
        "{report:?}"
    );
    let after = outsider.warm_up();
    assert_eq!((after.watched, after.sectors), (2, 2));
    assert!(after.is_warm(900_000), "{after:?}");
    outsider.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn near_report_does_not_end_the_wait_for_a_distant_sector() {
    const FIVE_ROUND_TRIPS_MS: u64 = 5 * 600;
    let trio = Trio::start();
    trio.warm().await;
    trio.kill(2);
    let outsider = trio.outsider();

    let asked = monotonic();
    let request = PlanRequest::default();
    outsider.plan(&request, Directory::default()).await.unwrap();
    assert!(monotonic().since_ms(asked) >= FIVE_ROUND_TRIPS_MS);
    outsider.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_agents_skip_events_until_thawed() {
    use mesh30k_ledger::features::freeze::{FreezeRecord, Freezer};
    use mesh30k_ledger::types::{Hash, Height, Scope, TimeMs};
    use mesh30k_membership_core::freeze::{ActiveFreezes, FreezeView};

    let trio = Trio::start();
    trio.warm().await;
    let freeze = |scopes: &[Scope], version: u64| {
        let mut board = ActiveFreezes::new();
        let far = TimeMs(u64::MAX / 2_000);
        let frozen = |scope: &Scope| FreezeRecord {
            scope: *scope,
            by: Freezer::Operators,
            reason: "drill".into(),
            until: far,
        };
        board.on_ledger(Height(version), scopes.iter().map(frozen));
        let order = (
            Hash([u8::try_from(version).unwrap(); 32]),
            TimeUs(mesh30k_runtime::clock::wall_us()),
        );
        FreezeView::new(board, Some(order), version)
    };
    let all = freeze(&[Scope::Global], 1);
    for node in &trio.nodes {
        node.set_freezes(&all);
    }
    let event = signed(
        EventKind::Cascade,
        Strategy::Hold,
        mesh30k_runtime::clock::wall_us() + 3_000_000,
        b"",
    );
    let refused = trio.nodes[0].start(event, Admission::Anyway).await;
    assert!(
        matches!(refused, Err(EventError::Frozen { agents: AGENTS })),
        "{refused:?}"
    );
    let rows = trio.nodes[0].pauses().unwrap();
    assert_eq!(
        (rows[0].in_scope, rows[0].paused),
        (u64::from(PER_NODE), u64::from(PER_NODE))
    );
    assert!(
        trio.nodes[0]
            .reports()
            .iter()
            .all(|report| report.state == AgentState::Frozen)
    );

    let one = freeze(&[Scope::Cluster(super::fixture::cluster_of(3))], 2);
    for node in &trio.nodes {
        node.set_freezes(&one);
    }
    let event = signed(
        EventKind::Cascade,
        Strategy::Hold,
        mesh30k_runtime::clock::wall_us() + 3_000_000,
        b"",
    );
    let id = trio.nodes[1].start(event, Admission::Anyway).await.unwrap();
    let report = trio.nodes[1].wait_report(id, TIMEOUT).await.unwrap();
    let frozen = trio
        .releases(id)
        .iter()
        .filter(|row| row.agent.0 % 3 == 0)
        .count();
    assert_eq!(frozen, 0, "a frozen agent never releases");
    assert!(
        report.transit >= AGENTS / 3 && report.acted > AGENTS / 3,
        "{report:?}"
    );
    assert_eq!(
        trio.nodes[1]
            .report(EventId::new(TimeUs(1), &[0; 32]))
            .map(|r| r.selected),
        None
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_select_offline_agents_but_not_detached_ones() {
    use mesh30k_ledger::types::{AgentId, NodeId};

    let trio = Trio::start();
    trio.warm().await;
    let camera = DirectoryEntry {
        name: "camera".parse().ok(),
        is_online: false,
        work_us: 0,
    };
    let detached = DirectoryEntry {
        name: None,
        ..camera
    };
    let directory = Directory {
        agents: [
            (AgentId(1), camera),
            (AgentId(2), detached),
            (AgentId(AGENTS), camera),
        ]
        .into(),
        members: [(NodeId(1), "desk".to_owned())].into(),
    };
    let plan = async |to: &str, minimum: &str| {
        let to = to
            .split_whitespace()
            .map(|it| it.parse().unwrap())
            .collect();
        let request = PlanRequest {
            to,
            minimum: minimum.parse().ok(),
            ..PlanRequest::default()
        };
        trio.nodes[0].plan(&request, directory.clone()).await
    };
    let question = PlanRequest {
        purpose: Purpose::Question,
        ..PlanRequest::default()
    };
    assert_eq!(
        trio.nodes[0]
            .plan(&question, directory.clone())
            .await
            .unwrap()
            .agents
            .len() as u64,
        AGENTS - 1
    );
    assert_eq!(
        plan("", "").await.unwrap().enrolled,
        AGENTS,
        "the ledger says that the id subscribes again"
    );
    let cameras = plan("camera 1", "50%").await.unwrap();
    assert_eq!(
        (cameras.enrolled, cameras.names.len(), cameras.minimum),
        (2, 1, 1)
    );
    assert_eq!(plan("camera@desk", "").await.unwrap().agents, [AgentId(1)]);
    assert!(matches!(
        plan("camera camera@attic", "").await,
        Err(EventError::UnknownName(_))
    ));
    assert!(matches!(
        plan("camera", "3").await,
        Err(EventError::MinimumTooHigh {
            minimum: 3,
            selected: 2
        })
    ));
}
