//! `mesh30k agent attach`: turns the options into an agent's definition, then runs or saves the
//! agent.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use clap::{ArgGroup, Args};
use mesh30k_agents_core::{Allowed, Description, InputSchema};
use mesh30k_api::agents::Declaration;
use mesh30k_api::routes;
use mesh30k_ledger::types::Skill;
use mesh30k_ledger::types::Uftns;
use mesh30k_membership_core::agent_state::EnergySource;
use mesh30k_models_core::calls::{MODEL_ID_BYTES_MAX, agent_name_of, is_virtual};
use mesh30k_runner::program::Program;
use mesh30k_runner::tools::ToolServer;
use mesh30k_text::CommandLine;
use mesh30k_types::agent_name::AgentName;

use super::definition::{Definition, TIMEOUT_S, TIMEOUT_S_MAX};
use super::runner::{self, Parent};
use super::{checks, save, trial};
use crate::exit::UsageError;
use crate::output::note;
use crate::render::Output;
use crate::session::Session;
use crate::when::{SECOND_MS, Span};

/// Lease duration with `--manual`. It is long because a user who calls the API by hand sends no
/// heartbeats.
const MANUAL_LEASE_MS: u64 = 600_000;
const TRIAL_INPUT: &str = "Say hello in five words.";
const PRIVATE_DIRECTORIES: &str = "With several slots, each task runs in a new temporary \
    directory. Files and folders that exist here are linked into it and stay shared. New ones are \
    deleted.";

