//! Kills a sector's coordinator, and then an observer under load.

use std::time::Duration;

use mesh30k_api::events::EventReport;
use mesh30k_api::mesh::{AgentRow, SectorRow};
use mesh30k_arrival_core::event::{ALL_AGENTS_PPM, Strategy};
use mesh30k_client::events::{EventRequest, start, wait};
use mesh30k_ledger::types::{AgentClass, Height, NodeId};
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_tests::history::Acknowledged;
use mesh30k_tests::load::Load;
use mesh30k_tests::mesh::{RETURN_MAX, TestMesh};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_closely, wait_since, wait_until};

/// The total number of agents: 12 on each of five nodes, all in one sector.
const AGENTS: usize = 60;
/// The time allowed for all other nodes to learn of a new coordinator.
const COORDINATOR_MAX: Duration = Duration::from_secs(5);
/// Time limit for deputies to take over the killed node's clusters.
const LEADS_MAX: Duration = Duration::from_secs(30);
/// The time allowed for the mesh to plan a cascade after the kill.
const PLAN_MAX: Duration = Duration::from_secs(10);
/// Timeout for the summary, measured from the event's target time.
const SUMMARY_MAX: Duration = Duration::from_secs(30);
/// Number of blocks produced while the observer is down.
const MISSED_BLOCKS: u64 = 20;

#[test]
fn mesh_survives_coordinator_and_observer_kill() {
    let mut mesh = TestMesh::start(5, 4, AGENTS as u32);
    coordinator(&mut mesh);
    observer(&mut mesh);
}

/// Kills and restarts the coordinator. Returns the time until all other nodes knew the next one.
fn coordinator(mesh: &mut TestMesh) -> Duration {
    let first = sector(mesh, 1).unwrap();
    let id = first.coordinator.expect("a formed mesh has coordinators");
    let number = mesh.number_of(id);
    let others = mesh.others(number);
    let agents: Vec<AgentRow> = mesh
        .api(others[0])
        .get("/v1/mesh/agents?limit=1000")
        .unwrap();
    let machines = |host: Option<NodeId>| {
        let is_wanted = |row: &&AgentRow| {
            row.class != AgentClass::F && host.is_none_or(|host| row.host == host)
        };
        agents.iter().filter(is_wanted).count() as u64
    };
    assert_eq!(agents.len(), AGENTS);

    mesh.kill(number);
    let killed = Stopwatch::start();
    wait_closely(
        "every other node knows another coordinator",
        OUTCOME_TIMEOUT,
        || {
            for other in &others {
                let seen = sector(mesh, *other)?;
                if seen.coordinator.is_none_or(|coordinator| coordinator == id) {
                    return Err(format!(
                        "node {other} says {:?}, term {}",
                        seen.coordinator, seen.term
                    ));
                }
            }
            Ok(())
        },
    );
    let outage = killed.elapsed();

    let missing = machines(Some(id));
    assert!(missing > 0, "the killed node hosts machines");
    // Run a cascade immediately. The killed node's clusters do not respond until their leases
    // expire, and the report must show that.
    let report = cascade(mesh, others[0]);
    whole(&report, machines(None), missing);
    let is_led = |row: &AgentRow| {
        first
            .clusters
            .iter()
            .any(|c| c.cluster == row.cluster && c.lead != Some(id))
    };
    let led = agents
        .iter()
        .filter(|row| row.class != AgentClass::F && row.host != id && is_led(row))
        .count() as u64;
    assert!(
        report.acted * 2 >= led,
        "{led} machines live and have a lead that does: {report:?}"
    );
    wait_since(
        killed,
        "every cluster has a lead that lives",
        LEADS_MAX,
        || {
            let leads: Vec<_> = sector(mesh, others[0])?
                .clusters
                .iter()
                .map(|cluster| cluster.lead)
                .collect();
            let is_led = leads.iter().all(|lead| lead.is_some_and(|lead| lead != id));
            if is_led {
                Ok(())
            } else {
                Err(format!("led by {leads:?}"))
            }
        },
    );
    let report = cascade(mesh, others[0]);
    whole(&report, machines(None), missing);
    let there = machines(None) - missing;
    assert!(
        report.acted * 2 >= there,
        "{there} machines are there: {report:?}"
    );

    mesh.restart(number);
    mesh.wait_caught_up(number, others[0]);
    wait_until("every agent is active again", RETURN_MAX, || {
        let seen = sector(mesh, number)?;
        if seen.active == AGENTS {
            Ok(())
        } else {
            Err(format!("{} of {AGENTS} are", seen.active))
        }
    });
    mesh.wait_same_chain();
    outage
}

