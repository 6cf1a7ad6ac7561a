//! Auditor model of auctions, contributions and content.

use super::{AuctionModel, Auditor, EMISSION, Earned, Locked, standing};
use mesh30k_ledger::features::emission::Contribution;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, Hash, TxId};
use std::collections::BTreeMap;

const BID_BOND: i128 = 5_001;

impl Auditor {
    pub(super) fn traded(&mut self, tx: &Transaction, id: TxId) {
        match &tx.op {
            Operation::OpenAuction(op) => {
                let (max, reserve) = (i128::from(op.max_price.0), i128::from(op.reserve.0));
                self.debit(tx.account, max + reserve);
                let (opener, listed) = (tx.account, self.books[&tx.account].listed);
                self.lots.insert(id, AuctionModel { opener, max, reserve, listed, bids: BTreeMap::new() });
            }
            Operation::SealBid(op) => {
                self.debit(tx.account, BID_BOND);
                let lot = self.lots.get_mut(&op.auction).expect("audit: an unknown auction");
                assert!(lot.bids.insert(tx.account, None).is_none(), "audit: a second bid");
            }
            Operation::OpenBid(op) => {
                let lot = self.lots.get_mut(&op.auction).expect("audit: an unknown auction");
                let before = lot.bids.insert(tx.account, Some((i128::from(op.price.0), i128::from(op.carbon_ug))));
                assert_eq!(before, Some(None), "audit: a bid that was not sealed, or opened twice");
            }
            Operation::ClaimContribution(op) => {
                let seen = [Contribution::Hosting, Contribution::Validating];
                assert!(!seen.contains(&op.kind), "audit: a claim on a payment that the ledger makes automatically");
                let (account, amount) = (tx.account, i128::from(op.amount.0));
                self.earned.insert(op.evidence, Earned { account, kind: op.kind, amount, attested: 0 });
            }
            Operation::AttestContribution(op) => self.attested(op.evidence),
            Operation::RegisterContent(op) => {
                assert!(self.contents.insert(op.content, op.clone()).is_none(), "audit: content registered twice");
            }
            Operation::BuyUse(op) => self.bought(tx.account, op.content),
            Operation::RateContent(op) => self.rated(op.content, op.stars),
            Operation::CollectRoyalties(op) => self.collected(op.content),
            Operation::ReportIntensity(_)
            | Operation::DeclareHardware(_)
            | Operation::ChangeAddresses(_)
            | Operation::RotateKey(_)
            | Operation::AttestSector(_)
            | Operation::SignalVersion(_)
            | Operation::SignalEmergency(_) => {}
            Operation::DeclarePurpose(op) => self.declared(tx.account, op.escrow, op.purpose),
            Operation::ReclassifyPurpose(op) => self.reclassified(tx.account, op.escrow, op.purpose),
            _ => self.ordered(tx, id),
        }
    }

    fn bought(&mut self, buyer: AccountId, content: Hash) {
        let price = i128::from(self.contents[&content].price.0);
        self.debit(buyer, price);
        self.used(content, buyer);
        self.earned_by_content(content, price, buyer);
    }

    /// Distributes the revenue of one use or download.
    pub(super) fn earned_by_content(&mut self, content: Hash, earned: i128, by: AccountId) {
        let own = self.contents[&content].owners.iter().any(|share| share.owner == by);
        self.earned_up(content, earned, (1, i128::from(!own)), Some(by));
    }

    /// Distributes revenue breadth-first over at most 16 content items: royalties go to parents, the rest to the
    /// owners, and rounding remainders to the treasury.
    pub(super) fn earned_up(
        &mut self,
        content: Hash,
        earned: i128,
        (uses, others): (i128, i128),
        by: Option<AccountId>,
    ) {
        let mut level = vec![(content, earned)];
        let mut known = 1;
        while !level.is_empty() {
            let mut above = Vec::new();
            for (id, earned) in level {
                let record = self.contents[&id].clone();
                let mut kept = earned;
                for parent in &record.parents {
                    let royalty = earned * i128::from(parent.royalty_ppm) / 1_000_000;
                    if royalty > 0 && known < 16 {
                        known += 1;
                        kept -= royalty;
                        above.push((parent.content, royalty));
                        self.cited(parent.content, uses, others, by);
                    }
                }
                let mut rest = kept;
                for share in &record.owners {
                    let due = kept * i128::from(share.ppm) / 1_000_000;
                    rest -= due;
                    self.credit(share.owner, due);
                }
                self.treasury += rest;
            }
            level = above;
        }
    }

    /// Pays a contribution on its second attestation, limited by the kind's share of the daily emission and by the
    /// supply cap.
    fn attested(&mut self, evidence: Hash) {
        let earned = self.earned.get_mut(&evidence).expect("audit: an unknown contribution was attested");
        earned.attested += 1;
        assert!(earned.attested <= 2, "audit: a contribution was paid twice");
        if earned.attested < 2 {
            return;
        }
        let (account, kind, amount) = (earned.account, earned.kind, earned.amount);
        let amount = amount + self.impact_bonus(evidence, account, amount);
        let day = self.now.0 / 86_400_000;
        if self.emitted.0 != day {
            self.emitted = (day, BTreeMap::new());
        }
        let percent = match kind {
            Contribution::Data | Contribution::Model | Contribution::Research => 15,
            Contribution::Governance => 5,
            _ => 10,
        };
        let before = self.emitted.1.entry(kind).or_default();
        let paid = amount.min(EMISSION * percent / 100 - *before).min(self.supply_cap - self.minted);
        *before += paid;
        self.minted += paid;
        self.credit(account, paid);
    }

    pub(super) fn auctioned(&mut self, id: TxId, winner: Option<AccountId>) {
        let lot = self.lots.remove(&id).expect("audit: an unknown auction ended");
        for (bidder, opened) in &lot.bids {
            match opened {
                Some(_) => self.credit(*bidder, BID_BOND),
                None => {
                    self.treasury += BID_BOND;
                    self.judged(*bidder, standing::NEVER_OPENED);
                }
            }
        }
        let fit = lot.bids.values().flatten().count();
        assert_eq!(winner.is_some(), fit > 0, "audit: a winner when and only when there is a bid");
        let Some(winner) = winner else { return self.credit(lot.opener, lot.max + lot.reserve) };
        let (amount, expected) = lot.bids[&winner].expect("audit: the winner opened its bid");
        self.best_won(&lot.bids, winner);
        self.has_won(id, winner, expected);
        self.credit(lot.opener, lot.max - amount);
        let (opener, reserve, listed) = (lot.opener, lot.reserve, lot.listed);
        let order = Locked::new(opener, listed, amount, reserve, 1);
        self.escrows.insert(id, order);
    }
}
