//! Agents that lie, forge and lose their context, and leads that slander, in real processes.

mod flood;
mod soak;

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

use mesh30k_api::client::events::{self, EventOrder};
use mesh30k_api::conflicts::{ConflictList, ConflictRow};
use mesh30k_api::events::EventReport;
use mesh30k_api::harness::{Fault, Plant};
use mesh30k_api::mesh::AgentRow;
use mesh30k_core::conflict::Observation;
use mesh30k_core::event::{EventKind, Strategy};
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::types::{AgentClass, AgentId, Hash};
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;
use serde_json::Value;

const MINUTE: Duration = Duration::from_secs(60);
/// Between two questions to a coordinator, which takes only so many.
const PACE: Duration = Duration::from_millis(250);

#[test]
fn liars_are_quarantined_the_honest_are_not_and_no_conflict_is_lost() {
    let mut mesh = TestMesh::start(4, 4, 40);
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    let all = machines(&mesh);
    let of = |host| all.iter().filter(|row| row.host.0 == host).map(|row| row.agent).collect::<Vec<_>>();
    let (first, second, third) = (of(1), of(2), of(3));
    let (honest, forger, probed, lost, cheat, loud) = (first[0], second[0], second[1], second[2], third[0], third[1]);
    // These take their time, and are looked at last.
    set_fault(&mesh, 2, &[probed], Some(Fault::Lie));
    set_fault(&mesh, 2, &[lost], Some(Fault::WrongContext));
    set_fault(&mesh, 4, &of(4), Some(Fault::Paradox));

    accuse(&mesh, honest, "dismissed");
    a_wrong_digest_is_kept_out(&mesh, honest, loud);
    false_outputs_are_not_handed_on(&mesh, &shell, honest, cheat, forger);
    wait_for(&mesh, &[probed], "quarantined");
    assert!(matches!(wait_for(&mesh, &of(4), "upheld").case.conflict.observation, Observation::Paradox { .. }));
    assert!(matches!(wait_for(&mesh, &[lost], "released").case.conflict.observation, Observation::Context { .. }));
    wait_held(&mesh, &[probed, loud, cheat, forger]);
    wait_until("its host says why it gets no work", MINUTE, || {
        let said = shell.does(&format!("why no-work {probed} --api {}", mesh.node(2).api_url()));
        if said.contains("$ mesh30k conflict show") { Ok(()) } else { Err(said) }
    });

    set_fault(&mesh, 3, &[loud], None);
    let id = wait_for(&mesh, &[loud], "quarantined").id().to_string();
    shell.does(&format!("conflict resolve {id} release --reason mended"));
    let again = shell.run(&["conflict", "resolve", &id, "uphold", "--reason", "no"]);
    assert!(again.code == Some(4) && again.stderr.contains("closed"), "{again:?}");
    wait_until("who is released answers again", MINUTE, || {
        let report = broadcast(&mesh, &[loud])?;
        if report.answers.len() == 1 { Ok(()) } else { Err(format!("{report:?}")) }
    });
    flood::ten_thousand_outlive_every_voter(&mut mesh, &shell);
    wait_held(&mesh, &[probed, cheat, forger]);
}

/// Makes an agent of node `number` lie, and spares it the wait for the next probe.
pub(crate) fn quarantine(mesh: &TestMesh, number: u32, agent: AgentId) {
    set_fault(mesh, number, &[agent], Some(Fault::Lie));
    accuse(mesh, agent, "quarantined");
}

/// Every node, and so its lead, says that an agent lied, until that has come to `state`.
fn accuse(mesh: &TestMesh, agent: AgentId, state: &str) {
    let observation = Observation::Probe { expected: Hash::ZERO, found: Hash::of(b"slander") };
    let charge = Plant::Suspicion { agents: vec![agent], observation };
    wait_until(&format!("a conflict of agent {agent} is {state}"), MINUTE, || {
        mesh.numbers().into_iter().for_each(|number| plant(mesh, number, &charge).unwrap());
        find(mesh, &[agent], state)
    });
}

fn a_wrong_digest_is_kept_out(mesh: &TestMesh, honest: AgentId, liar: AgentId) {
    set_fault(mesh, 3, &[liar], Some(Fault::Lie));
    wait_until("the liar's lead leaves it out", MINUTE, || {
        let report = broadcast(mesh, &[honest, liar])?;
        assert!(report.answers.iter().all(|(answer, _)| *answer == Hash::of(b"noon").to_string()), "{report:?}");
        if (report.ready, report.unattended) == (1, 1) { Ok(()) } else { Err(format!("{report:?}")) }
    });
    wait_for(mesh, &[liar], "quarantined");
}

