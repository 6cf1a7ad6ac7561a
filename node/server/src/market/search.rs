//! Filtering and ranking of listings.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mesh30k_api::market::{KINDS, ListingRow, ListingsQuery, Page, ROWS_MAX, program_name};
use mesh30k_chain::LedgerReader;
use mesh30k_ledger::features::market::{Item, Listing};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, Hash, Uftns};

use super::records::{read, visit};
use crate::http::problem::ApiError;

const WORDS_MAX: usize = 8;
/// Maximum length of the search text. A search reads it once for each listing.
const TEXT_BYTES_MAX: usize = 256;

/// The advertised price of each active attached agent in uFTNS, by owner and name.
pub(super) type AgentPrices = BTreeMap<(AccountId, String), u64>;

/// A valid query, with its words in lower case.
pub(super) struct Search(ListingsQuery);

impl Search {
    pub(super) fn new(query: ListingsQuery) -> Result<Self, ApiError> {
        let bytes = query.words.len();
        if bytes > TEXT_BYTES_MAX {
            return Err(ApiError::bad_request(format!(
                "the search has {bytes} bytes; use at most {TEXT_BYTES_MAX}"
            )));
        }
        let words = query.words.split_whitespace().count();
        if words > WORDS_MAX {
            return Err(ApiError::bad_request(format!(
                "the search has {words} words; use at most {WORDS_MAX}"
            )));
        }
        if query
            .kind
            .as_deref()
            .is_some_and(|kind| !KINDS.contains(&kind))
        {
            return Err(ApiError::bad_request(format!(
                "`kind` must be one of {}",
                KINDS.join(", ")
            )));
        }
        if let Some(limit) = query.limit.filter(|limit| !(1..=ROWS_MAX).contains(limit)) {
            return Err(ApiError::bad_request(format!(
                "`limit` is {limit}; expected 1 to {ROWS_MAX}"
            )));
        }

        Ok(Self(ListingsQuery {
            words: query.words.to_lowercase(),
            ..query
        }))
    }

    /// Returns a page of matches, the best rated first. Among equals, the oldest is first. This
    /// function blocks.
    pub(super) fn run(
        &self,
        ledger: &LedgerReader,
        agents: &AgentPrices,
    ) -> Result<Page<ListingRow>, ApiError> {
        let keys = read(ledger, query::operators)?.keys;
        let operators: Vec<_> = keys
            .into_iter()
            .map(|key| KeyPolicy::single(key).account())
            .collect();

        let mut ranked = Vec::new();
        visit(ledger, query::listings, |state, id, listing| {
            let rank = (
                Reverse(listing.rating.rank_milli()),
                listing.published_at,
                id,
            );
            if self.matches(&listing, &operators)
                && (self.0.all || row(state, agents, id, listing)?.available > 0)
            {
                ranked.push(rank);
            }
            Ok(())
        })?;

        // Only the ranks were kept, so read the page's listings again.
        ranked.sort_unstable();
        let ids = ranked
            .iter()
            .skip(self.0.offset)
            .take(self.0.limit.unwrap_or(ROWS_MAX))
            .map(|(.., id)| *id);
        let rows = read(ledger, |state| {
            let row_of = |id: Hash| {
                query::listing(state, &id)?
                    .map(|record| row(state, agents, id, record))
                    .transpose()
            };
            ids.filter_map(|id| row_of(id).transpose()).collect()
        })?;
        Ok(Page {
            rows,
            matches: ranked.len(),
        })
    }

    fn matches(&self, listing: &Listing, operators: &[AccountId]) -> bool {
        let Listing {
            seller,
            item,
            terms,
            ..
        } = listing;
        let name = if let Item::Agent(name) = item {
            name.as_str()
        } else {
            ""
        };
        let text = format!("{} {} {name}", terms.title, terms.about).to_lowercase();

        self.0
            .kind
            .as_deref()
            .is_none_or(|kind| kind == item.kind())
            && self.0.seller.is_none_or(|wanted| wanted == *seller)
            && (!self.0.operators || operators.contains(seller))
            && self
                .0
                .program
                .is_none_or(|wanted| program_name(listing) == Some(wanted))
            && self
                .0
                .words
                .split_whitespace()
                .all(|word| text.contains(word))
    }
}

/// Describes a listing. An offer locks nothing on the ledger, so this looks up what the seller
/// still has.
pub(super) fn row(
    state: &dyn StateRead,
    agents: &AgentPrices,
    id: Hash,
    record: Listing,
) -> Result<ListingRow, StateError> {
    let seller = record.seller;
    let mut agent_price_uftns = None;
    let supply = match &record.item {
        Item::Model(_) | Item::Data(_) | Item::Program(_) => record
            .terms
            .node
            .map(|node| query::node(state, node))
            .transpose()?
            .flatten()
            .map(|_| 1),
        Item::Agent(name) => {
            agent_price_uftns = agents.get(&(seller, name.clone())).copied().map(Uftns);
            agent_price_uftns.map(|_| 1)
        }
        Item::Credits => query::credits(state, &seller)?.map(|credits| credits.held_ug),
    };

    let available = if record.is_open {
        supply.unwrap_or(0).min(record.terms.stock.max(1))
    } else {
        0
    };
    Ok(ListingRow {
        id,
        record,
        available,
        agent_price_uftns,
        purchase: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_search_is_refused_even_with_few_words() {
        let is_valid = |words: String| {
            Search::new(ListingsQuery {
                words,
                ..ListingsQuery::default()
            })
            .is_ok()
        };
        for letter in ["a", " "] {
            assert!(is_valid(letter.repeat(TEXT_BYTES_MAX)));
            assert!(!is_valid(letter.repeat(TEXT_BYTES_MAX + 1)));
        }
    }
}
