//! The options of `mesh30k run` that say what each part gets: files, variables, packages and
//! resources.

use std::collections::{BTreeMap, BTreeSet};
use std::env::VarError;
use std::path::Path;

use anyhow::{Result, bail};
use clap::{ArgGroup, Args, ValueEnum};
use mesh30k_api::tasks::{Program, Secrets};
use mesh30k_client::ApiClient;
use mesh30k_client::manifest::{Decisions, Placeholders};
use mesh30k_native::is_set_by_host;
use mesh30k_text::CommandLine;
use mesh30k_types::checkpoint::CheckpointPolicy;
use mesh30k_types::connectivity::{Connectivity, RANKS_MAX, Ranks};
use mesh30k_types::host_dir::{CACHE_HOME, HostDir};
use mesh30k_types::job::Limits;
use mesh30k_types::native::{Outputs, ResourceRequest};

use super::image::{Image, ImageArgs};
use super::locale;
use crate::cmd::task::forward::PortMapping;
use crate::cmd::task::input::source::{Kind, Restriction};
use crate::cmd::task::input::template::{Placeholder, Template};
use crate::cmd::task::input::tree::{MountArg, Mounts, Root, job_path};
use crate::cmd::task::limits::LimitArgs;
use crate::cmd::task::{environment, quantity};
use crate::sending::SendArgs;
use crate::time_zone::time_zone;
use crate::when::Span;

const CHECKPOINT_INTERVAL_MS_DEFAULT: u64 = 600_000;
const IDLE_TIMEOUT_MS_DEFAULT: u64 = 3_600_000;
/// The commands that take a project's packages from [`NODE_MODULES`].
const NODE_COMMANDS: [&str; 5] = ["node", "npm", "npx", "pnpm", "yarn"];
const NODE_MODULES: &str = "node_modules";
const PYTHONPATH: &str = "PYTHONPATH";
const TZ: &str = "TZ";
/// The options that give a task several independent parts.
const MANY_PARTS: [&str; 4] = ["each", "array", "split", "all"];

/// The values of `--untracked`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Untracked {
    /// With --project, also send the files that git would add.
    Send,
    /// Run as if the files that are not sent did not exist.
    LeaveOut,
}

