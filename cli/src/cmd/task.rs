//! `mesh30k task`: have work done, and pay for it.

mod steps;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use mesh30k_api::client::operations::{FindOrder, find};
use mesh30k_api::client::tasks::{self, Module, Progress, TaskOrder, TaskResult};
use mesh30k_api::modules::builtins;
use mesh30k_execution::{CarbonAggregate, HostFunction, TaskEngine as _, WasmiEngine};
use mesh30k_ledger::features::purpose::Purpose;
use mesh30k_ledger::operation::{EscrowCancel, Operation};
use mesh30k_ledger::types::{EscrowId, Hash, Uftns};
use mesh30k_node::tasks::WORK_BYTES_MAX;
use mesh30k_terminal::millis;

use crate::carbon_table::carbon_table;
use crate::exit::UsageError;
use crate::files::read_text;
use crate::output::{json, line, note, table};
use crate::session::Session;
use crate::units;

/// The shipped module whose input and output are known here.
const CARBON_AGGREGATE: &str = "carbon_aggregate";
/// Largest table that is read for it.
const TABLE_BYTES_MAX: u64 = 1 << 30;
/// Bytes of an output shown as text, at most.
const SHOWN_BYTES_MAX: usize = 16_000;

/// What a module must look like stands where people look who have one.
const MODULE_HELP: &str = "\
Examples:
  mesh30k task run hello --key alice
  mesh30k task run infer --text \"Why is the sky blue?\" --key alice
  mesh30k task run carbon_aggregate --input hours.csv --parts 20 --key bob

A module of your own is core WebAssembly without WASI, SIMD or threads, at most 1 MiB, and exports
  memory                           its one memory
  alloc(len: i32) -> i32           room for the input
  run(ptr: i32, len: i32) -> i64   output as pointer << 32 | length, or a negative number for a failure of its own
  _initialize()                    called first, if it is there
It may import mesh30k.log(ptr: i32, len: i32) and mesh30k.input_len() -> i32, and nothing else.
AssemblyScript: asc FILE.ts -o FILE.wasm --use abort=
Rust: crate-type cdylib, --target wasm32-unknown-unknown; C: clang --target=wasm32 -nostdlib -Wl,--no-entry";

/// Have work done, and pay for it.
#[derive(Subcommand)]
pub(crate) enum Task {
    /// Have a WebAssembly module run, or an attached agent answer: escrow, dispatch, receipts, payment.
    #[command(after_help = MODULE_HELP)]
    Run {
        #[command(flatten)]
        task: TaskArgs,
        /// Write each part's output to DIR/part-N.
        #[arg(long, value_name = "DIR")]
        output: Option<PathBuf>,
        /// The key that pays and signs.
        #[arg(long)]
        key: String,
    },
    /// Lock the payment of a task and begin nothing yet: quota can be set aside for it, or drawn in an emergency.
    #[command(after_help = "Example: mesh30k task open hello --purpose disaster-response --hours 48 --key bob")]
    Open(steps::OpenArgs),
    /// Have what is left of an open task done and pay it: a task, an order of work, or an auction that was won.
    #[command(after_help = "Examples:\n  mesh30k task work \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e hello --key bob\n  mesh30k task \
                            work 5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e hello --unpaid --key bob")]
    Work(steps::WorkArgs),
    /// End an open task: what of it is not paid comes back.
    #[command(after_help = "Example: mesh30k task cancel \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key bob")]
    Cancel {
        /// Id of the escrow.
        escrow: EscrowId,
        /// The key that opened it.
        #[arg(long)]
        key: String,
    },
    /// How far a task has come, by its escrow.
    #[command(after_help = "Example: mesh30k task show \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e")]
    Show {
        /// Id of the escrow.
        escrow: EscrowId,
    },
}

/// What is to be done.
#[derive(Args)]
pub(crate) struct What {
    /// A .wasm file, a shipped module (hello, carbon_aggregate), the name of an attached agent, or a skill (run, infer, review).
    pub(super) module: String,
    /// Its input; empty when none is given.
    #[arg(long, value_name = "FILE")]
    input: Option<PathBuf>,
    /// Its input, in the place of a file.
    #[arg(long, conflicts_with = "input")]
    text: Option<String>,
}

