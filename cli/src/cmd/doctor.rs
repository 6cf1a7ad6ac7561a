//! `mesh30k doctor`: checks a node, whether or not it is running. `explain` asks a running node
//! about one topic, and `fix` runs its repairs.

mod explain;
mod fix;

use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::Args;
use mesh30k_api::diagnosis::{Diagnosis, Finding, FindingKind as Kind, Severity};
use mesh30k_api::routes;
use mesh30k_api::verdict::Verdict;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_home::config::datadir::{self, CONFIG_FILE};
use mesh30k_ledger::types::{Scope, TimeMs};
use mesh30k_runtime::clock::wall_ms;
use serde::Serialize;

use super::node::layers;
use crate::diagnosis::facts::{self, Facts, Process};
use crate::diagnosis::{checklist, checks, reset};
use crate::joined::{JoinedNode, NodePlace};
use crate::node_dir::NodeDir;
use crate::render::Output;
use crate::session::{OPERATOR_KEY, Session};

/// Timeout for the check of native jobs. It is long because the first check runs trial jobs.
const NATIVE_TIMEOUT: Duration = Duration::from_secs(30);

const HELP: &str = "Examples:
  mesh30k doctor
  mesh30k doctor no-work poet
  mesh30k doctor vote 1 --account alice
  mesh30k doctor --fix sector:7 --dry-run

Without a topic, this checks the node, and exits with 1 if any check fails or
is pending. Only --fix changes anything.";

/// Diagnose problems, explain why something is stuck, and repair it.
#[derive(Args)]
#[command(after_help = HELP)]
pub(crate) struct Doctor {
    /// What to explain [default: check this machine's node]
    #[arg(conflicts_with_all = ["dir", "config", "fix", "dry_run", "key"])]
    topic: Option<explain::Topic>,
    /// The agent, event, proposal or transaction that the topic is about.
    #[arg(value_name = "ID")]
    subject: Option<String>,
    /// The voter, for the topic `vote`: an address, node:N, a key name or a member name
    /// [default: node]
    #[arg(long, requires = "topic", conflicts_with = "fix")]
    account: Option<String>,
    /// Run automatic repairs on a scope (global, sector:N, cluster:N-M or agent:N), and list what
    /// needs an operator.
    #[arg(long, value_name = "SCOPE", num_args = 0..=1, default_missing_value = "global")]
    #[arg(conflicts_with_all = ["dir", "config"])]
    fix: Option<Scope>,
    /// Show the planned repairs without making them; no key is needed.
    #[arg(long, requires = "fix")]
    dry_run: bool,
    /// Operator key that signs the repairs [default: node in a private mesh, else operator]
    #[arg(long, default_value = OPERATOR_KEY, hide_default_value = true, requires = "fix")]
    key: String,
    #[command(flatten)]
    place: NodePlace,
}

/// The result of checking a node.
#[derive(Serialize)]
struct Checkup {
    #[serde(flatten)]
    diagnosis: Diagnosis,
    /// The node's own verdict. Absent unless the node responds.
    verdict: Option<Verdict>,
}

