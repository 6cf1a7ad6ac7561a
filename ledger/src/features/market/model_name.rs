//! The names of models. A name stands for at most one open listing, and so for one file.
//!
//! A model's name is the title of its listing. The members of a private mesh share their names. On
//! a public network anyone could take any name, so each account has its own.

use super::{Item, Listing};
use crate::features::topology::NodeRecord;
use crate::rejection::{Owned, Rejection};
use crate::state::keyspace::key;
use crate::types::{AccountId, Hash, NetworkKind};
use crate::working::{ExecError, WorkingState};

/// Key prefix of the records that map a name to its listing.
pub(crate) const PREFIX: &[u8] = b"cA";

/// Returns the key prefix of the names that `account` uses.
pub(crate) fn namespace(kind: NetworkKind, account: &AccountId) -> Vec<u8> {
    let owner = if kind.is_membership_closed() {
        AccountId([0; 20])
    } else {
        *account
    };
    key(PREFIX, &[&owner.0])
}

/// Returns the key of the name that a listing holds. Only the open listing of a model holds one.
fn name_key(kind: NetworkKind, listing: &Listing) -> Option<Vec<u8>> {
    let name = Hash::of(listing.terms.title.as_bytes());
    let has_name = listing.is_open && matches!(listing.item, Item::Model(_));
    has_name.then(|| key(&namespace(kind, &listing.seller), &[&name.0]))
}

/// Assigns the model name to listing `id`, and closes the listing that previously held the name.
/// The seller must be allowed to close that listing, unless its node has left.
pub(super) fn take(
    working: &mut WorkingState<'_>,
    id: &Hash,
    listing: &Listing,
) -> Result<(), ExecError> {
    let Some(key) = name_key(working.kind(), listing) else {
        return Ok(());
    };
    if let Some(holder_id) = working.read::<Hash>(&key)? {
        let holder = working.listing(&holder_id)?;
        let holder_node = holder
            .terms
            .node
            .map(|node| working.get(&NodeRecord::key(node)))
            .transpose()?
            .flatten();
        if holder_node.is_some() {
            check_may_close(working, &listing.seller, &holder)?;
        }
        working.write(
            Listing::key(&holder_id),
            &Listing {
                is_open: false,
                ..holder
            },
        );
    }
    working.write(key, id);
    Ok(())
}

/// Frees the name that a listing holds, if any.
pub(super) fn release(working: &mut WorkingState<'_>, listing: &Listing) {
    if let Some(key) = name_key(working.kind(), listing) {
        working.remove(key);
    }
}

/// Rejects every account but the seller. In a private mesh, an operator may also close the listing
/// of a model.
pub(super) fn check_may_close(
    working: &WorkingState<'_>,
    account: &AccountId,
    listing: &Listing,
) -> Result<(), ExecError> {
    if listing.seller == *account {
        return Ok(());
    }
    let is_shared_name =
        matches!(listing.item, Item::Model(_)) && working.kind().is_membership_closed();
    if is_shared_name && working.is_operator(&working.must_be_member(account)?) {
        return Ok(());
    }
    Err(Rejection::NotOwner {
        what: Owned::Listing,
        owner: listing.seller,
    }
    .into())
}
