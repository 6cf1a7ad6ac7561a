//! Auditor model of listings, purchases, royalties and ratings.

use super::{Auditor, MILLION, div_up};
use mesh30k_ledger::features::market::{Item, ListingTerms};
use mesh30k_ledger::operation::{Buy, Publish, Rate};
use mesh30k_ledger::types::{AccountId, Hash};
use std::collections::BTreeMap;

/// The price of a new listing.
pub const LISTING_PRICE: u64 = 50_000;

#[derive(Default)]
struct Buyer {
    has_copy: bool,
    /// The payments that no seller can get back.
    fees: i128,
    /// The stars and their weight.
    rating: Option<(i128, i128)>,
}

pub struct Offer {
    seller: AccountId,
    item: Item,
    terms: ListingTerms,
    is_open: bool,
    /// Maps each ancestor to its share of the revenue in ppm.
    shares: BTreeMap<Hash, i128>,
    buyers: BTreeMap<AccountId, Buyer>,
    runs: i128,
    citations: i128,
    earned: i128,
}

impl Auditor {
    /// Returns a listing's stock, whether it is open, its impact (buyers, runs, citations, revenue)
    /// and its rating (count, weight, weighted stars).
    pub fn listing(&self, id: &Hash) -> [i128; 9] {
        let Offer {
            terms,
            is_open,
            buyers,
            runs,
            citations,
            earned,
            ..
        } = &self.offers[id];
        let ratings = buyers.values().filter_map(|buyer| buyer.rating);
        let (count, weight, stars) = ratings.fold((0, 0, 0), |(n, w, s), (by, of)| {
            (n + 1, w + of, s + by * of)
        });
        [
            terms.stock.into(),
            (*is_open).into(),
            buyers.len() as i128,
            *runs,
            *citations,
            *earned,
            count,
            weight,
            stars,
        ]
    }

    fn offer(&mut self, id: &Hash) -> &mut Offer {
        self.offers.get_mut(id).expect("audit: an unknown listing")
    }

    pub(super) fn publish(&mut self, seller: AccountId, op: &Publish) {
        let id = op.item.listing_id(&seller);
        let item = op.item.clone();
        let terms = op.terms.clone();
        // A model replaces its seller's model with the same title.
        for offer in self
            .offers
            .values_mut()
            .filter(|offer| offer.seller == seller)
        {
            if matches!((&offer.item, &item), (Item::Model(_), Item::Model(_)))
                && offer.terms.title == terms.title
            {
                offer.is_open = false;
            }
        }
        if let Some(offer) = self.offers.get_mut(&id) {
            assert!(
                terms.royalty_ppm <= offer.terms.royalty_ppm,
                "audit: a royalty rose"
            );
            offer.terms = terms;
            offer.is_open = true;
            return self.reach("listing changed");
        }
        self.debit(seller, LISTING_PRICE.into());
        self.treasury += i128::from(LISTING_PRICE);
        let mut shares = BTreeMap::new();
        for parent in &op.parents {
            *shares.entry(parent.listing).or_default() += i128::from(parent.ppm);
            for (ancestor, ppm) in &self.offers[&parent.listing].shares {
                let passed_on = i128::from(parent.ppm) * ppm / MILLION;
                *shares.entry(*ancestor).or_default() += passed_on;
                *shares.entry(parent.listing).or_default() -= passed_on;
            }
        }
        shares.retain(|_, ppm| *ppm > 0);
        assert!(
            shares.values().sum::<i128>() <= MILLION / 2 && terms.royalty_ppm <= 200_000,
            "audit: a share is too high"
        );
        let buyers = BTreeMap::new();
        let offer = Offer {
            seller,
            item,
            terms,
            is_open: true,
            shares,
            buyers,
            runs: 0,
            citations: 0,
            earned: 0,
        };
        self.offers.insert(id, offer);
    }

    pub(super) fn unlist(&mut self, sender: AccountId, id: &Hash) {
        let offer = self.offer(id);
        assert!(
            offer.seller == sender && offer.is_open,
            "audit: only the seller may close an open listing"
        );
        offer.is_open = false;
    }

