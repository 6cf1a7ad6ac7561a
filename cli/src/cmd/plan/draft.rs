//! `mesh30k plan draft`: asks a model for a plan, and prints it only if the node's checker and
//! simulation accept it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use mesh30k_api::routes;
use mesh30k_api::search::{AgentSearch, DescribedRow, SEARCH_ROWS_MAX};
use mesh30k_client::{ApiClient, bypass_proxy_if_local};
use mesh30k_ledger::types::{NodeId, Skill, Uftns};
use mesh30k_models_core::calls::{AUTO, Completion};
use mesh30k_plans_core::api::{PlanDetail, PlanRequest, RunState};
use mesh30k_plans_core::draft::{
    Brief, DescribedAgent, Drafter, FailedRun, GivenFile, Next, REPAIRS_MAX, quote,
};
use mesh30k_plans_core::syntax::Plan;
use mesh30k_types::failure::{Failure, FailureCode};
use serde_json::{Value, json};

use super::plan_file::SNAPSHOT_TIMEOUT;
use super::select::latest_run;
use crate::exit::{RefusedError, UsageError};
use crate::output::note;
use crate::render::Output;
use crate::session::Session;
use crate::units::price;

/// Maximum size of the request and of an answer, in bytes, and maximum number of files. The prompt
/// must fit a small context.
const TEXT_BYTES_MAX: usize = 2_000;
const FILES_MAX: usize = 8;
/// Number of bytes that are read from each file to find its first lines and the types of its
/// columns.
const START_BYTES: u64 = 64 << 10;
/// Timeout of one answer. It exceeds an agent's default timeout, which gives a better error.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(660);

/// Arguments of `plan draft`.
#[derive(Args)]
pub(crate) struct Draft {
    /// What the plan should do. Name each file to write, and each agent that has no description.
    #[arg(required_unless_present = "from")]
    request: Option<String>,
    /// Correct the plan of this failed run. The model sees that plan and its error. The request and
    /// the files default to those of the run.
    #[arg(long, value_name = "RUN")]
    from: Option<String>,
    /// A file in this directory that the plan may use. The model sees its first three lines.
    #[arg(long, value_name = "FILE")]
    with: Vec<PathBuf>,
    /// Model that writes the draft. `auto` is the best one in a private mesh, or your own best on a
    /// public network.
    #[arg(long, value_name = "NAME", default_value = AUTO)]
    model: String,
    /// Spending limit for each run of the plan, in FTNS [default: 10]
    #[arg(long = "max-cost", value_name = "FTNS", help_heading = "Payment")]
    budget: Option<Uftns>,
}

/// Checks and simulates drafts on the node, with `folder` as the plan's folder.
struct Checker {
    client: ApiClient,
    folder: PathBuf,
}