/// Arguments of `mesh30k agent attach`.
#[derive(Args)]
#[command(group(ArgGroup::new("backend").required(true).args(["program", "model", "person", "manual"])))]
pub(crate) struct Attach {
    /// Agent name. The full name is NAME@ACCOUNT, with this node's account.
    #[arg(required_unless_present_any = ["model", "person", "mcp"])]
    name: Option<AgentName>,
    /// The program to run, and its arguments.
    #[arg(last = true)]
    program: Vec<String>,
    /// What the agent does, in at most 512 bytes. Everyone who may call the agent can read and
    /// search it.
    #[arg(long, value_name = "TEXT")]
    description: Option<Description>,
    /// JSON Schema that tells callers the format of the input. The node does not check inputs
    /// against it.
    #[arg(long, value_name = "FILE")]
    input_schema: Option<PathBuf>,
    /// Save the agent in the node's data directory and return. The node then runs it, now and after
    /// every restart.
    #[arg(long, conflicts_with = "manual")]
    save: bool,
    /// Keep the program running, and restart it if it exits. The program must fetch its tasks from
    /// the node's work API, for example with the Python SDK.
    #[arg(long, conflicts_with_all = ["model", "person", "manual", "timeout"])]
    resident: bool,
    /// Subscribe to events, and run the program at each event's target time. The program takes no
    /// tasks, unless you add --slots to --resident or --manual.
    #[arg(long, conflicts_with_all = ["model", "mcp"])]
    on_event: bool,
    /// Rate limit for events [default: 3600]
    #[arg(long, value_name = "N", requires = "on_event", value_parser = clap::value_parser!(u32).range(1..))]
    events_per_hour: Option<u32>,
    /// Run the program as an MCP server on stdio, and turn its tools into actions for plans. NAME
    /// defaults to the server's own name.
    #[arg(long, conflicts_with_all = ["model", "person", "manual", "resident", "skill", "spend", "trial_input"])]
    mcp: bool,
    /// The MCP tools that have no effects, separated by commas, or `all`. A plan asks before it
    /// repeats any other call.
    #[arg(long, value_name = "TOOLS", value_delimiter = ',', requires = "mcp")]
    read_only: Vec<String>,
    /// Attach a model served by Ollama, llama.cpp or vLLM on this machine.
    #[arg(long)]
    model: Option<String>,
    /// URL of the model server, if it is not on its default port.
    #[arg(long, value_name = "URL", requires = "model")]
    server: Option<String>,
    /// File that contains the model server's API key [default: the variable MESH30K_MODEL_API_KEY]
    #[arg(long, value_name = "FILE", requires = "server")]
    api_key_file: Option<PathBuf>,
    /// Context window of one request, in tokens [default: what the model server reports]
    #[arg(long, value_name = "TOKENS", requires = "model", value_parser = clap::value_parser!(u32).range(1..))]
    context: Option<u32>,
    /// Attach yourself as a human agent with this name, and answer tasks in this terminal or in the
    /// dashboard.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["name", "slots"])]
    person: Option<AgentName>,
    /// Print the agent's token without starting a program. Use this if your program calls the work
    /// API directly.
    #[arg(long)]
    manual: bool,
    /// Who may call the agent: anyone, owner, a member or an account. Repeat the option for several
    /// accounts. This node's own account is always allowed
    /// [default: anyone; owner with --mcp, and for a program on a public network]
    #[arg(long, value_name = "WHO")]
    allow: Vec<String>,
    /// Block answers that fail this output check: secrets, pii, max_bytes=N, schema=FILE,
    /// regex=PATTERN or agent=NAME. Repeat the option for several checks. It turns streaming off.
    #[arg(long, value_name = "RULE", value_parser = checks::with_absolute_path)]
    block: Vec<String>,
    /// Deliver answers that fail this output check, but report them. The rules are those of
    /// --block.
    #[arg(long, value_name = "RULE", value_parser = checks::with_absolute_path)]
    flag: Vec<String>,
    /// Skill to offer: run, infer or review
    /// [default: run for a program, infer for a model, review for a person]
    #[arg(long)]
    skill: Option<Skill>,
    /// Price per task, or per 1,000 tokens if the skill is `infer`
    /// [default: 0.01, or 0 in a private mesh]
    #[arg(long, value_name = "FTNS", help_heading = "Payment")]
    price: Option<Uftns>,
    /// Total spending limit for the calls that the program makes to other agents. On a public
    /// network, not with --allow anyone [default: 0, only free work]
    #[arg(long, value_name = "FTNS", conflicts_with_all = ["model", "person"], help_heading = "Payment")]
    spend: Option<Uftns>,
    /// Maximum number of concurrent tasks
    /// [default: 1; for a model, the slots of its server, or else 4]
    #[arg(long)]
    slots: Option<u16>,
    /// Timeout for each task or action. For a model, the longest time that its server may send
    /// nothing.
    #[arg(long, value_name = "DURATION", default_value_t = Span::of_ms(TIMEOUT_S * SECOND_MS))]
    #[arg(value_parser = Span::within(SECOND_MS, TIMEOUT_S_MAX * SECOND_MS))]
    timeout: Span,
    /// Energy source of this machine: grid, solar, wind, hydro or nuclear.
    #[arg(long, default_value = "grid", value_parser = energy_source)]
    energy: EnergySource,
    /// Input for the trial task [default: "Say hello in five words.", and no trial for a person]
    #[arg(long, value_name = "TEXT")]
    trial_input: Option<String>,
    /// Skip the trial task.
    #[arg(long, conflicts_with = "trial_input")]
    no_trial: bool,
}

fn energy_source(word: &str) -> Result<EnergySource, serde_json::Error> {
    serde_json::from_value(word.into())
}

impl Attach {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let definition = self.definition(session)?;
        definition
            .check_subscription(self.save)
            .map_err(|error| UsageError(error.to_string()))?;
        if self.trial_input.is_some() && !definition.takes_tasks() {
            bail!(UsageError(
                "this --on-event agent takes no tasks, so it has no trial; remove --trial-input"
                    .to_owned()
            ));
        }

        let name = match definition.program()? {
            Some(program) if self.mcp && self.name.is_none() => name_of_server(session, &program)?,
            _ => self.name()?,
        };

        // A person gets a trial question only with `--trial-input`. An MCP server gets no trial,
        // because its tools could have side effects.
        let has_trial =
            !self.no_trial && !definition.person && !definition.mcp && definition.takes_tasks();
        let input = match self.trial_input {
            None if has_trial => Some(TRIAL_INPUT.to_owned()),
            given => given,
        };

        if definition.has_concurrent_runs() {
            note(PRIVATE_DIRECTORIES);
        }

