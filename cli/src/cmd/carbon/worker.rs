//! `mesh30k carbon worker | hardware`: a node's embodied carbon and its owner's obligation to retire credits.

use mesh30k_api::carbon::WorkerAnswer;
use mesh30k_ledger::operation::{DeclareHardware, MAX_EMBODIED_G, MAX_LIFESPAN_H, MAX_SLOTS, Operation};
use mesh30k_ledger::types::{CarbonMass, NodeId};

use crate::exit::UsageError;
use crate::output::{json, line, percent};
use crate::session::{NODE_KEY, Session};
use crate::units;
use crate::when::{HOUR_MS, Span};
use anyhow::Result;
use clap::Args;

/// Arguments of `mesh30k carbon hardware`.
#[derive(Args)]
pub(crate) struct HardwareArgs {
    /// CO2e emitted by manufacturing, shipping and disposing of the machine, such as 350kg.
    #[arg(long)]
    embodied: CarbonMass,
    /// Expected lifetime, such as 4y; it is recorded in whole hours.
    #[arg(long, value_name = "DURATION", value_parser = Span::within(HOUR_MS, u64::from(MAX_LIFESPAN_H) * HOUR_MS))]
    lifetime: Span,
    /// Number of tasks that the machine runs concurrently.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_SLOTS)))]
    slots: u32,
    /// Key of the node's account.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

pub(super) fn declare(session: &Session, args: &HardwareArgs) -> Result<()> {
    let embodied_g =
        args.embodied.whole_g("--embodied", MAX_EMBODIED_G).map_err(|error| UsageError(error.to_string()))?;
    let op = DeclareHardware { embodied_g, lifespan_h: u32::try_from(args.lifetime.ms / HOUR_MS)?, slots: args.slots };
    session.done(&args.key, Operation::DeclareHardware(op), "hardware declared")
}

pub(super) fn show(session: &Session, node: NodeId) -> Result<()> {
    let answer = session.client()?.worker(node)?;
    if session.wants_json() {
        return json(&answer);
    }
    lines(&answer).iter().for_each(line);
    Ok(())
}

fn lines(worker: &WorkerAnswer) -> Vec<String> {
    let WorkerAnswer { obligation, .. } = worker;
    let mut lines = vec![
        format!("node {} in {}, owned by {}", worker.node, worker.region, worker.account),
        format!("  renewable energy {} attested, target {}", percent(worker.renewable_ppm), percent(worker.target_ppm)),
        worker.hardware.map_or_else(
            || "  hardware not declared: its tasks report no embodied carbon".to_owned(),
            |hardware| {
                format!(
                    "  hardware {} over {} hours, {} concurrent tasks: {} per task-hour",
                    units::carbon(hardware.embodied_g.saturating_mul(1_000_000)),
                    hardware.lifespan_h,
                    hardware.slots,
                    units::carbon(hardware.embodied_ug(3_600_000_000))
                )
            },
        ),
    ];
    if u64::from(worker.renewable_ppm) >= worker.target_ppm && obligation.due_ug == 0 && obligation.accrued_ug == 0 {
        lines.push("  owes no credits".to_owned());
        return lines;
    }
    lines.push(format!(
        "  owes credits for {} from past periods and {} from the current period, which ends at {}",
        units::carbon(obligation.due_ug),
        units::carbon(obligation.accrued_ug),
        units::utc(worker.period_ends)
    ));
    if worker.retired_ug > 0 || worker.held_ug > 0 || obligation.paid_ug > 0 {
        lines.push(format!(
            "  retired {} so far, of which {} counted towards its debt; {} paid from payouts; holds {}",
            units::carbon(worker.retired_ug),
            units::carbon(obligation.counted_ug),
            units::carbon(obligation.paid_ug),
            units::carbon(worker.held_ug)
        ));
    }
    if obligation.due_ug > 0 {
        lines.push(format!(
            "  the debt is deducted from the node's next payouts at {} FTNS per gram while credits are \
             available; to settle it now, run: mesh30k carbon retire {} --key KEY",
            units::ftns(worker.uftns_per_g),
            CarbonMass(obligation.due_ug)
        ));
    }
    lines
}
