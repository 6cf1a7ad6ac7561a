//! Seven people found a new network by following docs/guides/founding.md. Each has a separate home
//! directory, and they exchange only public files.

use std::fs;
use std::path::Path;
use std::time::Duration;

use mesh30k_api::accounts::AccountRow;
use mesh30k_client::ApiClient;
use mesh30k_testnet::ports::Ports;
use mesh30k_testnet::process::NodeProcess;
use mesh30k_tests::cli::{Background, Shell, unwrapped};
use mesh30k_tests::program::program;
use mesh30k_tests::wait::wait_until;

const TIMEOUT: Duration = Duration::from_secs(60);

struct Person {
    name: &'static str,
    shell: Shell,
    address: String,
    api: String,
}

impl Person {
    fn new(root: &Path, name: &'static str, ports: &mut Ports) -> Self {
        fs::create_dir(root.join(name)).unwrap();
        let shell = Shell::new(&root.join(name))
            .with("MESH30K_PASSPHRASE", &format!("only {name} knows this"));
        let address = format!("/ip4/127.0.0.1/tcp/{}", ports.free().unwrap());
        Self {
            name,
            shell,
            address,
            api: format!("127.0.0.1:{}", ports.free().unwrap()),
        }
    }

    #[track_caller]
    fn run_ok(&self, command: &str) -> String {
        self.shell.run_ok(command)
    }

    #[track_caller]
    fn fails(&self, command: &str, saying: &str) {
        let answer = self.shell.run(&command.split(' ').collect::<Vec<_>>());
        assert!(
            answer.code != Some(0) && answer.stderr.contains(saying),
            "{command}: {answer:?}"
        );
    }

    fn hands(&self, file: &str, to: &Self) {
        fs::copy(self.shell.home().join(file), to.shell.home().join(file)).unwrap();
    }

    fn creates_node(&self) {
        let Self {
            name, address, api, ..
        } = self;
        self.run_ok(&format!("network check network.json --has {name}.json"));
        self.run_ok(&format!(
            "node init --network network.json --dir node --agents 1 --listen {address} \
             --api-listen {api}"
        ));
    }

    fn starts_node(&self) -> NodeProcess {
        self.creates_node();
        let config = self.shell.home().join("node/node.toml");
        let arguments = ["node", "run", "--config", config.to_str().unwrap()].map(str::to_owned);
        NodeProcess::start(
            self.name,
            &program(),
            &arguments,
            &self.shell.home().join("log"),
        )
        .unwrap()
    }

    /// Starts `join` as a newcomer, who has only the published network file.
    fn joins(&self, publisher: &Self) -> Background {
        publisher.hands("network.json", self);
        let Self { address, api, .. } = self;
        let options = format!("--region KE --agents 1 --listen {address} --api-listen {api}");
        self.shell
            .paste("join", &format!("exec mesh30k join network.json {options}"))
    }

    /// Waits until this person's node has joined and sees `freezes` active freezes.
    #[track_caller]
    fn sees_freezes(&self, freezes: usize) {
        let is_joining = |why: &String| {
            ["not registered", "services are starting", "checkpoint"]
                .iter()
                .any(|it| why.contains(it))
        };
        wait_until(self.name, TIMEOUT, || {
            match ApiClient::new(&format!("http://{}", self.api)).status() {
                Ok(status)
                    if !status.not_ready.iter().any(is_joining)
                        && status.freezes.len() == freezes =>
                {
                    Ok(())
                }
                other => Err(format!(
                    "{other:?}\n{}",
                    fs::read_to_string(self.shell.home().join("log")).unwrap()
                )),
            }
        });
    }
}

fn found(operators @ [ana, ben, cem]: &[Person; 3], validators: &[Person]) {
    for operator in operators {
        operator.run_ok("wallet key add operator");
        operator.run_ok(&format!("network introduce operator {}", operator.name));
    }
    for validator @ Person { name, address, .. } in validators {
        validator.run_ok(&format!(
            "network introduce validator {name} --dir node --address {address} --region KE"
        ));
    }
    for person in validators.iter().chain([ben, cem]) {
        person.hands(&format!("{}.json", person.name), ana);
    }
    ana.run_ok("network init harbour-1 --parameter voting_ms=2d --treasury-limit 20000");
    ana.run_ok("network add network.json ana.json ben.json cem.json dan.json eva.json fay.json");
    ana.fails("network sign network.json", "needs 4 validators");
    ana.run_ok("network add network.json gus.json");
    ana.run_ok("network sign network.json");
    ana.fails(
        "node init --network network.json --dir node",
        "1 of the 2 signatures",
    );
    ana.hands("network.json", ben);
    let shown = ben.run_ok("network show network.json");
    assert!(shown.lines().all(|line| line.len() <= 80), "{shown}");
    for setting in [
        "voting_ms 2 d",
        "per 90 days 20000.000000 FTNS",
        "minimum voting_ms 1 d",
    ] {
        assert!(unwrapped(&shown).contains(setting), "{setting}: {shown}");
    }
    assert!(
        ben.run_ok("network sign network.json")
            .contains("ready to be published")
    );
    for validator in validators {
        ben.hands("network.json", validator);
    }
}