        if self.manual {
            attach_manual(session, name, &definition)
        } else if self.save {
            save::run(session, name, &definition, input.as_deref())
        } else {
            runner::run(session, name, &definition, Parent::User { trial: input })
        }
    }

    fn name(&self) -> Result<AgentName, UsageError> {
        let model_name = self
            .model
            .as_deref()
            .and_then(|model| agent_name_of(model).ok());
        let name = self.name.or(self.person).or(model_name).ok_or_else(|| {
            UsageError(format!(
                "a model's name must have 1 to {MODEL_ID_BYTES_MAX} bytes of printable text"
            ))
        })?;

        if self.model.is_some() && is_virtual(name.as_str()) {
            return Err(UsageError(format!(
                "the model name `{name}` is reserved for the gateway; give another NAME"
            )));
        }
        Ok(name)
    }

    fn definition(&self, session: &Session) -> Result<Definition> {
        checks::parse(&self.block, &self.flag)?;

        let input_schema = self.input_schema.as_deref().map(read_schema).transpose()?;

        Ok(Definition {
            command: self.program.clone(),
            description: self.description.clone(),
            input_schema: input_schema.as_ref().map(ToString::to_string),
            resident: self.resident,
            on_event: self.on_event,
            events_per_hour: self.events_per_hour,
            mcp: self.mcp,
            read_only: self.read_only.clone(),
            model: self.model.clone(),
            server: self.server.clone(),
            api_key_file: self.api_key_file.clone(),
            context: self.context,
            person: self.person.is_some(),
            allow: Some(parse_allow(session, &self.allow)?).filter(|given| !given.is_empty()),
            block: self.block.clone(),
            flag: self.flag.clone(),
            skill: self.skill,
            price: self.price.map(|price| price.to_string()),
            spend: self.spend.map(|spend| spend.to_string()),
            slots: self.slots,
            timeout_s: self.timeout.ms / SECOND_MS,
            energy: self.energy,
            ..Definition::default()
        })
    }
}

/// Parses the values of `--allow`: `anyone`, `owner`, a member's name or an account.
pub(in crate::cmd) fn parse_allow(session: &Session, callers: &[String]) -> Result<Vec<Allowed>> {
    callers
        .iter()
        .map(|caller| {
            caller
                .parse::<Allowed>()
                .or_else(|_| session.account(caller).map(Allowed::Account))
        })
        .collect()
}

fn read_schema(file: &Path) -> Result<InputSchema> {
    let text = mesh30k_text::read(file, checks::SCHEMA_FILE_BYTES_MAX)?;
    let schema = text.parse::<InputSchema>().map_err(anyhow::Error::from);
    schema.map_err(|error| UsageError(format!("cannot use {}: {error:#}", file.display())).into())
}

/// Returns the name that an MCP server reports for itself. Fails if a saved agent has that name,
/// because the user did not choose to replace that agent.
fn name_of_server(session: &Session, program: &Program) -> Result<AgentName> {
    let (saved, _) = save::list(&session.client()?.as_owner()?)?;
    let name = ToolServer::ask_name(program)?;
    if saved.iter().any(|row| row.name == name) {
        bail!(UsageError(format!(
            "the MCP server calls itself {name}, but a saved agent has that name; give a NAME"
        )));
    }
    Ok(name)
}

/// Attaches an agent without a backend, and prints its token.
fn attach_manual(session: &Session, name: AgentName, definition: &Definition) -> Result<Output> {
    let owner = runner::long_timeout_owner(session, definition)?;
    let declared = definition.declaration(name, owner.status()?.kind, None)?;
    let declared = Declaration {
        lease_ms: MANUAL_LEASE_MS,
        timeout_ms: None,
        ..declared
    };

    let attached = owner.call(routes::ATTACH_AGENT.with(&declared))?;
    let row = owner.call(routes::AGENT.at(&name))?;
    trial::wait_listed(&owner, &row)?;

    let exports = CommandLine::new("export")
        .variable("MESH30K_API", owner.base())
        .variable("TOKEN", &attached.token)
        .to_string();
    Ok(Output::new(&attached).with_line(exports))
}
