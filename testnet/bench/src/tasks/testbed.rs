//! The local testnet on which a task benchmark runs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use mesh30k_api::tasks::{TaskSpec, TaskStatus, Verify};
use mesh30k_client::{ApiClient, in_parallel, tasks};
use mesh30k_home::config::Layers;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::clock::monotonic_us;
use mesh30k_sandbox::programs::TOOLBOX;
use mesh30k_terminal::Console;
use mesh30k_testnet::launcher::{Fleet, ResourceProfile};
use mesh30k_testnet::layout::{Layout, NodeLayout};
use mesh30k_testnet::size::Size;
use mesh30k_testnet::stop::StopFlag;
use mesh30k_testnet::{bonds, ready};

use crate::folder::Folder;
use crate::program;

/// The two settings that every benchmark measures, with their values for `--verify`.
pub(super) const VERIFY_MODES: [(Verify, &str); 2] =
    [(Verify::Never, "never"), (Verify::Sampled, "sampled")];
/// Emulated agents have several classes, and only some classes run jobs. With this many, each node
/// has one that does.
const AGENTS_PER_NODE: u32 = 10;
/// Maximum number of validators.
const VALIDATORS: usize = 4;

/// The arguments that all task benchmarks share.
#[derive(Args, Debug)]
pub struct TestbedArgs {
    /// Keep the network's files and logs in this directory. Default: a temporary directory.
    #[arg(long, value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,
    /// Node binary to measure. Default: the `mesh30k` next to this executable.
    #[arg(long, value_name = "FILE")]
    pub(super) program: Option<PathBuf>,
}

/// A running testnet with bonded hosts. Its first node is the requester. Dropping it kills the
/// nodes.
pub(super) struct Testbed {
    pub(super) fleet: Fleet,
    pub(super) layout: Layout,
    /// A client with the requester's owner token.
    pub(super) requester: ApiClient,
    /// The other nodes, in the order of `layout.nodes`.
    pub(super) hosts: Vec<NodeId>,
    pub(super) console: Console,
    pub(super) stop: StopFlag,
    program: PathBuf,
    /// Declared last, so that the nodes are killed before their files are deleted.
    folder: Folder,
}

impl TestbedArgs {
    /// Starts a testnet. By default, it has just enough agents for every node to run jobs.
    pub(super) fn start(&self, nodes: usize, agents: Option<u32>, json: bool) -> Result<Testbed> {
        self.start_with(nodes, agents, json, &[])
    }

    /// Like [`Self::start`], but overrides these settings on every node.
    pub(super) fn start_with(
        &self,
        nodes: usize,
        agents: Option<u32>,
        json: bool,
        settings: &[(&str, &str)],
    ) -> Result<Testbed> {
        let agents = agents.unwrap_or(AGENTS_PER_NODE * u32::try_from(nodes)?);
        let program = program::mesh30k(self.program.as_deref())?;
        let stop = StopFlag::install().context("cannot install the Ctrl-C handler")?;
        let console = Console::new(json);
        let folder = Folder::of(self.dir.as_deref())?;
        let layout = Layout::create(
            &folder.path,
            Size::new(nodes, nodes.min(VALIDATORS), agents)?,
        )?;

        let requester_key = layout
            .nodes
            .first()
            .context("no nodes")?
            .account_key()?
            .public();
        let requester_account = KeyPolicy::single(requester_key).account().to_string();
        for node in &layout.nodes {
            override_settings(node, settings)?;
            override_settings(node, &[("native.allow", &requester_account)])?;
        }

        let started_us = monotonic_us();
        let mut fleet = Fleet::start_in(&layout, &program, ResourceProfile::Dedicated)?;
        let ready = ready::wait(&mut fleet, &layout, &console, &stop, started_us)
            .context("the mesh failed to start")?;
        bonds::bond_hosts(&layout)?;

        let requester =
            ApiClient::new(&layout.nodes.first().context("no nodes")?.api_url()).as_owner()?;
        let hosts = ready
            .statuses
            .iter()
            .skip(1)
            .filter_map(|status| status.node)
            .collect();
        Ok(Testbed {
            fleet,
            layout,
            requester,
            hosts,
            console,
            stop,
            program,
            folder,
        })
    }
}

