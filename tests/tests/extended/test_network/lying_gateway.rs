//! A user without a node reaches a test network only through a gateway that lies.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::{AccountId, Uftns};
use mesh30k_testnet::ports::Ports;
use mesh30k_tests::cli::{Background, CommandOutput, Shell, unwrapped};
use mesh30k_tests::proxy::{Answer, Proxy};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};

use super::{Person, READY};

const WITNESS: &str = "/v1/proofs/answers";
const UNKNOWN_ID: &str = "5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e";

/// The founder's network, and a user whose only gateway is `liar`.
struct Scene {
    founder: Person,
    server: Option<Background>,
    /// The founder's public port.
    gateway: String,
    fingerprint: String,
    liar: Proxy,
    user: Shell,
    account: AccountId,
}

impl Scene {
    fn launch(root: &Path, ports: &mut Ports) -> Self {
        let founder = Person::new(&root.join("ana"), ports);
        let address = format!("127.0.0.1:{}", ports.free().unwrap());
        let server = founder.starts(&format!(
            "mesh30k network launch harbour --address 127.0.0.1 --parameter voting_ms=5s \
             --parameter timelock_ms=0s --set network.publish={address}"
        ));
        server.wait_for(READY);

        let genesis = founder.client.status().unwrap().genesis.to_string();
        let gateway = format!("http://{address}");
        let liar = Proxy::start(&gateway, Duration::ZERO);
        let user = Person::new(&root.join("user"), ports).shell;
        let key: Value = serde_json::from_str(&user.run_ok("wallet key add me --json")).unwrap();
        let scene = Self {
            founder,
            server: Some(server),
            gateway,
            fingerprint: genesis[..40].to_owned(),
            liar,
            user,
            account: key["account"].as_str().unwrap().parse().unwrap(),
        };
        scene.add(&scene.user, &scene.liar.url);
        scene
    }

    #[track_caller]
    fn add(&self, user: &Shell, gateway: &str) {
        user.run_ok(&format!(
            "network add harbour {gateway}/#{}",
            self.fingerprint
        ));
    }

    /// Pays the user, and returns the transaction's id.
    fn receive(&self) -> String {
        let command = format!("wallet send 3 {} --json", self.account);
        let row: Value = serde_json::from_str(&self.founder.shell.run_ok(&command)).unwrap();
        row["id"].as_str().unwrap().to_owned()
    }

    fn true_balance(&self) -> Uftns {
        self.founder
            .client
            .account(&self.account)
            .unwrap()
            .balance_uftns
    }

    fn balance(&self) -> CommandOutput {
        self.user.run(&["wallet", "balance"])
    }

    /// Returns the honest witness of the user's balance, after the user has seen it.
    #[track_caller]
    fn see_true_balance(&self) -> Value {
        let seen = Arc::new(OnceLock::new());
        let recorded = Arc::clone(&seen);
        self.liar.answer_with(move |call| {
            let answer = call.forward();
            if call.target == WITNESS && answer.status == 200 {
                recorded.get_or_init(|| answer.json.clone());
            }
            Some(answer)
        });
        let shown = self.balance();
        let expected = format!("  {}  (final, block", self.true_balance());
        assert!(shown.stdout.contains(&expected), "{expected}: {shown:?}");
        seen.get().unwrap().clone()
    }

    /// Lets the gateway change each witness.
    fn forge(&self, change: impl Fn(&mut Value) + Send + Sync + 'static) {
        self.liar.answer_with(move |call| {
            let mut answer = call.forward();
            if call.target == WITNESS && answer.status == 200 {
                change(&mut answer.json);
            }
            Some(answer)
        });
    }

