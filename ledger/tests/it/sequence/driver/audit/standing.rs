//! Auditor model of reputation and confidence. A run covers only a few days, so decay is not modelled.

use super::Auditor;
use mesh30k_ledger::types::{AccountId, TxId};
use std::collections::BTreeMap;

pub const PAID: i128 = 2;
pub const NEVER_OPENED: i128 = -20;
pub const TOO_HIGH: i128 = -50;
pub const OFFENCE: i128 = -300;

struct Won {
    winner: AccountId,
    expected: i128,
}

#[derive(Default)]
pub struct Reputations {
    scores: BTreeMap<AccountId, i128>,
    confidence: BTreeMap<AccountId, i128>,
    won: BTreeMap<TxId, Won>,
    reached: Vec<&'static str>,
}

impl Auditor {
    /// Returns the account's reputation and its confidence in ppm.
    pub fn standing(&self, id: &AccountId) -> (i128, i128) {
        let of = |map: &BTreeMap<AccountId, i128>, start| map.get(id).copied().unwrap_or(start);
        (of(&self.standings.scores, 500), of(&self.standings.confidence, 500_000))
    }

    /// Returns the coverage labels reached since the last call.
    pub fn reached(&mut self) -> Vec<&'static str> {
        std::mem::take(&mut self.standings.reached)
    }

    pub(super) fn reach(&mut self, label: &'static str) {
        self.standings.reached.push(label);
    }

    pub(super) fn judged(&mut self, who: AccountId, by: i128) {
        let score = self.standings.scores.entry(who).or_insert(500);
        *score = (*score + by).clamp(0, 1_000);
    }

    /// Asserts that the winner has the best bid. Bids are ranked by cost / (reputation x confidence), lowest first, as
    /// exact fractions. The cost is the price plus carbon at 0.1 FTNS/g, in millionths of a uFTNS. Ties go to the
    /// lowest account id.
    pub(super) fn best_won(&self, bids: &BTreeMap<AccountId, Option<(i128, i128)>>, winner: AccountId) {
        let opened = bids.iter().filter_map(|(who, bid)| Some((*who, (*bid)?)));
        let weighed = opened.map(|(who, (price, carbon))| {
            let (score, confidence) = self.standing(&who);
            (who, price * 1_000_000 + carbon * 100_000, score.max(1) * confidence)
        });
        let all: Vec<_> = weighed.collect();
        let (_, cost, trust) = all.iter().find(|(who, ..)| *who == winner).expect("audit: the winner bid");
        for (who, other, other_trust) in &all {
            let (own, theirs) = (cost * other_trust, other * trust);
            assert!(own < theirs || (own == theirs && winner <= *who), "audit: {who} bid better than {winner}");
        }
    }

    pub(super) fn has_won(&mut self, order: TxId, winner: AccountId, expected: i128) {
        self.standings.won.insert(order, Won { winner, expected });
    }

    /// Updates the winner's confidence and reputation from the accuracy of its carbon prediction.
    ///
    /// An error of at most 10 % earns 2 reputation points, at most 25 % earns 1, and at most 50 % earns none. An error
    /// of at most 75 % costs 1 point, and a larger one costs 2.
    pub(super) fn served(&mut self, order: &TxId, footprint_ug: i128) {
        let Some(Won { winner, expected, .. }) = self.standings.won.remove(order) else { return };
        let (low, high) = (expected.min(footprint_ug) + 10, expected.max(footprint_ug) + 10);
        let near = low * 1_000_000 / high;
        let confidence = self.standings.confidence.entry(winner).or_insert(500_000);
        *confidence = ((*confidence * 7 + near) / 8).max(100_000);
        let steps = [(9, 10, 2), (3, 4, 1), (1, 2, 0), (1, 4, -1)];
        let step = steps.iter().find(|(part, of, _)| low * of >= high * part).map_or(-2, |(_, _, step)| *step);
        self.standings.reached.push(if step > 0 { "order served as expected" } else { "order served unexpectedly" });
        self.judged(winner, step);
    }
}
