//! A quota on the ledger state of each plain member of a private mesh.
//!
//! Blocks are pruned, but the state is not. A periodic scan adds up the records that each [`Share`]
//! has created. It needs nothing but the state, so the result is the same after a restart or a
//! snapshot, and deleted records do not count.
//!
//! An account record does not name its creator, so it cannot be charged to a quota. Plain members
//! therefore cannot create accounts. This blocks no useful payment, because only members can spend.
//! The other records that the scan leaves out are limited per counted record, per account or per
//! member, or need an operator, an elected role or a validator's key.

use std::collections::BTreeMap;

use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::AccountId;

use crate::mempool::{Mempool, MempoolError};
use crate::share::{Share, Shares};

/// Maximum total size of one share's records. At this size, the share cannot add more.
pub const STATE_SHARE_BYTES: u64 = 64 << 20;
/// Maximum number of open proposals per share. The ledger lets plain members propose only while
/// fewer than 100 are open in total.
pub(crate) const OPEN_PROPOSALS_MAX: usize = 32;
/// Maximum number of one share's proposals in the mempool. It bounds by how much a share can exceed
/// [`OPEN_PROPOSALS_MAX`].
const PENDING_PROPOSALS_MAX: usize = 4;

/// The ledger data needed to check a plain member's transaction against its quota. It is read
/// before the mempool is locked.
#[derive(Debug)]
pub struct Claim {
    pub share: Share,
    adds_records: bool,
    /// The first recipient that has no account.
    unknown_recipient: Option<AccountId>,
    /// For a proposal, the present members that use the share. Otherwise empty.
    proposers: Vec<AccountId>,
    /// For a proposal, the number of the share's open proposals. Otherwise 0.
    open_proposals: usize,
}

impl Claim {
    /// Returns the claim of `tx`, or `None` unless its sender is a plain member.
    pub fn of(state: &dyn StateRead, tx: &Transaction) -> Result<Option<Self>, StateError> {
        let Some(share) = Share::of_plain_member(state, &tx.account)? else {
            return Ok(None);
        };
        let mut claim = Self {
            share,
            adds_records: adds_records(&tx.op),
            unknown_recipient: unknown_recipient(state, &tx.op)?,
            proposers: Vec::new(),
            open_proposals: 0,
        };
        if matches!(tx.op, Operation::Propose(_)) {
            claim.count_proposals(state)?;
        }
        Ok(Some(claim))
    }

    fn count_proposals(&mut self, state: &dyn StateRead) -> Result<(), StateError> {
        let members = query::members(state)?;
        // Looking up former members would take too long here, so each of them counts as temporary.
        let is_own = |account: AccountId| match self.share {
            Share::Member(own) => account == own,
            Share::Temporary | Share::Strangers => members
                .iter()
                .all(|member| member.account != account || member.is_temporary),
        };

        let open = query::unsettled_proposals(state, None, usize::MAX)?;
        let open_proposals = open
            .iter()
            .filter(|proposal| proposal.proposer.is_some_and(is_own))
            .count();
        let proposers = members
            .iter()
            .map(|member| member.account)
            .filter(|account| is_own(*account))
            .collect();

        self.open_proposals = open_proposals;
        self.proposers = proposers;
        Ok(())
    }
}

/// The shares that were full at the last scan, with the size of their records in bytes.
#[derive(Debug, Default)]
pub struct StateQuota {
    full: BTreeMap<Share, u64>,
    share_bytes_max: u64,
}

impl StateQuota {
    /// Scans the state. A share is full once its records have `share_bytes_max`.
    pub fn measure(state: &dyn StateRead, share_bytes_max: u64) -> Result<Self, StateError> {
        let shares = Shares::read(state)?;
        let mut sizes: BTreeMap<Share, u64> = BTreeMap::new();
        query::visit_created_records(state, |record| {
            *sizes.entry(shares.of(record.creator)).or_default() += record.bytes;
        })?;
        sizes.retain(|_, bytes| *bytes >= share_bytes_max);
        Ok(Self {
            full: sizes,
            share_bytes_max,
        })
    }

    /// Checks whether a plain member's transaction may enter `pool`.
    ///
    /// # Errors
    /// Fails if the transaction would create an account, or add to a share that is full.
    pub fn check(&self, claim: &Claim, pool: &Mempool) -> Result<(), MempoolError> {
        let share = claim.share;
        if let Some(account) = claim.unknown_recipient {
            return Err(MempoolError::UnknownRecipient { account });
        }
        if let Some(bytes) = self.full.get(&share)
            && claim.adds_records
        {
            return Err(MempoolError::ShareFull {
                share,
                mib: *bytes >> 20,
                mib_max: self.share_bytes_max >> 20,
            });
        }

        if claim.open_proposals >= OPEN_PROPOSALS_MAX {
            return Err(MempoolError::TooManyProposals {
                share,
                open: claim.open_proposals,
            });
        }

        let waiting: usize = claim
            .proposers
            .iter()
            .map(|account| pool.pending_proposals(account))
            .sum();
        if waiting < PENDING_PROPOSALS_MAX {
            Ok(())
        } else {
            Err(MempoolError::AccountFull { waiting })
        }
    }
}

/// Returns whether `op` can create a [`query::CreatedRecord`]. Votes are exempt from the quota,
/// because the number of proposals limits them.
const fn adds_records(op: &Operation) -> bool {
    matches!(
        op,
        Operation::EscrowOpen(_)
            | Operation::Publish(_)
            | Operation::Buy(_)
            | Operation::Propose(_)
    )
}

fn unknown_recipient(
    state: &dyn StateRead,
    op: &Operation,
) -> Result<Option<AccountId>, StateError> {
    let other = match op {
        Operation::TransferCredits(transfer) => Some(transfer.to),
        _ => None,
    };
    for recipient in op.receivers().chain(other) {
        if query::account(state, &recipient)?.is_none() {
            return Ok(Some(recipient));
        }
    }
    Ok(None)
}