#[derive(Args)]
#[command(group = ArgGroup::new("saved").args(["checkpoint", "port"]).multiple(true))]
pub(super) struct JobArgs {
    /// Run a native job in a copy of your repository, with the files that git tracks.
    ///
    /// The copy has the same absolute path, and the job starts in the current directory. In a
    /// terminal, the command asks once about untracked files. A part that reads a file which was
    /// not sent fails.
    #[arg(long, help_heading = "Input")]
    pub(crate) project: bool,
    /// Give every part this local directory or file; can be repeated.
    ///
    /// DEST is relative to a native job's working directory, and to / for a WebAssembly program. By
    /// default, a path below the current directory stays the same, and any other path keeps its
    /// last name.
    #[arg(long, value_name = "PATH[:DEST]", help_heading = "Input")]
    pub(super) mount: Vec<MountArg>,
    #[command(flatten)]
    sending: SendArgs,
    /// Decide about all files that git does not track, and that you have not named.
    #[arg(long, value_name = "DECISION", help_heading = "Input")]
    untracked: Option<Untracked>,
    /// Run only on hosts that offer this data set, and link it read-only at DEST, by default NAME;
    /// can be repeated.
    ///
    /// `mesh30k node data list` shows the data sets. DEST is relative to the working directory, or
    /// starts with ~/.
    #[arg(long, value_name = "NAME[:DEST]", help_heading = "Input")]
    #[arg(value_parser = |text: &str| HostDir::parse(text, None))]
    data: Vec<HostDir>,
    /// Keep the directory DEST, by default ~/.cache, on each host for your later jobs; can be
    /// repeated.
    #[arg(long, value_name = "NAME[:DEST]", help_heading = "Environment")]
    #[arg(value_parser = |text: &str| HostDir::parse(text, Some(CACHE_HOME)))]
    cache: Vec<HostDir>,
    /// Set an environment variable, or pass on its value from this shell as a secret; can be
    /// repeated.
    ///
    /// A secret is never shown or logged, and the node deletes it when the task ends. The task's
    /// hosts can read it.
    #[arg(long, value_name = "NAME[=VALUE]", value_parser = variable, help_heading = "Environment")]
    env: Vec<(String, Option<String>)>,
    /// Keep this variable of your shell from a native job, although its code mentions it; can be
    /// repeated.
    #[arg(long, value_name = "NAME", help_heading = "Environment")]
    no_env: Vec<String>,
    /// Run a native job with the packages of a virtual or conda environment, an interpreter such as
    /// python3, an environment.yml, a requirements.txt or a pyproject.toml.
    ///
    /// With --project, the default is the active environment, else the project's .venv or Poetry
    /// environment, else its own file. `pyproject.toml[test]` adds an extra or a group, and `none` selects the host's
    /// packages.
    #[arg(long, value_name = "FILE", help_heading = "Environment")]
    environment: Option<String>,
    #[command(flatten)]
    pub(super) image: ImageArgs,
    /// Let a native job use the network; it then runs only on hosts that allow this.
    #[arg(long, help_heading = "Environment")]
    allow_network: bool,
    /// Forward a local port to this port of the job, such as 8888 or 9000:8888; can be repeated.
    ///
    /// Only you can connect. The job gets a share of the CPU even on a busy host, and ends when it
    /// is idle. Its files are saved every minute, and when its host stops it.
    #[arg(long, value_name = "[LOCAL:]PORT", conflicts_with_all = MANY_PARTS, help_heading = "Tunnels")]
    pub(crate) port: Vec<PortMapping>,
    /// End a job with --port after this time without traffic and computation, with a warning before
    /// [default: 1h]
    #[arg(
        long,
        value_name = "DURATION",
        requires = "port",
        help_heading = "Tunnels"
    )]
    idle_timeout: Option<Span>,
    /// Let the job call the mesh's models in your name, at $OPENAI_BASE_URL.
    #[arg(long, help_heading = "Tunnels")]
    pub(super) models: bool,
    /// Start one rank on each of N members; the ranks reach each other by TCP as node0, node1 and
    /// so on.
    ///
    /// {index} in an argument and $MESH30K_RANK are the rank. If one rank fails, all end. --port
    /// leads to rank 0.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(RANKS_MAX)))]
    #[arg(conflicts_with_all = MANY_PARTS, conflicts_with_all = ["min", "checkpoint"], help_heading = "Tunnels")]
    pub(crate) nodes: Option<u32>,
    /// With --nodes, let several ranks run on one member.
    #[arg(long, requires = "nodes", help_heading = "Tunnels")]
    share_hosts: bool,
    #[command(flatten)]
    limits: LimitArgs,
    /// Reserve this many GPUs for each part of a native job [default: 0]
    #[arg(long, value_name = "N", help_heading = "Resources")]
    gpus: Option<u32>,
    /// Limit the instructions of each part of a WebAssembly program
    /// [default: 3T, about ten minutes]
    #[arg(long, value_name = "N", value_parser = quantity::parse_count, help_heading = "Resources")]
    fuel: Option<u64>,
    /// Continue from the state that the program saves in this directory or file, if its host stops
    /// or fails.
    ///
    /// The job's files are copied off its host, and the next run finds them if the save is whole:
    /// one closed file, a rename to PATH, a file COMPLETE that is created last, or a save after
    /// SIGTERM with exit code 0. Otherwise you choose, with `task retry --from-checkpoint`.
    /// Before a drain or a stop, the program gets SIGTERM and 60 s to save. If PATH exists here,
    /// the first run starts with it.
    #[arg(long, value_name = "PATH", value_parser = job_path, help_heading = "Checkpoints")]
    checkpoint: Option<String>,
    /// Copy a checkpoint off the host this often [default: 10m, or 1m with only --port]
    #[arg(
        long,
        value_name = "DURATION",
        requires = "saved",
        conflicts_with = "nodes",
        help_heading = "Checkpoints"
    )]
    checkpoint_interval: Option<Span>,
    /// Allow cached results for a native job, and a second copy of a slow part.
    #[arg(long, help_heading = "Placement")]
    pub(super) idempotent: bool,
}

