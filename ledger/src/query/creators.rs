//! Who created which records. The nodes of a private mesh use this to limit each member's share of
//! the state.

use std::collections::BTreeSet;

use super::{Answer, State};
use crate::features::escrow::Escrow;
use crate::features::governance::{Proposal, VoteRecord};
use crate::features::market::{Listing, Purchase};
use crate::features::topology::{NodeRecord, index};
use crate::state::{decode_record, keyspace, visit};
use crate::types::AccountId;

/// A record that an account has added to the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CreatedRecord {
    /// The account that sent the transaction.
    pub creator: AccountId,
    /// The size of the record's key and value.
    pub bytes: u64,
}

/// Calls `each` with the records that a plain member can create in any number: escrows, listings,
/// purchases, proposals and votes. It reads one page at a time.
pub fn visit_created_records(state: State<'_>, mut each: impl FnMut(CreatedRecord)) -> Answer<()> {
    let mut report = |creator: Option<AccountId>, key: &[u8], value: &[u8]| -> Answer<()> {
        if let Some(creator) = creator {
            each(CreatedRecord {
                creator,
                bytes: key.len().saturating_add(value.len()) as u64,
            });
        }
        Ok(())
    };

    visit(state, &[keyspace::ESCROWS], |key, value| {
        let escrow: Escrow = decode_record(key, value)?;
        report(Some(escrow.manager), key, value)
    })?;
    visit(state, Listing::PREFIX, |key, value| {
        let listing: Listing = decode_record(key, value)?;
        report(Some(listing.seller), key, value)
    })?;
    visit(state, Purchase::PREFIX, |key, value| {
        report(Purchase::buyer_in(key), key, value)
    })?;
    visit(state, Proposal::PREFIX, |key, value| {
        let proposal: Proposal = decode_record(key, value)?;
        report(proposal.proposer, key, value)
    })?;
    visit(state, VoteRecord::PREFIX, |key, value| {
        report(VoteRecord::voter_in(key), key, value)
    })
}

/// Returns the accounts of all temporary members, present and former. It is safe against blocks
/// committed during the call: the departed members are read last, so a member that leaves meanwhile
/// is still found.
pub fn temporary_accounts(state: State<'_>) -> Answer<BTreeSet<AccountId>> {
    let present = super::members(state)?
        .into_iter()
        .filter(|member| member.is_temporary);
    let mut accounts: BTreeSet<AccountId> = present.map(|member| member.account).collect();
    visit(state, index::DEPARTED, |key, value| {
        let node: NodeRecord = decode_record(key, value)?;
        accounts.insert(node.account);
        Ok(())
    })?;
    Ok(accounts)
}