impl Draft {
    pub(super) fn run(mut self, session: &Session) -> Result<Output> {
        let folder = std::env::current_dir().context("cannot find the current directory")?;
        let replaced = self
            .from
            .take()
            .map(|run| self.inherit(&session.home_node()?, &run, &folder))
            .transpose()?;

        let request = self
            .request
            .take()
            .or_else(|| replaced.as_ref()?.request())
            .ok_or_else(|| {
                UsageError(
                    "the run's plan does not start with a comment; say what it should do".into(),
                )
            })?;
        let request = bounded("the request", &request)?;
        if self.with.len() > FILES_MAX {
            let count = self.with.len();
            bail!(UsageError(format!(
                "there are {count} files, but the limit is {FILES_MAX}; name fewer with --with"
            )));
        }

        let node = Checker {
            client: session.home_node()?.with_new_timeout(SNAPSHOT_TIMEOUT),
            folder,
        };
        let files = self
            .with
            .iter()
            .map(|path| node.file(path))
            .collect::<Result<Vec<_>>>()?;

        // Tell the user what leaves this machine, before it is sent.
        let model = self.model;
        let recipient = recipient(session, &node.client, &model)?;
        let shown: Vec<_> = files
            .iter()
            .filter(|file| !file.head.is_empty())
            .map(|file| file.path.as_str())
            .collect();
        let heads = if shown.is_empty() {
            String::new()
        } else {
            format!(" and the first lines of {}", shown.join(", "))
        };
        let history = if replaced.is_some() {
            " with the failed plan and its error"
        } else {
            ""
        };
        note(format_args!(
            "Sending the request{history}{heads} to {recipient}."
        ));

        let catalog = node.client.call(routes::PLAN_CATALOG)?;
        let described = described_agents(&node.client)?;
        if !described.is_empty() {
            note("The model also gets the descriptions of the agents that match the request.");
        }
        let brief = Brief {
            request,
            files,
            catalog,
            described,
            budget: self.budget,
        };
        let mut drafter = match replaced {
            Some(run) => Drafter::replacing(brief, run),
            None => Drafter::new(brief),
        };

        let mut next =
            drafter.on_reply(&complete(session, &node.client, &drafter.request(&model))?);
        loop {
            match next {
                Next::Check(source) => {
                    let source = match Plan::parse(&source) {
                        Ok(plan) => plan.to_text(),
                        Err(_) => source,
                    };
                    match node.try_out(&source)? {
                        Ok(detail) => return present(&detail),
                        Err(errors) => next = drafter.on_errors(&errors),
                    }
                    continue;
                }
                Next::Retry(error) => note(format_args!(
                    "Asking the model to correct its draft: {error}"
                )),
                Next::Ask(question) => drafter.on_answer(&ask(&question)?),
                Next::Impossible(reason) => bail!(refusal(&reason)),
                Next::GiveUp(last) => bail!(
                    "the model wrote no valid plan: {last}\n\
                     It had {REPAIRS_MAX} chances to correct it. Make the request more precise, or \
                     choose a larger model with --model."
                ),
            }
            next = drafter.on_reply(&complete(session, &node.client, &drafter.request(&model))?);
        }
    }

    /// Finds a failed run, and takes its plan's files and budget unless options set them.
    fn inherit(&mut self, client: &ApiClient, target: &str, folder: &Path) -> Result<FailedRun> {
        let run = latest_run(client, Some(target))?;
        let id = run.id.short();
        let error = match run.reason {
            Some(reason) if run.state == RunState::Failed => reason,
            _ => bail!(UsageError(format!(
                "run {id} is {}, but --from needs a failed run",
                run.state
            ))),
        };

        let PlanDetail {
            plan,
            source,
            inputs,
            ..
        } = client.call(routes::PLAN.at(&run.plan))?;
        if plan.folder != folder {
            bail!(UsageError(format!(
                "run {id} used the directory {}; draft there",
                plan.folder.display()
            )));
        }

        if self.with.is_empty() {
            self.with = inputs
                .into_iter()
                .map(|input| PathBuf::from(input.path))
                .filter(|path| path.is_file())
                .collect();
        }
        self.budget.get_or_insert(plan.budget_uftns);

        Ok(FailedRun {
            id: run.id,
            source,
            error,
        })
    }
}

impl Checker {
    /// Reads the start of a file. The node checks the path first, so the model never sees what a
    /// plan may not read.
    fn file(&self, given: &Path) -> Result<GivenFile> {
        let parts = given
            .strip_prefix(&self.folder)
            .unwrap_or(given)
            .components();
        let path = parts
            .filter(|part| *part != Component::CurDir)
            .collect::<PathBuf>()
            .display()
            .to_string();

        let refuse = |reason: &str| UsageError(format!("cannot use {}: {reason}", given.display()));
        if let Some(error) = self
            .errors(&format!("file.read(path={});", quote(&path)))?
            .first()
        {
            bail!(refuse(error));
        }
        if !given.is_file() {
            bail!(refuse(
                "it is not a regular file; name each file with --with"
            ));
        }

        let mut start = Vec::new();
        let read =
            File::open(given).and_then(|file| file.take(START_BYTES).read_to_end(&mut start));
        read.map_err(|error| refuse(&error.to_string()))?;
        Ok(GivenFile::new(&path, &start))
    }

