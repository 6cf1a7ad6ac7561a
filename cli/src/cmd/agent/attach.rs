//! `mesh30k agent attach`: registers an agent, runs its tasks, and detaches the agent on exit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use clap::{ArgGroup, Args};
use mesh30k_api::agents::{AttachAnswer, AttachedRow, Declaration};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::{SpanMs, Uftns};
use mesh30k_membership_core::agent_state::EnergySource;
use mesh30k_tasks_core::attached::{AllowList, Caller};
use mesh30k_types::agent_name::{AgentName, NAME_BYTES_MAX};
use mesh30k_types::skill::Skill;

use super::attempt::Backend;
use super::model::{Model, short_name};
use super::person::Person;
use super::program::Program;
use super::resident::Resident;
use super::serve::Server;
use super::{detach, print_answer, trial};
use crate::exit::UsageError;
use crate::output::{line, note};
use crate::session::Session;

/// Lease duration. If this process sends no heartbeat for this long, the node reassigns the agent's work.
const LEASE_MS: u64 = 15_000;
/// Lease duration with `--manual`. It is long because a user who calls the API by hand sends no heartbeats.
const MANUAL_LEASE_MS: u64 = 600_000;
/// Timeout for registering an agent on the ledger.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(120);

/// Arguments of `mesh30k agent attach`.
#[derive(Args)]
#[command(group(ArgGroup::new("backend").required(true).args(["program", "model", "person", "manual"])))]
pub(crate) struct Attach {
    /// Agent name. The full name is NAME@ACCOUNT, with this node's account.
    #[arg(required_unless_present_any = ["model", "person"])]
    name: Option<AgentName>,
    /// The program to run, and its arguments.
    #[arg(last = true)]
    program: Vec<String>,
    /// Keep the program running, and restart it if it exits. The program must fetch its tasks from the node's work API,
    /// for example with the Python SDK.
    #[arg(long, conflicts_with_all = ["model", "person", "manual", "timeout"])]
    resident: bool,
    /// Attach a model served by Ollama, llama.cpp or vLLM on this machine.
    #[arg(long)]
    model: Option<String>,
    /// URL of the model server, if it is not on its default port.
    #[arg(long, value_name = "URL", requires = "model")]
    server: Option<String>,
    /// Attach yourself as a human agent with this name, and answer tasks in this terminal.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["name", "slots"])]
    person: Option<AgentName>,
    /// Print the agent's token without starting a program. Use this if your program calls the work API directly.
    #[arg(long)]
    manual: bool,
    /// Who may call the agent: anyone, owner or an account. Repeat the option for several accounts. This node's own
    /// account is always allowed.
    #[arg(long, value_name = "WHO", default_value = "anyone")]
    allow: Vec<Caller>,
    /// Skill to offer: run, infer or review [default: run for a program, infer for a model, review for a person]
    #[arg(long)]
    skill: Option<Skill>,
    /// Price per task, or per 1,000 tokens if the skill is `infer`.
    #[arg(long, value_name = "FTNS", default_value = "0.01")]
    price: Uftns,
    /// Maximum number of concurrent tasks.
    #[arg(long, default_value_t = 1)]
    slots: u16,
    /// Timeout for each task.
    #[arg(long, value_name = "SECONDS", default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..=604_800))]
    timeout: u64,
    /// Energy source of this machine: grid, solar, wind, hydro or nuclear.
    #[arg(long, default_value = "grid", value_parser = energy_source)]
    energy: EnergySource,
    /// Input for the trial task.
    #[arg(long, value_name = "TEXT", default_value = "Say hello in five words.")]
    trial: String,
    /// Skip the trial task.
    #[arg(long, conflicts_with = "trial")]
    no_trial: bool,
}

/// The reason why the agent stopped serving.
enum End {
    Signal,
    Detached,
    Failed(anyhow::Error),
}

fn energy_source(word: &str) -> Result<EnergySource, serde_json::Error> {
    serde_json::from_value(word.into())
}

/// Prints a status line: to stdout normally, and to stderr with `--json` so that stdout stays valid JSON.
pub(super) fn say(session: &Session, text: String) {
    if session.wants_json() { note(text) } else { line(text) }
}

