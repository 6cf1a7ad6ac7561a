//! `mesh30k task`: runs paid tasks on the mesh.

mod steps;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use mesh30k_api::modules::builtins;
use mesh30k_client::operations::{FindRequest, find};
use mesh30k_client::tasks::{self, Module, Progress, TaskOrder, TaskResult};
use mesh30k_ledger::features::purpose::Purpose;
use mesh30k_ledger::operation::{EscrowCancel, Operation};
use mesh30k_ledger::types::{EscrowId, Hash, Uftns};
use mesh30k_sandbox::{CarbonAggregate, HostFunction, TaskEngine as _, WasmiEngine};
use mesh30k_tasks::WORK_BYTES_MAX;
use mesh30k_terminal::millis;

use crate::carbon_table::carbon_table;
use crate::exit::UsageError;
use crate::files::read_text;
use crate::output::{json, line, note, table};
use crate::session::Session;
use crate::units;

/// Name of a built-in WebAssembly module that gets special handling: this command converts its input and formats its
/// output.
const CARBON_AGGREGATE: &str = "carbon_aggregate";
/// Maximum size of an input table for `carbon_aggregate`.
const TABLE_BYTES_MAX: u64 = 1 << 30;
/// Maximum size of a task output that is printed as text.
const SHOWN_BYTES_MAX: usize = 16_000;

/// Help text that includes the WebAssembly ABI, so that module authors find it in `task run --help`.
const MODULE_HELP: &str = "Examples:
  mesh30k task run hello --key alice
  mesh30k task run infer --text \"Why is the sky blue?\" --key alice
  mesh30k task run carbon_aggregate --input hours.csv --parts 20 --key bob

A custom module must be core WebAssembly (no WASI, SIMD or threads) of at most 1 MiB. It exports:
  memory                           its only memory
  alloc(len: i32) -> i32           allocates a buffer for the input
  run(ptr: i32, len: i32) -> i64   returns the output as pointer << 32 | length, or a negative error code
  _initialize()                    optional; called first
It may import only mesh30k.log(ptr: i32, len: i32) and mesh30k.input_len() -> i32.
AssemblyScript: asc FILE.ts -o FILE.wasm --use abort=
Rust: crate-type cdylib, --target wasm32-unknown-unknown; C: clang --target=wasm32 -nostdlib -Wl,--no-entry";

/// Run paid tasks on the mesh.
#[derive(Subcommand)]
pub(crate) enum Task {
    /// Run a task with a WebAssembly module or an attached agent, and pay through escrow.
    #[command(after_help = MODULE_HELP)]
    Run {
        #[command(flatten)]
        task: TaskArgs,
        /// Write each part's output to DIR/part-N.
        #[arg(long, value_name = "DIR")]
        output: Option<PathBuf>,
        /// Key that signs and pays.
        #[arg(long)]
        key: String,
    },
    /// Open a task's escrow without running the task.
    ///
    /// You can then reserve compute quota for the task, or borrow quota in an emergency.
    #[command(after_help = "Example: mesh30k task open hello --purpose disaster-response --hours 48 --key bob")]
    Open(steps::OpenArgs),
    /// Run and pay for the remaining parts of an open task, market order or awarded auction.
    #[command(after_help = "Examples:\n  mesh30k task work \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e hello --key bob\n  mesh30k task \
                            work 5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e hello --unpaid --key bob")]
    Work(steps::WorkArgs),
    /// Cancel an open task and refund the unpaid parts.
    #[command(after_help = "Example: mesh30k task cancel \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key bob")]
    Cancel {
        /// Escrow ID of the task.
        escrow: EscrowId,
        /// Key that opened the escrow.
        #[arg(long)]
        key: String,
    },
    /// Show a task's progress.
    #[command(after_help = "Example: mesh30k task show \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e")]
    Show {
        /// Escrow ID of the task.
        escrow: EscrowId,
    },
}

/// The WebAssembly module or attached agent to run, and its input.
#[derive(Args)]
pub(crate) struct TaskInput {
    /// A .wasm file, a built-in module (hello, carbon_aggregate), the name of an attached agent, or a skill (run,
    /// infer, review).
    pub(super) module: String,
    /// Read the input from this file [default: empty input]
    #[arg(long, value_name = "FILE")]
    input: Option<PathBuf>,
    /// Use this text as the input.
    #[arg(long, conflicts_with = "input")]
    text: Option<String>,
}

