//! Queries for listings, purchases and awards.

use super::{Answer, State, listing, named, network_kind};
use crate::features::awards::Award;
use crate::features::market::{Item, Listing, Purchase, model_name};
use crate::state::keyspace::key;
use crate::types::{AccountId, Hash};

/// Maximum number of an account's purchases that are searched for a program.
const PURCHASES_MAX: usize = 4_096;

/// Returns up to `limit` listings ordered by id, starting at `from`. Closed listings are included.
pub fn listings(state: State<'_>, from: &Hash, limit: usize) -> Answer<Vec<(Hash, Listing)>> {
    named(state, Listing::PREFIX, &Listing::key(from), limit)
}

/// Returns up to `limit` open listings of models, each with a different title: those of all members
/// in a private mesh, and those of `account` on a public network.
pub fn models(state: State<'_>, account: &AccountId, limit: usize) -> Answer<Vec<(Hash, Listing)>> {
    let namespace = model_name::namespace(network_kind(state)?, account);
    let mut models = Vec::new();
    for (_, id) in named::<Hash>(state, &namespace, &[], limit)? {
        models.extend(listing(state, &id)?.map(|listing| (id, listing)));
    }
    Ok(models)
}

/// Returns up to `limit` of an account's purchases, each with its listing's id.
pub fn purchases(
    state: State<'_>,
    buyer: &AccountId,
    limit: usize,
) -> Answer<Vec<(Hash, Purchase)>> {
    named(state, &key(Purchase::PREFIX, &[&buyer.0]), &[], limit)
}

/// Returns the listing from which an account bought the program `module`. Its tasks should name
/// that listing. If there are several, returns the one with the lowest royalty.
pub fn bought_program(state: State<'_>, buyer: &AccountId, module: &Hash) -> Answer<Option<Hash>> {
    let mut offers = Vec::new();
    for (id, _) in purchases(state, buyer, PURCHASES_MAX)?
        .iter()
        .filter(|(_, bought)| bought.deliver_to.is_some())
    {
        let is_module = |listing: &Listing| matches!(listing.item, Item::Program(content) if content.hash == *module);
        offers.extend(
            listing(state, id)?
                .filter(is_module)
                .map(|listing| (listing.terms.royalty_ppm, *id)),
        );
    }
    Ok(offers.into_iter().min().map(|(_, id)| id))
}

/// Returns up to `limit` awards ordered by id, starting at `from`.
pub fn awards(state: State<'_>, from: &Hash, limit: usize) -> Answer<Vec<(Hash, Award)>> {
    named(state, Award::PREFIX, &Award::key(from), limit)
}
