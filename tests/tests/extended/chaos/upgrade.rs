//! Protocol upgrade while payments and events are running. One validator and one observer simulate
//! outdated nodes.

use std::fs;
use std::time::Duration;

use mesh30k_arrival_core::event::{ALL_AGENTS_PPM, Strategy};
use mesh30k_client::events::{EventRequest, start, wait};
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::features::governance::{Choice, ParameterChange, ProposalKind};
use mesh30k_ledger::operation::{Operation, Propose, Vote};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::ProposalId;
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::history::Acknowledged;
use mesh30k_tests::load::Load;
use mesh30k_tests::mesh::{RETURN_MAX, TestMesh};
use mesh30k_tests::wait::wait_until;

/// The outdated nodes: the last of six validators, and the observer. Six is the smallest validator
/// set that can upgrade while one member is outdated.
const PAST: [u32; 2] = [6, 7];
const OLD_PROGRAM: &str = "\n[ledger]\nprotocol_version_max = 1\n";
const REMEDY: &str = "install a newer mesh30k and start it with the same data directory";

#[test]
fn upgrade_under_load_stops_only_outdated_nodes() {
    let mut mesh = TestMesh::start_with(7, 6, 140, |layout| {
        for node in layout
            .nodes
            .iter()
            .filter(|node| PAST.contains(&node.number))
        {
            fs::write(
                &node.config,
                fs::read_to_string(&node.config).unwrap() + OLD_PROGRAM,
            )
            .unwrap();
        }
    });
    let [operator, alice, bob] = [OPERATOR, "alice", "bob"].map(|name| mesh.wallet(name, 1));
    let clients = vec![
        mesh.client("alice", "bob", &[1]),
        mesh.client("bob", "alice", &[1]),
    ];
    operator.execute(proposal(), RETURN_MAX).unwrap();
    for voter in [alice, bob] {
        voter
            .execute(
                Operation::Vote(Vote::new(ProposalId(1), Choice::Yes)),
                RETURN_MAX,
            )
            .unwrap();
    }

    let load = Load::start(clients);
    wait_until("version 2 is in force", RETURN_MAX, || {
        cascade(&operator);
        let protocol = mesh.status(1).map_err(|error| error.to_string())?.protocol;
        if protocol.version == 2 {
            Ok(())
        } else {
            Err(format!("{protocol:?}"))
        }
    });
    cascade(&operator);
    load.wait_for_more(40, RETURN_MAX);
    let history = load.finish();

    for number in PAST {
        has_stopped_and_says_why(&mesh, number);
    }
    for number in PAST {
        let config = &mesh.node(number).config;
        fs::write(
            config,
            fs::read_to_string(config).unwrap().replace(OLD_PROGRAM, ""),
        )
        .unwrap();
        mesh.kill(number);
        mesh.restart(number);
    }
    for number in PAST {
        wait_until("the updated node follows again", RETURN_MAX, || {
            let status = mesh.status(number).map_err(|error| error.to_string())?;
            if status.final_height >= status.protocol.since {
                Ok(())
            } else {
                Err(format!("{status:?}"))
            }
        });
    }
    let refused = operator
        .execute(proposal(), RETURN_MAX)
        .unwrap_err()
        .to_string();
    assert!(refused.contains("control character"), "{refused}");
    assert_eq!(mesh.status(PAST[0]).unwrap().role, "validator");
    assert_eq!(history.count(Acknowledged::Final), history.payments.len());
    let violations = history.violations(
        &mesh.wait_same_chain(),
        &mesh.balances(PAST[0], &["alice", "bob"]),
    );
    assert!(
        violations.is_empty(),
        "{} violations:\n{}",
        violations.len(),
        violations.join("\n")
    );
}

/// Returns a proposal to upgrade to protocol version 2. Its title contains a tab, which only
/// version 1 accepts.
fn proposal() -> Operation {
    let kind = ProposalKind::Parameter(vec![ParameterChange {
        parameter: Parameter::ProtocolVersion,
        value: 2,
    }]);
    Operation::Propose(Propose::new("version\t2", kind))
}

fn cascade(operator: &Wallet) {
    // Allow extra time for the summary, because seven nodes load this machine. The test checks
    // participation, not timing.
    let order = EventRequest {
        // Use a higher priority. Once the two outdated nodes stop, the mesh soon refuses events of
        // normal priority.
        priority: 2,
        confidence_ppm: Some(ALL_AGENTS_PPM),
        timeout: Some(Duration::from_secs(3)),
        ..EventRequest::cascade(Strategy::Hold)
    };
    let started = wait_until("the mesh plans a cascade", RETURN_MAX, || {
        start(operator, &order).map_err(|error| error.to_string())
    });
    let report = wait(operator.client(), &started, RETURN_MAX).unwrap();
    assert!(
        report.selected >= 100 && report.acted * 100 >= report.selected * 95,
        "{report:?}"
    );
}

fn has_stopped_and_says_why(mesh: &TestMesh, number: u32) {
    wait_until(
        &format!("node {number} logs what to do"),
        RETURN_MAX,
        || {
            if mesh.log(number).contains(REMEDY) {
                Ok(())
            } else {
                Err("it does not".to_owned())
            }
        },
    );
    let status = mesh.status(number).unwrap();
    let since = mesh.status(1).unwrap().protocol.since;
    assert_eq!(
        (status.final_height.next(), status.ordered_height.next()),
        (since, since)
    );
    let roles: &[&str] = if number == PAST[0] {
        &["observer"]
    } else {
        &["hub", "ordinary"]
    };
    assert!(
        roles.contains(&status.role.as_str()) && status.halted.is_none(),
        "{status:?}"
    );
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::new(home.path()).with("MESH30K_API", &mesh.node(number).api_url());
    for said in [
        unwrapped(&shell.run(&["status"]).stdout).to_lowercase(),
        mesh.api(number).text("/readyz").unwrap_err().to_string(),
        mesh.wallet(OPERATOR, number)
            .execute(proposal(), RETURN_MAX)
            .unwrap_err()
            .to_string(),
    ] {
        assert!(
            said.contains(REMEDY) && said.contains(&format!("from block {since},")),
            "{said}"
        );
    }
}