/// What is to be done, and for how much.
#[derive(Args)]
pub(crate) struct TaskArgs {
    #[command(flatten)]
    what: What,
    /// Cut a CSV into so many parts by lines (each keeps the header) for as many agents.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=4_096))]
    parts: u32,
    /// The most a worker is paid for one part, in FTNS.
    #[arg(long, default_value = "1")]
    amount: Uftns,
    /// Held for carbon charge, premium and royalty of one part, in FTNS; what the node advises, when not given.
    #[arg(long)]
    reserve: Option<Uftns>,
    /// What it is for, as `mesh30k carbon purpose declare` takes it; general research without.
    #[arg(long)]
    purpose: Option<Purpose>,
}

impl TaskArgs {
    fn order(&self, session: &Session) -> Result<TaskOrder> {
        Ok(TaskOrder {
            amount_per_part: self.amount,
            reserve_per_part: self.reserve,
            purpose: self.purpose,
            ..read_order(session, &self.what, self.parts)?
        })
    }
}

impl Task {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Run { task, output, key } => {
                let order = task.order(session)?;
                let quiet = session.wants_json();
                let result = tasks::run(&session.wallet(&key)?, &order, &|progress| tell(quiet, progress))?;
                if let Some(dir) = output {
                    write_outputs(&dir, &result)?;
                }
                print(session, &task.what.module, &result)
            }
            Self::Open(args) => steps::open(session, &args),
            Self::Work(args) => steps::work(session, &args),
            Self::Cancel { escrow, key } => session.told(&key, Operation::EscrowCancel(EscrowCancel { escrow })),
            Self::Show { escrow } => show(session, escrow),
        }
    }
}

/// The task that a module and an input make, checked as far as can be before anything is paid.
pub(super) fn read_order(session: &Session, what: &What, parts: u32) -> Result<TaskOrder> {
    let module = what.module.as_str();
    let order = TaskOrder::new(read_module(session, module)?, read_inputs(what, parts)?);
    if order.module.skill().is_some() && order.inputs.iter().any(|input| std::str::from_utf8(input).is_err()) {
        return Err(UsageError("attached agents take UTF-8 text, and this input is none".to_owned()).into());
    }
    let module_bytes = if let Module::Bytes(bytes) = &order.module { bytes.len() } else { module.len() };
    let largest = order.inputs.iter().map(Vec::len).max().unwrap_or(0);
    let bytes = module_bytes.saturating_add(largest).saturating_add(order.inputs.len() * size_of::<Hash>());
    if bytes > WORK_BYTES_MAX {
        let text = format!(
            "the module and the input of a part have {bytes} bytes together, at most {WORK_BYTES_MAX} travel; cut the input into more \
             parts with --parts"
        );
        return Err(UsageError(text).into());
    }
    Ok(order)
}

/// Work for attached agents, if the word is a skill or what one of them is called.
fn attached(session: &Session, word: &str) -> Result<Option<Module>> {
    if let Ok(skill) = word.parse() {
        return Ok(Some(Module::Skill { skill, name: None }));
    }
    let Some(name) = word.parse().ok().filter(|_| !word.ends_with(".wasm")) else { return Ok(None) };
    let (capabilities, state) = (vec!["attached".to_owned()], Some("any".to_owned()));
    let found = find(&session.client()?, &FindOrder { capabilities, state, n: Some(10_000), ..FindOrder::default() })?;
    let mut can = found.iter().filter(|row| row.name == Some(name)).flat_map(|row| &row.capabilities);
    Ok(can.find_map(|word| word.parse().ok()).map(|skill| Module::Skill { skill, name: Some(name) }))
}

fn read_module(session: &Session, name: &str) -> Result<Module> {
    if builtins().iter().any(|module| module.name == name) {
        return Ok(Module::Named(name.to_owned()));
    }
    if !Path::new(name).exists() || Path::new(name).is_dir() {
        if let Some(module) = attached(session, name)? {
            return Ok(module);
        }
        let known: Vec<&str> = builtins().iter().map(|module| module.name).collect();
        let text = format!(
            "`{name}` is no file, no shipped module ({}), no skill (run, infer, review) and no attached agent",
            known.join(", ")
        );
        return Err(UsageError(text).into());
    }
    let bytes = fs::read(name).with_context(|| format!("reading {name}"))?;
    let checked = WasmiEngine::new().check(&bytes, &HostFunction::ALL);
    checked.map_err(|error| {
        UsageError(format!(
            "{name} can't run as a task: {error}; `mesh30k task run --help` says what a module must look like"
        ))
    })?;
    Ok(Module::Bytes(bytes))
}

