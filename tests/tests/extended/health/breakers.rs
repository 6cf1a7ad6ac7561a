//! Circuit breakers, opened manually and by failures.

use mesh30k_api::event_log::ChangeKind;
use mesh30k_api::mesh::AgentRow;
use mesh30k_api::routes;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::AgentClass;
use mesh30k_membership_core::health::{BreakerCommand, Mode};
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::wait::{Stopwatch, wait_until};

use super::{GrownMesh, TIMEOUT, cascade, is_refused, task};

#[test]
fn manual_breaker_blocks_work_and_survives_restart() {
    let mut net = GrownMesh::start(12, &[], &[(Parameter::ClusterSize, 6)]);
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &net.mesh);
    let api = net.mesh.api(1);
    let [operator, alice] = ["operator", "alice"].map(|name| net.mesh.wallet(name, 1));
    let order = BreakerCommand {
        scope: "cluster:0-0".parse().unwrap(),
        reason: "drill".into(),
        open_for_ms: 3_600_000,
    };
    let give = |order| {
        api.call(routes::COMMAND_BREAKER.with(order))
            .map_err(|error| error.to_string())
    };
    let strange = alice.order(order.clone()).unwrap();
    let open = operator.order(order).unwrap();
    is_refused("not an operator key", || give(&strange));
    give(&open).unwrap();
    net.sees("the order has spread", |seen| seen.breakers.len() == 1);

    let agents: Vec<AgentRow> = api.get("/v1/mesh/agents").unwrap();
    let (barred, free): (Vec<_>, Vec<_>) = agents
        .iter()
        .filter(|row| row.class != AgentClass::F)
        .partition(|row| row.cluster.index == 0);
    let report = wait_until("a cascade reaches the other cluster", TIMEOUT, || {
        cascade(&operator, 3).and_then(|report| {
            if report.acted > 0 {
                Ok(report)
            } else {
                Err(format!("{report:?}"))
            }
        })
    });
    assert!(
        report.acted <= free.len() as u64 && report.transit >= barred.len() as u64,
        "{report:?}"
    );
    let workers: Vec<_> = wait_until("a task is done", TIMEOUT, || {
        let attempts = [1, 2, 3].map(|host| task(&net.mesh, host));
        let workers: Vec<_> = attempts.iter().flatten().copied().collect();
        if workers.is_empty() {
            Err(format!("{attempts:?}"))
        } else {
            Ok(workers)
        }
    });
    assert!(
        workers
            .iter()
            .all(|worker| free.iter().any(|row| row.agent == *worker)),
        "{workers:?} of {agents:?}"
    );

    shell.run_ok("mesh breaker close cluster:0-0 --reason over");
    is_refused("sign it again", || give(&open));
    net.sees("all are counted", |seen| seen.counted == 12);
    shell.run_ok("mesh breaker open sector:0 --reason rewiring");
    assert_eq!(
        api.call(routes::HEALTH).unwrap().counted,
        12,
        "the only sector counts still"
    );
    let is_only_the_sector = |seen: &super::HealthReport| matches!(&seen.breakers[..], [one] if one.reason == "rewiring");
    net.sees("both orders have spread", is_only_the_sector);
    is_refused("the breaker of sector:0 is open", || cascade(&operator, 3));
    is_refused("the breaker of sector:0 is open", || task(&net.mesh, 3));
    let journal = unwrapped(&shell.run_ok("node logs"));
    assert!(journal.contains("operator command: over"), "{journal}");

    for number in 1..=3 {
        net.mesh.kill(number);
    }
    std::fs::write(net.mesh.node(3).data_dir.join("breakers.json"), "[\"dam").unwrap();
    for number in 1..=3 {
        net.mesh.restart(number);
    }
    net.sees("it is open still", is_only_the_sector);
}

/// Kills two of five hosts, in a mesh whose cluster breakers tolerate one failure.
fn two_hosts_die() -> GrownMesh {
    let mut net = GrownMesh::start(
        6,
        &[2, 2],
        &[(Parameter::ClusterSize, 6), (Parameter::BreakerCluster, 1)],
    );
    net.sees("all are there", |seen| {
        (seen.active, seen.counted) == (10, 10)
    });
    net.keep(0);
    let killed = Stopwatch::start();
    net.sees("both are down", |seen| seen.down.len() == 2);
    eprintln!("confirmed down {:.1?} after the kill", killed.elapsed());
    net.sees("the mode follows", |seen| {
        seen.mode == Some(Mode::DegradedModerate)
    });
    net
}

#[test]
fn dead_hosts_degrade_mode_and_block_events_but_not_tasks() {
    let net = two_hosts_die();
    is_refused("mode degraded_moderate", || {
        cascade(&net.mesh.wallet("operator", 1), 1)
    });
    wait_until("a task is done", TIMEOUT, || task(&net.mesh, 3));
}

#[test]
#[ignore = "waits for a breaker to open and to close: `make soak`"]
fn breaker_opens_on_failures_and_closes_on_recovery() {
    let mut net = two_hosts_die();
    net.sees(
        "their cluster is isolated",
        |seen| matches!(&seen.breakers[..], [one] if one.reason.starts_with("2 hosts")),
    );
    net.keep(2);
    let restarted = Stopwatch::start();
    net.sees("all is well", |seen| {
        seen.mode == Some(Mode::Full) && seen.breakers.is_empty()
    });
    eprintln!("whole {:.1?} after the restart", restarted.elapsed());
    assert!(restarted.elapsed().as_secs() < 60);
    let states = net.states(1, ChangeKind::Breaker);
    assert!(
        states == ["open", "closed"] || states == ["open", "half-open", "closed"],
        "{states:?}"
    );
}
