//! Tables of invalid operations on listings and awards.

use super::scene::{HOUR_MS, award, buy, content, endorse, offer};
use super::table::check;
use crate::common::tasks::escrow_terms;
use crate::common::{alice, bob, id_of, key, operator};
use mesh30k_ledger::features::awards::AwardTerms;
use mesh30k_ledger::features::market::{Item, ListingTerms};
use mesh30k_ledger::operation::*;
use mesh30k_ledger::types::{Hash, NodeId, Uftns};

const MAX: u64 = u64::MAX;

#[test]
fn rejects_invalid_listing_terms() {
    check(|_| {
        let sell = |item, price, stock| Operation::Publish(offer(item, price, stock));
        let with = |item, change: fn(&mut ListingTerms)| {
            let mut op = offer(item, 0, 0);
            change(&mut op.terms);
            Operation::Publish(op)
        };
        let data = || Item::Data(content(b"new"));
        let program = |name| Item::Program(content(name));
        vec![
            (
                "OutOfBounds { field: Title",
                bob(),
                with(data(), |t| t.title = String::new()),
            ),
            (
                "OutOfBounds { field: Title",
                bob(),
                with(data(), |t| t.title = "t".repeat(81)),
            ),
            (
                "ControlInTitle",
                bob(),
                with(data(), |t| t.title = "a\nb".into()),
            ),
            (
                "OutOfBounds { field: About",
                bob(),
                with(data(), |t| t.about = "a".repeat(1_025)),
            ),
            ("OutOfBounds { field: Stock", bob(), sell(data(), 1, MAX)),
            (
                "OutOfBounds { field: Price",
                bob(),
                sell(Item::Credits, 0, 1),
            ),
            (
                "OutOfBounds { field: Price",
                key(1),
                sell(Item::Agent("a".into()), MAX, 0),
            ),
            (
                "OutOfBounds { field: Royalty",
                bob(),
                with(data(), |t| t.royalty_ppm = 1),
            ),
            (
                "OutOfBounds { field: Royalty",
                bob(),
                with(program(b"new".as_slice()), |t| t.royalty_ppm = 200_001),
            ),
            (
                "OutOfBounds { field: Royalty",
                bob(),
                with(program(b"new"), |t| t.royalty_ppm = u32::MAX),
            ),
            (
                "OutOfBounds { field: Royalty",
                key(4),
                with(program(b"module"), |t| t.royalty_ppm = 100_001),
            ),
            (
                "Unknown(DeliveryNode",
                bob(),
                with(data(), |t| t.node = None),
            ),
            (
                "UnknownNode",
                bob(),
                with(data(), |t| t.node = Some(NodeId(MAX))),
            ),
            (
                "OutOfBounds { field: AgentName",
                key(1),
                sell(Item::Agent(String::new()), 0, 0),
            ),
            (
                "OutOfBounds { field: AgentName",
                key(1),
                sell(Item::Agent("a".repeat(33)), 0, 0),
            ),
            ("NodeMissing", bob(), sell(Item::Agent("a".into()), 0, 0)),
            ("CreditsShort", bob(), sell(Item::Credits, 1, MAX)),
            // The terms are checked before the seller.
            (
                "OutOfBounds { field: Stock",
                alice(),
                sell(Item::Credits, 1, 0),
            ),
        ]
    });
}

#[test]
fn rejects_invalid_parents() {
    check(|scene| {
        let derive = |name: &[u8], parents: &[(Hash, u32)]| {
            let parents = parents
                .iter()
                .map(|&(listing, ppm)| Parent { listing, ppm })
                .collect();
            Operation::Publish(Publish {
                parents,
                ..offer(Item::Data(content(name)), 0, 0)
            })
        };
        let data = scene.trade.data;
        vec![
            (
                "OutOfBounds { field: Parents",
                bob(),
                derive(b"new", &[(data, 1); 9]),
            ),
            (
                "OutOfBounds { field: Parents",
                key(1),
                derive(b"atlas", &[(data, 1)]),
            ),
            (
                "OutOfBounds { field: ParentShare,",
                bob(),
                derive(b"new", &[(data, 0)]),
            ),
            (
                "OutOfBounds { field: ParentShare,",
                bob(),
                derive(b"new", &[(data, u32::MAX)]),
            ),
            (
                "OutOfBounds { field: ParentShares",
                bob(),
                derive(b"new", &[(data, 500_000), (data, 1)]),
            ),
            (
                "OutOfBounds { field: Ancestors",
                bob(),
                derive(b"new", &[(scene.trade.survey, 500_000)]),
            ),
            ("Unknown(Listing", bob(), derive(b"new", &[(Hash::ZERO, 1)])),
        ]
    });
}