fn freeze_and_thaw([ana, ben, cem]: &[Person; 3], validators: &[Person], api: &str) {
    // Each operator signs through another node. A repetition does not count.
    let elsewhere = format!("--api http://{}", validators[1].api);
    for (command, effect, freezes) in [("freeze", "global frozen", 1), ("thaw", "global thawed", 0)]
    {
        for _ in 0..2 {
            ana.fails(
                &format!("{command} --reason drill {api}"),
                "2 operators must sign",
            );
        }
        wait_until("the order has arrived", TIMEOUT, || {
            let shown = ben.run_ok(&format!("gov info operators {elsewhere}"));
            shown
                .contains("1 more must sign")
                .then_some(())
                .ok_or(shown)
        });
        let done = ben.run_ok(&format!("{command} --reason agreed {elsewhere}"));
        assert!(done.contains(effect), "{done}");
        for validator in validators {
            validator.sees_freezes(freezes);
        }
    }

    ana.run_ok(&format!(
        "freeze --reason drill --offline freeze.json {api}"
    ));
    ana.run_ok("wallet tx sign freeze.json --yes");
    assert!(
        ana.run_ok("wallet tx sign freeze.json --yes")
            .contains("1 more must sign"),
        "she counts once"
    );
    ana.fails(
        &format!("wallet tx submit freeze.json {api}"),
        "1 more must sign",
    );
    ana.hands("freeze.json", ben);
    ben.run_ok(&format!("wallet tx sign freeze.json --yes {api}"));
    assert!(
        ben.run_ok(&format!("wallet tx submit freeze.json {api}"))
            .contains("global frozen")
    );
    for validator in validators {
        validator.sees_freezes(1);
    }
    cem.run_ok(&format!("thaw --reason over --offline thaw.json {api}"));
    cem.hands("thaw.json", ana);
    for signer in [ana, cem] {
        signer.run_ok("wallet tx sign thaw.json --yes");
    }
    let copy = cem.shell.home().join("thaw.json");
    assert!(
        ana.run_ok(&format!(
            "wallet tx submit thaw.json {} {api}",
            copy.display()
        ))
        .contains("global thawed")
    );
    ben.fails(
        &format!("wallet tx sign freeze.json --yes {api}"),
        "was already executed",
    );
    for validator in validators {
        validator.sees_freezes(0);
    }
}

/// One newcomer pays another for a task with money from the faucet.
fn trade(buyer: &Person, seller: &Person) {
    let agent = seller.shell.paste(
        "agent",
        "exec mesh30k agent attach shout --allow anyone --no-trial -- tr a-z A-Z",
    );
    agent.wait_for("is agent");
    wait_until("the buyer finds the agent", TIMEOUT, || {
        match buyer.run_ok("mesh find --capability attached") {
            found if found.contains("shout") => Ok(()),
            found => Err(found),
        }
    });
    buyer.fails("run shout --text hello", "mesh30k wallet faucet");
    let claimed = buyer.run_ok("wallet faucet");
    let balance = buyer.run_ok("wallet balance node");
    let account = balance.split(' ').next().unwrap();
    assert!(
        claimed.contains(&format!("{account} received 100.000000 FTNS")),
        "{claimed}"
    );
    buyer.fails("wallet faucet", "claim again at");
    assert!(buyer.run_ok("run shout --text hello").contains("HELLO"));
    wait_until("the seller has the default price", TIMEOUT, || {
        let row: AccountRow =
            serde_json::from_str(&seller.run_ok("wallet balance node --json")).unwrap();
        if row.balance_uftns.0 == 10_000 {
            Ok(())
        } else {
            Err(format!("{row:?}"))
        }
    });
}

/// Returns the operators and the validators of a network that they have just founded.
fn founders(root: &Path, ports: &mut Ports) -> ([Person; 3], [Person; 4]) {
    let mut person = |name| Person::new(root, name, ports);
    let operators = ["ana", "ben", "cem"].map(&mut person);
    let validators = ["dan", "eva", "fay", "gus"].map(&mut person);
    found(&operators, &validators);
    (operators, validators)
}

#[test]
fn seven_founders_sign_a_file_that_each_validator_accepts() {
    let root = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let (_, validators) = founders(root.path(), &mut ports);
    for validator in &validators {
        validator.creates_node();
    }
}

#[test]
#[ignore = "starts seven nodes; `signing` and `test_network` cover the freeze and the renewal: \
    make soak"]
fn founded_network_can_freeze_thaw_renew_and_trade() {
    let root = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let (operators, validators) = founders(root.path(), &mut ports);
    let _nodes = validators.each_ref().map(Person::starts_node);
    for validator in &validators {
        validator.sees_freezes(0);
    }
    let api = format!("--api http://{}", validators[0].api);
    freeze_and_thaw(&operators, &validators, &api);

    let [_, ben, cem] = &operators;
    let mut person = |name| Person::new(root.path(), name, &mut ports);
    let hal = person("hal");
    hal.run_ok(&format!(
        "network introduce bootstrap hal --dir node --address {}",
        hal.address
    ));
    hal.hands("hal.json", ben);
    ben.run_ok("network add network.json hal.json");
    ben.run_ok(&format!("network renew network.json {api}"));
    ben.run_ok(&format!("network sign network.json {api}"));
    ben.hands("network.json", cem);
    cem.run_ok(&format!("network sign network.json {api}"));
    let checked = cem.run_ok("network check network.json --after ../dan/network.json");
    assert!(
        checked.contains("edition 2") && checked.contains("block "),
        "{checked}"
    );
    cem.hands("network.json", &hal);
    let _node = hal.starts_node();
    let newcomers = ["ida", "jon"].map(&mut person);
    let joins = newcomers.each_ref().map(|newcomer| newcomer.joins(cem));
    hal.sees_freezes(0);
    for join in &joins {
        join.wait_for("mesh30k wallet faucet");
    }
    trade(&newcomers[0], &newcomers[1]);
}
