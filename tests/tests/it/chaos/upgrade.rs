//! A mesh votes for the next protocol version while payments and events are under way. A validator and an observer play nodes of the past.

use std::fs;
use std::time::Duration;

use mesh30k_api::client::events::{EventOrder, start, wait};
use mesh30k_api::client::wallet::Wallet;
use mesh30k_core::event::{EVERYBODY_PPM, Strategy};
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

/// The last of six validators, which are the fewest that may leave one behind, and the observer.
const PAST: [u32; 2] = [6, 7];
const OLD_PROGRAM: &str = "\n[ledger]\nprotocol_version_max = 1\n";
const REMEDY: &str = "install a newer mesh30k and start it on the same data directory";

#[test]
fn an_upgrade_under_load_loses_nothing_and_who_stays_behind_says_what_to_do() {
    let mut mesh = TestMesh::start_with(7, 6, 140, |layout| {
        for node in layout.nodes.iter().filter(|node| PAST.contains(&node.number)) {
            fs::write(&node.config, fs::read_to_string(&node.config).unwrap() + OLD_PROGRAM).unwrap();
        }
    });
    let [operator, alice, bob] = [OPERATOR, "alice", "bob"].map(|name| mesh.wallet(name, 1));
    let clients = vec![mesh.client("alice", "bob", &[1]), mesh.client("bob", "alice", &[1])];
    operator.execute(proposal(), RETURN_MAX).unwrap();
    for voter in [alice, bob] {
        voter.execute(Operation::Vote(Vote { proposal: ProposalId(1), choice: Choice::Yes }), RETURN_MAX).unwrap();
    }

    let load = Load::start(clients);
    wait_until("version 2 is in force", RETURN_MAX, || {
        cascade(&operator);
        let protocol = mesh.status(1).map_err(|error| error.to_string())?.protocol;
        if protocol.version == 2 { Ok(()) } else { Err(format!("{protocol:?}")) }
    });
    cascade(&operator);
    load.wait_for_more(40, RETURN_MAX);
    let history = load.finish();

    for number in PAST {
        has_stopped_and_says_why(&mesh, number);
    }
    for number in PAST {
        let config = &mesh.node(number).config;
        fs::write(config, fs::read_to_string(config).unwrap().replace(OLD_PROGRAM, "")).unwrap();
        mesh.kill(number);
        mesh.restart(number);
    }
    for number in PAST {
        wait_until("the updated node follows again", RETURN_MAX, || {
            let status = mesh.status(number).map_err(|error| error.to_string())?;
            if status.final_height >= status.protocol.since { Ok(()) } else { Err(format!("{status:?}")) }
        });
    }
    let refused = operator.execute(proposal(), RETURN_MAX).unwrap_err().to_string();
    assert!(refused.contains("control character"), "{refused}");
    assert_eq!(mesh.status(PAST[0]).unwrap().role, "validator");
    assert_eq!(history.count(Acknowledged::Final), history.payments.len());
    let breaches = history.breaches(&mesh.wait_same_chain(), &mesh.balances(PAST[0], &["alice", "bob"]));
    assert!(breaches.is_empty(), "{} breaches:\n{}", breaches.len(), breaches.join("\n"));
}

/// Of version 2, under a title that only version 1 takes.
fn proposal() -> Operation {
    let kind = ProposalKind::Parameter(vec![ParameterChange { parameter: Parameter::ProtocolVersion, value: 2 }]);
    Operation::Propose(Propose { title: "version\t2".into(), kind })
}

fn cascade(operator: &Wallet) {
    // A late summary, for this machine is busy with seven nodes: what is checked is who takes part, not how exactly they arrive.
    let order = EventOrder {
        // Without the two that stay behind the mesh soon refuses ordinary events.
        priority: 2,
        sure_ppm: Some(EVERYBODY_PPM),
        summary_after: Duration::from_secs(3),
        ..EventOrder::cascade(Strategy::Hold)
    };
    let started = wait_until("the mesh plans a cascade", RETURN_MAX, || {
        start(operator, &order).map_err(|error| error.to_string())
    });
    let report = wait(operator.client(), &started, RETURN_MAX).unwrap();
    assert!(report.enrolled >= 100 && report.ready * 100 >= report.enrolled * 95, "{report:?}");
}

fn has_stopped_and_says_why(mesh: &TestMesh, number: u32) {
    wait_until(&format!("node {number} logs what to do"), RETURN_MAX, || {
        if mesh.log(number).contains(REMEDY) { Ok(()) } else { Err("it does not".to_owned()) }
    });
    let (status, since) = (mesh.status(number).unwrap(), mesh.status(1).unwrap().protocol.since);
    assert_eq!((status.final_height.next(), status.ordered_height.next()), (since, since));
    assert_eq!((status.role.as_str(), status.halted.as_deref()), ("observer", None));
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::new(home.path()).with("MESH30K_API", &mesh.node(number).api_url());
    for said in [
        unwrapped(&shell.run(&["status"]).stdout).to_lowercase(),
        mesh.api(number).text("/readyz").unwrap_err().to_string(),
        mesh.wallet(OPERATOR, number).execute(proposal(), RETURN_MAX).unwrap_err().to_string(),
    ] {
        assert!(said.contains(REMEDY) && said.contains(&format!("from block {since} on")), "{said}");
    }
}
