//! Validation of incoming votes and certificates, and handling of misbehaviour.

use mesh30k_ledger::finality::{Certificate, Phase, SignedHeader, SignedVote};
use mesh30k_ledger::types::{Epoch, Height, NodeId, Round, TimeMs};

use super::{ChainAction, ChainTracker, Final, VOTE_WINDOW};
use crate::finality::evidence::{self, Evidence};
use crate::finality::halt::{HaltCause, HaltContext, HaltReport};
use crate::finality::refusals::Refusal;
use crate::finality::suspects::Offence;
use crate::finality::vote_set::{Added, Subject};

impl ChainTracker {
    /// Validates a vote, checking the signature last. Returns the earlier vote that it conflicts
    /// with, if any.
    pub(super) fn admit_vote(
        &self,
        signed: &SignedVote,
    ) -> Result<Option<Box<SignedVote>>, Refusal> {
        let vote = &signed.vote;
        self.check_window(vote.phase, vote.epoch, vote.round, vote.height)?;
        if self.config.validators.get(vote.validator).is_none() {
            return Err(Refusal::UnknownValidator);
        }

        let outcome = self.vote_set.compare(vote);
        if outcome == Added::Duplicate {
            return Err(Refusal::Duplicate);
        }

        evidence::signed_vote(signed, &self.config.validators, &self.config.context)
            .map_err(|_| Refusal::BadSignature)?;
        Ok(match outcome {
            Added::Conflict(first) => Some(first),
            Added::New | Added::Duplicate => None,
        })
    }

    /// Validates a certificate. Returns the earlier certificate that it conflicts with, if any.
    pub(super) fn admit_certificate(
        &self,
        certificate: &Certificate,
        known: Option<&Certificate>,
    ) -> Result<Option<Certificate>, Refusal> {
        let subject = Subject::of_certificate(certificate);
        let key = subject.key();
        self.check_window(key.phase, key.epoch, key.round, key.height)?;
        let earlier = known.map(Subject::of_certificate);
        if earlier.as_ref() == Some(&subject) {
            return Err(Refusal::Duplicate);
        }
        certificate
            .verify(&self.config.validators, &self.config.context)
            .map_err(|_| Refusal::BadCertificate)?;
        Ok(known.cloned())
    }

    fn check_window(
        &self,
        phase: Phase,
        epoch: Epoch,
        round: Round,
        height: Height,
    ) -> Result<(), Refusal> {
        if phase != Phase::First || (epoch, round) != (self.config.epoch, self.config.round) {
            return Err(Refusal::OtherRound);
        }
        let oldest = self
            .recent
            .front()
            .map_or(self.tip.height.next(), |oldest| oldest.height);
        if height < oldest {
            return Err(Refusal::Stale);
        }
        if height.0 > self.tip.height.0.saturating_add(VOTE_WINDOW) {
            return Err(Refusal::TooFarAhead);
        }
        Ok(())
    }

    /// Returns the certificate for a height, if the tracker has one.
    pub(super) fn certificate_at(&self, height: Height) -> Option<&Certificate> {
        let recent = self
            .recent
            .iter()
            .find(|one| one.height == height)
            .map(|one| &one.certificate);
        recent.or_else(|| self.certificates.get(&height))
    }

    /// Returns the certificate received for a height, or assembles one from a quorum of votes.
    pub(super) fn certificate_for(&self, height: Height) -> Option<Certificate> {
        let assembled = || {
            let votes = self.vote_set.quorum(height, self.quorum)?;
            Certificate::assemble(&votes).ok()
        };
        self.certificates.get(&height).cloned().or_else(assembled)
    }