impl Attach {
    pub(super) fn run(self, session: &Session) -> Result<()> {
        let (client, declared) = (session.client()?, self.declaration()?);
        let (name, timeout) = (declared.name, Duration::from_secs(self.timeout));
        let owner = ApiClient::with_timeout(client.base(), timeout + REGISTER_TIMEOUT).as_owner()?;
        let backend = self.backend(session, timeout)?;
        let attached: AttachAnswer = owner.post("/v1/agents", &declared)?;
        let row: AttachedRow = owner.get(&format!("/v1/agents/{name}"))?;
        let Some(backend) = backend else {
            trial::wait_listed(&owner, &row)?;
            let exports = format!("export MESH30K_API={} TOKEN={}", client.base(), attached.token);
            return print_answer(session, attached, |_| line(exports));
        };
        let server = Arc::new(Server {
            client: client.with_token(&attached.token),
            backend,
            limit: SpanMs(self.timeout * 1_000),
            prints_results: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
        });
        // Only the first stop reason is kept.
        let (end, ends) = sync_channel(1);
        crate::signal::on_signal(end.clone(), End::Signal)?;
        let resident = self.program()?.filter(|_| self.resident);
        let shared = (session.clone(), owner.clone(), Arc::clone(&server), end.clone());
        thread::spawn(move || {
            let (session, owner, server, end) = shared;
            match self.introduce(&session, &owner, &row) {
                Ok(()) => server.prints_results.store(true, Ordering::Relaxed),
                Err(error) => drop(end.try_send(End::Failed(error))),
            }
        });
        let (why, is_detached) = thread::scope(|scope| {
            if let Some(program) = &resident {
                scope.spawn(|| {
                    let it = Resident::new(program, owner.base(), &attached.token, declared.slots, &server.is_stopping);
                    drop(end.try_send(it.supervise().map_or_else(End::Failed, |()| End::Detached)));
                });
            } else {
                for _ in 0..declared.slots {
                    scope.spawn(|| {
                        server.serve();
                        drop(end.try_send(End::Detached));
                    });
                }
            }
            let why = ends.recv().unwrap_or(End::Signal);
            server.is_stopping.store(true, Ordering::Relaxed);
            // Do not detach twice: after the first detach, another program may have attached under the same name.
            let is_detached = matches!(why, End::Detached) || detach(&owner, name).is_ok();
            (why, is_detached)
        });
        // Print only after the child processes have exited. Writing to a closed stdout terminates this process, which
        // would skip their cleanup.
        if is_detached {
            say(session, format!("{name} is detached"));
        }
        if let End::Failed(error) = why { Err(error) } else { Ok(()) }
    }

    fn program(&self) -> Result<Option<Program>> {
        self.program.split_first().map(|(path, arguments)| Program::find(path, arguments)).transpose()
    }

    fn declaration(&self) -> Result<Declaration> {
        let of_model = self.model.as_deref().and_then(|model| {
            let letters = short_name(model).chars().filter(|letter| AgentName::allows(*letter));
            letters.take(NAME_BYTES_MAX).collect::<String>().parse().ok()
        });
        let name = self.name.or(self.person).or(of_model);
        let usual = self.model.as_ref().map(|_| Skill::Infer).or(self.person.map(|_| Skill::Review));
        Ok(Declaration {
            name: name.ok_or_else(|| {
                UsageError(
                    "cannot derive an agent name from the model; use: mesh30k agent attach NAME --model MODEL"
                        .to_owned(),
                )
            })?,
            skill: self.skill.or(usual).unwrap_or_default(),
            price_uftns: self.price,
            slots: self.slots,
            lease_ms: if self.manual { MANUAL_LEASE_MS } else { LEASE_MS },
            energy: self.energy,
            allow: AllowList(self.allow.clone()),
        })
    }

    fn backend(&self, session: &Session, timeout: Duration) -> Result<Option<Box<dyn Backend>>> {
        if let Some(wanted) = &self.model {
            let model = Model::find(wanted, self.server.as_deref(), timeout)?;
            say(session, format!("{wanted} is served at {}", model.server));
            return Ok(Some(Box::new(model)));
        }
        Ok(match self.program()? {
            Some(program) => Some(Box::new(program)),
            None if self.manual => None,
            None => Some(Box::new(Person::at_terminal())),
        })
    }

    fn introduce(&self, session: &Session, owner: &ApiClient, row: &AttachedRow) -> Result<()> {
        let AttachedRow { name, agent, skill, price_uftns, .. } = *row;
        say(session, format!("{} is agent {agent}", row.full_name()));
        say(session, format!("  skill    {skill}, {price_uftns} for {}", skill.unit()));
        say(session, format!("  allow    {}", row.allow));
        trial::wait_listed(owner, row)?;
        if !self.no_trial {
            trial::run(session, owner, row, &self.trial)?;
            // Skip the trial event for a `--resident` program. The program would treat the event as real and could
            // cause side effects.
            if !self.resident {
                trial::run_trial_event(session, owner, row, &self.trial);
            }
        }
        print_answer(session, row, |_| {
            line(format!("{name} is ready until Ctrl-C. In another terminal:"));
            line(format!("  mesh30k task run {name} --text \"...\""));
        })
    }
}
