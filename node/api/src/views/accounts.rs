//! Views of an account: its balance, keys, dividends and stake, and a dry run of its transaction.

use mesh30k_ledger::codec::decode;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::records::Account;
use mesh30k_ledger::rejection::HOW_TO_GET_FUNDS;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::transaction::{MAX_SIGNATURES, MAX_TRANSACTION_BYTES, Transaction};
use mesh30k_ledger::types::{AccountId, TimeMs};
use mesh30k_ledger::{execute, query};

use super::ViewError;
use crate::accounts::{AccountRow, KeysAnswer};
use crate::rewards::RewardsAnswer;
use crate::stakes::{Owner, StakeAnswer, StakeRow};
use crate::transactions::{DryRunBody, DryRunRow};

/// Returns an account's balance and nonce. `pending_nonce` is the next nonce.
pub fn account(state: &dyn StateRead, id: &AccountId) -> Result<AccountRow, ViewError> {
    // The account of a scope only counts its freeze commands, and exists from the first one.
    let account = match id.scope() {
        Some(_) => query::account(state, id)?.unwrap_or_default(),
        None => existing(state, id)?,
    };
    Ok(AccountRow {
        account: *id,
        balance_uftns: account.balance,
        grant_uftns: query::grant(state, id)?,
        staked_uftns: account.stake,
        next_nonce: account.nonce,
        pending_nonce: account.nonce,
        height: query::tip(state)?.height,
    })
}

/// Returns an account's signing policy.
pub fn keys(state: &dyn StateRead, id: &AccountId) -> Result<KeysAnswer, ViewError> {
    Ok(KeysAnswer {
        account: *id,
        policy: existing(state, id)?.policy,
        operators: query::operators(state)?.keys,
        height: query::tip(state)?.height,
    })
}

/// Returns an account's dividends.
pub fn rewards(state: &dyn StateRead, id: &AccountId) -> Result<RewardsAnswer, StateError> {
    let dividends = query::dividends(state, id)?;
    Ok(RewardsAnswer { dividends })
}

/// Returns the stake of an account, or of a node's account.
pub fn stake(state: &dyn StateRead, owner: Owner) -> Result<StakeAnswer, ViewError> {
    let account = match owner {
        Owner::Account(account) => account,
        Owner::Node(node) => {
            let unknown = || ViewError::NotFound(format!("node {node} is not on the ledger"));
            query::node(state, node)?.ok_or_else(unknown)?.account
        }
    };
    let account_record = existing(state, &account)?;

    let mut record = query::bond(state, &account)?.unwrap_or_default();
    let globals = query::globals(state)?;
    let time = query::tip(state)?.time;
    // Add the time spent frozen to each deadline, so that clients need not do it.
    for part in &mut record.unbonding {
        part.until = globals.deadline(globals.time_of(part.until, time), time);
    }

    Ok(StakeAnswer {
        stake: StakeRow {
            account,
            node: query::node_of_account(state, &account)?,
            record,
        },
        free_uftns: account_record.balance,
        unbonding_ms: query::parameter(state, Parameter::UnbondingMs)?,
        time,
    })
}

/// Executes an unsigned transaction at time `now`, without changing the state.
pub fn dry_run(
    state: &dyn StateRead,
    body: &DryRunBody,
    now: TimeMs,
) -> Result<DryRunRow, ViewError> {
    let bytes = hex::decode(&body.hex)
        .map_err(|error| ViewError::Invalid(format!("`hex` is not hexadecimal: {error}")))?;
    let tx: Transaction = decode(&bytes, MAX_TRANSACTION_BYTES).map_err(|error| {
        ViewError::Invalid(format!("`hex` is not an unsigned transaction: {error}"))
    })?;
    let count = body.signers.len();
    if count > MAX_SIGNATURES {
        return Err(ViewError::TooLarge(format!(
            "`signers` has {count} keys; the limit is {MAX_SIGNATURES}"
        )));
    }

    let tip = query::tip(state)?;
    let policy = body.policy.clone();
    let outcome = execute::simulate(state, now.max(tip.time), tx, policy, &body.signers)?;
    Ok(DryRunRow {
        height: tip.height,
        succeeded: outcome.is_executed(),
        outcome: outcome.to_string(),
        rejection_code: outcome
            .rejection()
            .map(|rejection| rejection.code().to_owned()),
        fee_uftns: outcome.fee(),
    })
}

fn existing(state: &dyn StateRead, id: &AccountId) -> Result<Account, ViewError> {
    let height = query::tip(state)?.height;
    query::account(state, id)?.ok_or_else(|| {
        ViewError::NotFound(format!(
            "account {id} does not exist at block {height}; {HOW_TO_GET_FUNDS}"
        ))
    })
}