impl Doctor {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match (self.topic, self.fix) {
            (Some(topic), _) => {
                topic.explain(session, self.subject.as_deref(), self.account.as_deref())
            }
            (None, Some(target)) => fix::Repair {
                target,
                dry_run: self.dry_run,
                key: self.key,
            }
            .run(session),
            (None, None) => self.check(session),
        }
    }

    fn check(&self, session: &Session) -> Result<Output> {
        let checkup = match self.folder(session)? {
            Some(folder) => examine(&folder)?,
            None => {
                let client = session.client()?;
                let status = client.status()?;
                let unchecked = Severity::Warn
                    .of(Kind::Node, "keys, disk and ports are not checked")
                    .with_remedy("run `mesh30k doctor --dir DIR` on its machine");
                let findings = [
                    vec![unchecked],
                    checks::running(&status, 0),
                    native(&client),
                ]
                .concat();
                Checkup {
                    verdict: Some(status.verdict()),
                    diagnosis: Diagnosis {
                        source: status.chain,
                        findings,
                    },
                }
            }
        };

        let mut out = Output::new(&checkup);
        let Checkup { diagnosis, verdict } = checkup;
        out.line(&diagnosis.source);
        out.lines(diagnosis.findings.iter().flat_map(checklist::lines));
        if let Some(verdict) = verdict {
            out.line(format!("The node's status: {}", verdict.summary));
        }

        let obstacles = [Severity::Wait, Severity::Fail];
        if let Some(first) = diagnosis
            .findings
            .iter()
            .find(|finding| obstacles.contains(&finding.severity))
        {
            out.fail(anyhow!(
                "the node is not working yet; start with the `{}` check",
                checklist::name(first)
            ));
        }
        Ok(out)
    }

    /// Returns the directory of the node to examine, or `None` if only its API is known.
    fn folder(&self, session: &Session) -> Result<Option<NodeDir>> {
        if let Some(dir) = &self.place.dir {
            // In a local testnet, also accept a node's data directory and the testnet's own
            // directory.
            let other = if dir.ends_with("data") {
                ".."
            } else {
                "node-1"
            };
            let mut files = [".", other]
                .into_iter()
                .map(|near| dir.join(near).join(CONFIG_FILE));
            if let Some(config) = files.find(|file| file.exists()) {
                return NodeDir::configured(&config.canonicalize()?).map(Some);
            }
        }

        if self.place.is_given() {
            return self.place.folder().map(Some);
        }
        if session.api().is_some() {
            return Ok(session.local_node());
        }

        let running = JoinedNode::find()
            .map(|joined| joined.folder)
            .filter(|folder| folder.holder().is_some());
        match running.or_else(|| session.local_node()) {
            Some(folder) => Ok(Some(folder)),
            None => self.place.folder().map(Some),
        }
    }
}

/// Runs all checks on a node of this machine.
fn examine(folder: &NodeDir) -> Result<Checkup> {
    datadir::check_access(folder.path())?;
    let mut config = layers(Some(&folder.config_file()), &[])?.finish()?;
    // The node may have been started with flags that override its configuration file.
    if let Some(joined) = JoinedNode::find()
        .filter(|it| it.folder.path() == folder.path() && folder.holder().is_some())
    {
        config.node.data_dir = folder.path().to_owned();
        config.api.listen = joined.api;
    }

    let mut source = config.genesis()?.chain.to_string();
    let mut findings = Vec::new();
    let facts = Facts {
        start_command: folder.start_command().to_string(),
        ..Facts::gather(&config)?
    };

    if let Some(network) = folder.network()? {
        source += &format!(", fingerprint {}", network.fingerprint());
        findings.push(checks::network(&network, true, TimeMs(wall_ms())));
        if !matches!(&facts.process, Process::Running(status) if reset::is_live(status)) {
            findings.extend(reset::check(&network));
        }
    }

    findings.extend(checks::diagnose(&facts));
    let mut verdict = None;
    if let Process::Running(status) = &facts.process {
        findings.extend(native(&facts::client(&config)));
        verdict = Some(status.verdict());
    }
    Ok(Checkup {
        diagnosis: Diagnosis { source, findings },
        verdict,
    })
}

/// Asks the node about native jobs. This process cannot tell, because the node may run as a
/// restricted service.
fn native(client: &ApiClient) -> Vec<Finding> {
    match client
        .with_new_timeout(NATIVE_TIMEOUT)
        .call(routes::WHY_NATIVE)
    {
        Ok(diagnosis) => diagnosis.findings,
        // The node has not registered yet, which an earlier check reports.
        Err(ClientError::Refused(problem)) if problem.status == 503 => Vec::new(),
        Err(error) => vec![Severity::Warn.of(Kind::Native, format!("not checked: {error}"))],
    }
}