    /// Plants each lie, and returns a witness that is old afterwards.
    fn survives_every_lie(&self) -> Value {
        self.receive();
        let old = self.see_true_balance();
        let payment = self.receive();
        let new = self.see_true_balance();

        // The first record is the account's, because its key starts with `a`.
        let old_account = old["records"][0].clone();
        self.forge(move |witness| witness["records"][0]["value"] = old_account["value"].clone());
        fails(&self.balance(), 3, "does not match the root");
        self.forge(|witness| witness["records"][0]["value"] = Value::Null);
        fails(&self.balance(), 3, "does not match the root");
        self.forge(|witness| drop(witness["records"].as_array_mut().unwrap().remove(0)));
        fails(&self.balance(), 3, "the witness lacks");
        self.forge(|witness| witness["certificate"]["signatures"] = json!([]));
        fails(&self.balance(), 3, "has 0 votes");

        // An old state under a new certificate, and then with its own.
        let mut grafted = old.clone();
        grafted["header"] = new["header"].clone();
        grafted["certificate"] = new["certificate"].clone();
        self.forge(move |witness| *witness = grafted.clone());
        fails(&self.balance(), 3, "does not match the certified hash");
        let replayed = old.clone();
        self.forge(move |witness| *witness = replayed.clone());
        fails(&self.balance(), 3, "but you have seen block");

        // A refusal must not read as "this account does not exist".
        self.liar
            .answer_with(|_| Some(Answer::refusal(404, "nothing here")));
        fails(&self.balance(), 3, "no gateway gave a valid answer");

        // A transaction that never was gets the status and the receipt of another.
        self.liar.answer_with(move |call| {
            let target = call.target.replace(UNKNOWN_ID, &payment);
            Some(call.at(&target).forward())
        });
        let shown = self.user.run(&["wallet", "show", UNKNOWN_ID]);
        fails(&shown, 1, "but none proves it");

        self.liar.be_honest();
        old
    }

