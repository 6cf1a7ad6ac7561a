//! Derives from the ledger whether one party runs a public test network.
//!
//! The ledger knows keys, not people. A founder who hands over to further keys of their own is not
//! detected.

use mesh30k_api::status::SolePower;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};

const PPM: u64 = 1_000_000;

/// Returns what one party can do alone. The list is empty unless the chain is a public test
/// network.
pub(super) fn sole_powers(
    state: &dyn StateRead,
    genesis: &Genesis,
) -> Result<Vec<SolePower>, StateError> {
    let mut powers = Vec::new();
    if !genesis.chain.is_test_network() || genesis.kind().is_membership_closed() {
        return Ok(powers);
    }
    if query::operators(state)?.threshold == 1 {
        powers.push(SolePower::Operator);
    }
    if can_founder_pass_vote(state, genesis)? {
        powers.push(SolePower::Votes);
    }
    if query::validator_set(state)?.len() == 1 {
        powers.push(SolePower::Validator);
    }
    Ok(powers)
}

/// Returns whether a genesis operator can pass a proposal alone. An account that reaches the quorum
/// can if nobody else votes, and one with half of the power always can.
fn can_founder_pass_vote(state: &dyn StateRead, genesis: &Genesis) -> Result<bool, StateError> {
    let needed_ppm = query::parameter(state, Parameter::QuorumPpm)?.min(PPM / 2);
    let total = query::totals(state)?.voting_power();
    for key in &genesis.operators.keys {
        let account = query::account(state, &KeyPolicy::single(*key).account())?;
        let own_uftns = account.map_or(0, |account| account.weight().0);
        if u128::from(own_uftns) * u128::from(PPM) >= u128::from(total.0) * u128::from(needed_ppm) {
            return Ok(true);
        }
    }
    Ok(false)
}
