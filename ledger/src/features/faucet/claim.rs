//! Claiming from the faucet.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{FaucetPeriod, FaucetRecord, access_claim, access_fund};
use crate::features::topology::index;
use crate::movement::Reason;
use crate::parameters::{Parameter, Parameters};
use crate::rejection::Rejection;
use crate::types::{PERIOD_MS, TimeMs, Uftns, period_of};
use crate::working::{Call, ExecError, WorkingState};

/// Pays `faucet_amount_uftns` from the treasury to the sender. The sender needs a node, and may
/// claim once a day. An account that is attested to be in a vulnerable country gets twice as much,
/// and a fifth of the daily cap is reserved for such accounts.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ClaimFaucet {}

/// The faucet paid a claim.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("received {amount} from the faucet; the balance is {balance}")]
pub struct FaucetClaimed {
    pub amount: Uftns,
    /// The account's free balance after the payment.
    pub balance: Uftns,
}

impl ClaimFaucet {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<FaucetClaimed, ExecError> {
        working
            .chain
            .parameters
            .faucet_amount()
            .ok_or(Rejection::NoFaucet)?;
        working
            .get(&index::node_of_account(&call.account))?
            .ok_or(Rejection::NodeMissing(call.account))?;
        let period = working.limit_day()?;
        let next_day = TimeMs(
            period_of(working.now)
                .saturating_add(1)
                .saturating_mul(PERIOD_MS),
        );
        let key = FaucetRecord::key(&call.account);
        if working.read(&key)? == Some(FaucetRecord { period }) {
            return Err(Rejection::FaucetAlreadyClaimed { next: next_day }.into());
        }

        let mut today = working
            .read::<FaucetPeriod>(FaucetPeriod::KEY)?
            .filter(|last| last.period == period)
            .unwrap_or(FaucetPeriod {
                period,
                paid: Uftns::ZERO,
                paid_to_others: Uftns::ZERO,
            });
        let vulnerable_list = working.regions()?.vulnerable_list;
        let is_vulnerable = working
            .attested_region(&call.account)?
            .is_some_and(|region| vulnerable_list.contains(&region));
        let amount = take_claim(
            &mut today,
            &working.chain.parameters,
            is_vulnerable,
            next_day,
        )?;

        let treasury = &mut working.globals_mut().totals.treasury;
        *treasury = treasury.checked_sub(amount).ok_or(Rejection::FaucetEmpty {
            amount,
            treasury: *treasury,
        })?;
        working.credit(&call.account, amount, Reason::Faucet)?;
        working.write(key, &FaucetRecord { period });
        working.write(FaucetPeriod::KEY.to_vec(), &today);
        Ok(FaucetClaimed {
            amount,
            balance: working.account_mut(&call.account)?.balance,
        })
    }
}

/// Adds one claim to today's totals, and returns its amount. `next` is the start of the next day.
fn take_claim(
    today: &mut FaucetPeriod,
    parameters: &Parameters,
    is_vulnerable: bool,
    next: TimeMs,
) -> Result<Uftns, Rejection> {
    let usual = Uftns(parameters.get(Parameter::FaucetAmount));
    let cap = Uftns(parameters.get(Parameter::FaucetPerPeriod));
    let left = cap.saturating_sub(today.paid);
    if left < usual {
        return Err(Rejection::FaucetCapReached { cap, next });
    }

    let amount = if is_vulnerable {
        access_claim(parameters).min(left)
    } else {
        let cap = cap.saturating_sub(access_fund(parameters));
        if cap.saturating_sub(today.paid_to_others) < usual {
            return Err(Rejection::FaucetCapReached { cap, next });
        }
        today.paid_to_others = today.paid_to_others.saturating_add(usual);
        usual
    };
    today.paid = today.paid.saturating_add(amount);
    Ok(amount)
}