    #[track_caller]
    fn wait_for_validators(&self, count: usize) {
        wait_until("the validators change", OUTCOME_TIMEOUT, || {
            match self.founder.client.call(routes::VALIDATORS) {
                Ok(set) if set.validators.len() == count && set.next.is_none() => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }

    /// Restarts the chain from the founder's last block.
    fn recover(&mut self) {
        self.founder.shell.run_ok("node recover --force --yes");
        self.server = None;
        self.resume();
    }

    fn resume(&mut self) {
        // The node does not get ready, because the other voters of its sector are gone.
        self.server = Some(self.founder.starts("mesh30k join"));
        let gateway = ApiClient::new(&self.gateway).without_token();
        wait_until("the founder makes blocks", OUTCOME_TIMEOUT, || {
            match (self.founder.client.status(), gateway.operators()) {
                (Ok(status), Ok(_)) if status.leader.is_some() => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }
}

/// Checks that a command has shown nothing but an error with these words.
#[track_caller]
fn fails(output: &CommandOutput, code: i32, words: &str) {
    assert!(
        output.code == Some(code)
            && output.stdout.is_empty()
            && unwrapped(&output.stderr).contains(words),
        "{words}: {output:?}"
    );
}

#[test]
#[ignore = "is slow: make soak"]
fn lies_are_refused_after_changes_of_validators_and_a_recovery_and_a_fork_stops_the_client() {
    let root = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let mut scene = Scene::launch(root.path(), &mut ports);
    let sleeper = Person::new(&root.path().join("sleeper"), &mut ports).shell;
    scene.add(&sleeper, &scene.liar.url);
    let first_witness = scene.survives_every_lie();

    // Two validators are seated, and then lose their seats again.
    let said = scene.server.as_ref().unwrap().said();
    let applications = said.lines().filter(|line| line.contains(" --validator "));
    let others = ["ben", "cem"].map(|name| Person::new(&root.path().join(name), &mut ports));
    let nodes: Vec<Background> = others
        .iter()
        .zip(applications)
        .map(|(person, command)| person.starts(command.trim()))
        .collect();
    scene.wait_for_validators(3);
    others[0].shell.run_ok("node leave --yes");
    scene.wait_for_validators(1);
    drop(nodes);

    scene.liar.answer_with(
        |call| match call.target.starts_with("/v1/proofs/validators") {
            true => Some(Answer::ok(json!([]))),
            false => Some(call.forward()),
        },
    );
    fails(
        &scene.balance(),
        3,
        "the known validator-set changes lead to epoch 0",
    );
    scene.survives_every_lie();

    scene.recover();
    let last_witness = scene.survives_every_lie();
    assert_eq!(
        (
            &last_witness["header"]["epoch"],
            &last_witness["header"]["round"]
        ),
        (&json!(2), &json!(1))
    );

    // A user who has seen nothing since takes the first witness, but is told how old it is.
    let made_ms = first_witness["header"]["time"].as_u64().unwrap();
    scene.forge(move |witness| *witness = first_witness.clone());
    let account = scene.account.to_string();
    let clock_ms = || scene.founder.client.status().unwrap().clock.0;
    wait_until("the witness is old", OUTCOME_TIMEOUT, || {
        (clock_ms() > made_ms + 15_000)
            .then_some(())
            .ok_or(String::new())
    });
    let before_ms = clock_ms();
    let stale = sleeper.run(&["wallet", "balance", &account, "--json"]);
    let json: Value = serde_json::from_str(&stale.stdout).unwrap();
    let age_ms = json["verification"]["age_ms"].as_u64().unwrap();
    assert!(
        (before_ms..=clock_ms()).contains(&(made_ms + age_ms)),
        "{stale:?}"
    );
    assert!(
        unwrapped(&stale.stderr).contains("no gateway proves a newer one"),
        "{stale:?}"
    );

    // The founder goes back to a copy of the disk, which lacks blocks that the user has seen.
    scene.server = None;
    scene.founder.shell.script_ok("cp -a data snapshot");
    scene.resume();
    for _ in 0..12 {
        scene.receive();
    }
    scene.see_true_balance();
    scene.server = None;
    scene
        .founder
        .shell
        .script_ok("rm -r data && mv snapshot data");
    scene.resume();
    scene.recover();
    scene.receive();
    for _ in 0..2 {
        fails(&scene.balance(), 4, "the chain has forked");
    }

    scene.user.run_ok("network remove harbour");
    scene.add(&scene.user, &scene.liar.url);
    scene.see_true_balance();
}

#[test]
fn false_refusal_never_pays_twice_and_a_second_gateway_helps() {
    let root = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let scene = Scene::launch(root.path(), &mut ports);
    scene.receive();
    let next_nonce = || {
        scene
            .founder
            .client
            .account(&scene.account)
            .unwrap()
            .next_nonce
    };

    // The gateway passes the payment on, but says that it did not, and withholds the receipt.
    scene.liar.answer_with(|call| {
        let answer = call.forward();
        Some(match call.target.as_str() {
            "/v1/transactions" => Answer::refusal(409, "the nonce is taken"),
            path if path.starts_with("/v1/receipts/") => Answer::refusal(404, "no such receipt"),
            path if path.starts_with("/v1/transactions/") => {
                Answer::ok(json!({"id": UNKNOWN_ID, "status": "unknown"}))
            }
            _ => answer,
        })
    });
    let pay = || scene.user.run(&["wallet", "send", "1", "node:1"]);
    fails(&pay(), 7, "may still take effect");
    fails(&pay(), 7, "an equal command is pending");
    assert_eq!(next_nonce(), 1);

    // The liar is asked first, because it gave the last valid proof.
    let honest = Proxy::start(&scene.gateway, Duration::ZERO);
    scene.add(&scene.user, &honest.url);
    fails(&pay(), 4, "but took effect");

    for (silent, other) in [(&scene.liar, &honest), (&honest, &scene.liar)] {
        silent.answer_with(|_| None);
        other.be_honest();
        let paid = scene.user.run(&["wallet", "send", "0.1", "node:1"]);
        assert!(
            paid.code == Some(0)
                && unwrapped(&paid.stderr).contains(&format!("through {}.", other.url)),
            "{paid:?}"
        );
    }
    assert_eq!(next_nonce(), 3);

    // The first gateway takes the payment, and then says for ever that it is waiting.
    honest.be_honest();
    scene.liar.answer_with(|call| {
        Some(match call.target.as_str() {
            path if path.starts_with("/v1/transactions") => {
                Answer::ok(json!({"id": UNKNOWN_ID, "status": "accepted"}))
            }
            path if path.starts_with("/v1/receipts/") => Answer::refusal(404, "no such receipt"),
            _ => call.forward(),
        })
    });
    scene.user.run_ok("wallet send 0.2 node:1");
    assert_eq!(next_nonce(), 4);
}
