//! People use a public network through its gateways, from empty home directories and at a round trip
//! of 150 ms.

use std::fs;
use std::time::Duration;

use mesh30k_api::freezes::FreezeOrderRow;
use mesh30k_api::routes;
use mesh30k_client::wallet::FINAL_TIMEOUT;
use mesh30k_home::config::NetworkFile;
use mesh30k_ledger::features::governance::ProposalKind;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Freeze, Operation, Propose, Transfer};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{AccountId, Scope, Uftns};
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::proxy::{Cost, Proxy};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

const ROUND_TRIP: Duration = Duration::from_millis(150);

/// A user who has added the network with one gateway.
struct User {
    shell: Shell,
    gateway: Proxy,
    _home: TempDir,
}

impl User {
    fn of(mesh: &TestMesh, node: u32) -> Self {
        let home = tempfile::tempdir().unwrap();
        let shell = Shell::new(home.path()).with("MESH30K_PASSPHRASE", "only this user knows it");
        let gateway = Proxy::start(&mesh.gateway_url(node), ROUND_TRIP);
        let fingerprint = &mesh.layout().genesis.hash().to_string()[..40];
        shell.run_ok(&format!(
            "network add harbour {}/network.json#{fingerprint}",
            gateway.url
        ));
        Self {
            shell,
            gateway,
            _home: home,
        }
    }

    /// Like [`Self::of`], with the keys of the mesh.
    fn operator(mesh: &TestMesh, node: u32) -> Self {
        let layout = mesh.layout();
        let passphrase = fs::read_to_string(layout.passphrase_file()).unwrap();
        let mut user = Self::of(mesh, node);
        user.shell = Shell::new(user.shell.home())
            .with("MESH30K_KEYS", layout.keys_dir().to_str().unwrap())
            .with("MESH30K_PASSPHRASE", passphrase.trim());
        user
    }

    #[track_caller]
    fn says(&self, command: &str, code: i32, words: &str) -> String {
        let answer = self.shell.run(&command.split(' ').collect::<Vec<_>>());
        let said = unwrapped(&format!("{}{}", answer.stdout, answer.stderr));
        assert!(
            answer.code == Some(code) && said.contains(words),
            "{command}: {answer:?}"
        );
        said
    }

    #[track_caller]
    fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.shell.run_ok(&format!("{command} --json"))).unwrap()
    }
}