/// Changes these settings in a node's configuration file.
pub(super) fn override_settings(node: &NodeLayout, settings: &[(&str, &str)]) -> Result<()> {
    let mut layers = Layers::new().file(&node.config)?;
    for (key, value) in settings {
        layers = layers.flag("bench", key, value)?;
    }
    Ok(fs::write(&node.config, layers.to_text()?)?)
}

impl Testbed {
    /// Returns the directory in which commands run.
    pub(super) fn dir(&self) -> &Path {
        &self.folder.path
    }

    /// Writes a file to [`Self::dir`].
    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<()> {
        fs::write(self.dir().join(name), content).with_context(|| format!("cannot write {name}"))
    }

    /// Returns a command that runs in [`Self::dir`] without stdin. `args` are separated by spaces.
    pub(super) fn command(&self, program: impl AsRef<Path>, args: &str) -> Command {
        let mut command = Command::new(program.as_ref());
        command
            .args(args.split_whitespace())
            .current_dir(self.dir())
            .stdin(Stdio::null());
        command
    }

    /// Returns a `mesh30k` command for the requester's node.
    pub(super) fn mesh30k(&self, args: &str) -> Command {
        self.command(
            &self.program,
            &format!("--api {} {args}", self.requester.base()),
        )
    }

    /// Returns the status of the newest task.
    pub(super) fn last_task(&self) -> Result<TaskStatus> {
        self.requester
            .tasks()?
            .into_iter()
            .next()
            .context("the node has no tasks")
    }

    /// Describes a task that runs `toolbox.wasm ARGS` on `hosts`. Each part gets its number as an
    /// extra argument.
    pub(super) fn toolbox(
        &self,
        args: &[&str],
        parts: u32,
        hosts: &[NodeId],
        verify: Verify,
    ) -> Result<TaskSpec> {
        let inputs = vec![self.requester.put_blob_bytes(b"")?; parts as usize];
        let mut spec = tasks::wasm_task(
            "toolbox.wasm",
            self.requester.put_blob_bytes(TOOLBOX)?,
            args,
            &inputs,
        );
        for (number, part) in spec.parts.iter_mut().enumerate() {
            part.args = vec![number.to_string()];
        }
        spec.options.hosts = hosts.to_vec();
        spec.options.verify = Some(verify);
        spec.options.no_cache = true;
        Ok(spec)
    }

    /// Submits a task, and waits for its last result but not for its payment.
    pub(super) fn run_until_ended(&self, spec: &TaskSpec) -> Result<()> {
        let mut status = self.requester.submit_task(spec)?;
        while !status.state.has_ended() {
            self.stop.check()?;
            status = self.requester.poll_task(&spec.id, status.version)?;
        }
        Ok(())
    }

    /// Runs tasks at the same time until all are settled. Fails unless all succeed.
    pub(super) fn finish(&self, specs: &[TaskSpec]) -> Result<Vec<TaskStatus>> {
        self.stop.check()?;
        let requester = &self.requester;
        let finish = |spec: &TaskSpec| {
            requester.submit_task(spec)?;
            let status = requester.wait_task(&spec.id)?;
            let reason = status
                .reason
                .as_deref()
                .unwrap_or("the program's exit code is not 0");
            ensure!(
                status.exit_code == Some(0),
                "a task did not succeed: {reason}"
            );
            Ok(status)
        };
        in_parallel(specs, finish).into_iter().collect()
    }

    /// Makes every node fetch and compile `module`. The requester compiles it to verify the hosts'
    /// results.
    pub(super) fn warm_up(&self, module: &[u8], args: &[&str], stdin: &[u8]) -> Result<()> {
        let module = self.requester.put_blob_bytes(module)?;
        let stdin = self.requester.put_blob_bytes(stdin)?;
        let specs = self.hosts.iter().map(|host| {
            let mut spec = tasks::wasm_task("warm-up", module, args, &[stdin]);
            spec.options.hosts = vec![*host];
            spec.options.verify = Some(Verify::Always);
            spec.options.no_cache = true;
            spec
        });
        self.finish(&specs.collect::<Vec<_>>()).map(drop)
    }
}
