//! A governance vote that removes a validator, cast by an account with enough voting weight to
//! decide the outcome alone.

use std::time::Duration;

use mesh30k_ledger::features::governance::{Choice, ProposalKind, ProposalStatus, SeatChange};
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Operation, Propose, SignalReady, Vote};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, Epoch, NodeId, ProposalId, TimeMs, Uftns};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use super::genesis::{START_MS, account_of, key, validator_key};
use super::process::Process;
use super::world::Common;

const ASK_EVERY: Duration = Duration::from_millis(50);

/// Returns the validator to remove, which is the last in the set.
pub fn loser(common: &Common) -> NodeId {
    common.genesis.validators.0.last().unwrap().node
}

/// Opens the proposal and votes for it through any available node, until it passes. Then answers
/// the readiness check for the other validators, until the set has changed.
pub async fn take(common: Common) {
    let loser = loser(&common);
    let left = common
        .genesis
        .validators
        .0
        .iter()
        .copied()
        .filter(|seat| seat.node != loser);
    common
        .truth
        .lock()
        .expect(Epoch(1), ValidatorSet(left.collect()));
    let voter = key("voter", 0);
    for nth in 0_u64.. {
        SimRuntime::sleep(ASK_EVERY).await;
        let all = common.others(NodeId(0));
        let asked = all[usize::try_from(nth).unwrap() % all.len()];
        let Some(process) = common
            .process(asked)
            .filter(|process| !common.is_decayed(process.me))
        else {
            continue;
        };
        let Ok(step) = next_step(&process, &account_of(&voter)) else {
            continue;
        };
        match step {
            Step::Open => {
                let kind = ProposalKind::Seat(SeatChange {
                    node: loser,
                    key: None,
                });
                submit(
                    &common,
                    &process,
                    Operation::Propose(Propose::new("one less", kind)),
                );
            }
            Step::Vote(proposal) => {
                submit(
                    &common,
                    &process,
                    Operation::Vote(Vote::new(proposal, Choice::Yes)),
                );
            }
            Step::Report => report_ready(&common, &process),
            Step::Wait => {}
            Step::Done => return,
        }
    }
}

enum Step {
    Open,
    Vote(ProposalId),
    Report,
    Wait,
    Done,
}

fn next_step(process: &Process, voter: &AccountId) -> Result<Step, StateError> {
    let last = query::globals(&process.store)?.counters.next_proposal.0 - 1;
    let Some(proposal) = query::proposal(&process.store, ProposalId(last))? else {
        return Ok(Step::Open);
    };
    Ok(match proposal.status {
        ProposalStatus::Executed if query::epoch(&process.store)? > Epoch(0) => Step::Done,
        ProposalStatus::Executed => Step::Report,
        ProposalStatus::Queued => Step::Wait,
        // A clock jump ended the voting period before any vote was cast.
        ProposalStatus::Defeated => Step::Open,
        _ if query::vote(&process.store, proposal.id, voter)?.is_some() => Step::Wait,
        _ => Step::Vote(proposal.id),
    })
}

/// Reports for every awaited validator, also for one that is down, so that the set changes in the
/// middle of the faults.
fn report_ready(common: &Common, process: &Process) {
    let Ok(tip) = query::tip(&process.store) else {
        return;
    };
    for seat in &common.genesis.validators.0 {
        if query::awaits_readiness(&process.store, &seat.account, &seat.key) == Ok(true) {
            let report = SignalReady::new(
                &common.genesis.context(),
                &seat.account,
                tip.time,
                &validator_key(seat.node.0),
            );
            submit_as(
                common,
                process,
                &key("host", seat.node.0),
                Operation::SignalReady(report),
            );
        }
    }
}

/// Submits an operation signed by the account that decides governance votes.
pub fn submit(common: &Common, process: &Process, op: Operation) {
    submit_as(common, process, &key("voter", 0), op);
}

fn submit_as(common: &Common, process: &Process, sender: &SecretKey, op: Operation) {
    let id = account_of(sender);
    let Ok(nonce) = query::next_nonce(&process.store, &id) else {
        return;
    };
    let until = TimeMs(START_MS + 18 * 3_600_000);
    let tx = Transaction::new(
        &common.genesis.context(),
        id,
        nonce,
        until,
        Uftns(10_000_000),
        op,
    );
    // Rejected if a transaction with this nonce is already pending.
    process.submit(&tx.sign(&[sender])).ok();
}