    pub(super) fn on_double_vote(
        &mut self,
        now: TimeMs,
        first: SignedVote,
        second: SignedVote,
    ) -> Vec<ChainAction> {
        let validator = second.vote.validator;
        let vote = second.vote;
        let mut actions = Vec::new();
        if Some(validator) == self.config.own {
            actions.push(ChainAction::OwnVoteSeen { vote });
        }
        let evidence = Evidence::DoubleVote { first, second };
        actions.extend(self.convict(now, validator, Offence::DoubleVote, evidence));
        actions
    }

    /// Detects a proposer that signed two headers for the same height and term. `verified` means
    /// that the application has already checked the signature, as it does for every executed block.
    pub(super) fn watch_header(
        &mut self,
        now: TimeMs,
        signed: SignedHeader,
        verified: bool,
    ) -> Vec<ChainAction> {
        let proposer = signed.header.proposer;
        let height = signed.header.height;
        let near = height.0.abs_diff(self.tip.height.0) <= VOTE_WINDOW;
        if !near || !(verified || self.is_signed(&signed)) {
            return Vec::new();
        }

        match self.suspects.watch(signed) {
            Some(first) => {
                let evidence = Evidence::DoubleHeader {
                    first,
                    second: signed,
                };
                self.convict(now, proposer, Offence::DoubleHeader, evidence)
            }
            None => Vec::new(),
        }
    }

    /// Returns whether the header has a valid signature of a validator.
    pub(super) fn is_signed(&self, signed: &SignedHeader) -> bool {
        evidence::signed_header(signed, &self.config.validators, &self.config.context).is_ok()
    }

    /// Reports votes that agree with the final block id at this height but have a different
    /// execution result (commitment).
    pub(super) fn report_refuted(&mut self, height: Height) -> Vec<ChainAction> {
        let Some(final_block) = self.recent.iter().find(|one| one.height == height) else {
            return Vec::new();
        };
        let Final {
            block, commitment, ..
        } = final_block;
        let expected = commitment.hash();

        let mut actions = Vec::new();
        for vote in self.vote_set.at(height) {
            let refuted = vote.vote.block == *block && vote.vote.commitment != expected;
            if refuted
                && self
                    .suspects
                    .note(vote.vote.validator, Offence::RefutedVote)
            {
                let evidence = Evidence::RefutedVote {
                    vote: *vote,
                    own: *commitment,
                };
                actions.push(ChainAction::Report {
                    evidence: Box::new(evidence),
                });
            }
        }
        actions
    }

    /// Reports a misbehaving validator. Halts the chain if enough validators have equivocated to
    /// fork it.
    fn convict(
        &mut self,
        now: TimeMs,
        node: NodeId,
        offence: Offence,
        evidence: Evidence,
    ) -> Vec<ChainAction> {
        let height = evidence.height();
        if !self.suspects.convict(node, offence, evidence.clone()) {
            return Vec::new();
        }
        let mut actions = vec![ChainAction::Report {
            evidence: Box::new(evidence),
        }];
        if self.suspects.too_many() {
            let proofs = self.suspects.proofs().to_vec();
            actions.extend(self.halt(now, HaltCause::TooManyOffenders, height, proofs));
        }
        actions
    }

    pub(super) fn halt(
        &mut self,
        now: TimeMs,
        cause: HaltCause,
        height: Height,
        evidence: Vec<Evidence>,
    ) -> Option<ChainAction> {
        let set = &self.config.validators;
        let context = &self.config.context;

        let mut culprits: Vec<NodeId> = Vec::new();
        for finding in evidence
            .iter()
            .filter_map(|one| one.verify(set, context).ok())
        {
            culprits.extend(finding.culprits);
        }
        culprits.sort_unstable();
        culprits.dedup();

        let at = HaltContext {
            context,
            last_final: (self.tip.height, self.tip.block),
            reporter: self.config.own,
            now,
        };
        let report = HaltReport::new(cause, height, culprits, &evidence, &at);

        // Only the first halt is reported.
        if !self.halt.latch(report.clone()) {
            return None;
        }
        Some(ChainAction::Halt {
            report: Box::new(report),
        })
    }
}
