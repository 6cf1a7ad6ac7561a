//! Tests that emergency mode saves agent checkpoints, and that `doctor --fix` is faster than
//! automatic recovery.

use mesh30k_api::event_log::ChangeKind;
use mesh30k_api::harness::{Fault, Injection};
use mesh30k_api::mesh::AgentRow;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::AgentClass;
use mesh30k_membership_core::health::Mode;
use mesh30k_tests::wait::{wait_closely, wait_until};

use super::{GrownMesh, TIMEOUT};
use crate::healing::{attach_counter, heal, saying, shell_at};

#[test]
#[ignore = "waits for an emergency and a breaker: `make soak`"]
fn emergency_saves_checkpoints_and_heal_repairs() {
    let mut net = GrownMesh::start(
        6,
        &[9, 9],
        &[(Parameter::ClusterSize, 6), (Parameter::BreakerCluster, 1)],
    );
    let shell = shell_at(&net.mesh, 1);
    let api = net.mesh.api(1);
    let _counter = attach_counter(&shell);
    net.sees("all are there", |seen| {
        seen.mode == Some(Mode::Full) && seen.active >= 24
    });
    let heal_says = |words: &str| match heal([&shell], "global") {
        reports if saying(&reports, words) > 0 => Ok(()),
        reports => Err(format!("{reports:?}")),
    };

    let agents: Vec<AgentRow> = api.get("/v1/mesh/agents").unwrap();
    let lost = agents
        .iter()
        .find(|row| row.host.0 == 2 && row.class != AgentClass::F)
        .unwrap()
        .agent;
    let fault = Injection::Fault {
        agents: vec![lost],
        fault: Some(Fault::WrongContext),
    };
    wait_closely(
        "heal comes before the coordinator's own reload",
        TIMEOUT,
        || {
            if api
                .get::<Vec<AgentRow>>("/v1/mesh/agents?state=quarantined")
                .unwrap()
                .is_empty()
            {
                net.mesh
                    .api(2)
                    .post::<_, ()>("/v1/harness/conflicts", &fault)
                    .unwrap();
                return Err("no agents in quarantine".to_owned());
            }
            heal_says("context reloaded and verified")
        },
    );

    net.keep(0);
    net.sees("it is an emergency", |seen| {
        seen.mode == Some(Mode::Emergency) && !seen.breakers.is_empty()
    });
    wait_until("the emergency has it saved", TIMEOUT, || {
        match net.states(1, ChangeKind::Heal) {
            states if states.iter().any(|state| state == "checkpoint saved") => Ok(()),
            states => Err(format!("{states:?}")),
        }
    });
    heal_says("the breaker stays open").unwrap();
    net.keep(2);
    wait_until("heal closes the breaker", TIMEOUT, || {
        heal_says("most hosts respond; closed")
    });
    net.sees("all is well", |seen| {
        seen.mode == Some(Mode::Full) && seen.breakers.is_empty()
    });
    assert_eq!(net.states(1, ChangeKind::Breaker), ["open", "closed"]);
}