fn read_inputs(What { module, input, text }: &What, parts: u32) -> Result<Vec<Vec<u8>>> {
    let Some(path) = input else {
        // Without a file there is nothing to split: every part gets the same.
        return Ok(vec![text.clone().unwrap_or_default().into_bytes(); parts as usize]);
    };
    let bytes = if module == CARBON_AGGREGATE {
        let table = carbon_table(&read_text(path, TABLE_BYTES_MAX)?);
        table.map_err(|bad_lines| UsageError(format!("{}: {bad_lines}", path.display())))?.into_bytes()
    } else {
        fs::read(path).with_context(|| format!("reading {}", path.display()))?
    };
    if parts == 1 {
        return Ok(vec![bytes]);
    }
    Ok(tasks::split_csv(&bytes, parts as usize)?)
}

pub(super) fn tell(quiet: bool, progress: Progress) {
    if quiet {
        return;
    }
    match progress {
        Progress::Opened { escrow } => note(format_args!("escrow {escrow} is open")),
        Progress::Done { part, of } => note(format_args!("{part} of {of} parts done")),
        Progress::Released { part, of } if part == of => {
            note(format_args!("{of} of {of} parts paid, every payment proven"))
        }
        Progress::Released { .. } => {}
        Progress::Cancelled { outcome } => note(outcome),
        Progress::Kept { escrow, reason } => note(format_args!(
            "what is locked in escrow {escrow} comes back at its deadline ({reason}); `mesh30k task cancel {escrow}` asks for it again"
        )),
    }
}

fn write_outputs(dir: &Path, result: &TaskResult) -> Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
    for part in &result.parts {
        let path = dir.join(format!("part-{}", part.part));
        fs::write(&path, &part.output).with_context(|| format!("writing {}", path.display()))?;
    }
    Ok(())
}

pub(super) fn print(session: &Session, module: &str, result: &TaskResult) -> Result<()> {
    if session.wants_json() {
        return json(result);
    }
    let rows = result.parts.iter().map(|part| {
        vec![
            part.part.to_string(),
            part.agent.to_string(),
            part.host.to_string(),
            millis(part.wall_us),
            units::energy(part.energy_mj),
            units::carbon(part.carbon_ug),
            Uftns(part.price_uftns).to_string(),
        ]
    });
    let headings = ["part", "agent", "node", "took", "energy", "CO2e", "price"];
    table(&headings, &[0, 1, 2, 3, 4, 5, 6], rows.collect());
    line(format!(
        "{} of {} payments proven offline; price {}, {} ({}), {} CO2e",
        result.receipts_verified,
        result.parts.len(),
        Uftns(result.price_uftns),
        units::energy(result.energy_mj),
        result.parts.first().map_or("nothing ran", |part| part.energy_method.as_str()),
        units::carbon(result.carbon_ug)
    ));
    print_output(module, result)
}

fn print_output(module: &str, result: &TaskResult) -> Result<()> {
    if module == CARBON_AGGREGATE {
        let mut merged = CarbonAggregate::default();
        for part in &result.parts {
            merged.merge(&CarbonAggregate::decode(&part.output)?)?;
        }
        let rows = merged.authorities.iter().map(|(name, authority)| {
            let mean = authority.mean_mg_per_kwh().map(|mg| (mg / 1_000).to_string());
            vec![
                name.clone(),
                authority.hours.to_string(),
                authority.missing_hours.to_string(),
                crate::output::or_dash(mean),
            ]
        });
        table(&["authority", "hours", "missing", "mean g/kWh"], &[1, 2, 3], rows.collect());
        if merged.refused > 0 {
            line(format!(
                "{} of {} lines could not be read and are NOT in these figures",
                merged.refused, merged.lines
            ));
        }
        return Ok(());
    }
    for part in &result.parts {
        match std::str::from_utf8(&part.output) {
            Ok(text) if text.len() <= SHOWN_BYTES_MAX && text.contains('\n') => {
                line(format!("part {}:", part.part));
                text.lines().for_each(|text| line(format!("  {text}")));
            }
            Ok(text) if text.len() <= SHOWN_BYTES_MAX => line(format!("part {}: {text}", part.part)),
            _ => line(format!("part {}: {} bytes; keep them with --output DIR", part.part, part.output.len())),
        }
    }
    Ok(())
}

fn show(session: &Session, escrow: EscrowId) -> Result<()> {
    let row = session.client()?.task(&escrow)?;
    if session.wants_json() {
        return json(&row);
    }
    line(format!(
        "escrow {}: {}, {} of {} parts paid, {} locked",
        row.escrow, row.status, row.released_parts, row.parts, row.locked_uftns
    ));
    line(format!("  module {}, task {}, opened by {}", row.module, row.task, row.opener));
    line(format!("  this node holds receipts of {} parts", row.receipts.len()));
    Ok(())
}
