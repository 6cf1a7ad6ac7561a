//! Voting power.
//!
//! On a public network, an account's power is the lowest balance plus stake that it holds from the
//! opening of a proposal until the count. Splitting or merging accounts beforehand therefore
//! changes nothing, tokens that move during the vote cannot count twice, and borrowed tokens count
//! only if they are held for the whole vote.

use super::{ElectedRole, Proposal, Track};
use crate::features::topology::{NodeRecord, REPUTATION_DAYS, index};
use crate::state::StateError;
use crate::types::{AccountId, NodeId};
use crate::working::WorkingState;

const PPM: u64 = 1_000_000;
/// Multiplier for holding a role or a validator seat.
const ROLE_FACTOR_PPM: u64 = 1_250_000;
/// Bonus for [`REPUTATION_DAYS`] days of service. Together with the role factor, the multiplier is
/// at most 1.5.
const SERVICE_BONUS_PPM: u64 = 200_000;

/// Returns an account's own power on a proposal: uFTNS on a public network, and 0 or 1 in a private
/// mesh.
pub(crate) fn own(
    working: &WorkingState<'_>,
    proposal: &Proposal,
    account: &AccountId,
) -> Result<u64, StateError> {
    if working.kind().is_membership_closed() {
        let members = working.members()?;
        return Ok(members
            .iter()
            .any(|member| member.account == *account && member.may_vote(proposal.opened_at))
            .into());
    }
    Ok(working.peek_account(account)?.map_or(0, |account| {
        account.lowest_weight_since(proposal.snapshot).0
    }))
}

/// Returns the highest bonus that a voter can have on a proposal, in ppm.
pub(super) fn max_bonus_ppm(working: &WorkingState<'_>, proposal: &Proposal) -> u64 {
    if proposal.track == Track::Constitutional || working.kind().is_membership_closed() {
        return 0;
    }
    share(PPM.saturating_add(SERVICE_BONUS_PPM), ROLE_FACTOR_PPM).saturating_sub(PPM)
}

/// Returns the bonus on a voter's own tokens, in ppm. It rewards an office, and the days on which
/// the voters of a sector saw the account's node online.
pub(super) fn bonus_ppm(
    working: &WorkingState<'_>,
    proposal: &Proposal,
    voter: &AccountId,
) -> Result<u64, StateError> {
    if max_bonus_ppm(working, proposal) == 0 || working.jailed_until(voter)?.is_some() {
        return Ok(0);
    }

    let mut holds_office = working
        .chain
        .validators
        .0
        .iter()
        .any(|seat| seat.account == *voter);
    for role in ElectedRole::ALL {
        holds_office = holds_office || working.holds(*role, voter)?;
    }

    let days = match working.read::<NodeId>(&index::node_of_account(voter))? {
        Some(node) => working
            .read::<NodeRecord>(&NodeRecord::key(node))?
            .map_or(0, |node| node.service.days),
        None => 0,
    };
    let service_ppm = SERVICE_BONUS_PPM
        .saturating_mul(days.into())
        .div_euclid(REPUTATION_DAYS.into());

    let role_factor_ppm = if holds_office { ROLE_FACTOR_PPM } else { PPM };
    Ok(share(PPM.saturating_add(service_ppm), role_factor_ppm).saturating_sub(PPM))
}

/// Returns `ppm` millionths of `amount`, rounded down.
pub(super) fn share(amount: u64, ppm: u64) -> u64 {
    u64::try_from(
        u128::from(amount)
            .saturating_mul(ppm.into())
            .div_euclid(PPM.into()),
    )
    .unwrap_or(u64::MAX)
}