impl JobArgs {
    pub(super) fn restrictions(&self) -> [Restriction; 22] {
        [
            ("--project", self.project, &[Kind::Native]),
            ("--mount", !self.mount.is_empty(), Kind::JOBS),
            ("--env", !self.env.is_empty(), Kind::JOBS),
            ("--no-env", !self.no_env.is_empty(), &[Kind::Native]),
            ("--untracked", self.untracked.is_some(), &[Kind::Native]),
            ("--memory", self.limits.memory.is_some(), Kind::JOBS),
            ("--max-output", self.limits.max_output.is_some(), Kind::JOBS),
            ("--fuel", self.fuel.is_some(), &[Kind::Wasm]),
            ("--environment", self.environment.is_some(), &[Kind::Native]),
            ("--image", self.image.image.is_some(), &[Kind::Native]),
            ("--data", !self.data.is_empty(), &[Kind::Native]),
            ("--cache", !self.cache.is_empty(), &[Kind::Native]),
            ("--allow-network", self.allow_network, &[Kind::Native]),
            ("--port", !self.port.is_empty(), &[Kind::Native]),
            ("--models", self.models, &[Kind::Native]),
            ("--nodes", self.nodes.is_some(), &[Kind::Native]),
            ("--cpus", self.limits.cpus.is_some(), &[Kind::Native]),
            ("--gpus", self.gpus.is_some(), &[Kind::Native]),
            (
                "--gpu-memory",
                self.limits.gpu_memory.is_some(),
                &[Kind::Native],
            ),
            ("--time", self.limits.time.is_some(), &[Kind::Native]),
            ("--checkpoint", self.checkpoint.is_some(), &[Kind::Native]),
            ("--idempotent", self.idempotent, &[Kind::Native]),
        ]
    }

    /// Sets `--environment` if the command line `args` implies one, and makes the command run in it.
    pub(super) fn infer_environment(&mut self, args: &mut Vec<String>) -> Result<()> {
        if self.environment.is_none() && self.image.image.is_none() {
            self.environment = environment::implied(args, self.project)?;
        }
        Ok(())
    }

    /// Adds these options and the shared arguments to `program`, and stores its environment and
    /// mounts in the node. Returns the placeholders that it gets.
    pub(super) fn apply(
        &self,
        client: &ApiClient,
        program: &mut Program,
        args: &[String],
        mounts: &mut Mounts,
        image: Option<Image>,
    ) -> Result<Placeholders> {
        let root = mounts.root().clone();
        let variables = self.variables(&root);
        let mut placeholders = Placeholders::default();
        let env: BTreeMap<_, _> = variables
            .clone()
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .collect();

        match program {
            Program::Agent(_) => {}
            Program::Wasm(program) => {
                program.args.extend_from_slice(args);
                program.env = env;
                program.limits = self.limits();
                program
                    .mounts
                    .extend(mounts.store(client, Kind::Wasm, &placeholders)?);
            }
            Program::Native(program) => {
                program.args = args.to_vec();
                program.env = env;
                if let Some(zone) = time_zone().filter(|_| !variables.contains_key(TZ)) {
                    program.env.insert(TZ.to_owned(), zone);
                }
                program.resources = self.resources()?;
                program.outputs = if self.project {
                    Outputs::Project
                } else {
                    Outputs::Changes
                };
                program.working_dir = mounts.working_dir();
                program.start_dir = Some(root.start.clone()).filter(|dir| !dir.is_empty());
                program.data = placed(&self.data, &root);
                program.caches = placed(&self.cache, &root);
                program.needs_network = self.allow_network;
                program.connectivity = self.connectivity();
                program.checkpoint = self.checkpoint_policy(&root);
                program.is_idempotent = self.idempotent;

                if let Some(image) = image {
                    self.image
                        .apply(image, program, |name| variables.contains_key(name));
                } else {
                    environment::apply(
                        client,
                        self.environment.as_deref(),
                        self.project,
                        program,
                        mounts,
                    )?;
                }

                placeholders = mounts.placeholders()?;
                program.mounts = mounts.store(client, Kind::Native, &placeholders)?;

                // An image has its own locale.
                let has_locale = variables.keys().any(|name| locale::is_variable(name));
                if !has_locale && self.image.image.is_none() {
                    locale::apply(client, program)?;
                }
            }
        }
        Ok(placeholders)
    }

