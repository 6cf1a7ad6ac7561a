//! The demo step in which the operator pauses all agents with a freeze and resumes them with a
//! thaw.

use std::time::Duration;

use anyhow::Result;
use mesh30k_api::harness::{PauseParams, PauseRow};
use mesh30k_api::routes;
use mesh30k_api::status::Status;
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::operation::{Freeze, Operation, Thaw};
use mesh30k_ledger::types::{Scope, TimeMs, TxId};
use mesh30k_runtime::clock::{wall_ms, wall_us};
use mesh30k_terminal::{grouped, millis};
use serde::Serialize;

use super::DemoContext;

/// Maximum number of polls while waiting for a command to reach all agents.
const MAX_POLLS: u32 = 100;
/// Polling interval.
const PACE: Duration = Duration::from_millis(100);
/// Duration of the freeze, unless a thaw ends it earlier.
const LASTS_MS: u64 = 600_000;
/// Timeout for a command's ledger transaction to become final.
const FINAL_TIMEOUT: Duration = Duration::from_secs(15);

/// The results of the freeze step.
#[derive(Clone, Debug, Default, Serialize)]
pub struct FreezeDrill {
    /// Time from signing the freeze until the last agent paused, in milliseconds. Null if any agent
    /// never paused.
    pub paused_ms: Option<u64>,
    /// Number of agents that paused.
    pub paused: u64,
    /// Time from signing the thaw until all agents were observed running, in milliseconds; null if
    /// any agent never resumed.
    pub resumed_ms: Option<u64>,
    /// Number of agents that resumed.
    pub resumed: u64,
    /// Total number of agents.
    pub agents: u64,
}

impl FreezeDrill {
    /// Returns the checks that failed.
    pub fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        if self.paused_ms.is_none() || self.paused != self.agents {
            failures.push(format!("{} of {} agents paused", self.paused, self.agents));
        }
        if self.resumed_ms.is_none() || self.resumed != self.agents {
            failures.push(format!(
                "{} of {} agents resumed",
                self.resumed, self.agents
            ));
        }
        failures
    }
}

/// Freezes the whole mesh, waits until all agents have paused, and thaws it.
pub fn run(stage: &DemoContext<'_>) -> Result<FreezeDrill> {
    // Count only hosted agents. A resumed testnet also lists the ids of programs that were attached
    // earlier.
    let statuses: Vec<Status> = stage.ask_all(&routes::STATUS)?;
    let agents: u64 = statuses
        .iter()
        .map(|status| status.hosted_agents as u64)
        .sum();
    let mut drill = FreezeDrill {
        agents,
        ..FreezeDrill::default()
    };

    let until = TimeMs(wall_ms().saturating_add(LASTS_MS));
    let freeze = Freeze {
        scope: Scope::Global,
        reason: "local testnet demo".into(),
        until,
    };
    let (signed_us, frozen) = send(&stage.operator, Operation::Freeze(freeze))?;

    for _ in 0..MAX_POLLS {
        let rows = pauses(stage, frozen)?;
        drill.paused = rows.iter().map(|row| row.paused).sum();
        if drill.paused == agents {
            let last_us = rows
                .iter()
                .filter(|row| row.in_scope > 0)
                .map(|row| row.paused_at_us)
                .max();
            drill.paused_ms = last_us.map(|last_us| elapsed_ms(signed_us, last_us));
            break;
        }
        stage.stop.pause(PACE)?;
    }
    stage.operator.wait_final(frozen, FINAL_TIMEOUT)?;

    let thaw = Thaw {
        scope: Scope::Global,
        reason: "demo freeze finished".into(),
    };
    let (signed_us, thawed) = send(&stage.operator, Operation::Thaw(thaw))?;

    for _ in 0..MAX_POLLS {
        let rows = pauses(stage, thawed)?;
        drill.resumed = rows
            .iter()
            .map(|row| row.in_scope.saturating_sub(row.paused))
            .sum();
        if drill.resumed == agents {
            drill.resumed_ms = Some(elapsed_ms(signed_us, wall_us()));
            break;
        }
        stage.stop.pause(PACE)?;
    }
    stage.operator.wait_final(thawed, FINAL_TIMEOUT)?;

    show(stage, &drill);
    Ok(drill)
}

/// Signs and submits a command. Returns the signing time and the transaction id.
fn send(operator: &Wallet, order: Operation) -> Result<(i64, TxId)> {
    let sender = order.sender(operator.account());
    let nonce = operator.client().account(&sender)?.pending_nonce;
    let signed_us = wall_us();
    let signed = operator.sign(nonce, order)?;
    operator.submit(&signed)?;
    Ok((signed_us, signed.id()))
}

/// Fetches the pause records for a freeze or thaw. Only hosts that have applied the command have a
/// record.
fn pauses(stage: &DemoContext<'_>, order: TxId) -> Result<Vec<PauseRow>> {
    let answers: Vec<Vec<PauseRow>> =
        stage.ask_all(&routes::HARNESS_PAUSES.query(&PauseParams {
            freeze: Some(order),
        }))?;
    Ok(answers.into_iter().flatten().collect())
}

/// Returns the time between two timestamps in milliseconds, rounded up.
fn elapsed_ms(from_us: i64, to_us: i64) -> u64 {
    u64::try_from(to_us.saturating_sub(from_us))
        .unwrap_or(0)
        .div_ceil(1_000)
}

fn show(stage: &DemoContext<'_>, drill: &FreezeDrill) {
    let time = |ms: Option<u64>| {
        ms.map_or_else(
            || "timed out".to_owned(),
            |ms| millis(ms.saturating_mul(1_000)),
        )
    };

    stage.console.text(&format!(
        "The operator sent a freeze (emergency stop) to the whole mesh: {} of {} agents paused. \
         Time from signing to the last pause: {}.",
        grouped(drill.paused),
        grouped(drill.agents),
        time(drill.paused_ms)
    ));
    stage.console.text(&format!(
        "The operator then sent a thaw: {} agents resumed. Time until all were seen running: {}. \
         Both commands are recorded on the ledger.",
        grouped(drill.resumed),
        time(drill.resumed_ms)
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_unpaused_agent_fails_step() {
        let good = FreezeDrill {
            paused_ms: Some(80),
            paused: 600,
            resumed_ms: Some(90),
            resumed: 600,
            agents: 600,
        };
        assert!(good.failures().is_empty());
        let leaky = FreezeDrill {
            paused: 599,
            paused_ms: None,
            ..good
        };
        assert_eq!(leaky.failures(), ["599 of 600 agents paused"]);
    }

    #[test]
    fn elapsed_time_rounds_up_and_saturates() {
        assert_eq!(
            [elapsed_ms(0, 1), elapsed_ms(0, 1_000), elapsed_ms(5, 0)],
            [1, 1, 0]
        );
    }
}
