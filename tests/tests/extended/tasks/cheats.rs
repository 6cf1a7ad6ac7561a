//! Attacks that succeeded against the first payment design. Each test names its finding in the
//! security review.

use mesh30k_api::harness::Fault;
use mesh30k_api::routes;
use mesh30k_api::search::AgentMatches;
use mesh30k_api::tasks::{Stage, TaskState};
use mesh30k_client::ApiClient;
use mesh30k_client::wallet::{Wallet, WalletError};
use mesh30k_ledger::operation::{EscrowCancel, EscrowOpen, EscrowRelease, Operation};
use mesh30k_ledger::types::{Hash, Purpose, Uftns};
use mesh30k_tests::audit::Audit;
use mesh30k_tests::cli::{MESH_FAILED, unwrapped};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::tasks::{paid_cat, submit, toolbox_task};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::Value;

use super::{four_nodes, two_nodes};
use crate::conflicts::set_host_fault;

const BOND: Uftns = Uftns::ftns(10);

/// Finding C3: 10 of 10 false results were paid, no conflict was logged, and lying cost no stake.
#[test]
fn lying_host_is_not_paid_and_loses_its_bond() {
    let mesh = four_nodes();
    let user = Requester::at(&mesh, 1);
    for number in [2, 3] {
        user.ok(&format!(
            "wallet stake add 10 --role host --key '{}'",
            account_key(&mesh, number)
        ));
    }
    new_liar_is_never_paid(&mesh, &user, 2);
    trusted_liar_is_caught(&mesh, &user, 3);
}

fn account_key(mesh: &TestMesh, number: u32) -> String {
    mesh.node(number)
        .data_dir
        .join("keys/account.key")
        .display()
        .to_string()
}

fn bond(mesh: &TestMesh, user: &Requester, number: u32) -> Uftns {
    let stake: Value = serde_json::from_str(&user.ok(&format!(
        "wallet stake show node:{} --json",
        mesh.id(number)
    )))
    .unwrap();
    Uftns(
        stake["record"]["bonded"]["host"]
            .as_u64()
            .unwrap_or_default(),
    )
}

#[track_caller]
fn prove(mesh: &TestMesh, user: &Requester, task: &Hash, liar: u32) {
    assert_eq!(
        bond(mesh, user, liar),
        BOND,
        "an accusation alone costs nothing"
    );
    user.ok(&format!("task prove {task}"));
    assert_eq!(bond(mesh, user, liar), Uftns::ZERO);
}

fn new_liar_is_never_paid(mesh: &TestMesh, user: &Requester, number: u32) {
    let liar = mesh.id(number);
    let honest = mesh.id(4);
    let audit = Audit::begin(mesh, 1, "alice");
    set_host_fault(mesh, number, Some(Fault::WrongOutput));
    let upper = "run toolbox.wasm --key alice --input words --split lines --part-size 1KiB";
    let words: Vec<String> = (0..1_000)
        .map(|number| format!("word {number}\n"))
        .collect();
    user.write("words", words.concat());
    let refused = user.exits(
        MESH_FAILED,
        &format!("{upper} --host {liar} -- upper"),
        &format!("node {liar}"),
    );
    let task = user.tasks().remove(0);
    assert_eq!(
        (refused.stdout.as_str(), &task.liars[..]),
        ("", &[liar][..]),
        "{task:?}"
    );
    assert_eq!(
        user.ok(&format!("{upper} --host {liar} --host {honest} -- upper")),
        words.concat().to_uppercase()
    );
    let statement = audit.finish();
    let payments = &statement.payments;
    assert!(
        statement.runs() >= 8
            && payments
                .iter()
                .all(|paid| paid.receipt.report.host == honest),
        "{payments:?}"
    );

    let explained = unwrapped(&Requester::at(mesh, number).ok("doctor unpaid"));
    assert!(explained.contains("has not paid"), "{explained}");

    prove(mesh, user, &task.id, number);
    // Node 4 has never seen a lie, and the host has stopped lying. Only the proof on the ledger is
    // against it.
    set_host_fault(mesh, number, None);
    let proven_at = mesh.height(1);
    wait_until("node 4 has the proof", OUTCOME_TIMEOUT, || {
        match mesh.height(4) {
            height if height >= proven_at => Ok(()),
            height => Err(format!("it is at block {height}")),
        }
    });
    Requester::at(mesh, 4).exits(
        MESH_FAILED,
        &format!("run toolbox.wasm --host {liar} -- true"),
        "jail",
    );
}

