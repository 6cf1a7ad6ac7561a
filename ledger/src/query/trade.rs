//! Bounded list queries for auctions, contributions, content and savings. Filtered lists report whether they
//! were truncated.

use super::{Answer, State, named};
use crate::features::auction::AuctionRecord;
use crate::features::carbon::SavingRecord;
use crate::features::content::ContentRecord;
use crate::features::emission::{ContributionRecord, EmissionRecord};
use crate::features::quota::QuotaDraw;
use crate::features::quota::draw::MAX_DRAWS;
use crate::state::{StateError, decode_record, read};
use crate::types::{AccountId, EscrowId, Hash};
use borsh::{BorshDeserialize, BorshSerialize};

/// Maximum number of records scanned by one filtered query.
const MAX_SCANNED: usize = 100_000;
/// Number of records read per scan.
const SCAN_BATCH: usize = 1_024;

/// The result of a filtered list query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilteredList<T> {
    /// The matching records, ordered by id.
    pub rows: Vec<(Hash, T)>,
    /// Whether the query stopped at a limit. If so, more matches may exist.
    pub is_truncated: bool,
}

/// Returns up to `limit` matching records under a prefix, as `(id, record)` pairs. The id is the hash after the prefix
/// in the key.
fn wanted<T: BorshDeserialize + BorshSerialize>(
    state: State<'_>,
    prefix: &[u8],
    limit: usize,
    mut is_wanted: impl FnMut(&T) -> bool,
) -> Answer<FilteredList<T>> {
    let corrupt =
        |key: &[u8]| StateError::Corrupt { key: hex::encode(key), reason: "the key contains no valid id".into() };
    let (mut rows, mut from, mut scanned) = (Vec::new(), Vec::new(), 0_usize);
    while scanned < MAX_SCANNED {
        let batch = state.scan(prefix, &from, SCAN_BATCH)?;
        for (key, value) in &batch {
            let record = decode_record(key, value)?;
            if !is_wanted(&record) {
                continue;
            }
            if rows.len() >= limit {
                return Ok(FilteredList { rows, is_truncated: true });
            }
            let name = key.strip_prefix(prefix).and_then(|rest| rest.first_chunk()).ok_or_else(|| corrupt(key))?;
            rows.push((Hash(*name), record));
        }
        scanned = scanned.saturating_add(batch.len());
        let Some((last, _)) = batch.last().filter(|_| batch.len() == SCAN_BATCH) else {
            return Ok(FilteredList { rows, is_truncated: false });
        };
        // Continue at the smallest key after `last`.
        from.clone_from(last);
        from.push(0);
    }
    Ok(FilteredList { rows, is_truncated: true })
}

/// Returns up to `limit` auctions ordered by id, starting at `from`.
///
/// # Errors
/// Fails if the state cannot be read, as does every function in this module.
pub fn auctions(state: State<'_>, from: &Hash, limit: usize) -> Answer<Vec<(Hash, AuctionRecord)>> {
    named(state, AuctionRecord::PREFIX, &AuctionRecord::key(from), limit)
}

/// Returns up to `limit` contributions of one account or of all accounts, each with its evidence hash.
#[allow(clippy::missing_errors_doc)]
pub fn contributions(
    state: State<'_>,
    of: Option<&AccountId>,
    limit: usize,
) -> Answer<FilteredList<ContributionRecord>> {
    wanted(state, ContributionRecord::PREFIX, limit, |record: &ContributionRecord| {
        of.is_none_or(|account| record.account == *account)
    })
}

/// Returns up to `limit` content items in which an account owns a share.
#[allow(clippy::missing_errors_doc)]
pub fn contents_of(state: State<'_>, owner: &AccountId, limit: usize) -> Answer<FilteredList<ContentRecord>> {
    wanted(state, ContentRecord::PREFIX, limit, |record: &ContentRecord| {
        record.owners.iter().any(|share| share.owner == *owner)
    })
}

/// Returns the emission totals of the last period with a paid contribution.
#[allow(clippy::missing_errors_doc)]
pub fn emission(state: State<'_>) -> Answer<EmissionRecord> {
    Ok(read(state, EmissionRecord::KEY)?.unwrap_or_default())
}

/// Returns up to `limit` claimed savings, each with its evidence hash.
#[allow(clippy::missing_errors_doc)]
pub fn savings(state: State<'_>, limit: usize) -> Answer<FilteredList<SavingRecord>> {
    wanted(state, SavingRecord::PREFIX, limit, |_: &SavingRecord| true)
}

/// Returns all outstanding emergency quota draws, each with its task's escrow id.
#[allow(clippy::missing_errors_doc)]
pub fn quota_draws_by_task(state: State<'_>) -> Answer<Vec<(EscrowId, QuotaDraw)>> {
    named(state, QuotaDraw::PREFIX, &[], MAX_DRAWS)
}
