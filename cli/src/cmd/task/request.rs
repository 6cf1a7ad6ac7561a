//! The arguments of `mesh30k run`, and their translation into a task.

use std::path::{self, PathBuf};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use mesh30k_api::mesh::MeshLayout;
use mesh30k_api::tasks::{MAX_COST_DEFAULT, Prefer, Program, TaskOptions, TaskSpec, Verify};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::{NodeId, Purpose, Uftns};
use mesh30k_types::job::Limits;
use serde::de::DeserializeOwned;

use super::input::Input;
use super::output_dir::OutputDir;
use super::source::Source;
use super::tree::MountArg;
use super::{payer, quantity};
use crate::session::Session;
use crate::when::Span;

/// Arguments of `mesh30k run`.
#[derive(Args)]
pub(crate) struct Request {
    /// A .wasm file, URL#HASH, a blob hash, an attached agent (NAME or NAME@ACCOUNT), a skill (run, infer, review), or
    /// one of the examples builtin:toolbox and builtin:colstats.
    program: String,
    /// Arguments of the program.
    #[arg(last = true)]
    args: Vec<String>,
    /// Save the files that the program writes to /out in this directory.
    #[arg(long = "out", short = 'o', value_name = "DIR", value_parser = crate::files::directory)]
    output: Option<PathBuf>,
    /// Print the task's id and return at once; continue with `task wait`.
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    input: Input,
    #[command(flatten)]
    sandbox: SandboxArgs,
    #[command(flatten)]
    placement: Placement,
    #[command(flatten)]
    payment: Payment,
}

#[derive(Args, Default, PartialEq)]
struct SandboxArgs {
    /// Let the program read a local directory or file at the given path; can be repeated.
    #[arg(long, value_name = "PATH:/GUEST", help_heading = "Sandbox")]
    mount: Vec<MountArg>,
    /// Set an environment variable; can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable, help_heading = "Sandbox")]
    env: Vec<(String, String)>,
    /// Limit the fuel of each part; one unit is about one instruction [default: 3T, about ten minutes]
    #[arg(long, value_name = "N", value_parser = quantity::parse_count, help_heading = "Sandbox")]
    fuel: Option<u64>,
    /// Limit the memory of each part [default: 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = quantity::parse_bytes, help_heading = "Sandbox")]
    memory: Option<u64>,
    /// Limit the stdout, stderr and files of each part, in total [default: 256MiB]
    #[arg(long, value_name = "SIZE", value_parser = quantity::parse_bytes, help_heading = "Sandbox")]
    max_output: Option<u64>,
}

#[derive(Args)]
struct Placement {
    /// Run only on this node.
    #[arg(long, conflicts_with_all = ["host", "remote"], help_heading = "Placement")]
    local: bool,
    /// Run only on other nodes.
    #[arg(long, conflicts_with = "host", help_heading = "Placement")]
    remote: bool,
    /// Run only on the node with this ID or member name; can be repeated.
    #[arg(long, value_name = "NODE", help_heading = "Placement")]
    host: Vec<String>,
    /// Choose hosts by this goal; `green` means the lowest carbon intensity.
    #[arg(long, default_value = "fast", value_parser = one_of::<Prefer>(["fast", "cheap", "green"]))]
    #[arg(help_heading = "Placement")]
    prefer: Prefer,
    /// Fail the task if it has not finished after this time, such as 90s or 2h.
    #[arg(long, value_name = "DURATION", help_heading = "Placement")]
    timeout: Option<Span>,
    /// Wait for cleaner power, but finish within this time, such as 12h; implies --prefer green.
    ///
    /// The task reserves time for its --timeout, and waits for at most three quarters of the rest.
    #[arg(long, value_name = "DURATION", conflicts_with = "prefer", help_heading = "Placement")]
    within: Option<Span>,
    /// Run every part, even if its result is cached.
    #[arg(long, help_heading = "Placement")]
    no_cache: bool,
}

#[derive(Args)]
struct Payment {
    /// Key that pays [default: the node's account]
    #[arg(long, help_heading = "Payment")]
    key: Option<String>,
    /// Spend at most this much on the whole task, excluding transaction fees [default: 10]
    #[arg(long, value_name = "FTNS", help_heading = "Payment")]
    max_cost: Option<Uftns>,
    /// Choose which parts this node runs again to check them [default: never in a private mesh, else sampled]
    #[arg(long, value_parser = one_of::<Verify>(["always", "sampled", "never"]))]
    #[arg(help_heading = "Placement")]
    verify: Option<Verify>,
    /// Pay from this prepaid capacity, and run only on its host, at its rate; see `mesh30k wallet prepaid list`.
    #[arg(long, value_name = "ID", conflicts_with_all = ["local", "remote", "host"], help_heading = "Payment")]
    prepaid: Option<String>,
    /// Purpose of the task, which sets its priority on a busy host [default: general-research]
    ///
    /// On a public network, a purpose ranks above the default only after reviewers have attested it for the account.
    /// `mesh30k market carbon declare --help` lists the values.
    #[arg(long, help_heading = "Placement")]
    purpose: Option<Purpose>,
}

