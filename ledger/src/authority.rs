//! Validator-set tracking for light clients: starts at the genesis and follows each validator-set
//! change.

use crate::codec::encode;
use crate::finality::{Certificate, CertificateError, ValidatorSet};
use crate::genesis::Genesis;
use crate::keys::verify;
use crate::member_recovery::MemberRecovery;
use crate::signing::ChainContext;
use crate::types::{Epoch, Height, NetworkKind, Round};
use crate::validator_set_change::{
    BlockResult, MAX_SET_CHANGE_BYTES, RestartTerms, SignedRestartTerms, ValidatorSetChange,
    ValidatorSetChangeError, VotedSetChange,
};

/// The current validator set, derived from the genesis and the validator-set changes since then.
#[derive(Debug, Clone)]
pub struct Authority {
    context: ChainContext,
    /// Decides who may force a validator-set change: a surviving member in a private mesh, or the
    /// operators on a public network.
    kind: NetworkKind,
    epoch: Epoch,
    round: Round,
    validators: ValidatorSet,
    last: Option<Last>,
}

/// The most recent validator-set change.
#[derive(Debug, Clone)]
struct Last {
    /// The last block before the change.
    block: BlockResult,
    /// The previous validator set. It signed `block` and, after a restart, any other retained
    /// blocks.
    before: ValidatorSet,
    /// The restart command's terms, if a restart or a recovery made the change.
    order: Option<RestartTerms>,
}

/// The reason a certificate is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(
    missing_docs,
    reason = "each variant's error message describes its fields"
)]
pub enum AuthorityError {
    #[error("validator-set change {number} is invalid")]
    ValidatorSetChange {
        number: usize,
        #[source]
        source: ValidatorSetChangeError,
    },
    #[error(
        "the certificate is for epoch {epoch}, round {round}, but the known validator-set changes \
         lead to epoch {known_epoch}, round {known_round}"
    )]
    OtherEpoch {
        epoch: Epoch,
        round: Round,
        known_epoch: Epoch,
        known_round: Round,
    },
    #[error(
        "the certificate is for block {height}, but its validator set became active only after \
         block {last}"
    )]
    BeforeSetChange { height: Height, last: Height },
    #[error("the certificate is not valid")]
    Certificate(#[from] CertificateError),
}

impl Authority {
    /// Starts with the validator set of the genesis.
    pub fn of(genesis: &Genesis) -> Self {
        Self {
            context: genesis.context(),
            kind: genesis.kind(),
            epoch: Epoch(0),
            round: Round(0),
            validators: genesis.validators.clone(),
            last: None,
        }
    }

    /// Resumes from the last two validator-set changes without verifying them. The caller must have
    /// verified them earlier.
    pub fn resume(genesis: &Genesis, last: &[ValidatorSetChange]) -> Self {
        let mut authority = Self::of(genesis);
        for handover in last {
            authority.enter(handover, handover.leads_to());
        }
        authority
    }

    /// Verifies and applies the given validator-set changes in order. To process a stream of
    /// changes without buffering it, call [`Self::pass`] for each one.
    pub fn led_by(
        genesis: &Genesis,
        validator_set_changes: &[ValidatorSetChange],
    ) -> Result<Self, AuthorityError> {
        let mut authority = Self::of(genesis);
        for (number, handover) in (1..).zip(validator_set_changes) {
            authority
                .pass(handover)
                .map_err(|source| AuthorityError::ValidatorSetChange { number, source })?;
        }
        Ok(authority)
    }

    /// Returns the chain context.
    pub const fn context(&self) -> &ChainContext {
        &self.context
    }

    /// Returns the current validator set.
    pub const fn validators(&self) -> &ValidatorSet {
        &self.validators
    }

    /// Returns the current epoch and round.
    pub const fn place(&self) -> (Epoch, Round) {
        (self.epoch, self.round)
    }

