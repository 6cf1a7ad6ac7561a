//! Diagnosis of a split order: a Byzantine leader commits different blocks at one height on
//! different validators.
//!
//! The [agreement](crate::finality::agreement) normally settles this before any validator votes. If
//! too many are faulty for that, their votes differ and the chain may stop until operators recover
//! it. Votes carry only block ids. To identify the proposer, the validators exchange the headers of
//! the disputed blocks.

use mesh30k_ledger::finality::{Header, SignedHeader};
use mesh30k_ledger::types::{Height, NodeId, TimeMs};

use super::{ChainAction, ChainTracker};
use crate::finality::evidence::{Evidence, VotedHeader};
use crate::finality::suspects::Offence;

impl ChainTracker {
    /// Returns the header of the lowest non-final block if a validator has voted for another block
    /// at its height. The caller sends it to the other validators, also after a halt.
    pub fn disputed_header(&self) -> Option<SignedHeader> {
        let front = self.unfinal.front()?;
        self.vote_set
            .at(front.header.height)
            .find(|signed| signed.vote.block != front.block)?;
        self.suspects
            .headers_at(front.header.height)
            .find(|signed| signed.header == front.header)
    }

    /// Handles a disputed header from validator `from`. Proposers may not submit their own headers,
    /// so they cannot evict the stored ones.
    pub fn on_header(
        &mut self,
        now: TimeMs,
        from: NodeId,
        signed: SignedHeader,
    ) -> Vec<ChainAction> {
        let Header {
            proposer,
            height,
            epoch,
            round,
            ..
        } = signed.header;
        let is_wanted =
            from != proposer && (epoch, round) == (self.config.epoch, self.config.round);
        if self.halt.is_halted() || !is_wanted || !self.is_signed(&signed) {
            return Vec::new();
        }

        let mut actions = self.watch_header(now, signed, true);

        // The evidence needs two headers from one proposer, each with a vote for it.
        let rival = self
            .suspects
            .headers_at(height)
            .filter(|known| known.header.proposer == proposer && known.header != signed.header)
            .find_map(|known| self.with_vote(known));
        if let Some((first, second)) = rival.zip(self.with_vote(signed))
            && self.suspects.note(proposer, Offence::SplitOrder)
        {
            let evidence = Evidence::SplitOrder {
                first: Box::new(first),
                second: Box::new(second),
            };
            actions.push(ChainAction::Report {
                evidence: Box::new(evidence),
            });
        }
        actions
    }

    /// Returns the header of the lowest non-final block, and the validators that have not voted for
    /// it.
    pub fn awaited_votes(&self) -> Option<(Header, Vec<NodeId>)> {
        let front = self.unfinal.front()?;
        let vote_of = |node: NodeId| {
            self.vote_set
                .get(front.header.height, node)
                .map(|signed| signed.vote.block)
        };
        let validators = self.config.validators.0.iter().map(|seat| seat.node);
        Some((
            front.header,
            validators
                .filter(|node| vote_of(*node) != Some(front.block))
                .collect(),
        ))
    }

    /// Returns the height of the lowest non-final block, if this validator has voted for it and
    /// `node` has not. A vote for another block excuses `node`, because it may be the victim of a
    /// split order. That excuse does not apply to the block's own proposer.
    pub fn withheld_by(&self, node: NodeId) -> Option<Height> {
        let front = self
            .unfinal
            .front()
            .filter(|front| front.is_vote_requested)?;
        let vote = self.vote_set.get(front.header.height, node);
        let is_withheld = vote
            .is_none_or(|signed| signed.vote.block != front.block && front.header.proposer == node);
        is_withheld.then_some(front.header.height)
    }

    /// Pairs a header with a vote for its block by a validator other than the proposer.
    fn with_vote(&self, header: SignedHeader) -> Option<VotedHeader> {
        let votes = self.vote_set.at(header.header.height);
        votes
            .map(|vote| VotedHeader {
                header,
                vote: *vote,
            })
            .find(VotedHeader::is_matching)
    }
}
