//! `mesh30k agent attach`: declares the agent, serves its slots, and detaches it at the end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use clap::{ArgGroup, Args};
use mesh30k_api::agents::{AttachAnswer, AttachedRow, Declaration};
use mesh30k_api::client::ApiClient;
use mesh30k_core::attached::{AgentName, NAME_BYTES_MAX, Skill};
use mesh30k_core::registry::EnergySource;
use mesh30k_ledger::types::{SpanMs, Uftns};

use super::attempt::Door;
use super::model::{Model, short_name};
use super::person::Person;
use super::program::Program;
use super::resident::Resident;
use super::serve::Server;
use super::{detach, tell, trial};
use crate::exit::UsageError;
use crate::output::{line, note};
use crate::session::Session;

/// After so long a silence of this process its work goes elsewhere.
const LEASE_MS: u64 = 15_000;
/// Who types requests by hand sends no beats.
const MANUAL_LEASE_MS: u64 = 600_000;
/// How long the ledger may take to register an agent.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(120);

/// Who is attached, and on which terms.
#[derive(Args)]
#[command(group(ArgGroup::new("door").required(true).args(["program", "model", "person", "manual"])))]
pub(crate) struct Attach {
    /// What it is called; agents of one name on several nodes share their tasks.
    #[arg(required_unless_present_any = ["model", "person"])]
    name: Option<AgentName>,
    /// The program and its arguments.
    #[arg(last = true)]
    program: Vec<String>,
    /// The program stays and speaks the work API, as the SDK does; it is started again when it ends.
    #[arg(long, conflicts_with_all = ["model", "person", "manual", "timeout"])]
    resident: bool,
    /// A model of Ollama, llama.cpp or vLLM on this machine.
    #[arg(long)]
    model: Option<String>,
    /// Where the model's server is, if not at its usual port.
    #[arg(long, value_name = "URL", requires = "model")]
    server: Option<String>,
    /// You, answering in this terminal.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["name", "slots"])]
    person: Option<AgentName>,
    /// Only print a token, for a program that speaks the work API itself.
    #[arg(long)]
    manual: bool,
    /// run, infer or review; that of a program, a model or a person when not given.
    #[arg(long)]
    skill: Option<Skill>,
    /// For a task; of the skill infer, for 1,000 tokens.
    #[arg(long, value_name = "FTNS", default_value = "0.01")]
    price: Uftns,
    /// Tasks at a time.
    #[arg(long, default_value_t = 1)]
    slots: u16,
    /// Give up on a task after so long.
    #[arg(long, value_name = "SECONDS", default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..=604_800))]
    timeout: u64,
    /// What feeds the machine: grid, solar, wind, hydro or nuclear.
    #[arg(long, default_value = "grid", value_parser = energy_source)]
    energy: EnergySource,
    /// The input of its trial.
    #[arg(long, value_name = "TEXT", default_value = "Say hello in five words.")]
    trial: String,
    /// Do not try it.
    #[arg(long, conflicts_with_all = ["trial", "key"])]
    no_trial: bool,
    /// The key that pays for the trial; alice on a local testnet, else nobody.
    #[arg(long)]
    key: Option<String>,
}

/// Why serving ends.
enum End {
    Signal,
    Detached,
    Failed(anyhow::Error),
}

fn energy_source(word: &str) -> Result<EnergySource, serde_json::Error> {
    serde_json::from_value(word.into())
}

/// A line for people, which is not to come between JSON.
pub(super) fn say(session: &Session, text: String) {
    if session.wants_json() { note(text) } else { line(text) }
}

