//! A member of a private mesh, set up with the commands that a user types.

use std::path::PathBuf;
use std::sync::LazyLock;

use mesh30k_api::members::{MemberList, MemberRow};
use mesh30k_client::ApiClient;
use mesh30k_testnet::links::DISTANT;
use mesh30k_testnet::ports::Ports;
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::cli::{Background, CommandOutput, Shell, unwrapped};
use crate::wait::{OUTCOME_TIMEOUT, wait_until};

/// The name of every mesh in these tests.
pub const MESH: &str = "lab";

static PORTS: LazyLock<Mutex<Ports>> = LazyLock::new(Mutex::default);

/// One user's machine: a home directory with `toolbox.wasm`, two loopback ports, and the node while
/// it runs.
pub struct Member {
    pub name: &'static str,
    /// The `init` or `join` process. Setting this to `None` kills it with SIGKILL.
    pub node: Option<Background>,
    pub shell: Shell,
    pub p2p_port: u16,
    pub api_port: u16,
    _home: TempDir,
}

impl Member {
    /// Creates a machine on which nothing has run yet.
    pub fn new(name: &'static str) -> Self {
        let home = tempfile::tempdir().unwrap();
        let [p2p_port, api_port] = [(); 2].map(|()| PORTS.lock().free().unwrap());
        Self {
            name,
            node: None,
            shell: Shell::new(home.path()).with_wasi_programs(),
            p2p_port,
            api_port,
            _home: home,
        }
    }

    /// Puts this machine 150 ms away from the other distant ones. Call it before the node starts.
    #[must_use]
    pub fn distant(mut self) -> Self {
        self.shell = self.shell.with("MESH30K_HARNESS_LINK_DELAYS", DISTANT);
        self
    }

    /// Creates the mesh and waits until it is ready.
    pub fn init(name: &'static str) -> Self {
        let mut founder = Self::new(name);
        founder.start("init", MESH);
        founder.wait_ready();
        founder
    }

    /// Invites a new machine, and waits until it has joined.
    pub fn add(&self, name: &'static str) -> Self {
        let mut member = Self::new(name);
        member.start("join", &self.invite(""));
        member.wait_ready();
        member
    }

    /// Returns the token that `mesh30k invite FLAGS` prints.
    pub fn invite(&self, flags: &str) -> String {
        self.shell
            .run_ok(format!("invite {flags}").trim_end())
            .trim_end()
            .to_owned()
    }

    /// Starts `init` or `join` with this machine's name and ports.
    pub fn start(&mut self, command: &str, argument: &str) {
        let Self {
            name,
            p2p_port,
            api_port,
            ..
        } = self;
        let line = format!(
            "{command} {argument} --name {name} --region KE --listen /ip4/127.0.0.1/tcp/{p2p_port} \
             --api-listen 127.0.0.1:{api_port}"
        );
        self.node = Some(
            self.shell
                .start(&line.split_whitespace().collect::<Vec<_>>()),
        );
    }

    /// Runs `init` or `join`, and waits until it exits.
    pub fn attempt(&mut self, command: &str, argument: &str) -> CommandOutput {
        self.start(command, argument);
        self.node.take().unwrap().ended()
    }

    /// Starts a stopped node with a plain `mesh30k join`.
    pub fn resume(&mut self) {
        self.node = Some(self.shell.start(&["join"]));
    }

    #[track_caller]
    pub fn wait_ready(&self) {
        self.node
            .as_ref()
            .unwrap()
            .wait_for("Ctrl-C stops the node");
    }

    pub fn api(&self) -> ApiClient {
        ApiClient::new(&format!("http://127.0.0.1:{}", self.api_port))
    }

    /// Returns the node's data directory.
    pub fn dir(&self) -> PathBuf {
        self.shell.home().join("data/mesh30k").join(MESH)
    }

    /// Returns the public key in the node's `validator.key`.
    pub fn validator_key(&self) -> String {
        let identity: serde_json::Value =
            serde_json::from_str(&self.shell.run_ok("node identity --json")).unwrap();
        identity["validator_key"].as_str().unwrap().to_owned()
    }

    /// Waits until the member list on this node satisfies `holds`.
    #[track_caller]
    pub fn wait_members(&self, what: &str, holds: impl Fn(&[MemberRow]) -> bool) -> Vec<MemberRow> {
        wait_until(what, OUTCOME_TIMEOUT, || {
            match self.api().get::<MemberList>("/v1/members") {
                Ok(list) if holds(&list.members) => Ok(list.members),
                other => Err(format!(
                    "{other:?}\n{}",
                    self.node.as_ref().map(Background::said).unwrap_or_default()
                )),
            }
        })
    }

    /// Waits until this node sees `count` validators, all online.
    #[track_caller]
    pub fn wait_validators(&self, count: usize) {
        self.wait_members(&format!("{count} validators"), |members| {
            let validators: Vec<_> = members
                .iter()
                .filter(|member| member.is_validator)
                .collect();
            validators.len() == count && validators.iter().all(|member| member.is_online)
        });
    }

    /// Repeats `command` until it prints `words`. A node that has just started may not answer at
    /// first.
    #[track_caller]
    pub fn prints(&self, command: &str, words: &str) {
        wait_until(command, OUTCOME_TIMEOUT, || {
            let output = self.shell.run(&command.split(' ').collect::<Vec<_>>());
            if unwrapped(&output.stdout).contains(words) {
                return Ok(());
            }
            Err(format!(
                "{output:?}\n{}",
                self.node.as_ref().map(Background::said).unwrap_or_default()
            ))
        });
    }

    /// Runs a task on another member's machine, and checks its output. `text` must be new, or the
    /// result is cached.
    #[track_caller]
    pub fn run_remote_task(&self, text: &str) {
        assert_eq!(
            self.shell
                .run_ok(&format!("run toolbox.wasm --remote --text {text} -- cat")),
            text
        );
    }
}

/// Returns a mesh of three members, all of which are validators. The first is the founder.
pub fn three_members() -> [Member; 3] {
    let ana = Member::init("ana");
    let ben = ana.add("ben");
    let cleo = ana.add("cleo");
    let members = [ana, ben, cleo];
    for member in &members {
        member.wait_validators(3);
    }
    members
}