    /// The buyer pays the price and a fee of 1 % on top, both rounded up. A second copy of content
    /// is free.
    pub(super) fn buy(&mut self, buyer: AccountId, op: &Buy) {
        let offer = self.offer(&op.listing);
        if offer.buyers.get(&buyer).is_some_and(|known| known.has_copy) {
            return self.reach("content bought again");
        }
        let seller = offer.seller;
        let item = offer.item.clone();
        assert!(
            offer.is_open && seller != buyer && offer.terms.price <= op.max_price,
            "audit: an invalid purchase"
        );
        let listed = i128::from(offer.terms.price.0);
        let quantity = i128::from(op.quantity);
        let has_copy = matches!(item, Item::Model(_) | Item::Data(_) | Item::Program(_));
        if !has_copy {
            offer.terms.stock = offer
                .terms
                .stock
                .checked_sub(op.quantity)
                .expect("audit: sold beyond the stock");
            offer.is_open = offer.terms.stock > 0;
        }
        let (price, label) = match &item {
            Item::Credits => (div_up(listed * quantity, MILLION), "credits bought"),
            Item::Agent(_) => panic!("audit: an agent was sold"),
            _ => (0, "content bought"),
        };
        let fee = div_up(price, 100);
        let known = offer.buyers.entry(buyer).or_default();
        known.has_copy = has_copy;
        known.fees += fee;
        self.reach(label);
        self.debit(buyer, price + fee);
        self.treasury += fee;
        if item == Item::Credits {
            self.move_credits(seller, buyer, quantity);
        }
        self.share_revenue(&op.listing, price, 1);
    }

    fn share_revenue(&mut self, id: &Hash, revenue: i128, citations: i128) {
        let mut kept = revenue;
        for (ancestor, ppm) in self.offers[id].shares.clone() {
            self.offer(&ancestor).citations += citations;
            self.earn(&ancestor, revenue * ppm / MILLION);
            kept -= revenue * ppm / MILLION;
            self.reach("ancestor paid");
        }
        self.earn(id, kept);
    }

    fn earn(&mut self, id: &Hash, amount: i128) {
        self.offer(id).earned += amount;
        self.credit(self.offers[id].seller, amount);
    }

    pub(super) fn rate(&mut self, sender: AccountId, op: &Rate) {
        let buyer = self
            .offer(&op.listing)
            .buyers
            .get_mut(&sender)
            .expect("audit: a rating without a payment");
        assert!((1..=5).contains(&op.stars), "audit: {} stars", op.stars);
        buyer.rating = Some((op.stars.into(), buyer.fees.max(1)));
    }

    /// Returns the royalty of an escrow that names this listing.
    pub(super) fn royalty_ppm(&self, id: &Hash, module: Hash) -> i128 {
        match &self.offers[id].item {
            Item::Program(content) if content.hash == module => {
                self.offers[id].terms.royalty_ppm.into()
            }
            Item::Agent(_) => 0,
            item => panic!("audit: a task named {item:?}"),
        }
    }

    /// Pays the royalty of a part. The part counts as a use unless the seller asked for it, or
    /// another host served the seller's agent.
    pub(super) fn ran(
        &mut self,
        id: &Hash,
        [requester, host]: [AccountId; 2],
        [base, royalty, fees]: [i128; 3],
        runs: i128,
    ) {
        let offer = self.offer(id);
        let is_agent = matches!(offer.item, Item::Agent(_));
        let is_use = requester != offer.seller && (!is_agent || host == offer.seller);
        if is_use {
            offer.runs += runs;
            offer.earned += if is_agent { base } else { 0 };
            offer.buyers.entry(requester).or_default().fees += fees;
            self.reach(if is_agent {
                "listed agent called"
            } else {
                "listed program run"
            });
        }
        self.share_revenue(id, royalty, if is_use { runs } else { 0 });
    }
}
