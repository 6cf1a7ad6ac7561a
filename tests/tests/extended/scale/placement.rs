//! Placement in a mesh with many sectors.

use mesh30k_api::routes;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::tasks::paid_cat;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

/// Each node fills one sector.
const NODES: u32 = 7;
const AGENTS_PER_SECTOR: u32 = 12;

#[test]
fn placement_asks_three_sectors_and_finds_agents_in_any() {
    let mesh = TestMesh::start_with(NODES as usize, 1, NODES * AGENTS_PER_SECTOR, |layout| {
        layout
            .genesis
            .parameters
            .set(Parameter::SectorCapacity, AGENTS_PER_SECTOR.into());
        layout.write().unwrap();
    });
    assert_eq!(mesh.tree(1).unwrap().sectors.len(), NODES as usize);
    let user = Requester::at(&mesh, NODES);

    // Quotes come from the hosts that a task would survey, which is one host per sector that was
    // asked.
    let near = wait_until(
        "hosts of at most three sectors are surveyed",
        OUTCOME_TIMEOUT,
        || {
            let answer = user
                .api()
                .call(routes::QUOTES)
                .map_err(|error| error.to_string())?;
            let hosts: Vec<_> = answer.quotes.iter().map(|row| row.host).collect();
            let is_narrow = (2..=3).contains(&hosts.len()) && answer.unavailable.is_empty();
            if is_narrow {
                Ok(hosts)
            } else {
                Err(format!("{hosts:?}, {:?}", answer.unavailable))
            }
        },
    );

    let far = (2..NODES)
        .find(|number| !near.contains(&mesh.id(*number)))
        .unwrap();
    let host = Requester::at(&mesh, far);
    let _agent = host.attach("shout", "--price 0.01 -- tr a-z A-Z");
    user.wait_for_agents("shout", 1);
    assert_eq!(user.ok("run shout --text hello --key alice"), "HELLO");
    paid_cat(&mesh.wallet("alice", NODES), &[mesh.id(far)], b"far").unwrap();
}