    /// Checks and simulates a plan without storing it. The inner error has the mistakes that the
    /// model can correct.
    fn try_out(&self, source: &str) -> Result<Result<PlanDetail, Vec<String>>> {
        let errors = self.errors(source)?;
        if !errors.is_empty() {
            return Ok(Err(errors));
        }
        let detail = self
            .client
            .call(routes::STORE_PLAN.with(&self.request(source)))?;
        let failures: Vec<_> = detail
            .simulation
            .iter()
            .flat_map(|it| it.failures.clone())
            .collect();
        Ok(if failures.is_empty() {
            Ok(detail)
        } else {
            Err(failures)
        })
    }

    fn errors(&self, source: &str) -> Result<Vec<String>> {
        let answer = self
            .client
            .call(routes::CHECK_PLAN.with(&self.request(source)))?;
        let texts = answer
            .errors
            .into_iter()
            .map(|error| [Some(error.message), error.help]);
        Ok(texts
            .map(|parts| parts.into_iter().flatten().collect::<Vec<_>>().join("; "))
            .collect())
    }

    fn request(&self, source: &str) -> PlanRequest {
        let source = source.to_owned();
        let folder = Some(self.folder.clone());
        PlanRequest {
            source,
            name: "draft".into(),
            folder,
            is_dry_run: true,
            ..PlanRequest::default()
        }
    }
}

/// Returns the described agents of this node, and of the other members of a private mesh. On a
/// public network, a stranger could write a description that attracts the user's files.
fn described_agents(client: &ApiClient) -> Result<BTreeMap<String, DescribedAgent>> {
    let own = client.call(routes::AGENTS)?;
    let callable = own
        .into_iter()
        .filter(|row| row.is_present && row.takes_calls() && row.tools == 0);
    let mut candidates =
        Vec::from_iter(callable.map(|row| (Some(row.name), row.description, row.input_schema)));

    if client.status()?.kind.is_membership_closed() {
        for skill in [Skill::Run, Skill::Review] {
            let search = AgentSearch {
                words: None,
                skill: Some(skill),
                n: Some(SEARCH_ROWS_MAX),
            };
            let matches = client.call(routes::SEARCH_AGENTS.query(&search))?;
            if let count @ 1.. = matches.descriptions_unavailable {
                note(format_args!(
                    "The node could not fetch the description of {count} of the agents."
                ));
            }
            for DescribedRow {
                listed,
                description,
                input_schema,
            } in matches.agents
            {
                candidates.push((listed.name, description, input_schema));
            }
        }
    }

    let mut described = BTreeMap::new();
    for (name, description, input_schema) in candidates {
        if let Some((name, description)) = name.zip(description) {
            described.entry(name.to_string()).or_insert(DescribedAgent {
                description,
                input_schema,
            });
        }
    }
    Ok(described)
}

/// Says who may receive a request for `model`.
fn recipient(session: &Session, client: &ApiClient, model: &str) -> Result<String> {
    let status = client.status()?;
    let mut servers = client.call(routes::MODEL_SERVERS)?;
    servers.retain(|row| row.model.may_chat());

    if model == AUTO {
        if servers.is_empty() {
            bail!(
                "the mesh has no chat model; serve one with `mesh30k model serve`, or attach one \
                 with `mesh30k agent attach --model`"
            );
        }
        let scope = if status.kind.is_membership_closed() {
            "in the mesh"
        } else {
            "of this node's account"
        };
        return Ok(format!("the best model {scope}"));
    }

    let rows = servers
        .iter()
        .filter(|row| row.model.id == model || row.name.as_str() == model);
    let mut hosts: Vec<_> = rows
        .map(|row| host_name(session, row.host, status.node))
        .collect();
    hosts.sort();
    hosts.dedup();
    let place = if hosts.is_empty() || hosts.len() > 3 {
        "any node that serves it".into()
    } else {
        hosts.join(" or ")
    };
    Ok(format!("the model {model} on {place}"))
}

fn host_name(session: &Session, host: NodeId, own: Option<NodeId>) -> String {
    if Some(host) == own {
        "this node".into()
    } else {
        session.node_label(host)
    }
}