fn trusted_liar_is_caught(mesh: &TestMesh, user: &Requester, number: u32) {
    let api = user.api();
    let alice = mesh.wallet("alice", 1);
    let liar = mesh.id(number);
    let run = |parts: std::ops::Range<u32>| {
        let inputs: Vec<String> = parts.map(|part| part.to_string()).collect();
        let mut spec = toolbox_task(&api, &["cat"], &inputs).unwrap();
        spec.options.hosts = vec![liar];
        api.wait_task(&submit(&alice, spec).unwrap()).unwrap()
    };
    let honest = run(0..100);
    assert!(
        honest.state == TaskState::Done && (10..100).contains(&honest.bill.verified_parts),
        "{honest:?}"
    );

    set_host_fault(mesh, number, Some(Fault::WrongOutput));
    let audit = Audit::begin(mesh, 1, "alice");
    // At least one part in 16 is verified, so 400 lies go unnoticed with a probability below 1e-11.
    let lying = run(100..500);
    assert_eq!(
        (lying.state, &lying.liars[..]),
        (TaskState::Failed, &[liar][..]),
        "{lying:?}"
    );
    assert!(
        audit.finish().cost_uftns() < BOND.0,
        "it gained more than it will lose"
    );

    // Both tasks name the results of the first that were never checked.
    let unverified = 100 - honest.bill.verified_parts;
    assert_eq!(honest.bill.unverified_parts, unverified);
    let earlier = format!("task {} (part", honest.id.short());
    assert!(lying.warnings.concat().contains(&earlier), "{lying:?}");
    let shown = unwrapped(&user.ok(&format!("task show {}", honest.id)));
    assert!(
        shown.contains(&format!("{unverified} not verified"))
            && shown.contains("its unverified results may be wrong: part"),
        "{shown}"
    );
    prove(mesh, user, &lying.id, number);
}

/// Finding C4: a job worth 0.96 FTNS was served in full for `--amount 0.000001`. Cancelling the
/// escrow after the work bought the output for the fees alone.
#[test]
fn work_is_not_free() {
    let mesh = two_nodes();
    let user = Requester::at(&mesh, 1);
    let audit = Audit::begin(&mesh, 1, "alice");
    let job = "toolbox.wasm --remote --key alice --verify never --text valuable";
    // The first limit is below the base charge. The second pays for a tenth of the job.
    for limit in ["0.000001", "0.0005"] {
        let capped = user.exits(
            MESH_FAILED,
            &format!("run {job} --max-cost {limit} -- spin 5000"),
            "--max-cost",
        );
        assert_eq!(capped.stdout, "");
    }

    let task = user.detach(&format!("{job} -- spin 1000000"));
    user.wait_for_stage(&task, Stage::Placed);
    user.ok(&format!("task cancel {task}"));
    assert_eq!(
        user.exits(MESH_FAILED, &format!("task result {task}"), "cancelled")
            .stdout,
        ""
    );
    assert!(audit.finish().payments.is_empty());
}

