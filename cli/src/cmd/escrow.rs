//! `mesh30k escrow`: escrows that outlive one task. `task run` needs none of this, because the node opens its own.

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use mesh30k_client::tasks::{advised_reserve, random_id};
use mesh30k_ledger::features::escrow::{MAX_ESCROW_MS, MAX_PARTS};
use mesh30k_ledger::features::purpose::Purpose;
use mesh30k_ledger::operation::{DeclarePurpose, EscrowCancel, EscrowOpen, Operation};
use mesh30k_ledger::types::{EscrowId, Uftns};
use mesh30k_terminal::count;

use crate::cmd::task::source::Source;
use crate::output::{json, line, note};
use crate::session::{NODE_KEY, Session};
use crate::units::utc;
use crate::when::{MINUTE_MS, Span};

/// Lock money for a task in advance.
#[derive(Subcommand)]
pub(crate) enum Escrow {
    /// Open an escrow for a program, without running it.
    ///
    /// You can then reserve compute quota for it, or borrow quota in an emergency. Spend it with `task run --escrow`.
    #[command(
        after_help = "Example: mesh30k escrow open flood.wasm --purpose disaster-response --duration 48h --key bob"
    )]
    Open(OpenArgs),
    /// Show an escrow's balance and paid parts.
    #[command(after_help = "Example: mesh30k escrow show \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e")]
    Show {
        /// Escrow id.
        escrow: EscrowId,
    },
    /// Cancel an escrow and refund the unpaid parts.
    #[command(after_help = "Example: mesh30k escrow cancel \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key bob")]
    Cancel {
        /// Escrow id.
        escrow: EscrowId,
        /// Key that opened or manages the escrow.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
}

/// Arguments of `escrow open`.
#[derive(Args)]
pub(crate) struct OpenArgs {
    /// The program that the escrow pays for, as in `task run`.
    program: String,
    /// Number of parts that the escrow can pay for.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_PARTS)))]
    parts: u32,
    /// Maximum price of one part, in FTNS.
    #[arg(long, default_value = "1")]
    amount: Uftns,
    /// FTNS to reserve per part for the carbon charge, premium and royalty [default: the node's recommendation]
    #[arg(long)]
    reserve: Option<Uftns>,
    /// Purpose of the work; `mesh30k carbon purpose declare --help` lists the values [default: general-research]
    #[arg(long, conflicts_with = "offline")]
    purpose: Option<Purpose>,
    /// Time until the escrow expires and unpaid parts are refunded.
    #[arg(long, default_value = "48h", value_parser = Span::within(MINUTE_MS, MAX_ESCROW_MS))]
    duration: Span,
    /// Key that signs and pays.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

impl Escrow {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Open(args) => open(session, &args),
            Self::Show { escrow } => show(session, &escrow),
            Self::Cancel { escrow, key } => {
                session.execute_and_print(&key, Operation::EscrowCancel(EscrowCancel { escrow }))
            }
        }
    }
}

fn open(session: &Session, args: &OpenArgs) -> Result<()> {
    let (module, capability) = Source::parse(session, &args.program)?.escrow_terms(session)?;
    let reserve_per_part = match args.reserve {
        Some(reserve) => reserve,
        None => advised_reserve(&session.client()?, &session.sender(&args.key)?.0, args.amount, &module)?,
    };
    let open = EscrowOpen {
        task: random_id(),
        module,
        capability,
        parts: args.parts,
        amount_per_part: args.amount,
        reserve_per_part,
        release_deadline: session.now()?.plus_ms(args.duration.ms),
        mandate: None,
    };
    let locked = open.total().unwrap_or(Uftns::ZERO);
    let Some(row) = session.submit(&args.key, Operation::EscrowOpen(open))? else {
        if args.purpose.is_some() {
            note("The purpose is declared in a second transaction, which this dry run does not cover.");
        }
        return Ok(());
    };
    let escrow: EscrowId = row.created.first().context("the node did not report the escrow's id")?.parse()?;
    let cancel = format!("mesh30k escrow cancel {escrow} --key {}", args.key);
    if let Some(purpose) = args.purpose {
        let declared = session.submit(&args.key, Operation::DeclarePurpose(DeclarePurpose { escrow, purpose }));
        declared.with_context(|| format!("the escrow is open without a purpose (to get a refund, run `{cancel}`)"))?;
    }
    if session.wants_json() {
        return json(&serde_json::json!({ "escrow": escrow }));
    }
    line(format!("escrow opened as {escrow}: {locked} locked for {}", count(args.parts as usize, "part")));
    note(format_args!("  spend it: mesh30k task run {} --escrow {escrow} --key {}", args.program, args.key));
    note(format_args!("  or get a refund: {cancel}"));
    Ok(())
}

fn show(session: &Session, id: &EscrowId) -> Result<()> {
    let answer = session.client()?.escrow(id)?;
    if session.wants_json() {
        return json(&answer);
    }
    let (escrow, names) = (&answer.escrow, session.names());
    let status = format!("{:?}", escrow.status).to_lowercase();
    line(format!(
        "escrow {id}: {status}, {} of {} parts paid, {} locked",
        escrow.released_parts, escrow.parts, escrow.locked
    ));
    line(format!("  opened by {}, managed by {}", names.of(&escrow.opener), names.of(&escrow.manager)));
    line(format!("  pays at most {} per part for module {}", escrow.amount_per_part, escrow.module));
    line(format!("  deadline {}", utc(escrow.release_deadline)));
    Ok(())
}
