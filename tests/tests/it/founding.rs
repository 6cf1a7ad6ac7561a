//! Seven people, each with a home of their own, found a network as docs/operating/founding.md says; only public files pass between them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use mesh30k_api::client::ApiClient;
use mesh30k_testnet::ports::Ports;
use mesh30k_testnet::process::NodeProcess;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::program::program;
use mesh30k_tests::wait::wait_until;

const PATIENCE: Duration = Duration::from_secs(60);

struct Person {
    name: &'static str,
    shell: Shell,
    address: String,
    api: String,
}

impl Person {
    fn new(root: &Path, name: &'static str, ports: &mut Ports) -> Self {
        fs::create_dir(root.join(name)).unwrap();
        let shell = Shell::new(&root.join(name)).with("MESH30K_PASSPHRASE", &format!("only {name} knows this"));
        let address = format!("/ip4/127.0.0.1/tcp/{}", ports.free().unwrap());
        Self { name, shell, address, api: format!("127.0.0.1:{}", ports.free().unwrap()) }
    }

    #[track_caller]
    fn does(&self, command: &str) -> String {
        self.shell.does(command)
    }

    #[track_caller]
    fn fails(&self, command: &str, saying: &str) {
        let answer = self.shell.run(&command.split(' ').collect::<Vec<_>>());
        assert!(answer.code != Some(0) && answer.stderr.contains(saying), "{command}: {answer:?}");
    }

    fn hands(&self, file: &str, to: &Self) {
        fs::copy(self.shell.home().join(file), to.shell.home().join(file)).unwrap();
    }

    fn starts_node(&self) -> NodeProcess {
        let Self { name, address, api, .. } = self;
        self.does(&format!("network check network.json --has {name}.json"));
        self.does(&format!(
            "node init --network network.json --dir node --agents 1 --listen {address} --api-listen {api}"
        ));
        let config = self.shell.home().join("node/node.toml");
        let arguments = ["node", "run", "--config", config.to_str().unwrap()].map(str::to_owned);
        NodeProcess::start(name, &program(), &arguments, &self.shell.home().join("log")).unwrap()
    }

    /// Until the own node is a member, with so many freezes in force.
    #[track_caller]
    fn sees_freezes(&self, freezes: usize) {
        let is_joining =
            |why: &String| ["not registered", "being started", "checkpoint"].iter().any(|it| why.contains(it));
        wait_until(self.name, PATIENCE, || match ApiClient::new(&format!("http://{}", self.api)).status() {
            Ok(status) if !status.not_ready.iter().any(is_joining) && status.freezes.len() == freezes => Ok(()),
            other => Err(format!("{other:?}\n{}", fs::read_to_string(self.shell.home().join("log")).unwrap())),
        });
    }
}

fn found(operators @ [ana, ben, cem]: &[Person; 3], validators: &[Person]) {
    for operator in operators {
        operator.does("key new operator");
        operator.does(&format!("network introduce operator {}", operator.name));
    }
    for validator @ Person { name, address, .. } in validators {
        validator.does(&format!("network introduce validator {name} --dir node --address {address} --region KE"));
    }
    validators.iter().chain([ben, cem]).for_each(|person| person.hands(&format!("{}.json", person.name), ana));
    ana.does("network new harbour-1 --set voting_ms=172800000");
    ana.does("network add network.json ana.json ben.json cem.json dan.json eva.json fay.json");
    ana.fails("network sign network.json", "needs 4 validators");
    ana.does("network add network.json gus.json");
    ana.does("network sign network.json");
    ana.fails("node init --network network.json --dir node", "1 of the 2 signatures");
    ana.hands("network.json", ben);
    let shown = ben.does("network show network.json");
    assert!(shown.contains("172800000") && shown.lines().all(|line| line.len() <= 80), "{shown}");
    assert!(ben.does("network sign network.json").contains("ready to be published"));
    validators.iter().for_each(|validator| ben.hands("network.json", validator));
}

fn freeze_and_thaw([ana, ben, cem]: &[Person; 3], validators: &[Person], api: &str) {
    ana.fails(&format!("freeze --reason drill {api}"), "2 operators must sign");
    ana.does(&format!("freeze --reason drill --out freeze.json {api}"));
    assert!(ana.does(&format!("freeze --sign freeze.json {api}")).contains("Not in force"), "she counts once");
    ana.hands("freeze.json", ben);
    ben.fails(&format!("thaw --sign freeze.json {api}"), "not a thaw");
    assert!(ben.does(&format!("freeze --sign freeze.json {api}")).contains("global frozen"));
    validators.iter().for_each(|validator| validator.sees_freezes(1));
    cem.does(&format!("thaw --reason over --out thaw.json {api}"));
    cem.hands("thaw.json", ana);
    assert!(ana.does(&format!("thaw --sign thaw.json {api}")).contains("global thawed"));
    ben.fails(&format!("freeze --sign freeze.json {api}"), "was carried out");
    validators.iter().for_each(|validator| validator.sees_freezes(0));
}

#[test]
fn seven_peoples_files_become_a_network_that_two_operators_freeze_thaw_and_renew() {
    let (root, mut ports) = (tempfile::tempdir().unwrap(), Ports::default());
    let mut person = |name| Person::new(root.path(), name, &mut ports);
    let operators = ["ana", "ben", "cem"].map(&mut person);
    let validators = ["dan", "eva", "fay", "gus"].map(&mut person);
    found(&operators, &validators);
    let _nodes = validators.each_ref().map(Person::starts_node);
    validators.iter().for_each(|validator| validator.sees_freezes(0));
    let api = format!("--api http://{}", validators[0].api);
    freeze_and_thaw(&operators, &validators, &api);

    let ([_, ben, cem], hal) = (&operators, person("hal"));
    hal.does(&format!("network introduce bootstrap hal --dir node --address {}", hal.address));
    hal.hands("hal.json", ben);
    ben.does("network add network.json hal.json");
    ben.does(&format!("network renew network.json {api}"));
    ben.does(&format!("network sign network.json {api}"));
    ben.hands("network.json", cem);
    cem.does(&format!("network sign network.json {api}"));
    let checked = cem.does("network check network.json --after ../dan/network.json");
    assert!(checked.contains("edition 2") && checked.contains("block "), "{checked}");
    cem.hands("network.json", &hal);
    let _node = hal.starts_node();
    hal.sees_freezes(0);
}
