//! Claiming from the faucet.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{FaucetPeriod, FaucetRecord};
use crate::features::topology::index;
use crate::movement::Reason;
use crate::parameters::Parameter;
use crate::rejection::Rejection;
use crate::types::{PERIOD_MS, TimeMs, Uftns, period_of};
use crate::working::{Call, ExecError, WorkingState};

/// Pays `faucet_amount_uftns` from the treasury to the sender. The sender needs a node, and may
/// claim once a day.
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
        let amount = working
            .chain
            .parameters
            .faucet_amount()
            .ok_or(Rejection::NoFaucet)?;
        working
            .get(&index::node_of_account(&call.account))?
            .ok_or(Rejection::NodeMissing(call.account))?;
        let period = working.limit_day()?;
        let next = TimeMs(
            period_of(working.now)
                .saturating_add(1)
                .saturating_mul(PERIOD_MS),
        );
        let key = FaucetRecord::key(&call.account);
        if working.read(&key)? == Some(FaucetRecord { period }) {
            return Err(Rejection::FaucetAlreadyClaimed { next }.into());
        }
        let today = working
            .read::<FaucetPeriod>(FaucetPeriod::KEY)?
            .filter(|last| last.period == period);
        let paid = today
            .map_or(Uftns::ZERO, |today| today.paid)
            .checked_add(amount)
            .ok_or(Rejection::AmountOverflow)?;
        let cap = Uftns(working.parameter(Parameter::FaucetPerPeriod));
        if paid > cap {
            return Err(Rejection::FaucetCapReached { cap, next }.into());
        }
        let treasury = &mut working.globals_mut().totals.treasury;
        *treasury = treasury.checked_sub(amount).ok_or(Rejection::FaucetEmpty {
            amount,
            treasury: *treasury,
        })?;
        working.credit(&call.account, amount, Reason::Faucet)?;
        working.write(key, &FaucetRecord { period });
        working.write(FaucetPeriod::KEY.to_vec(), &FaucetPeriod { period, paid });
        Ok(FaucetClaimed {
            amount,
            balance: working.account_mut(&call.account)?.balance,
        })
    }
}
