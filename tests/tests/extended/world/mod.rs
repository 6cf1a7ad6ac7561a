//! Meshes over emulated wide-area links, with real TCP and the commands that a user types.

mod hour;
mod idle;
mod observer;
mod registry_timing;
mod rolling_upgrade;
mod timing;

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mesh30k_client::{ApiClient, in_parallel};
use mesh30k_ledger::types::NodeId;
use mesh30k_tests::cli::{Background, Shell};
use mesh30k_tests::internet::Machine;
use mesh30k_tests::wait::wait_until;
use parking_lot::Mutex;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(900);

/// A machine and its user. Each method moves the calling thread to the machine.
struct Site {
    name: &'static str,
    node: Mutex<Option<Background>>,
    shell: Shell,
    machine: Machine,
    commands: AtomicUsize,
}

impl Site {
    fn new(root: &Path, name: &'static str, machine: Machine) -> Self {
        let home = root.join(name);
        fs::create_dir(&home).unwrap();
        let shell = Shell::new(&home)
            .with("MESH30K_PASSPHRASE", "only this person knows it")
            .with("MESH30K_RESOURCES_BACK_OFF_WHEN_BUSY", "false");
        Self {
            name,
            node: Mutex::default(),
            shell,
            machine,
            commands: AtomicUsize::new(1),
        }
    }

    fn api(&self) -> ApiClient {
        self.machine.enter();
        ApiClient::new("http://127.0.0.1:7400")
    }

    fn id(&self) -> NodeId {
        self.api().status().unwrap().node.unwrap()
    }

    /// Starts a shell script. Its output stays in the home directory.
    fn spawn(&self, script: &str) -> Background {
        self.machine.enter();
        let number = self.commands.fetch_add(1, Ordering::Relaxed);
        self.shell.paste(&format!("command-{number:03}"), script)
    }

    /// Runs a shell script that must succeed, and returns its trimmed stdout.
    #[track_caller]
    fn script(&self, script: &str, timeout: Duration) -> String {
        let output = self.spawn(script).ended_within(timeout);
        assert!(
            output.code == Some(0),
            "{}: {script}: {output:?}",
            self.name
        );
        output.stdout.trim().to_owned()
    }

    #[track_caller]
    fn run(&self, arguments: &str) -> String {
        self.script(&format!("exec mesh30k {arguments}"), COMMAND_TIMEOUT)
    }

    /// Starts the node, and returns what it has printed when it is ready.
    fn start(&self, arguments: &str) -> String {
        let level = std::env::var("MESH30K_LOG_LEVEL").unwrap_or_else(|_| "info".to_owned());
        let mut node = self.node.lock();
        let node = node.insert(self.spawn(&format!(
            "MESH30K_LOG_LEVEL={level} MESH30K_LOG_FORMAT=human exec mesh30k {arguments} 2>>node.log"
        )));

        wait_until(&format!("{} is ready", self.name), COMMAND_TIMEOUT, || {
            let said = node.said();
            assert!(!node.has_ended(), "{} has exited: {said}", self.name);
            if said.contains("Ctrl-C stops the node") {
                Ok(said)
            } else {
                Err(said)
            }
        })
    }

    /// Shares a new random file named `sent`, and returns the arguments that download it.
    fn share(&self, megabytes: u64) -> String {
        let put = format!(
            "head -c {megabytes}MB /dev/urandom >sent; exec mesh30k node blob put sent --public"
        );
        let hash = self.script(&put, COMMAND_TIMEOUT);
        format!("node blob get {hash} --from {}", self.id().0)
    }

    fn wait_for_validators(&self, count: usize) {
        wait_until(
            "the validators are seated",
            COMMAND_TIMEOUT,
            || match self.api().validators() {
                Ok(seats) if seats.validators.len() == count => Ok(()),
                other => Err(format!("{other:?}")),
            },
        );
    }
}

/// Creates a private mesh. The first site is the founder.
fn init(validators: &[Site], others: &[Site]) {
    let founder = &validators[0];
    founder.start(&format!(
        "init lab --name {} --native-jobs all",
        founder.name
    ));

    // Dozens of unoptimised nodes that join at once would starve two cores.
    for sites in [&validators[1..]].into_iter().chain(others.chunks(6)) {
        in_parallel(sites, |site| {
            let token = founder.run("invite");
            site.start(&format!(
                "join {token} --name {} --native-jobs all",
                site.name
            ));
        });
        founder.wait_for_validators(validators.len());
    }
}

/// Launches a test network, with the default rules except for shorter votes. The first site is the
/// founder.
fn launch(validators: &[Site], others: &[Site]) {
    let founder = &validators[0];
    let said = founder.start(&format!(
        "network launch harbour --address {} --parameter voting_ms=30s --parameter timelock_ms=1s",
        founder.machine.ip()
    ));
    let mut printed = said
        .lines()
        .filter_map(|line| line.trim().strip_prefix("mesh30k join "));
    let url = printed.next().unwrap();

    let candidates: Vec<_> = validators[1..].iter().zip(printed).collect();
    in_parallel(&candidates, |(site, application)| {
        site.start(&format!("join {application} --hub"))
    });
    founder.wait_for_validators(validators.len());
    in_parallel(others, |site| site.start(&format!("join {url}")));
}
