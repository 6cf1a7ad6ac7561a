//! `mesh30k node leave`: gives up this node's validator seat, and waits until the chain no longer
//! needs the node.

use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use mesh30k_api::validators::ValidatorsAnswer;
use mesh30k_client::ApiClient;
use mesh30k_ledger::operation::{GiveUpSeat, Operation};
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{AccountId, NodeId, SpanMs};
use mesh30k_runtime::clock::monotonic;
use serde_json::json;

use crate::exit::RefusedError;
use crate::output::note;
use crate::render::Output;
use crate::seat_risk::Consent;
use crate::session::{NODE_KEY, Session};

pub(super) const HELP: &str = "Example: mesh30k node leave

Needs no vote. Keep the node running until the command says that it may stop.
It stays an ordinary node, and needs a vote to become a validator again.
The command asks first if the network would then tolerate fewer faults.
A candidate gives up its approval in the same way.";

/// Time to wait for the handover, and then for the next block. It covers three readiness checks.
const WAIT_MS: u64 = 60_000;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Arguments of `mesh30k node leave`.
#[derive(Args)]
pub(crate) struct Leave {
    #[command(flatten)]
    consent: Consent,
}

impl Leave {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let client = session.client()?;
        if client.status()?.kind.is_membership_closed() {
            bail!(RefusedError(Rejection::ValidatorsAutomatic.to_string()));
        }
        let account = session.account(NODE_KEY)?;
        let before = client.validators()?;
        let node = node_of(&before, &account);

        // An earlier run of this command, or a vote, may have asked already.
        if let Some(node) = node.filter(|node| !before.is_leaving(*node)) {
            self.consent.ask(session, node)?;
            if session
                .submit(NODE_KEY, Operation::GiveUpSeat(GiveUpSeat {}))?
                .is_none()
            {
                return Ok(Output::empty());
            }
        }
        if session.is_dry_run() {
            return Ok(Output::new(&before).with_line("this node has no seat left to give up"));
        }

        if let Some(node) = node {
            note("Keep the node running while the other nodes take over.");
            await_handover(&client, node)?;
        }
        report_when_safe(&client, account)
    }
}

fn report_when_safe(client: &ApiClient, account: AccountId) -> Result<Output> {
    await_next_block(client)?;

    let after = client.validators()?;
    let mut out = Output::new(&json!({ "account": account, "validators": after.validators }));
    out.line(
        "this node is not a validator, and the chain goes on without it; it is safe to stop the \
         node",
    );
    if after.validators.len() == 1 {
        out.note(
            "One validator now makes all blocks. `mesh30k gov info validators` shows it, and who \
             waits for a seat.",
        );
    }
    Ok(out)
}

/// Returns the account's node, if it is a validator or a candidate.
fn node_of(answer: &ValidatorsAnswer, account: &AccountId) -> Option<NodeId> {
    let seated = answer.validators.iter().map(|row| (row.node, row.account));
    let mut all = seated.chain(answer.candidates.iter().map(|row| (row.node, row.account)));
    all.find(|(_, owner)| owner == account)
        .map(|(node, _)| node)
}

fn await_handover(client: &ApiClient, node: NodeId) -> Result<()> {
    let began = monotonic();
    loop {
        let answer = client.validators()?;
        if !answer.is_seated(node) && answer.candidate(node).is_none() {
            return Ok(());
        }
        if monotonic().since_ms(began) > WAIT_MS {
            let state = answer.describe(node);
            bail!(
                "{state}. Keep the node running, and repeat this command to learn when it may stop"
            );
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Waits for one more final block. Until the new validators have finalised their first block, they
/// may need this node's copy of the previous epoch's last block.
fn await_next_block(client: &ApiClient) -> Result<()> {
    let began = monotonic();
    let height = client.status()?.final_height;
    while client.status()?.final_height <= height {
        if monotonic().since_ms(began) > WAIT_MS {
            bail!(
                "this node is not a validator, but it has seen no block after {height} for {}; \
                 keep it running, and see `mesh30k status`",
                SpanMs(WAIT_MS)
            );
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