#[test]
fn rejects_invalid_purchases_and_ratings() {
    check(|scene| {
        let trade = &scene.trade;
        let take = |listing, quantity| Operation::Buy(buy(listing, quantity));
        let unlist = |listing| Operation::Unlist(Unlist { listing });
        let rate = |listing, stars| Operation::Rate(Rate { listing, stars });
        let mut cases = vec![
            ("Unknown(Listing", bob(), take(Hash::ZERO, 1)),
            (
                "Unknown(DeliveryNode",
                bob(),
                Operation::Buy(Buy {
                    deliver_to: None,
                    ..buy(trade.data, 1)
                }),
            ),
            (
                "PriceRaised",
                alice(),
                Operation::Buy(Buy {
                    max_price: Uftns::ZERO,
                    ..buy(trade.credits, 1)
                }),
            ),
            ("AgentNotForSale", bob(), take(trade.agent, 1)),
            ("SelfReference(Buy", key(1), take(trade.data, 1)),
            ("AlreadyDone(ListingClosed", bob(), take(trade.closed, 1)),
            ("Overdrawn", bob(), take(trade.unaffordable, 1)),
            // This seller has less left than it listed.
            ("CreditsShort", alice(), take(trade.credits, 4_000)),
            ("Unknown(Listing", bob(), unlist(Hash::ZERO)),
            ("NotOwner { what: Listing", bob(), unlist(trade.data)),
            ("AlreadyDone(ListingClosed", key(1), unlist(trade.closed)),
            ("OutOfBounds { field: Stars", alice(), rate(trade.data, 0)),
            ("OutOfBounds { field: Stars", alice(), rate(trade.data, 6)),
            ("Unknown(Listing", alice(), rate(Hash::ZERO, 5)),
            ("Unknown(Purchase", key(1), rate(trade.data, 5)),
        ];
        let limited = [trade.data, trade.credits].map(|id| [take(id, 0), take(id, MAX)]);
        cases.extend(
            limited
                .into_iter()
                .flatten()
                .map(|op| ("OutOfBounds { field: Quantity", key(3), op)),
        );
        cases
    });
}

#[test]
fn rejects_escrows_with_invalid_listings() {
    check(|scene| {
        let terms = || escrow_terms(&scene.world, 1, HOUR_MS);
        let open = |listing| {
            Operation::EscrowOpen(EscrowOpen {
                listing: Some(listing),
                ..terms()
            })
        };
        vec![
            ("Unknown(Listing", alice(), open(Hash::ZERO)),
            ("WrongListing", alice(), open(scene.trade.data)),
            ("WrongListing", alice(), open(scene.trade.rare)),
        ]
    });
}

#[test]
fn rejects_invalid_awards() {
    check(|_| {
        let cancel = |award| Operation::CancelAward(CancelAward { award });
        vec![
            ("ZeroAmount", key(2), endorse(award(0))),
            ("AwardLimit", key(2), endorse(award(MAX))),
            ("AwardUnfunded", key(3), endorse(award(50_000_000))),
            ("MissingRole", alice(), endorse(award(5))),
            (
                "SelfReference(Endorse",
                key(2),
                endorse(AwardTerms {
                    to: id_of(&key(2)),
                    ..award(5)
                }),
            ),
            ("AlreadyDone(Endorsed", key(2), endorse(award(5))),
            ("AlreadyDone(AwardDecided", key(3), endorse(award(6))),
            ("MissingRole", key(2), cancel(award(5).id())),
            ("Unknown(Award", operator(), cancel(Hash::ZERO)),
            (
                "AlreadyDone(AwardDecided",
                operator(),
                cancel(award(6).id()),
            ),
        ]
    });
}