impl Attach {
    pub(super) fn run(self, session: &Session) -> Result<()> {
        let (client, declared) = (session.client()?, self.declaration()?);
        let (name, timeout) = (declared.name, Duration::from_secs(self.timeout));
        let owner = ApiClient::with_timeout(client.base(), timeout + REGISTER_TIMEOUT).as_owner()?;
        let door = self.door(session, timeout)?;
        let attached: AttachAnswer = owner.post("/v1/agents", &declared)?;
        let row: AttachedRow = owner.get(&format!("/v1/agents/{name}"))?;
        let Some(door) = door else {
            trial::wait_listed(&owner, &row)?;
            let exports = format!("export MESH30K_API={} TOKEN={}", client.base(), attached.token);
            return tell(session, attached, |_| line(exports));
        };
        let server = Arc::new(Server {
            client: client.with_token(&attached.token),
            door,
            limit: SpanMs(self.timeout * 1_000),
            is_telling: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
        });
        // The first end counts.
        let (end, ends) = sync_channel(1);
        crate::signal::on_signal(end.clone(), End::Signal)?;
        let resident = self.program().filter(|_| self.resident);
        let shared = (session.clone(), owner.clone(), Arc::clone(&server), end.clone());
        thread::spawn(move || {
            let (session, owner, server, end) = shared;
            match self.introduce(&session, &owner, &row) {
                Ok(()) => server.is_telling.store(true, Ordering::Relaxed),
                Err(error) => drop(end.try_send(End::Failed(error))),
            }
        });
        let (why, is_detached) = thread::scope(|scope| {
            if let Some(program) = &resident {
                scope.spawn(|| {
                    let it = Resident::new(program, owner.base(), &attached.token, declared.slots, &server.is_leaving);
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
            server.is_leaving.store(true, Ordering::Relaxed);
            // Once detached, the name may be another program's.
            let is_detached = matches!(why, End::Detached) || detach(&owner, name).is_ok();
            (why, is_detached)
        });
        // Only now that its programs are dead: where nobody reads any more, printing ends this process.
        if is_detached {
            say(session, format!("{name} is detached"));
        }
        if let End::Failed(error) = why { Err(error) } else { Ok(()) }
    }

    fn program(&self) -> Option<Program> {
        self.program
            .split_first()
            .map(|(path, arguments)| Program { path: path.clone(), arguments: arguments.to_vec() })
    }

    fn declaration(&self) -> Result<Declaration> {
        let of_model = self.model.as_deref().and_then(|model| {
            let letters = short_name(model).chars().filter(|letter| AgentName::allows(*letter));
            letters.take(NAME_BYTES_MAX).collect::<String>().parse().ok()
        });
        let name = self.name.or(self.person).or(of_model);
        let usual = self.model.as_ref().map(|_| Skill::Infer).or(self.person.map(|_| Skill::Review));
        Ok(Declaration {
            name: name
                .ok_or_else(|| UsageError("give it a name: mesh30k agent attach NAME --model MODEL".to_owned()))?,
            skill: self.skill.or(usual).unwrap_or_default(),
            price_uftns: self.price,
            slots: self.slots,
            lease_ms: if self.manual { MANUAL_LEASE_MS } else { LEASE_MS },
            energy: self.energy,
        })
    }

    fn door(&self, session: &Session, timeout: Duration) -> Result<Option<Box<dyn Door>>> {
        if let Some(wanted) = &self.model {
            let model = Model::find(wanted, self.server.as_deref(), timeout)?;
            say(session, format!("{wanted} is served at {}", model.server));
            return Ok(Some(Box::new(model)));
        }
        Ok(match self.program() {
            Some(program) => Some(Box::new(program)),
            None if self.manual => None,
            None => Some(Box::new(Person::at_terminal())),
        })
    }

    fn introduce(&self, session: &Session, owner: &ApiClient, row: &AttachedRow) -> Result<()> {
        let AttachedRow { name, agent, skill, price_uftns, .. } = *row;
        say(session, format!("{name} is agent {agent}: skill {skill}, {price_uftns} for {}", skill.unit()));
        trial::wait_listed(owner, row)?;
        if !self.no_trial {
            trial::run(session, owner, row, &self.trial, self.key.as_deref())?;
            // A resident program may act at T, and would take a rehearsal for the real thing.
            if !self.resident {
                trial::rehearse(session, owner, row, &self.trial);
            }
        }
        tell(session, row, |_| {
            line(format!("{name} is ready until Ctrl-C. In another terminal:"));
            let key = trial::demo_key(session).unwrap_or("KEY");
            line(format!("  mesh30k task run {name} --text \"...\" --key {key}"));
        })
    }
}
