//! Votes overrule the operators and deny a module, on real processes.

use mesh30k_api::tasks::Stage;
use mesh30k_ledger::features::governance::{Choice, ProposalKind, ProposalStatus};
use mesh30k_ledger::features::policy::{PolicyChange, PolicyTarget};
use mesh30k_ledger::operation::{Operation, Propose, Vote};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{Hash, ProposalId, Scope, SectorId};
use mesh30k_testnet::links::Links;
use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

/// Opens a proposal, on which Alice votes yes.
fn approve(mesh: &TestMesh, kind: ProposalKind) -> ProposalId {
    let alice = mesh.wallet("alice", 1);
    let opened = alice
        .execute(
            Operation::Propose(Propose::new("safety", kind)),
            OUTCOME_TIMEOUT,
        )
        .unwrap();
    let id = opened.created[0].parse().unwrap();
    alice
        .execute(Operation::Vote(Vote::new(id, Choice::Yes)), OUTCOME_TIMEOUT)
        .unwrap();
    id
}

fn wait_executed(mesh: &TestMesh, id: ProposalId) {
    wait_until("the proposal is executed", OUTCOME_TIMEOUT, || {
        match mesh.api(1).proposal(id).unwrap().row.status {
            ProposalStatus::Executed => Ok(()),
            status => Err(status.to_string()),
        }
    });
}

fn wait_freezes(mesh: &TestMesh, count: usize) {
    wait_until("both nodes agree on the freezes", OUTCOME_TIMEOUT, || {
        let freezes = [1, 2].map(|node| mesh.status(node).unwrap().freezes);
        if freezes.iter().all(|rows| rows.len() == count) {
            Ok(())
        } else {
            Err(format!("{freezes:?}"))
        }
    });
}

#[track_caller]
fn refused(user: &Requester, command: &str, words: &str) {
    let answer = user.run(command);
    let stderr = mesh30k_tests::cli::unwrapped(&answer.stderr);
    assert!(
        answer.code != Some(0) && stderr.contains(words),
        "{command}: {stderr}"
    );
}

#[test]
fn votes_thaw_deny_and_replace_the_operator() {
    let mesh = TestMesh::start_with(2, 1, 20, |layout| {
        layout.genesis.parameters.set(Parameter::TimelockMs, 0);
        layout.emulate_launched(Links::Distant).unwrap();
    });
    let user = Requester::at(&mesh, 1);
    user.ok("freeze --scope sector:0 --reason stubborn");
    wait_freezes(&mesh, 1);
    let thaw = approve(&mesh, ProposalKind::Thaw(Scope::Sector(SectorId(0))));
    wait_executed(&mesh, thaw);
    refused(
        &user,
        "freeze --scope sector:0 --reason again",
        &format!("thaw by proposal {thaw}"),
    );
    wait_freezes(&mesh, 0);

    let running = user.detach("toolbox.wasm --remote --key alice --max-cost 100 -- loop");
    user.wait_for_stage(&running, Stage::Placed);
    let target = PolicyTarget::Module(Hash::of(&user.read("toolbox.wasm")));
    let denial = approve(
        &mesh,
        ProposalKind::Policy(PolicyChange {
            target,
            denied: true,
        }),
    );
    user.ok("wallet key add penniless");
    let keys = vec![mesh.wallet("penniless", 1).key().public()];
    wait_executed(
        &mesh,
        approve(
            &mesh,
            ProposalKind::Operators(Operators { threshold: 1, keys }),
        ),
    );
    let named = format!("proposal {denial}");
    user.exits(MESH_FAILED, &format!("task wait {running}"), &named);
    user.exits(MESH_FAILED, "run toolbox.wasm -- true", &named);

    refused(
        &user,
        "freeze --scope agent:1 --reason replaced",
        "is not an operator key",
    );
    user.ok("freeze --scope agent:1 --reason successor --key penniless");
    wait_freezes(&mesh, 1);
}