/// A task with its payment terms.
#[derive(Args)]
pub(crate) struct TaskArgs {
    #[command(flatten)]
    what: TaskInput,
    /// Split a CSV input by rows into this many parts, one per agent; each part keeps the header row.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=4_096))]
    parts: u32,
    /// Maximum payment to the worker per part, in FTNS.
    #[arg(long, default_value = "1")]
    amount: Uftns,
    /// FTNS to reserve per part for the carbon charge, premium and royalty [default: the node's recommendation]
    #[arg(long)]
    reserve: Option<Uftns>,
    /// Purpose of the task; `mesh30k carbon purpose declare --help` lists the values [default: general-research]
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
                let result = tasks::run(&session.wallet(&key)?, &order, &|progress| print_progress(quiet, progress))?;
                if let Some(dir) = output {
                    write_outputs(&dir, &result)?;
                }
                print(session, &task.what.module, &result)
            }
            Self::Open(args) => steps::open(session, &args),
            Self::Work(args) => steps::work(session, &args),
            Self::Cancel { escrow, key } => {
                session.execute_and_print(&key, Operation::EscrowCancel(EscrowCancel { escrow }))
            }
            Self::Show { escrow } => show(session, escrow),
        }
    }
}

/// Builds the task request. Runs all local validation before any payment is made.
pub(super) fn read_order(session: &Session, what: &TaskInput, parts: u32) -> Result<TaskOrder> {
    let module = what.module.as_str();
    let order = TaskOrder::new(read_module(session, module)?, read_inputs(what, parts)?);
    if order.module.skill().is_some() && order.inputs.iter().any(|input| std::str::from_utf8(input).is_err()) {
        return Err(
            UsageError("attached agents accept only UTF-8 text, but the input is not valid UTF-8".to_owned()).into()
        );
    }
    let module_bytes = if let Module::Bytes(bytes) = &order.module { bytes.len() } else { module.len() };
    let largest = order.inputs.iter().map(Vec::len).max().unwrap_or(0);
    let bytes = module_bytes.saturating_add(largest).saturating_add(order.inputs.len() * size_of::<Hash>());
    if bytes > WORK_BYTES_MAX {
        let text = format!(
            "the module and the largest part's input total {bytes} bytes, but the limit is {WORK_BYTES_MAX}; \
             split the input into more parts with --parts"
        );
        return Err(UsageError(text).into());
    }
    Ok(order)
}

/// Resolves `word` as a skill or as the name of an attached agent.
fn attached(session: &Session, word: &str) -> Result<Option<Module>> {
    if let Ok(skill) = word.parse() {
        return Ok(Some(Module::Skill { skill, name: None }));
    }
    let Some(name) = word.parse().ok().filter(|_| !word.ends_with(".wasm")) else { return Ok(None) };
    let (capabilities, state) = (vec!["attached".to_owned()], Some("any".to_owned()));
    let found =
        find(&session.client()?, &FindRequest { capabilities, state, n: Some(10_000), ..FindRequest::default() })?;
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
            "`{name}` is not a file, a built-in module ({}), a skill (run, infer, review) or an attached agent",
            known.join(", ")
        );
        return Err(UsageError(text).into());
    }
    let bytes = fs::read(name).with_context(|| format!("reading {name}"))?;
    let checked = WasmiEngine::new().check(&bytes, &HostFunction::ALL);
    checked.map_err(|error| {
        UsageError(format!(
            "{name} can't run as a task: {error}; see `mesh30k task run --help` for the module requirements"
        ))
    })?;
    Ok(Module::Bytes(bytes))
}

fn read_inputs(TaskInput { module, input, text }: &TaskInput, parts: u32) -> Result<Vec<Vec<u8>>> {
    let Some(path) = input else {
        // Without a file there is nothing to split, so every part gets the same input.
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

pub(super) fn print_progress(quiet: bool, progress: Progress) {
    if quiet {
        return;
    }
    match progress {
        Progress::Opened { escrow } => note(format_args!("escrow {escrow} is open")),
        Progress::Done { part, of } => note(format_args!("{part} of {of} parts done")),
        Progress::Released { part, of } if part == of => {
            note(format_args!("{of} of {of} parts paid, all payments verified"))
        }
        Progress::Released { .. } => {}
        Progress::Cancelled { outcome } => note(outcome),
        Progress::Kept { escrow, reason } => note(format_args!(
            "the funds in escrow {escrow} will be refunded at its deadline ({reason}); run `mesh30k task \
             cancel {escrow}` to retry now"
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
        "{} of {} payments verified offline; price {}, {} ({}), {} CO2e",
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
                "{} of {} lines could not be parsed and are NOT included in these totals",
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
            _ => line(format!("part {}: {} bytes; save the output with --output DIR", part.part, part.output.len())),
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
    line(format!("  this node has receipts for {} parts", row.receipts.len()));
    Ok(())
}