fn false_outputs_are_not_handed_on(mesh: &TestMesh, shell: &Shell, honest: AgentId, cheat: AgentId, forger: AgentId) {
    let work = |agent: AgentId| {
        let opened: Value = serde_json::from_str(&shell.does("--json task open hello --text you --key alice")).unwrap();
        let escrow = opened["escrow"].as_str().unwrap();
        shell.does(&format!("task work {escrow} hello --text you --agent {agent} --key alice"));
        let row = mesh.api(1).task_receipts(&escrow.parse().unwrap()).unwrap().remove(0);
        decode::<TaskReceipt>(&hex::decode(row.receipt_hex).unwrap(), 1 << 10).unwrap().report
    };
    let truth = work(honest).output;
    for (number, agent, fault) in [(3, cheat, Fault::Lie), (2, forger, Fault::Forge)] {
        set_fault(mesh, number, &[agent], Some(fault));
        let paid = work(agent);
        assert!(paid.agent != agent && paid.output == truth, "{fault:?}: {paid:?}");
    }
    wait_for(mesh, &[cheat], "quarantined");
    let id = wait_for(mesh, &[forger], "open").id().to_string();
    let listed = shell.does("conflict list");
    assert!(listed.lines().any(|row| row.contains("urgent") && row.contains("hash does not fit")), "{listed}");
    assert!(shell.does(&format!("conflict show {id}")).contains("only the reporter's word"));
    assert!(!shell.does(&format!("conflict list --agent {honest}")).contains("nobody is in quarantine"));
    let stranger = shell.run(&["conflict", "resolve", &id, "uphold", "--reason", "spite", "--key", "alice"]);
    assert_eq!(stranger.code, Some(4), "{stranger:?}");
    shell.does(&format!("conflict resolve {id} uphold --reason seen"));
    let shown = shell.does(&format!("conflict show {id}"));
    assert!(shown.contains("quarantined by an operator"), "{shown}");
    eprintln!("{listed}{shown}");
    set_fault(mesh, 2, &[forger], None);
    wait_until("a task that names it goes to another", MINUTE, || {
        if work(forger).agent == forger { Err("it did the task".to_owned()) } else { Ok(()) }
    });
}

fn machines(mesh: &TestMesh) -> Vec<AgentRow> {
    let mut all: Vec<AgentRow> = mesh.api(1).get("/v1/mesh/agents?limit=1000").unwrap();
    all.retain(|row| row.class != AgentClass::F);
    // First those that can run tasks.
    all.sort_by_key(|row| (row.class == AgentClass::A, row.class, row.agent));
    all
}

fn plant(mesh: &TestMesh, number: u32, plant: &Plant) -> Result<(), String> {
    mesh.api(number).post("/v1/harness/conflicts", plant).map_err(|error| error.to_string())
}

fn set_fault(mesh: &TestMesh, number: u32, agents: &[AgentId], fault: Option<Fault>) {
    plant(mesh, number, &Plant::Fault { agents: agents.to_vec(), fault }).unwrap();
}

fn broadcast(mesh: &TestMesh, agents: &[AgentId]) -> Result<EventReport, String> {
    let (kind, payload) = (EventKind::Broadcast, b"noon".to_vec());
    let order = EventOrder { kind, payload, agents: agents.to_vec(), ..EventOrder::cascade(Strategy::Hold) };
    events::run(&mesh.wallet(OPERATOR, 1), &order, MINUTE).map(|(_, report)| report).map_err(|error| error.to_string())
}

fn cases(mesh: &TestMesh) -> Result<Vec<ConflictRow>, String> {
    sleep(PACE);
    let list: ConflictList = mesh.api(1).get("/v1/conflicts?all=true&limit=1000").map_err(|error| error.to_string())?;
    if list.unanswered.is_empty() { Ok(list.conflicts) } else { Err(format!("no answer of {:?}", list.unanswered)) }
}

fn find(mesh: &TestMesh, agents: &[AgentId], state: &str) -> Result<ConflictRow, String> {
    let rows = cases(mesh)?;
    let found = rows.iter().find(|row| agents.contains(&row.case.conflict.agent) && row.case.state() == state);
    found.cloned().ok_or_else(|| format!("{rows:?}"))
}

#[track_caller]
pub(crate) fn wait_for(mesh: &TestMesh, agents: &[AgentId], state: &str) -> ConflictRow {
    wait_until(&format!("a conflict of {agents:?} is {state}"), MINUTE, || find(mesh, agents, state))
}

/// Who is in quarantine by a node's registry.
fn held(mesh: &TestMesh, number: u32) -> Result<BTreeSet<AgentId>, String> {
    let rows = mesh.api(number).get::<Vec<AgentRow>>("/v1/mesh/agents?state=quarantined&limit=1000");
    Ok(rows.map_err(|error| error.to_string())?.iter().map(|row| row.agent).collect())
}

#[track_caller]
fn wait_held(mesh: &TestMesh, agents: &[AgentId]) {
    for number in mesh.numbers() {
        wait_until(&format!("node {number} has just {agents:?} in quarantine"), MINUTE, || {
            let found = held(mesh, number)?;
            if found == agents.iter().copied().collect() { Ok(()) } else { Err(format!("{found:?}")) }
        });
    }
}