    /// Returns what the options decide about local files.
    pub(super) fn decisions(&self) -> Result<Decisions> {
        let approves_untracked = self.untracked == Some(Untracked::Send);
        if approves_untracked && !self.project {
            bail!(
                "`--untracked send` needs --project; to send the current directory, use --mount ."
            );
        }
        Ok(Decisions {
            approves_untracked,
            declines_rest: self.untracked == Some(Untracked::LeaveOut),
            ..self.sending.decisions()?
        })
    }

    /// Returns the `--mount` arguments, and what the command line `args` would use in a local run:
    /// the packages of a Node.js project, and the path of `--checkpoint`. Also returns notices.
    pub(crate) fn mounts(&self, args: &[String]) -> (Vec<MountArg>, Vec<String>) {
        let mut notices = Vec::new();
        let mut mounts = self.mount.clone();

        let runs_node = args
            .first()
            .is_some_and(|command| NODE_COMMANDS.contains(&command.as_str()));
        if self.project
            && runs_node
            && let Some(mount) = MountArg::if_present(NODE_MODULES, self.project)
            && !mounts.contains(&mount)
        {
            mounts.insert(0, mount);
        }

        if let Some(path) = &self.checkpoint
            && let Some(mount) = MountArg::if_present(path, self.project)
        {
            if !std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none()) {
                notices.push(format!(
                    "the job starts with the checkpoint that is in {path}"
                ));
            }
            mounts.insert(0, mount);
        }
        (mounts, notices)
    }

    fn connectivity(&self) -> Connectivity {
        let idle_timeout_ms = self
            .idle_timeout
            .map_or(IDLE_TIMEOUT_MS_DEFAULT, |span| span.ms);
        Connectivity {
            idle_timeout_ms: (!self.port.is_empty()).then_some(idle_timeout_ms),
            has_models: self.models,
            ranks: self.nodes.map(|count| Ranks {
                count,
                may_share_hosts: self.share_hosts,
            }),
        }
    }

    fn checkpoint_policy(&self, root: &Root) -> Option<CheckpointPolicy> {
        let interval_ms = match (self.checkpoint_interval, &self.checkpoint) {
            (Some(span), _) => span.ms,
            (None, Some(_)) => CHECKPOINT_INTERVAL_MS_DEFAULT,
            (None, None) => return None,
        };
        Some(CheckpointPolicy {
            path: self.checkpoint.as_ref().map(|path| root.in_job(path)),
            interval_ms,
        })
    }

    /// Returns the variables that were given without a value.
    pub(super) fn secrets(&self, root: &Root) -> Result<Secrets> {
        read_secrets(
            self.variables(root)
                .into_iter()
                .filter_map(|(name, value)| value.is_none().then_some(name)),
        )
    }

    /// Fails if a variable names a column of a table.
    pub(super) fn check_variables(&self, columns: &[String]) -> Result<()> {
        for (name, value) in &self.env {
            let Some(value) = value else { continue };
            if Template::with_columns(value, columns)
                .placeholders()
                .any(|used| used != Placeholder::Path)
            {
                bail!(
                    "all parts get the same --env; for a value per part, use `{} COMMAND`",
                    CommandLine::new("-- env").arg(format!("{name}={value}"))
                );
            }
        }
        Ok(())
    }

    /// Returns the variables of this process that have a value, that the job does not get, and that
    /// no option decides.
    pub(super) fn unsent_variables(&self, root: &Root, image: Option<&Image>) -> BTreeSet<String> {
        let sent = self.variables(root);
        let with_value = std::env::vars_os().filter(|(_, value)| !value.is_empty());
        with_value
            .filter_map(|(name, _)| name.into_string().ok())
            .filter(|name| {
                !(sent.contains_key(name)
                    || self.no_env.contains(name)
                    || is_set_by_host(name, self.connectivity())
                    || image.is_some_and(|image| image.sets(name)))
            })
            .collect()
    }

    /// Passes on variables of this process as secrets, as `--env NAME` does.
    pub(super) fn pass_variables(&mut self, names: Vec<String>) {
        self.env.extend(names.into_iter().map(|name| (name, None)));
    }

    /// Returns the job's variables. The last `--env` for a name wins. A project also gets a
    /// `PYTHONPATH` that stays inside it.
    fn variables(&self, root: &Root) -> BTreeMap<String, Option<String>> {
        let mut variables = BTreeMap::new();
        if let Some(list) = project_python_path(root)
            && !self.no_env.iter().any(|name| name == PYTHONPATH)
        {
            variables.insert(PYTHONPATH.to_owned(), Some(list));
        }

        variables.extend(self.env.iter().cloned());
        variables
    }

    fn limits(&self) -> Limits {
        let default = Limits::default();
        Limits {
            fuel: self.fuel.unwrap_or(default.fuel),
            memory_bytes: self.limits.memory.unwrap_or(default.memory_bytes),
            output_bytes: self.limits.max_output.unwrap_or(default.output_bytes),
        }
    }

    fn resources(&self) -> Result<ResourceRequest> {
        let default = ResourceRequest {
            gpus: self.gpus.unwrap_or(0),
            ..ResourceRequest::default()
        };
        Ok(self.limits.native()?.applied_to(default))
    }
}