    /// Verifies and applies one validator-set change.
    ///
    /// # Errors
    /// Fails if the change is invalid. `self` is then unchanged.
    pub fn pass(&mut self, handover: &ValidatorSetChange) -> Result<(), ValidatorSetChangeError> {
        let bytes = encode(handover).len();
        if bytes > MAX_SET_CHANGE_BYTES {
            return Err(ValidatorSetChangeError::TooLarge { bytes });
        }
        let place = match handover {
            ValidatorSetChange::Restart(signed) => {
                self.check_restart(&signed.terms, || self.check_operators(signed))?
            }
            ValidatorSetChange::Recovery(recovery) => {
                self.check_restart(&recovery.terms, || self.check_survivor(recovery))?
            }
            ValidatorSetChange::Voted(voted) => self.check_voted(voted)?,
        };
        self.enter(handover, place);
        Ok(())
    }

    fn enter(&mut self, handover: &ValidatorSetChange, (epoch, round): (Epoch, Round)) {
        let order = handover.restart_terms().cloned();
        let before = std::mem::replace(&mut self.validators, handover.validators().clone());
        self.epoch = epoch;
        self.round = round;
        self.last = Some(Last {
            block: handover.last(),
            before,
            order,
        });
    }

    /// Verifies a certificate.
    ///
    /// Normally the current validators must have signed it, and its block must come after the last
    /// validator-set change. The base block and the retained blocks of the last restart command are
    /// exceptions. For these blocks, votes from the previous validators are accepted even without a
    /// quorum.
    pub fn check(&self, certificate: &Certificate) -> Result<(), AuthorityError> {
        if let Some(Last {
            order: Some(terms),
            before,
            ..
        }) = &self.last
            && terms.lists_result(&BlockResult::of(certificate))
            && (certificate.epoch, certificate.round) != self.place()
        {
            return Ok(certificate.check_signatures(before, &self.context)?);
        }

        let epoch = certificate.epoch;
        let round = certificate.round;
        if (epoch, round) != self.place() {
            let (known_epoch, known_round) = self.place();
            return Err(AuthorityError::OtherEpoch {
                epoch,
                round,
                known_epoch,
                known_round,
            });
        }

        let last = self
            .last
            .as_ref()
            .map_or(Height(0), |last| last.block.height);
        if certificate.height <= last {
            return Err(AuthorityError::BeforeSetChange {
                height: certificate.height,
                last,
            });
        }

        Ok(certificate.verify(&self.validators, &self.context)?)
    }

    /// Validates a restart command and returns the epoch and round that it starts.
    fn check_restart(
        &self,
        terms: &RestartTerms,
        check_signers: impl FnOnce() -> Result<(), ValidatorSetChangeError>,
    ) -> Result<(Epoch, Round), ValidatorSetChangeError> {
        if terms.context != self.context {
            return Err(ValidatorSetChangeError::OtherChain {
                found: terms.context.chain,
                expected: self.context.chain,
            });
        }
        if let Some(name) = terms.new_chain {
            return Err(ValidatorSetChangeError::NewChain(name));
        }
        if terms.validators.is_empty() || !terms.validators.is_well_formed() {
            return Err(ValidatorSetChangeError::Validators);
        }

        let expected_epoch = if terms.validators == self.validators {
            self.epoch
        } else {
            self.epoch.next()
        };
        let expected_round = self.round.next();
        if (terms.epoch, terms.round) != (expected_epoch, expected_round) {
            let epoch = terms.epoch;
            let round = terms.round;
            return Err(ValidatorSetChangeError::Sequence {
                epoch,
                round,
                expected_epoch,
                expected_round,
            });
        }

        let base = terms.base.height;
        self.check_base(&terms.base)
            .map_err(|_| ValidatorSetChangeError::Base(base))?;
        // A restart must not revert blocks retained by an earlier restart.
        if self
            .last
            .as_ref()
            .is_some_and(|last| base < last.block.height)
        {
            return Err(ValidatorSetChangeError::Base(base));
        }

        check_signers()?;

        let mut height = base;
        for retained in &terms.retained {
            height = height.next();
            if retained.height != height {
                return Err(ValidatorSetChangeError::Stays(base));
            }
        }
        Ok((terms.epoch, terms.round))
    }

