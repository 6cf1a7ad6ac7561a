//! Random operations for the market and awards.

use super::Draft;
use super::client::{Client, latest, one, remember};
use super::draw::{amount, small};
use crate::common::{id_of, key, operator};
use mesh30k_ledger::features::awards::AwardTerms;
use mesh30k_ledger::features::market::{Content, Item, ListingTerms};
use mesh30k_ledger::operation::{
    Buy, CancelAward, Effect, EndorseAward, Operation, Parent, Publish, Rate, Unlist,
};
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, Contribution, Hash, NodeId, Uftns};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

/// A listing, as known to its seller.
#[derive(Clone)]
pub struct Offer {
    pub id: Hash,
    pub seller: AccountId,
    pub item: Item,
    stock: u64,
}

impl Client {
    /// Creates or changes a listing. One listing in ten has a term that its kind of item does not
    /// allow.
    pub fn publish(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let content = Content {
            hash: Hash(rng.random()),
            size: 9,
        };
        let host = id_of(&key(rng.random_range(1..=4)));
        let author = id_of(&self.random_sender(rng));
        let (seller, item, stock) = match rng.random_range(0..10) {
            0 => (author, Item::Model(content), 0),
            1 => (author, Item::Data(content), 0),
            2..5 => (id_of(&self.well_off(rng)), Item::Program(content), 0),
            5..7 => (host, Item::Agent("echo".into()), 0),
            7..9 => (
                one(&self.creditors, rng)?,
                Item::Credits,
                rng.random_range(0..5_000),
            ),
            _ => one(&self.listings, rng).map(|offer| (offer.seller, offer.item, offer.stock))?,
        };
        let is_wrong = rng.random_ratio(1, 10);
        let price = match item {
            Item::Credits => Uftns(rng.random_range(0..2_000_000)),
            _ => Uftns(is_wrong.into()),
        };
        let royalty_ppm = if matches!(item, Item::Program(_)) {
            rng.random_range(0..220_000)
        } else {
            is_wrong.into()
        };
        let is_new = item.content() == Some(content);
        let parent = |_| {
            Some(Parent {
                listing: latest(&self.listings, rng)?.id,
                ppm: rng.random_range(0..280_000),
            })
        };
        let parents = (0..if is_new { content.hash.0[0] % 3 } else { 0 })
            .filter_map(parent)
            .collect();
        let title = "an offer".into();
        let about = "a".repeat(rng.random_range(0..40));
        let terms = ListingTerms {
            title,
            about,
            price,
            stock,
            royalty_ppm,
            node: Some(NodeId(1)),
        };
        self.draft(
            rng,
            &seller,
            Operation::Publish(Publish {
                item,
                terms,
                parents,
            }),
        )
    }

    pub fn unlist(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let offer = one(&self.listings, rng)?;
        self.draft(
            rng,
            &offer.seller,
            Operation::Unlist(Unlist { listing: offer.id }),
        )
    }

    pub fn buy(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let Offer {
            id: listing, stock, ..
        } = latest(&self.listings, rng)?;
        let quantity = match rng.random_range(0..10) {
            0 => amount(rng).0,
            1 => stock,
            _ => rng.random_range(1..=(stock / 4).max(1)),
        };
        let max_price = if rng.random_ratio(1, 10) {
            small(rng)
        } else {
            Uftns::ftns(2)
        };
        let op = Buy {
            listing,
            quantity,
            max_price,
            deliver_to: Some(NodeId(2)),
        };
        let buyer = id_of(&self.well_off(rng));
        self.draft(rng, &buyer, Operation::Buy(op))
    }

    pub fn rate(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let (listing, buyer) = one(&self.bought, rng)?;
        let op = Rate {
            listing,
            stars: rng.random_range(0..7),
        };
        self.draft(rng, &buyer, Operation::Rate(op))
    }

    pub fn endorse(&self, rng: &mut ChaCha8Rng) -> Draft {
        let known = self.award.filter(|_| rng.random_ratio(5, 6));
        let terms = known.unwrap_or_else(|| AwardTerms {
            to: id_of(&self.random_sender(rng)),
            amount: amount(rng),
            kind: Contribution::ALL[rng.random_range(0..Contribution::ALL.len())],
            evidence: Hash(rng.random()),
        });
        Draft {
            from: self.reviewer(rng),
            op: Operation::EndorseAward(EndorseAward(terms)),
        }
    }

    pub fn cancel_award(&self, rng: &mut ChaCha8Rng, award: Hash) -> Draft {
        let from = if rng.random_ratio(1, 10) {
            self.reviewer(rng)
        } else {
            operator()
        };
        Draft {
            from,
            op: Operation::CancelAward(CancelAward { award }),
        }
    }

    pub fn traded(&mut self, tx: &Transaction, effect: &Effect) {
        match (&tx.op, effect) {
            (Operation::Publish(op), Effect::Published(done)) => {
                self.listings.retain(|offer| offer.id != done.listing);
                let offer = Offer {
                    id: done.listing,
                    seller: tx.account,
                    item: op.item.clone(),
                    stock: op.terms.stock,
                };
                remember(&mut self.listings, offer);
            }
            (Operation::EndorseAward(op), Effect::AwardEndorsed(done)) => {
                self.queued = done.pays_at.map(|_| done.award);
                self.award = Some(op.0);
            }
            (Operation::Buy(op), _) => remember(&mut self.bought, (op.listing, tx.account)),
            _ => {}
        }
    }
}
