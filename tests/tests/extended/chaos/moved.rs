//! All validators move to new addresses and publish them on the ledger. They must then reconnect
//! without the bootstrap node.

use std::fs;

use mesh30k_testnet::ports::Ports;
use mesh30k_tests::mesh::{RETURN_MAX, TestMesh};
use mesh30k_tests::wait::wait_until;

#[test]
fn moved_validators_reconnect_without_bootstrap_node() {
    let mut mesh = TestMesh::start(4, 4, 8);
    let numbers = mesh.numbers();
    let nonce = |mesh: &TestMesh, number: u32| {
        let account = mesh.layout().genesis.nodes[number as usize - 1].account;
        mesh.api(2).account(&account).map(|row| row.next_nonce)
    };
    let before: Vec<u64> = numbers
        .iter()
        .map(|number| nonce(&mesh, *number).unwrap())
        .collect();
    // Pick the new ports while the nodes still hold the old ones, so that they differ.
    let mut free = Ports::default();
    let ports: Vec<u16> = numbers.iter().map(|_| free.free().unwrap()).collect();
    for number in &numbers {
        mesh.kill(*number);
    }

    let first = mesh.node(1).address.replace(
        &format!("/tcp/{}/", mesh.node(1).p2p_port),
        &format!("/tcp/{}/", ports[0]),
    );
    for (number, port) in numbers.iter().zip(&ports) {
        let node = mesh.node(*number);
        let begin_with = if *number == 1 {
            String::new()
        } else {
            format!("{first:?}")
        };
        let moved = |line: &str| match line.split_once('=') {
            Some((key, _)) if key.trim() == "bootstrap" => format!("bootstrap = [{begin_with}]"),
            _ => line.replace(&format!("/tcp/{}", node.p2p_port), &format!("/tcp/{port}")),
        };
        let config = fs::read_to_string(&node.config).unwrap();
        fs::write(
            &node.config,
            config.lines().map(moved).collect::<Vec<_>>().join("\n"),
        )
        .unwrap();
    }
    for number in &numbers {
        mesh.restart(*number);
    }
    wait_until(
        "each node has published its new address on the ledger",
        RETURN_MAX,
        || {
            let now: Result<Vec<u64>, _> =
                numbers.iter().map(|number| nonce(&mesh, *number)).collect();
            let now = now.map_err(|error| error.to_string())?;
            let have_told = now.iter().zip(&before).all(|(now, before)| now > before);
            if have_told {
                Ok(())
            } else {
                Err(format!("{before:?}, now {now:?}"))
            }
        },
    );

    for number in &numbers {
        mesh.kill(*number);
    }
    for number in [2, 3, 4] {
        mesh.restart(number);
    }
    wait_until("the three know each other", RETURN_MAX, || {
        mesh.status(2)
            .map(|_| ())
            .map_err(|error| error.to_string())
    });
    mesh.pay(2);
}