    /// Like [`Self::check`], but also accepts the last block of the previous epoch, which may still
    /// be the tip.
    fn check_base(&self, base: &Certificate) -> Result<(), AuthorityError> {
        match &self.last {
            Some(Last {
                block,
                before,
                order: None,
            }) if *block == BlockResult::of(base) => Ok(base.verify(before, &self.context)?),
            _ => self.check(base),
        }
    }

    /// Validates the last block of an epoch and returns the epoch and round that follow it.
    fn check_voted(
        &self,
        voted: &VotedSetChange,
    ) -> Result<(Epoch, Round), ValidatorSetChangeError> {
        let VotedSetChange {
            header,
            certificate,
            validators,
        } = voted;
        let height = header.height;
        if header.chain != self.context.chain {
            return Err(ValidatorSetChangeError::OtherChain {
                found: header.chain,
                expected: self.context.chain,
            });
        }
        if validators.is_empty() || !validators.is_well_formed() || *validators == self.validators {
            return Err(ValidatorSetChangeError::Validators);
        }

        let claimed = (
            header.id(),
            header.epoch,
            header.round,
            height,
            header.parent,
        );
        let certified = (
            certificate.block,
            certificate.epoch,
            certificate.round,
            certificate.height,
            certificate.parent,
        );
        if claimed != certified || header.next_validators_hash != validators.hash() {
            return Err(ValidatorSetChangeError::NotNamed(height));
        }

        // `check` also accepts the last restart's base and retained blocks, whose headers name the
        // replaced validators.
        if (certificate.epoch, certificate.round) != self.place() {
            return Err(ValidatorSetChangeError::Base(height));
        }
        self.check(certificate)
            .map_err(|_| ValidatorSetChangeError::Base(height))?;
        Ok((self.epoch.next(), self.round))
    }

    fn check_survivor(&self, recovery: &MemberRecovery) -> Result<(), ValidatorSetChangeError> {
        if !self.kind.is_membership_closed() {
            return Err(ValidatorSetChangeError::NetworkKind);
        }
        if !recovery.is_authorised(&self.validators) {
            return Err(ValidatorSetChangeError::Survivor(recovery.survivor.node));
        }
        Ok(())
    }

    /// Verifies that the operators at the base block signed. Every signature must be valid, even
    /// beyond the threshold. Otherwise anyone could alter a proof by appending invalid signatures
    /// (malleability).
    ///
    /// Operators can remove validators, but cannot add any. So former operators, who can still
    /// prove that they held office at an old block, cannot certify a branch of their own. A sole
    /// authority may replace its own validator key, which gives it no new power.
    fn check_operators(&self, signed: &SignedRestartTerms) -> Result<(), ValidatorSetChangeError> {
        if self.kind.is_membership_closed() {
            return Err(ValidatorSetChangeError::NetworkKind);
        }
        let base = &signed.terms.base;
        let operators = signed
            .operators
            .verify(base)
            .ok_or(ValidatorSetChangeError::UnprovenOperators(base.height))?;

        let next = &signed.terms.validators;
        let keeps_sole_authority = operators.sole_authority(&self.validators).is_some()
            && operators.sole_authority(next).is_some()
            && next
                .0
                .iter()
                .all(|seat| self.validators.get(seat.node).is_some());
        if let Some(node) = next.added_since(&self.validators)
            && !keeps_sole_authority
        {
            return Err(ValidatorSetChangeError::NewValidator(node));
        }

        let found = signed.signatures.len();
        let threshold = operators.threshold;
        if found < usize::from(threshold.max(1)) {
            return Err(ValidatorSetChangeError::TooFewOperators { found, threshold });
        }

        let message = signed.terms.signing_hash();
        let mut last = None;
        for keyed in &signed.signatures {
            let ascends = last.is_none_or(|last| last < keyed.key);
            let is_operator = operators.keys.contains(&keyed.key);
            if !ascends || !is_operator || !verify(&keyed.key, message.as_bytes(), &keyed.signature)
            {
                return Err(ValidatorSetChangeError::Signature(keyed.key));
            }
            last = Some(keyed.key);
        }
        Ok(())
    }
}
