//! The query for an account's money that is outside its balance and its stake.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::earnings::dividends;
use super::governance::unsettled_proposals;
use super::{Answer, State, award, escrow};
use crate::codec::encode;
use crate::features::governance::ProposalStatus;
use crate::features::governance::streams::StreamRecord;
use crate::records::{Due, Lane};
use crate::state::{keyspace, read};
use crate::types::{AccountId, Uftns};

/// What an account has locked, and what the ledger owes it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Funds {
    /// Locked in the account's open escrows.
    pub escrows_uftns: Uftns,
    /// Locked as the deposits of the account's active proposals.
    pub deposits_uftns: Uftns,
    /// The remaining instalments of grants to the account. A vote can still stop them.
    pub instalments_uftns: Uftns,
    /// Awards to the account that wait for their timelock. They can still be cancelled.
    pub awards_uftns: Uftns,
    /// The dividends of past quarters. The next block that modifies the account pays them.
    pub dividends_uftns: Uftns,
    /// True if the ledger has too many records to search, so that the amounts may be too low.
    pub is_partial: bool,
}

/// Sums an account's locked and pending funds.
///
/// The state has no index by account, and keeps closed escrows for a month. But all of these funds
/// have a deadline, so this searches the first `limit` entries of each lane of the due queue.
pub fn funds(state: State<'_>, id: &AccountId, limit: usize) -> Answer<Funds> {
    let mut funds = Funds {
        dividends_uftns: dividends(state, id)?.due,
        ..Funds::default()
    };

    let proposals = unsettled_proposals(state, None, limit)?;
    funds.is_partial = proposals.len() == limit;
    for proposal in proposals {
        if proposal.proposer == Some(*id) && proposal.status == ProposalStatus::Active {
            add(&mut funds.deposits_uftns, proposal.deposit);
        }
    }

    // After a freeze, an action can be in the queue twice.
    let mut seen = BTreeSet::new();
    for lane in [Lane::Refunds, Lane::Timelocks, Lane::Payments] {
        let entries = state.scan(&keyspace::due_lane(lane), &[], limit)?;
        funds.is_partial |= entries.len() == limit;
        for (key, _) in entries {
            let (_, due) = keyspace::parse_due(&key)?;
            if let Some((sum, amount)) = held_until(state, id, due, &mut funds)?
                && seen.insert(encode(&due))
            {
                add(sum, amount);
            }
        }
    }
    Ok(funds)
}

/// Returns the amount that the ledger holds from or for the account until `due`, and the sum in
/// `funds` to which it belongs.
fn held_until<'a>(
    state: State<'_>,
    id: &AccountId,
    due: Due,
    funds: &'a mut Funds,
) -> Answer<Option<(&'a mut Uftns, Uftns)>> {
    let (sum, amount) = match due {
        Due::EscrowDeadline(escrow_id) => {
            let own = escrow(state, &escrow_id)?.filter(|it| it.opener == *id);
            (&mut funds.escrows_uftns, own.map(|it| it.locked))
        }
        Due::Instalment(proposal) => {
            let stream: Option<StreamRecord> = read(state, &StreamRecord::key(proposal))?;
            let own = stream.filter(|it| it.to == *id);
            (&mut funds.instalments_uftns, own.map(|it| it.locked()))
        }
        Due::AwardDeadline(award_id) => {
            let own = award(state, &award_id)?.filter(|it| it.terms.to == *id);
            (&mut funds.awards_uftns, own.map(|it| it.locked()))
        }
        _ => return Ok(None),
    };
    Ok(amount.map(|amount| (sum, amount)))
}

const fn add(sum: &mut Uftns, amount: Uftns) {
    *sum = sum.saturating_add(amount);
}
