//! Conflict detection with real processes. Faulty agents return wrong answers, forge outputs or
//! report a wrong context hash. Cluster leads make false accusations.

mod flood;
mod soak;

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

use mesh30k_api::conflicts::{ConflictList, ConflictRow};
use mesh30k_api::events::{EventReport, Recipient};
use mesh30k_api::harness::{Fault, Injection};
use mesh30k_api::mesh::AgentRow;
use mesh30k_arrival_core::event::{EventId, EventKind, Strategy};
use mesh30k_client::events::{self, EventRequest};
use mesh30k_ledger::types::{AgentClass, AgentId, Hash};
use mesh30k_membership_core::conflict::Observation;
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_tests::cli::{MESH_FAILED, Shell};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::wait::wait_until;
use mesh30k_types::time::TimeUs;

const MINUTE: Duration = Duration::from_secs(60);
/// Delay between queries to a coordinator. It keeps the test within the coordinator's rate limit.
const PACE: Duration = Duration::from_millis(250);

#[test]
fn only_dishonest_agents_are_quarantined() {
    let mut mesh = TestMesh::start(4, 4, 40);
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    let all = machines(&mesh);
    let of = |host| {
        all.iter()
            .filter(|row| row.host.0 == host)
            .map(|row| row.agent)
            .collect::<Vec<_>>()
    };
    let first = of(1);
    let second = of(2);
    let third = of(3);
    let honest = first[0];
    let lost = second[2];
    let loud = third[1];
    // This fault takes longest to detect, so inject it first and check it last.
    set_fault(&mesh, 2, &[lost], Some(Fault::WrongContext));

    accuse(&mesh, honest, "dismissed");
    wrong_digest_is_excluded(&mesh, honest, loud);
    let cheat = false_receipt_is_proven(&mesh, loud);
    let forger = forged_output_needs_an_operator(&mesh, &shell, honest);
    assert!(matches!(
        wait_for(&mesh, &[lost], "released")
            .case
            .conflict
            .observation,
        Observation::Context { .. }
    ));
    wait_held(&mesh, &[loud, cheat, forger]);
    wait_until("its host says why it gets no work", MINUTE, || {
        let said = shell.run_ok(&format!(
            "doctor no-work {loud} --api {}",
            mesh.node(3).api_url()
        ));
        if said.contains("$ mesh30k mesh conflict show") {
            Ok(())
        } else {
            Err(said)
        }
    });

    set_fault(&mesh, 3, &[loud], None);
    let id = wait_for(&mesh, &[loud], "quarantined").id().to_string();
    shell.run_ok(&format!(
        "mesh conflict resolve {id} release --reason repaired"
    ));
    let again = shell.run(&[
        "mesh", "conflict", "resolve", &id, "uphold", "--reason", "no",
    ]);
    assert!(
        again.code == Some(4) && again.stderr.contains("closed"),
        "{again:?}"
    );
    wait_until("who is released answers again", MINUTE, || {
        let report = ask_digest(&mesh, &[loud])?;
        if report.answers.len() == 1 {
            Ok(())
        } else {
            Err(format!("{report:?}"))
        }
    });
    flood::flood_survives_full_restart(&mut mesh, &shell);
    wait_held(&mesh, &[cheat, forger]);
}

/// Makes an agent of node `number` return wrong answers, and reports it immediately instead of
/// waiting for an event.
pub(crate) fn quarantine(mesh: &TestMesh, number: u32, agent: AgentId) {
    set_fault(mesh, number, &[agent], Some(Fault::WrongOutput));
    accuse(mesh, agent, "quarantined");
}

/// Makes every node, including the agent's cluster lead, accuse the agent until its conflict
/// reaches `state`.
fn accuse(mesh: &TestMesh, agent: AgentId, state: &str) {
    let event = EventId::new(TimeUs(0), &[0; 32]);
    let observation = Observation::Digest {
        event,
        expected: Hash::ZERO,
        said: "slander".to_owned(),
    };
    let charge = Injection::Suspicion {
        agents: vec![agent],
        observation,
    };
    wait_until(
        &format!("a conflict of agent {agent} is {state}"),
        MINUTE,
        || {
            for number in mesh.numbers() {
                inject(mesh, number, &charge).unwrap();
            }
            find(mesh, &[agent], state)
        },
    );
}