/// Returns this process's `PYTHONPATH` if all of its directories are in the project. They then have
/// the same paths in the job.
fn project_python_path(root: &Root) -> Option<String> {
    let list = std::env::var(PYTHONPATH).ok().filter(|_| root.is_project)?;
    let is_inside = std::env::split_paths(&list).all(|dir| {
        let dir = root.current().join(dir);
        let real = dir.canonicalize().unwrap_or(dir);
        real.starts_with(&root.top) && !real.iter().any(|name| name == "..")
    });
    (is_inside && !list.is_empty()).then_some(list)
}

/// Makes the destinations of data sets or caches relative to the job's top directory.
fn placed(dirs: &[HostDir], root: &Root) -> Vec<HostDir> {
    let mut dirs = dirs.to_vec();
    for dir in &mut dirs {
        if !Path::new(&dir.destination).starts_with("~") {
            dir.destination = root.in_job(&dir.destination);
        }
    }
    dirs
}

/// Takes the values of secrets from this process's environment.
pub(crate) fn read_secrets(names: impl IntoIterator<Item = String>) -> Result<Secrets> {
    let read = |name: String| match exported(&name) {
        Ok(value) => Ok((name, value)),
        Err(problem) => bail!("the task needs the secret {name:?}, but {problem}"),
    };
    names.into_iter().map(read).collect()
}

fn exported(name: &str) -> Result<String, &'static str> {
    std::env::var(name).map_err(|error| match error {
        VarError::NotPresent => "this variable is not set; export it",
        VarError::NotUnicode(_) => "the value of this variable is not valid UTF-8",
    })
}

fn variable(text: &str) -> Result<(String, Option<String>), &'static str> {
    if text.is_empty() || text.starts_with('=') {
        return Err("use NAME=VALUE, or NAME for a variable of this shell");
    }
    let Some((name, value)) = text.split_once('=') else {
        return exported(text).map(|_| (text.to_owned(), None));
    };

    if Template::parse(value)
        .placeholders()
        .any(|placeholder| placeholder != Placeholder::Path)
    {
        return Err("all parts get the same --env; for a value per part, use \
            `-- env NAME={index} COMMAND`, and for this very text, export it and use --env NAME");
    }
    Ok((name.to_owned(), Some(value.to_owned())))
}
