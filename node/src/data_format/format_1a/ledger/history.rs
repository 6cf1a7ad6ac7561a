//! Turns the blocks of layout 1a into the rows that the history of accounts shows.

use mesh30k_chain_core::{
    ArchivedAmount, ArchivedStep, OutcomeSummary, StoredBlock, TransactionSummary,
};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::movement::{Reason, Step};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, Uftns};

use super::block::{Executed, OldBlock, OldDueEvent, OldTransaction};
use super::operation::{OldEffect, OldOperation, OldOutcome, OldRejection};

/// Returns the steps of a block that concern an account.
pub(super) fn steps_of(block: &OldBlock) -> Vec<(Step, ArchivedStep)> {
    let mut steps: Vec<_> = block
        .transactions
        .iter()
        .enumerate()
        .map(|(index, executed)| (Step::of_transaction(index), step_of(executed)))
        .collect();

    let amounts: Vec<_> = block.due.iter().filter_map(amount_of_event).collect();
    if !amounts.is_empty() {
        let automatic = ArchivedStep {
            transaction: None,
            amounts,
        };
        steps.push((Step::START, automatic));
    }
    steps
}

pub(super) fn step_of(executed: &Executed) -> ArchivedStep {
    let tx = &executed.transaction.tx;
    let summary = summary_of(executed);

    let payer = tx.sponsor.unwrap_or(tx.account);
    let mut amounts = vec![debit(payer, Reason::Fee, summary.outcome.fee)];
    if let OldOutcome::Executed { effect, .. } = &executed.outcome {
        amounts.extend(amounts_of_effect(tx, effect));
    }
    amounts.retain(|amount| amount.uftns != 0);

    ArchivedStep {
        transaction: Some(summary),
        amounts,
    }
}

/// Returns the block with those of its transactions that still exist, in today's types. It is good
/// for carbon totals, but no longer matches its header.
pub(super) fn for_carbon_totals(old: OldBlock) -> StoredBlock {
    let (transactions, outcomes) = old.transactions.iter().filter_map(todays_form).unzip();
    StoredBlock {
        block: Block {
            header: old.header,
            transactions,
            proposer_signature: old.proposer_signature,
        },
        certificate: old.certificate,
        outcomes,
        due: Vec::new(),
        movements: Vec::new(),
        commitment: old.commitment,
    }
}

fn todays_form(executed: &Executed) -> Option<(SignedTransaction, Outcome)> {
    let old = &executed.transaction.tx;
    let tx = Transaction {
        chain: old.chain,
        genesis: old.genesis,
        account: old.account,
        nonce: old.nonce,
        valid_until: old.valid_until,
        fee_limit: old.fee_limit,
        sponsor: old.sponsor,
        op: old.op.clone().convert().ok()?,
    };
    let signed = SignedTransaction {
        tx,
        signatures: Vec::new(),
        sponsor_signatures: Vec::new(),
        policy: None,
    };
    Some((signed, todays_outcome(&executed.outcome)?))
}

fn todays_outcome(old: &OldOutcome) -> Option<Outcome> {
    match old.clone() {
        OldOutcome::Executed { fee, effect } => Some(Outcome::Executed {
            fee,
            effect: effect.kept()?,
        }),
        OldOutcome::Rejected { fee, rejection } => match rejection {
            OldRejection::Kept(rejection) => Some(Outcome::Rejected { fee, rejection }),
            OldRejection::Removed { .. } => None,
        },
    }
}

fn summary_of(executed: &Executed) -> TransactionSummary {
    if let Some((signed, outcome)) = todays_form(executed) {
        return TransactionSummary {
            id: executed.id,
            ..TransactionSummary::of(&signed, &outcome)
        };
    }

    let tx = &executed.transaction.tx;
    let (to, memo) = match &tx.op {
        OldOperation::Schedule(schedule) => (Some(schedule.to), schedule.memo.clone()),
        _ => (None, String::new()),
    };
    let converted = tx.op.clone().convert();
    let name = converted
        .as_ref()
        .map_or_else(|name| *name, Operation::name);
    TransactionSummary {
        id: executed.id,
        account: tx.account,
        nonce: tx.nonce,
        operation: name.to_owned(),
        to,
        memo,
        work: None,
        outcome: outcome_summary(&executed.outcome),
    }
}

