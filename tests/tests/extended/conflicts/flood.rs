//! Injects 10,000 conflicts of all kinds, while killing first the coordinator and then all nodes.

use mesh30k_api::conflicts::ConflictChain;
use mesh30k_api::harness::Injection;
use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, SectorId, TimeMs};
use mesh30k_membership_core::conflict::{
    ChallengeResponse, Conflict, ContextPoll, Finding, Observation, SignedChallengeResponse,
};
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{Stopwatch, wait_until};
use mesh30k_types::time::TimeUs;

use super::{MINUTE, cases, inject};

const INJECTED: u64 = 10_000;
/// The first agent id of the injected conflicts. It is above all real agent ids.
const FIRST_AGENT: u64 = 1_000_000;

/// Returns every kind of conflict with its expected final state.
fn sorts(receipt: TaskReceipt) -> Vec<(Observation, Finding, &'static str)> {
    let expected = Hash::of(&[0; 32]);
    let found = Hash::of(b"wrong");
    let signed = receipt.report.output;
    let right = ChallengeResponse {
        agent: AgentId(0),
        input: Hash::ZERO,
        digest: expected,
        context: expected,
    };
    let wrong = ChallengeResponse {
        digest: found,
        context: found,
        ..right
    };
    let [right, wrong] = [right, wrong].map(|response| SignedChallengeResponse {
        response,
        signature: Signature([0; 64]),
    });
    let polled = |answer, agreeing| Finding::Polled {
        answer,
        poll: ContextPoll {
            agreeing,
            differing: 2,
        },
    };
    let digest = || Observation::Digest {
        event: EventId::new(TimeUs(0), &[0; 32]),
        expected,
        said: "no".to_owned(),
    };
    let context = || Observation::Context { expected, found };
    let repeat = || Observation::Repeat {
        receipt: Box::new(receipt),
        expected,
    };
    let output = || Observation::Output {
        receipt: Box::new(receipt),
        found,
    };
    vec![
        (digest(), Finding::Asked(wrong), "quarantined"),
        (digest(), Finding::Asked(right), "dismissed"),
        (digest(), Finding::Nothing, "open"),
        (context(), polled(wrong, 3), "quarantined"),
        (context(), polled(right, 3), "dismissed"),
        (context(), polled(wrong, 2), "open"),
        (repeat(), Finding::Ran(expected), "quarantined"),
        (repeat(), Finding::Ran(signed), "dismissed"),
        (repeat(), Finding::Nothing, "open"),
        (output(), Finding::Ran(found), "quarantined"),
        (output(), Finding::Ran(signed), "open"),
        (
            Observation::Failure { task: found },
            Finding::Admitted,
            "upheld",
        ),
    ]
}

pub(super) fn flood_survives_full_restart(mesh: &mut TestMesh, shell: &Shell) {
    let before = wait_until("a list", MINUTE, || cases(mesh));
    let begun = Stopwatch::start();
    let sorts = sorts(
        *before
            .iter()
            .find_map(|row| row.case.conflict.observation.receipt())
            .unwrap(),
    );
    let make = |(index, (observation, finding, state))| {
        let agent = AgentId(FIRST_AGENT + index);
        (
            Conflict {
                at: TimeMs(index),
                agent,
                reporter: NodeId(0),
                observation,
                finding,
            },
            state,
        )
    };
    let (injected, states): (Vec<Conflict>, Vec<&str>) = (0..INJECTED)
        .zip(sorts.into_iter().cycle())
        .map(make)
        .unzip();
    for (turn, some) in injected.chunks(500).enumerate() {
        let coordinator = log(mesh, some);
        if turn == 10 {
            mesh.kill(coordinator);
            // Resend the batch, as if the acknowledgement had been lost in the crash.
            log(mesh, some);
            mesh.restart(coordinator);
        }
    }
    eprintln!(
        "{INJECTED} conflicts were logged in {:.1?}, an election included",
        begun.elapsed()
    );
    for number in mesh.numbers() {
        mesh.kill(number);
    }
    for number in mesh.numbers() {
        mesh.restart(number);
    }

    let queue = wait_until("the queue is back", MINUTE, || cases(mesh));
    let priorities: Vec<u8> = queue
        .iter()
        .map(|row| row.case.conflict.observation.priority())
        .collect();
    assert!(
        queue.iter().all(|row| row.case.is_open()) && priorities.is_sorted_by(|a, b| a >= b),
        "{priorities:?}"
    );
    assert_eq!((priorities[832], priorities[999]), (4, 3));
    let chain: ConflictChain = wait_until("the chain verifies", MINUTE, || {
        let answer = shell.run(&["--json", "mesh", "conflict", "verify", "0"]);
        serde_json::from_str(&answer.stdout).map_err(|_| answer.stderr)
    });
    let kept = chain
        .records
        .iter()
        .map(|record| &record.case)
        .filter(|case| case.conflict.agent.0 >= FIRST_AGENT);
    assert_eq!(kept.clone().count(), injected.len());
    for (case, wanted) in kept.zip(injected.iter().zip(states)) {
        assert_eq!((&case.conflict, case.state()), wanted);
    }
    wait_until("the status counts them", MINUTE, || {
        let counts = mesh.status(1).map_err(|error| error.to_string())?.conflicts;
        if counts.open >= 3_333 && counts.urgent >= 833 {
            Ok(())
        } else {
            Err(format!("{counts:?}"))
        }
    });
}

/// Submits the conflicts to the coordinator and returns the number of the node that acknowledged
/// them.
fn log(mesh: &TestMesh, conflicts: &[Conflict]) -> u32 {
    let conflicts = Injection::Conflicts {
        sector: SectorId(0),
        conflicts: conflicts.to_vec(),
    };
    let nothing = Injection::Conflicts {
        sector: SectorId(0),
        conflicts: Vec::new(),
    };
    wait_until("a coordinator takes them", MINUTE, || {
        let number = mesh
            .numbers()
            .into_iter()
            .find(|number| inject(mesh, *number, &nothing).is_ok())
            .ok_or("none is")?;
        inject(mesh, number, &conflicts).map(|()| number)
    })
}