/// Asserts that the report's totals include all agents. A missing agent must be counted as not
/// ready (`transit`) unless a standby replaced it.
fn whole(report: &EventReport, all_agents: u64, missing: u64) {
    assert_eq!(
        report.selected, all_agents,
        "the denominator counts all agents: {report:?}"
    );
    assert_eq!(
        report.acted + report.conflict + report.transit,
        report.selected,
        "{report:?}"
    );
    assert!(
        report.transit + report.hedged >= missing,
        "{missing} agents are gone: {report:?}"
    );
    for row in &report.classes {
        assert_eq!(
            row.ready + row.conflict + row.transit,
            row.enrolled,
            "{row:?}"
        );
    }
    let ready = report.acted;
    let transit = report.transit;
    let hedged = report.hedged;
    eprintln!(
        "{ready} ready, {transit} in transit of {}; {missing} are gone, {hedged} had standbys",
        report.selected
    );
}

fn observer(mesh: &mut TestMesh) {
    let observer = 5;
    let load = Load::start(vec![
        mesh.client("alice", "bob", &[1, 2]),
        mesh.client("bob", "alice", &[2, 1]),
    ]);
    load.wait_for_more(10, RETURN_MAX);
    mesh.kill(observer);
    let missed = Height(mesh.height(1).0 + MISSED_BLOCKS);
    wait_until(
        &format!("the others reach block {missed}"),
        RETURN_MAX,
        || {
            let height = mesh.height(1);
            if height >= missed {
                Ok(())
            } else {
                Err(format!("they are at {height}"))
            }
        },
    );
    mesh.restart(observer);
    mesh.wait_caught_up(observer, 1);
    let history = load.finish();
    let chain = mesh.wait_same_chain();
    assert_eq!(history.count(Acknowledged::Final), history.payments.len());
    let violations = history.violations(&chain, &mesh.balances(observer, &["alice", "bob"]));
    assert!(
        violations.is_empty(),
        "{} violations:\n{}",
        violations.len(),
        violations.join("\n")
    );
}

/// Returns the mesh's only sector, as reported by a node.
fn sector(mesh: &TestMesh, number: u32) -> Result<SectorRow, String> {
    let tree = mesh.tree(number).map_err(|error| error.to_string())?;
    match &tree.sectors[..] {
        [only] => Ok(only.clone()),
        other => Err(format!("{} sectors", other.len())),
    }
}

fn cascade(mesh: &TestMesh, number: u32) -> EventReport {
    let operator = mesh.wallet(OPERATOR, number);
    let order = EventRequest {
        confidence_ppm: Some(ALL_AGENTS_PPM),
        ..EventRequest::cascade(Strategy::Hold)
    };
    let started = wait_until("the mesh plans a cascade", PLAN_MAX, || {
        start(&operator, &order).map_err(|error| error.to_string())
    });
    wait(operator.client(), &started, SUMMARY_MAX).unwrap()
}

mod timing {
    use mesh30k_tests::speed::assert_within;

    use super::*;

    #[test]
    #[ignore = "has a bound on speed: make soak"]
    fn coordinator_fails_over_in_time() {
        let mut mesh = TestMesh::start(5, 4, AGENTS as u32);
        assert_within("coordinator failover", COORDINATOR_MAX, || {
            coordinator(&mut mesh)
        });
    }
}