fn wrong_digest_is_excluded(mesh: &TestMesh, honest: AgentId, liar: AgentId) {
    set_fault(mesh, 3, &[liar], Some(Fault::WrongOutput));
    wait_until("the liar's lead leaves it out", MINUTE, || {
        let report = ask_digest(mesh, &[honest, liar])?;
        assert!(
            report
                .answers
                .iter()
                .all(|(answer, _)| *answer == Hash::of(b"noon").to_string()),
            "{report:?}"
        );
        if (report.acted, report.unattended) == (1, 1) {
            Ok(())
        } else {
            Err(format!("{report:?}"))
        }
    });
    wait_for(mesh, &[liar], "quarantined");
}

/// The fault of the agent `loud` also makes its host, node 3, lie about tasks. Returns the agent
/// that signed the lie.
fn false_receipt_is_proven(mesh: &TestMesh, loud: AgentId) -> AgentId {
    // Otherwise `loud` itself could be asked to sign.
    wait_until(
        "the requester knows of the quarantine",
        MINUTE,
        || match held(mesh, 4)? {
            agents if agents.contains(&loud) => Ok(()),
            agents => Err(format!("{agents:?}")),
        },
    );
    let user = Requester::at(mesh, 4);
    let refused = user.exits(
        MESH_FAILED,
        "run toolbox.wasm --host 3 --text you -- upper",
        "false result",
    );
    assert_eq!(refused.stdout, "");
    let task = user.tasks().remove(0);
    assert!(
        task.bill.extra_runs >= 2,
        "the failed attempt and its verification have both used energy: {task:?}"
    );
    user.ok(&format!("task prove {}", task.id));
    disputed_receipt(mesh, 3, "quarantined").case.conflict.agent
}

/// Waits until a conflict about a receipt of the validator `host` is in `state`.
#[track_caller]
fn disputed_receipt(mesh: &TestMesh, host: u64, state: &str) -> ConflictRow {
    let is_it = |row: &ConflictRow| {
        let receipt = row.case.conflict.observation.receipt();
        row.case.state() == state && receipt.is_some_and(|receipt| receipt.report.host.0 == host)
    };
    wait_until(
        &format!("a receipt of node {host} is disputed"),
        MINUTE,
        || {
            let rows = cases(mesh)?;
            rows.iter()
                .find(|row| is_it(row))
                .cloned()
                .ok_or_else(|| format!("{rows:?}"))
        },
    )
}

/// Node 1 signs the true output and delivers another. Returns the agent that signed.
fn forged_output_needs_an_operator(mesh: &TestMesh, shell: &Shell, honest: AgentId) -> AgentId {
    set_host_fault(mesh, 1, Some(Fault::Forge));
    // A requester that verifies a part uses its own output, and never looks at the delivered one.
    let unverified = "run toolbox.wasm --host 1 --verify never --text me -- upper";
    let user = Requester::at(mesh, 4);
    assert_eq!(user.exits(MESH_FAILED, unverified, "").stdout, "");
    let task = user.tasks().remove(0);
    assert!(
        task.bill.cost_uftns.is_zero(),
        "the forger is paid: {task:?}"
    );
    let conflict = disputed_receipt(mesh, 1, "open");
    let id = conflict.id().to_string();
    let forger = conflict.case.conflict.agent;
    let listed = shell.run_ok("mesh conflict list");
    assert!(
        listed
            .lines()
            .any(|row| row.contains("urgent") && row.contains("output hash mismatch")),
        "{listed}"
    );
    assert!(
        shell
            .run_ok(&format!("mesh conflict show {id}"))
            .contains("not backed by independent evidence")
    );
    assert!(
        !shell
            .run_ok(&format!("mesh conflict list --agent {honest}"))
            .contains("no agents in quarantine")
    );
    let stranger = shell.run(&[
        "mesh", "conflict", "resolve", &id, "uphold", "--reason", "spite", "--key", "alice",
    ]);
    assert_eq!(stranger.code, Some(4), "{stranger:?}");
    shell.run_ok(&format!("mesh conflict resolve {id} uphold --reason seen"));
    let shown = shell.run_ok(&format!("mesh conflict show {id}"));
    assert!(shown.contains("quarantined by an operator"), "{shown}");
    eprintln!("{listed}{shown}");
    set_host_fault(mesh, 1, None);
    forger
}