/// A task that is ready to submit: its blobs are in the node, and the node may pay for it.
pub(crate) struct Prepared {
    pub(crate) client: ApiClient,
    pub(crate) spec: TaskSpec,
    pub(super) is_detached: bool,
}

impl Request {
    /// Checks the arguments, stores the program and the input in the node, and authorises the payment.
    pub(crate) fn prepare(&self, session: &Session) -> Result<Prepared> {
        let source = Source::parse(session, &self.program)?;
        if matches!(source, Source::Agent(_)) && (!self.args.is_empty() || self.sandbox != SandboxArgs::default()) {
            bail!(
                "`{}` is not a file, so it names an attached agent, which takes only stdin; remove the arguments and \
                 the sandbox options",
                self.program
            );
        }
        if matches!(source, Source::Agent(_)) && self.payment.verify == Some(Verify::Always) {
            bail!("the answers of an attached agent cannot be verified; remove --verify");
        }
        let output_dir = self.checked_output_dir()?;
        let client = session.home_node()?;
        let wallet = self.payment.key.as_deref().map(|key| session.wallet(key)).transpose()?;
        let options = TaskOptions { output_dir, ..self.options(session, &client)? };
        let mut spec = TaskSpec { options, ..source.store(&client)? };
        if let Program::Wasm(program) = &mut spec.program {
            let SandboxArgs { mount, env, .. } = &self.sandbox;
            program.mounts = mount.iter().map(|mount| mount.store(&client)).collect::<Result<_>>()?;
            program.env = env.iter().cloned().collect();
            program.limits = self.sandbox.limits();
        }
        spec.parts = self.input.store(&client, &mut spec.program, &self.args)?;
        spec.check()?;
        self.payment.purpose.map_or(Ok(()), |purpose| payer::note_unattested(&client, wallet.as_ref(), purpose))?;
        if let Some(wallet) = &wallet {
            spec.options.mandate = payer::mandate(wallet, spec.id, self.payment.max_cost.unwrap_or(MAX_COST_DEFAULT))?;
        }
        Ok(Prepared { client, spec, is_detached: self.detach })
    }

    /// Creates the output directory, checks that it is writable, and returns its absolute path.
    fn checked_output_dir(&self) -> Result<Option<String>> {
        let Some(dir) = &self.output else { return Ok(None) };
        OutputDir::open(dir)?;
        let absolute = path::absolute(dir)?;
        Ok(Some(absolute.to_str().context("the path of --out is not valid UTF-8")?.to_owned()))
    }

    fn options(&self, session: &Session, client: &ApiClient) -> Result<TaskOptions> {
        let full_id = |id: &str| id.parse().or_else(|_| client.prepaid(id).map(|row| row.id));
        Ok(TaskOptions {
            at_most_once: false,
            hosts: self.placement.hosts(session, client)?,
            prefer: self.placement.prefer,
            timeout_ms: self.placement.timeout.map(|span| span.ms),
            within_ms: self.placement.within.map(|span| span.ms),
            no_cache: self.placement.no_cache,
            verify: self.payment.verify,
            max_cost_uftns: self.payment.max_cost,
            prepaid: self.payment.prepaid.as_deref().map(full_id).transpose()?,
            purpose: self.payment.purpose,
            ..TaskOptions::default()
        })
    }
}

impl SandboxArgs {
    fn limits(&self) -> Limits {
        let default = Limits::default();
        Limits {
            fuel: self.fuel.unwrap_or(default.fuel),
            memory_bytes: self.memory.unwrap_or(default.memory_bytes),
            output_bytes: self.max_output.unwrap_or(default.output_bytes),
        }
    }
}

impl Placement {
    fn hosts(&self, session: &Session, client: &ApiClient) -> Result<Vec<NodeId>> {
        if !self.local && !self.remote {
            return self.host.iter().map(|host| session.node(host)).collect();
        }
        let own = payer::node_id(client)?;
        if self.local {
            return Ok(vec![own]);
        }
        let layout: MeshLayout = client.get("/v1/mesh/layout")?;
        let clusters = layout.sectors.into_iter().flat_map(|sector| sector.clusters);
        let mut others: Vec<NodeId> = clusters.flat_map(|cluster| cluster.hosts).filter(|host| *host != own).collect();
        others.sort_unstable();
        others.dedup();
        if others.is_empty() {
            bail!("no other node hosts agents; remove --remote to run the task on this node");
        }
        Ok(others)
    }
}

/// Parses an enum by its JSON name, and lists `names` in the help.
fn one_of<T>(names: [&'static str; 3]) -> impl TypedValueParser<Value = T>
where
    T: DeserializeOwned + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(names).try_map(|name: String| serde_json::from_value::<T>(name.into()))
}

fn variable(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("use NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