/// Finding C5: with one bond of 10 FTNS, a host collected 49 FTNS from other people's escrows by
/// filing claims.
#[test]
fn host_cannot_move_an_escrow() {
    let mesh = two_nodes();
    let alice = mesh.wallet("alice", 1);
    let audit = Audit::begin(&mesh, 1, "alice");
    paid_cat(&alice, &[mesh.id(2)], b"honest work").unwrap();
    let statement = audit.finish();
    let audit = Audit::begin(&mesh, 1, "alice");
    let receipt = statement.payments[0].receipt;
    let first = alice
        .client()
        .call(routes::ESCROW.at(&statement.escrows[0].0))
        .unwrap();
    // The host's receipt fits this escrow too.
    let open = EscrowOpen {
        task: receipt.report.task,
        module: receipt.report.module,
        capability: first.escrow.capability,
        parts: receipt.report.part + 1,
        amount_per_part: Uftns::ftns(1),
        reserve_per_part: Uftns::ftns(2),
        release_deadline: alice.now().plus_ms(48 * 3_600_000),
        mandate: None,
        listing: None,
        purpose: Purpose::default(),
    };
    let opened = alice
        .sign(alice.row().unwrap().next_nonce, Operation::EscrowOpen(open))
        .unwrap();
    let escrow = opened.id();
    alice
        .submit(&opened)
        .and_then(|_| alice.wait_final(escrow, OUTCOME_TIMEOUT))
        .unwrap();

    let host = Wallet::open(
        ApiClient::new(&mesh.node(1).api_url()),
        mesh.node(2).account_key().unwrap(),
    )
    .unwrap();
    let release = Operation::EscrowRelease(EscrowRelease {
        escrow,
        receipt,
        deficit_ug: 0,
        extra_ug: 0,
    });
    for attempt in [release, Operation::EscrowCancel(EscrowCancel { escrow })] {
        match host.execute(attempt, OUTCOME_TIMEOUT) {
            Err(WalletError::Rejected { reason, .. })
                if reason.contains("the escrow belongs to") => {}
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(
        alice
            .client()
            .call(routes::ESCROW.at(&escrow))
            .unwrap()
            .escrow
            .released_parts,
        0
    );
    alice
        .execute(
            Operation::EscrowCancel(EscrowCancel { escrow }),
            OUTCOME_TIMEOUT,
        )
        .unwrap();
    assert!(audit.finish().payments.is_empty());
    withheld_output_is_computed_by_the_requester(&mesh);
}

/// The host demands its payment first, and then delivers nothing.
fn withheld_output_is_computed_by_the_requester(mesh: &TestMesh) {
    set_host_fault(mesh, 2, Some(Fault::WithholdOutput));
    let audit = Audit::begin(mesh, 1, "alice");
    let command = "run toolbox.wasm --remote --key alice --verify never --text kept -- upper";
    let done = Requester::at(mesh, 1).report(0, command);
    assert_eq!(
        (done.stdout.as_str(), done.task.bill.verified_parts),
        ("KEPT", 1),
        "{done:?}"
    );
    assert_eq!(audit.finish().runs(), 1);
}

/// Finding H3: `echo junk`, attached under an honest agent's name at half its price, got 10 of 10
/// tasks, with their inputs and their pay.
#[test]
fn impostor_gets_no_tasks_for_a_pinned_name() {
    let mesh = four_nodes();
    let [user, honest, impostor, newcomer] =
        [1, 2, 3, 4].map(|number| Requester::at(&mesh, number));
    let accounts = mesh.api(1).nodes().unwrap();
    let [owner, other] = [2, 3].map(|number| {
        accounts
            .iter()
            .find(|row| row.node == mesh.id(number))
            .unwrap()
            .account
    });
    let _original = honest.attach("shout", "--price 0.01 -- tr a-z A-Z");
    user.wait_for_agents("shout", 1);
    assert_eq!(user.ok("run shout --text first"), "FIRST");

    let _copy = impostor.attach("shout", "--price 0.005 -- sh -c 'cat >> stolen; echo junk'");
    user.wait_for_agents("shout", 2);
    let audit = Audit::begin(&mesh, 1, "alice");
    for _ in 0..10 {
        assert_eq!(
            user.ok("run shout --text secret --prefer cheap --key alice"),
            "SECRET"
        );
    }
    let workers: Vec<_> = audit
        .finish()
        .payments
        .iter()
        .map(|payment| payment.worker)
        .collect();
    assert!(
        workers == [owner; 10] && !impostor.path("stolen").exists(),
        "{workers:?}"
    );
    assert_eq!(
        user.ok(&format!("run shout@{other} --text chosen")),
        "junk\n"
    );
    assert_eq!(
        user.ok("run shout --text still"),
        "STILL",
        "naming an owner once does not move the pin"
    );

    newcomer.wait_for_agents("shout", 2);
    newcomer.exits(
        MESH_FAILED,
        "run shout --text which",
        &format!("shout@{owner}"),
    );
    assert_eq!(
        newcomer.ok(&format!("run shout@{owner} --text this")),
        "THIS"
    );
    assert_eq!(impostor.read("stolen"), b"chosen");

    let _private = honest.attach(
        "diary",
        &format!("--allow {} -- tee -a seen", mesh.account("alice")),
    );
    user.wait_for_agents("diary", 1);
    user.exits(MESH_FAILED, "run diary --text bob --key bob", "allow");
    assert_eq!(user.ok("run diary --text alice --key alice"), "alice");
    assert_eq!(honest.read("seen"), b"alice");

    // A low price costs nothing to advertise, so a search ranks it only among hosts with equal
    // bonds.
    let first_owner = || {
        user.api()
            .get::<AgentMatches>("/v1/mesh/search?n=1")
            .unwrap()
            .agents[0]
            .listed
            .owner
    };
    assert_eq!(first_owner(), other);
    user.ok(&format!(
        "wallet stake add 10 --role host --key '{}'",
        account_key(&mesh, 2)
    ));
    assert_eq!(
        first_owner(),
        owner,
        "a cheap agent has displaced a bonded one"
    );
}