fn outcome_summary(old: &OldOutcome) -> OutcomeSummary {
    if let Some(outcome) = todays_outcome(old) {
        return OutcomeSummary::of(&outcome);
    }

    let (OldOutcome::Executed { fee, .. } | OldOutcome::Rejected { fee, .. }) = old;
    let mut summary = OutcomeSummary {
        text: String::new(),
        rejection_code: None,
        fee: *fee,
        created: Vec::new(),
    };
    match old {
        OldOutcome::Executed { effect, .. } => match effect {
            OldEffect::Scheduled(it) => {
                summary.text = format!("{} locked for schedule {}", it.locked, it.schedule);
                summary.created.push(it.schedule.to_string());
            }
            OldEffect::Unscheduled(it) => {
                summary.text = format!(
                    "schedule {} cancelled, {} returned",
                    it.schedule, it.returned
                );
            }
            OldEffect::KeysRevealed(it) => {
                summary.text = format!("output keys revealed: {}", it.count);
            }
            _ => {}
        },
        OldOutcome::Rejected { rejection, .. } => {
            if let OldRejection::Removed { code } = rejection {
                summary.text = code.replace('_', " ");
                summary.rejection_code = Some(code.clone());
            }
        }
    }
    summary
}

/// Returns the changes of balances that a successful transaction states.
fn amounts_of_effect(tx: &OldTransaction, effect: &OldEffect) -> Vec<ArchivedAmount> {
    let sender = tx.account;
    match (&tx.op, effect) {
        (OldOperation::Transfer(transfer), _) => vec![
            debit(sender, Reason::Sent, transfer.amount),
            credit(transfer.to, Reason::Received, transfer.amount),
        ],
        (OldOperation::BatchTransfer(batch), OldEffect::Transferred(sum)) => batch
            .transfers
            .iter()
            .map(|item| credit(item.to, Reason::Received, item.amount))
            .chain([debit(sender, Reason::Sent, sum.amount)])
            .collect(),
        (OldOperation::Bond(bond), _) => vec![debit(sender, Reason::Bonded, bond.amount)],
        (OldOperation::EscrowOpen(open), OldEffect::EscrowOpened(opened)) => {
            let mandate = open.mandate.as_ref();
            let opener = mandate.map_or(sender, |mandate| mandate.terms.payer);
            vec![debit(opener, Reason::Escrow, opened.locked)]
        }
        (_, OldEffect::PartReleased(part)) => {
            vec![credit(part.opener, Reason::Refund, part.returned)]
        }
        (_, OldEffect::FaucetClaimed(claim)) => vec![credit(sender, Reason::Faucet, claim.amount)],
        (_, OldEffect::Scheduled(it)) => vec![debit(sender, Reason::Escrow, it.locked)],
        (_, OldEffect::Unscheduled(it)) => vec![credit(sender, Reason::Refund, it.returned)],
        _ => Vec::new(),
    }
}

fn amount_of_event(event: &OldDueEvent) -> Option<ArchivedAmount> {
    let (account, reason, amount) = match *event {
        OldDueEvent::EscrowRefunded { opener, amount, .. } => (opener, Reason::Refund, amount),
        OldDueEvent::SchedulePaid { to, amount, .. } => (to, Reason::Received, amount),
        OldDueEvent::DividendPaid { account, amount } => (account, Reason::Dividend, amount),
        OldDueEvent::Unbonded { account, amount } => (account, Reason::Unbonded, amount),
        OldDueEvent::AwardPaid { to, amount, .. } => (to, Reason::Award, amount),
        OldDueEvent::LockedPaymentPaid { to, amount, .. } => (to, Reason::TaskIncome, amount),
        _ => return None,
    };
    Some(credit(account, reason, amount))
}

fn credit(account: AccountId, reason: Reason, amount: Uftns) -> ArchivedAmount {
    ArchivedAmount {
        account,
        reason,
        uftns: amount.0.into(),
    }
}

fn debit(account: AccountId, reason: Reason, amount: Uftns) -> ArchivedAmount {
    ArchivedAmount {
        account,
        reason,
        uftns: -i128::from(amount.0),
    }
}