#[test]
fn user_receives_pays_proposes_and_votes() {
    let mesh = TestMesh::start_with_gateways(1, 1, 1, |layout| {
        let parameters = &mut layout.genesis.parameters;
        parameters.set(Parameter::VotingMs, 3_600_000);
        layout.write().unwrap();
    });
    let node = mesh.api(1);
    let user = User::of(&mesh, 1);
    user.says("wallet balance", 2, "you have no key yet");
    let account: AccountId = user.json("wallet key add me")["account"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    user.says("--network quay wallet balance", 2, "your networks: harbour");
    let chain = mesh.layout().genesis.chain;
    user.says(
        &format!("--network {chain} wallet balance"),
        0,
        " 0.000000 FTNS",
    );
    user.says("wallet faucet", 4, "only the account of a node");
    user.says("network add quay 127.0.0.1:7480", 2, "starts with http://");

    let gift = Operation::Transfer(Transfer {
        to: account,
        amount: Uftns::ftns(500),
        memo: "welcome".to_owned(),
    });
    mesh.wallet("alice", 1)
        .execute(gift, FINAL_TIMEOUT)
        .unwrap();
    assert!(user.json("wallet send 1 node:1 --dry-run")["verification"]["height"].is_u64());
    user.says("wallet send 501 node:1", 4, "nothing was sent");
    let paid = user.json("--network harbour wallet send 1.5 node:1 --memo lunch");
    user.says(
        &format!("show tx {}", paid["id"].as_str().unwrap()),
        0,
        "lunch",
    );
    user.says("wallet history", 0, "Not proved: the history");

    user.gateway.take_cost();
    let balance = user.json("--network harbour wallet balance");
    let cost = user.gateway.take_cost();
    assert!(cost.round_trips <= 3 && cost.bytes <= 100_000, "{cost:?}");
    assert_eq!(
        balance["balance_uftns"],
        node.account(&account).unwrap().balance_uftns.0
    );
    assert_eq!(balance["verification"]["unproved"], json!([]));

    user.says("gov propose text Fridays", 0, "proposed 1: final in block");
    user.says(
        "--network harbour gov vote 1 yes",
        0,
        "voted yes on proposal 1",
    );
    user.says("gov list", 0, "the tally of an open vote");
    user.says("status", 0, "Verified at block");
    user.says("task list", 3, "this command needs a node");

    // The client computes from proofs what the node reads from its own state.
    let own_node = Shell::of(user.shell.home(), &mesh);
    for command in [
        "gov show 1".to_owned(),
        "gov votes 1".to_owned(),
        "gov info parameters".to_owned(),
        "gov info roles".to_owned(),
        "gov info constitution".to_owned(),
        format!("gov info delegations {account}"),
        "show block 2".to_owned(),
    ] {
        let mut proved = user.json(&command);
        if let Some(fields) = proved.as_object_mut() {
            fields.remove("verification");
        }
        let mut read: Value =
            serde_json::from_str(&own_node.run_ok(&format!("{command} --json"))).unwrap();
        // These are the votes of each user's own keys.
        for answer in [&mut proved, &mut read] {
            answer.get_mut("voters").map(Value::take);
        }
        assert_eq!(proved, read, "{command}");
    }

    // Commands that take the same nonce at once are each paid once.
    let nonce = node.account(&account).unwrap().next_nonce;
    let payments = ["0.1", "0.2", "0.3"].map(|amount| {
        user.shell
            .paste(amount, &format!("exec mesh30k wallet send {amount} node:1"))
    });
    for payment in payments {
        let ended = payment.ended();
        assert_eq!(ended.code, Some(0), "{ended:?}");
    }
    assert_eq!(node.account(&account).unwrap().next_nonce, nonce + 3);

    // The dry run of this batch is too large to prove.
    let rows = (1..=600_u16).map(|number| {
        let mut recipient = AccountId([1; 20]);
        recipient.0[..2].copy_from_slice(&number.to_be_bytes());
        format!("{recipient},0.001\n")
    });
    fs::write(user.shell.home().join("wages.csv"), String::from_iter(rows)).unwrap();
    user.says(
        "wallet send --batch wages.csv",
        0,
        "a batch of 600 payments",
    );

    // With a second key, or a second network, nothing is guessed.
    user.shell.run_ok("wallet key add savings");
    user.says("gov vote 1 no", 2, "several keys (me, savings)");
    user.shell
        .script_ok("cd data/mesh30k/networks.d && cp -r harbour quay");
    user.says("gov vote 1 no --key me", 2, "select one with --network");
}

#[test]
fn two_operators_freeze_and_thaw_and_sign_no_order_of_a_gateway() {
    let mesh = TestMesh::start_with_gateways(2, 1, 2, |layout| {
        let more = ["alice", "bob"].map(|name| layout.unlock(name).unwrap().public());
        layout.genesis.operators.keys.extend(more);
        layout.genesis.operators.threshold = 2;
        layout.write().unwrap();

        let mut file = NetworkFile::read(&layout.network_file()).unwrap();
        file.sign(&layout.unlock("alice").unwrap()).unwrap();
        fs::write(layout.network_file(), file.to_json()).unwrap();
    });
    let [alice, bob] = [1, 2].map(|node| User::operator(&mesh, node));
    let wait_for = |orders: usize, freezes: usize| {
        for node in [1, 2] {
            wait_until("the nodes agree", OUTCOME_TIMEOUT, || {
                let open = mesh.api(node).call(routes::FREEZE_ORDERS).unwrap().orders;
                let frozen = mesh.status(node).unwrap().freezes;
                ((open.len(), frozen.len()) == (orders, freezes))
                    .then_some(())
                    .ok_or(format!("node {node}: {open:?}, {frozen:?}"))
            });
        }
    };
    let offer = |user: &User, order: Value| {
        user.gateway.answer_with(move |call| {
            let mut answer = call.forward();
            if call.method == "GET" && call.target == routes::FREEZE_ORDERS.path() {
                answer.json["orders"] = json!([order]);
            }
            Some(answer)
        });
    };

    // Alice's gateway offers an order of its own, which no operator has signed.
    let wallet = mesh.wallet("bob", 1);
    let freeze = Operation::Freeze(Freeze {
        scope: Scope::Global,
        reason: "planted".to_owned(),
        until: wallet.now().plus_ms(86_400_000),
    });
    let planted = wallet.draft_order(freeze, wallet.now()).unwrap();
    let planted = planted.sign(&[&SecretKey::from_seed([9; 32])]);
    offer(
        &alice,
        json!(FreezeOrderRow::of(
            &planted,
            &mesh.layout().genesis.operators
        )),
    );
    let said = alice.says(
        "freeze --reason leak --key alice",
        7,
        "2 operators must sign",
    );
    assert!(!said.contains("planted"), "{said}");
    wait_for(1, 0);
    let used = mesh.api(1).call(routes::FREEZE_ORDERS).unwrap().orders;

    alice.gateway.be_honest();
    bob.says("freeze --reason agreed --key bob", 0, "global frozen");
    wait_for(0, 1);
    bob.says("thaw --reason over --key bob", 7, "not in force yet");
    wait_for(1, 1);
    alice.says("thaw --reason over --key alice", 0, "global thawed");
    wait_for(0, 0);

    // Joining the used order would bring the receipt of a freeze that has ended.
    offer(&bob, json!(used[0]));
    bob.says(
        "freeze --reason again --key bob",
        7,
        "(again): 1 more must sign",
    );
}

mod timing {
    use std::time::Instant;

    use super::*;

    /// Returns the median time of five runs, and the cost of the last.
    #[expect(clippy::disallowed_methods, reason = "this test measures time")]
    fn measure(user: &User, command: &str) -> (Duration, Cost) {
        let mut cost = Cost::default();
        let mut times = [(); 5].map(|()| {
            user.gateway.take_cost();
            let began = Instant::now();
            user.shell.run_ok(command);
            cost = user.gateway.take_cost();
            began.elapsed()
        });
        times.sort();
        eprintln!("{command}: {:.2?}, {cost:?}", times[2]);
        (times[2], cost)
    }

    #[test]
    #[ignore = "measures commands through a gateway: make soak"]
    fn commands_take_few_round_trips() {
        let mesh = TestMesh::start_with_gateways(3, 3, 3, |layout| {
            let parameters = &mut layout.genesis.parameters;
            parameters.set(Parameter::VotingMs, 3_600_000);
            layout.write().unwrap();
        });
        let user = User::of(&mesh, 1);
        let key = mesh.node(1).data_dir.join("keys/account.key");
        let key = key.display();

        let (time, cost) = measure(&user, &format!("wallet balance {key}"));
        assert!(time <= 3 * ROUND_TRIP && cost.bytes <= 100_000);
        measure(
            &user,
            &format!("wallet send 0.01 {} --key {key}", mesh.account("bob")),
        );

        let alice = mesh.wallet("alice", 1);
        for count in [2, 18] {
            for _ in 0..count {
                let proposal = Operation::Propose(Propose::new("Fridays", ProposalKind::Text));
                alice.execute(proposal, FINAL_TIMEOUT).unwrap();
            }
            measure(&user, "gov list");
        }
        measure(&user, &format!("gov vote 1 yes --key {key}"));
    }
}
