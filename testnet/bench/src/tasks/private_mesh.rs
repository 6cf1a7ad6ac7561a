//! A private mesh of a requester and hosts, started as users do: with `init`, `invite` and `join`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use mesh30k_api::tasks::TaskFilter;
use mesh30k_client::ApiClient;
use mesh30k_runtime::clock::monotonic;
use mesh30k_testnet::ports::Ports;
use mesh30k_testnet::process::{NodeProcess, ResourceProfile};
use mesh30k_testnet::stop::StopFlag;

use super::testbed::TestbedArgs;
use super::timed::Timed;
use crate::folder::Folder;
use crate::program;

/// The host offers the whole machine.
const SETTINGS: [(&str, &str); 3] = [
    ("resources.cores", "0"),
    ("resources.memory_mib", "0"),
    ("resources.back_off_when_busy", "false"),
];
/// A benchmark must not announce itself on the LAN, or change its router.
pub(super) const ISOLATED: [(&str, &str); 2] = [
    ("p2p.port_mapping", "false"),
    ("p2p.lan_discovery", "false"),
];
const START_MAX_MS: u64 = 180_000;
const POLL: Duration = Duration::from_millis(100);

/// The running mesh. Dropping it kills the nodes.
pub(super) struct PrivateMesh {
    pub(super) requester: Member,
    pub(super) host: Member,
    other_hosts: Vec<Member>,
    pub(super) stop: StopFlag,
    /// Declared last, so that the nodes are killed before their files are deleted.
    _folder: Folder,
}

/// A node with its own home directory, so that the user's meshes are not touched.
pub(super) struct Member {
    pub(super) api: ApiClient,
    pub(super) api_port: u16,
    pub(super) process: NodeProcess,
    pub(super) program: PathBuf,
    pub(super) home: PathBuf,
}

impl PrivateMesh {
    pub(super) fn start(args: &TestbedArgs) -> Result<Self> {
        Self::with_members(args, 2)
    }

    /// Starts `count` members, and at least two.
    pub(super) fn with_members(args: &TestbedArgs, count: usize) -> Result<Self> {
        Self::with_tools(args, count, &[])
    }

    /// Like [`Self::with_members`], and puts the programs `tools` on the members' `PATH`.
    pub(super) fn with_tools(args: &TestbedArgs, count: usize, tools: &[PathBuf]) -> Result<Self> {
        let program = program::mesh30k(args.program.as_deref())?;
        let stop = StopFlag::install().context("cannot install the Ctrl-C handler")?;
        let folder = Folder::of(args.dir.as_deref())?;
        let mut ports = Ports::default();
        let mut start = |name: &str, command: &str| -> Result<Member> {
            let command = format!("{command} --name {name}");
            let mut member = Member::start(
                &program,
                folder.path.join(name),
                &command,
                tools,
                &mut ports,
            )?;
            member.wait_ready(&stop)?;
            Ok(member)
        };

        let requester = start("requester", "init bench --native-jobs none")?;
        let mut join = |name: &str| -> Result<Member> {
            let invitation = String::from_utf8(requester.run("invite")?.stdout)?;
            start(name, &format!("join {invitation} --native-jobs all"))
        };
        let host = join("host")?;
        let other_hosts = (2..count)
            .map(|number| join(&format!("host-{number}")))
            .collect::<Result<_>>()?;

        Ok(Self {
            requester,
            host,
            other_hosts,
            stop,
            _folder: folder,
        })
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Member> {
        [&self.requester, &self.host]
            .into_iter()
            .chain(&self.other_hosts)
    }
}

impl Member {
    /// Runs `mesh30k COMMAND` as this member's user.
    pub(super) fn run(&self, command: &str) -> Result<Timed> {
        Timed::run(&mut self.command(command))
    }

    /// Prepares `mesh30k COMMAND` for this member's user.
    pub(super) fn command(&self, command: &str) -> Command {
        let mut env = Command::new("env");
        env.args(env_arguments(&self.program, &self.home, command))
            .stdin(Stdio::null());
        env
    }

    /// Starts a program as this member's user. Its output goes to `NAME.log` in the home directory.
    pub(super) fn spawn(
        &self,
        name: &str,
        program: &Path,
        arguments: &[&str],
    ) -> Result<NodeProcess> {
        let mut line = env_arguments(program, &self.home, "");
        line.extend(arguments.iter().copied().map(str::to_owned));
        Ok(NodeProcess::start(
            name,
            Path::new("env"),
            &line,
            &self.home.join(format!("{name}.log")),
        )?)
    }

    /// Sends SIGKILL, starts the node again, and waits until it lists its tasks.
    pub(super) fn kill_and_restart(&mut self, stop: &StopFlag) -> Result<()> {
        self.process.kill();
        self.process = start_node(&self.program, &self.home, "join")?;
        self.wait_ready(stop)
    }

    fn start(
        program: &Path,
        home: PathBuf,
        command: &str,
        tools: &[PathBuf],
        ports: &mut Ports,
    ) -> Result<Self> {
        ensure!(
            !home.exists(),
            "{} exists; delete it, or choose another --dir",
            home.display()
        );
        let bin = home.join("bin");
        fs::create_dir_all(&bin).with_context(|| format!("cannot create {}", bin.display()))?;
        for tool in tools {
            symlink(
                tool,
                bin.join(tool.file_name().context("a tool has no name")?),
            )?;
        }

        let p2p_port = ports.free()?;
        let api_port = ports.free()?;
        let addresses =
            format!("--listen /ip4/127.0.0.1/tcp/{p2p_port} --api-listen 127.0.0.1:{api_port}");
        let flags: Vec<_> = SETTINGS
            .iter()
            .chain(&ISOLATED)
            .map(|(key, it)| format!("--set {key}={it}"))
            .collect();

        let process = start_node(
            program,
            &home,
            &format!("{command} {addresses} {}", flags.join(" ")),
        )?;
        let api = ApiClient::new(&format!("http://127.0.0.1:{api_port}"));
        Ok(Self {
            api,
            api_port,
            process,
            program: program.to_owned(),
            home,
        })
    }

    fn wait_ready(&mut self, stop: &StopFlag) -> Result<()> {
        let deadline = monotonic().plus_ms(START_MAX_MS);
        while let Err(error) = self.api.list_tasks(&TaskFilter::default(), 0) {
            if self.process.ended().is_some() || monotonic() > deadline {
                bail!(
                    "a node did not start: {error}\n{}",
                    fs::read_to_string(self.process.log())?
                );
            }
            stop.pause(POLL)?;
        }
        Ok(())
    }
}

fn start_node(program: &Path, home: &Path, command: &str) -> Result<NodeProcess> {
    let arguments = env_arguments(program, home, command);
    let log = home.join("node.log");
    Ok(NodeProcess::start_in(
        ResourceProfile::Dedicated,
        "node",
        Path::new("env"),
        &arguments,
        &log,
    )?)
}

/// Returns the arguments with which `env` runs `program` without this user's variables. `command`
/// is split at spaces.
fn env_arguments(program: &Path, home: &Path, command: &str) -> Vec<String> {
    let path = format!("PATH={}/bin:/usr/local/bin:/usr/bin:/bin", home.display());
    let home = format!("HOME={}", home.display());
    let program = program.display().to_string();
    let start = ["-i", path.as_str(), home.as_str(), program.as_str()];
    start
        .into_iter()
        .chain(command.split_whitespace())
        .map(str::to_owned)
        .collect()
}