fn machines(mesh: &TestMesh) -> Vec<AgentRow> {
    let mut all: Vec<AgentRow> = mesh.api(1).get("/v1/mesh/agents?limit=1000").unwrap();
    all.retain(|row| row.class != AgentClass::F);
    // Sort so that agents that can run tasks come first.
    all.sort_by_key(|row| (row.class == AgentClass::A, row.class, row.agent));
    all
}

fn inject(mesh: &TestMesh, number: u32, inject: &Injection) -> Result<(), String> {
    mesh.api(number)
        .post("/v1/harness/conflicts", inject)
        .map_err(|error| error.to_string())
}

fn set_fault(mesh: &TestMesh, number: u32, agents: &[AgentId], fault: Option<Fault>) {
    inject(
        mesh,
        number,
        &Injection::Fault {
            agents: agents.to_vec(),
            fault,
        },
    )
    .unwrap();
}

/// Sets or clears a fault for all sandboxed jobs of a node. The agent that carries it runs no
/// tasks.
pub(crate) fn set_host_fault(mesh: &TestMesh, number: u32, fault: Option<Fault>) {
    let host = mesh.id(number);
    let relay = machines(mesh)
        .into_iter()
        .find(|row| row.host == host && row.class == AgentClass::A)
        .unwrap();
    set_fault(mesh, number, &[relay.agent], fault);
}

fn ask_digest(mesh: &TestMesh, agents: &[AgentId]) -> Result<EventReport, String> {
    let kind = EventKind::Ask;
    let payload = b"digest\nnoon".to_vec();
    let order = EventRequest {
        kind,
        payload,
        to: agents.iter().copied().map(Recipient::Id).collect(),
        ..EventRequest::cascade(Strategy::Hold)
    };
    events::run(&mesh.wallet(OPERATOR, 1), &order, MINUTE)
        .map(|(_, report)| report)
        .map_err(|error| error.to_string())
}

fn cases(mesh: &TestMesh) -> Result<Vec<ConflictRow>, String> {
    sleep(PACE);
    let list: ConflictList = mesh
        .api(1)
        .get("/v1/conflicts?all=true&limit=1000")
        .map_err(|error| error.to_string())?;
    if list.unanswered.is_empty() {
        Ok(list.conflicts)
    } else {
        Err(format!("no answer of {:?}", list.unanswered))
    }
}

fn find(mesh: &TestMesh, agents: &[AgentId], state: &str) -> Result<ConflictRow, String> {
    let rows = cases(mesh)?;
    let found = rows
        .iter()
        .find(|row| agents.contains(&row.case.conflict.agent) && row.case.state() == state);
    found.cloned().ok_or_else(|| format!("{rows:?}"))
}

#[track_caller]
pub(crate) fn wait_for(mesh: &TestMesh, agents: &[AgentId], state: &str) -> ConflictRow {
    wait_until(
        &format!("a conflict of {agents:?} is {state}"),
        MINUTE,
        || find(mesh, agents, state),
    )
}

/// Returns the quarantined agents according to a node's registry.
fn held(mesh: &TestMesh, number: u32) -> Result<BTreeSet<AgentId>, String> {
    let rows = mesh
        .api(number)
        .get::<Vec<AgentRow>>("/v1/mesh/agents?state=quarantined&limit=1000");
    Ok(rows
        .map_err(|error| error.to_string())?
        .iter()
        .map(|row| row.agent)
        .collect())
}

#[track_caller]
fn wait_held(mesh: &TestMesh, agents: &[AgentId]) {
    for number in mesh.numbers() {
        wait_until(
            &format!("node {number} has just {agents:?} in quarantine"),
            MINUTE,
            || {
                let found = held(mesh, number)?;
                if found == agents.iter().copied().collect() {
                    Ok(())
                } else {
                    Err(format!("{found:?}"))
                }
            },
        );
    }
}
