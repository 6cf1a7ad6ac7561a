//! A sector that loses all its hubs gets new ones.

use std::time::Duration;

use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::NodeId;
use mesh30k_testnet::process::NodeProcess;
use mesh30k_testnet::size::Size;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::program::program;
use mesh30k_tests::wait::wait_until;

const TIMEOUT: Duration = Duration::from_secs(90);
const VALIDATOR: u32 = 1;
const HUBS: [u32; 3] = [2, 3, 4];
/// The agents of the ordinary node, which fill a sector.
const AGENTS: u32 = 10;

/// Waits until the second sector has these voters, one of them coordinates it, and all its agents
/// are active.
#[track_caller]
fn wait_served_by(mesh: &TestMesh, voters: &[NodeId]) {
    wait_until(&format!("{voters:?} serve the sector"), TIMEOUT, || {
        let tree = mesh.tree(VALIDATOR).map_err(|error| error.to_string())?;
        let is_served = tree.sectors.get(1).is_some_and(|sector| {
            sector.voters.len() == voters.len()
                && sector.voters.iter().all(|voter| voters.contains(voter))
                && sector
                    .coordinator
                    .is_some_and(|coordinator| voters.contains(&coordinator))
                && sector.active == AGENTS as usize
        });
        if is_served {
            Ok(())
        } else {
            Err(format!("{tree:?}"))
        }
    });
}

#[test]
fn sector_gets_new_voters_after_all_its_hubs_are_killed() {
    // The ordinary node joins last, so that its sector is created when all three volunteers are
    // registered.
    let mut later = None;
    let mut mesh = TestMesh::start_with(5, 1, 5, |layout| {
        layout.nodes[4].agents = AGENTS;
        let parameters = [
            (Parameter::SectorCapacity, AGENTS.into()),
            (Parameter::SectorLostAfterMs, 3_000),
        ];
        layout.genesis.parameters.extend(parameters);
        layout.set_hubs(&HUBS).unwrap();
        layout.size = Size::new(4, 1, 4).unwrap();
        later = layout.nodes.pop();
    });
    let node = later.unwrap();
    let arguments = ["node", "run", "--config", node.config.to_str().unwrap()].map(str::to_owned);
    let _ordinary = NodeProcess::start(&node.name, &program(), &arguments, &node.log).unwrap();
    wait_served_by(&mesh, &HUBS.map(|hub| mesh.id(hub)));

    for hub in HUBS {
        mesh.kill(hub);
    }
    let voters = [mesh.id(VALIDATOR)];
    wait_served_by(&mesh, &voters);
    // A restart drops the validator's cached view, so the heartbeats can only come from the new
    // Raft group.
    mesh.kill(VALIDATOR);
    mesh.restart(VALIDATOR);
    wait_served_by(&mesh, &voters);
}