/// Sends a chat completion request, and returns the answer. [`ApiClient::post`] would drop OpenAI's
/// error messages.
fn complete(session: &Session, client: &ApiClient, body: &Value) -> Result<String> {
    let config = bypass_proxy_if_local(client.base(), ureq::Agent::config_builder());
    let agent = config
        .timeout_global(Some(ANSWER_TIMEOUT))
        .http_status_as_error(false)
        .build()
        .new_agent();

    let request = agent.post(format!("{}{}", client.base(), routes::CHAT.path()));
    let response = request
        .header("authorization", format!("Bearer {}", client.token()?))
        .send_json(body);
    let reply: Value = response
        .and_then(|mut it| it.body_mut().read_json())
        .context("the model did not answer")?;

    if let Some(message) = reply["error"]["message"].as_str() {
        // The error of a model server is passed on unchanged, so it has no code.
        let code = serde_json::from_value(reply["error"]["failure_code"].clone())
            .unwrap_or(FailureCode::Failed);
        bail!(Failure::new(
            code,
            format!("the model did not answer: {message:.500}")
        ));
    }

    if let Some((model, host)) = reply["mesh30k"][AUTO]["model"]
        .as_str()
        .zip(reply["mesh30k"]["host"].as_u64())
    {
        let host = host_name(session, NodeId(host), client.status()?.node);
        note(format_args!("The model {model} on {host} has answered."));
    }
    if let Some(cost) = reply["mesh30k"]["cost_uftns"]
        .as_u64()
        .filter(|cost| *cost > 0)
    {
        note(format_args!(
            "The model's answer cost {}.",
            price(Uftns(cost))
        ));
    }

    let mut completion = Completion::default();
    completion.read(&reply.into());
    Ok(completion.text().to_owned())
}

fn refusal(reason: &str) -> RefusedError {
    RefusedError(format!(
        "the model says that this cannot be done: {reason}\n\
         `mesh30k plan actions` lists what plans can do. Name a program or an agent in the \
         request, or add python.wasm or sqlite.wasm with --with."
    ))
}

/// Returns the user's answer to the model's question. Without one, the request is incomplete, which
/// is a usage error.
fn ask(question: &str) -> Result<String> {
    let unanswered = || {
        let advice = "Add the answer to the request, or the file with --with.";
        anyhow::Error::new(UsageError(format!("the model asks: {question}\n{advice}")))
    };
    if !io::stdin().is_terminal() {
        return Err(unanswered());
    }

    note(format_args!("The model asks: {question}"));
    let mut answer = String::new();
    mesh30k_terminal::prompt("> ");
    io::stdin()
        .read_line(&mut answer)
        .context("cannot read the answer")?;
    if answer.trim().is_empty() {
        Err(unanswered())
    } else {
        bounded("the answer", &answer)
    }
}

fn bounded(what: &str, text: &str) -> Result<String> {
    match text.trim() {
        text if (1..=TEXT_BYTES_MAX).contains(&text.len()) => Ok(text.to_owned()),
        text => bail!(UsageError(format!(
            "{what} has {} bytes, but must have 1 to {TEXT_BYTES_MAX}",
            text.len()
        ))),
    }
}

/// Prints a valid plan, unless it would exceed its budget.
fn present(
    PlanDetail {
        plan,
        source,
        simulation,
        ..
    }: &PlanDetail,
) -> Result<Output> {
    let simulation = simulation.clone().unwrap_or_default();
    let cost = simulation.total.cost_uftns;
    let budget = plan.budget_uftns;
    if cost > budget {
        bail!(
            "this cannot be done within the budget of {budget}: the draft would cost about {cost}; \
             raise --max-cost"
        );
    }

    let mut out = Output::new(&json!({ "source": source, "simulation": simulation }));
    out.lines(source.lines());
    for warning in &simulation.warnings {
        out.note(format_args!("Warning: {warning}"));
    }
    out.note(
        "The draft is valid, but it may not do what you meant. Read it, and save it in this \
         directory.",
    );
    out.note("Nothing is approved. Next: mesh30k plan simulate FILE");
    Ok(out)
}
