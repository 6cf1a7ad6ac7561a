//! Evidence of validator misbehaviour. Verifying it requires only the validator set and the chain
//! context.

use std::collections::BTreeSet;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{self, CodecError};
use mesh30k_ledger::finality::{
    Certificate, Commitment, Equivocation, Header, SignedHeader, SignedVote, ValidatorSet,
};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{Height, NodeId};

use super::complaint::{SignedComplaint, Suspension, complaints_needed};
use super::sign_log::VoteKey;
use super::suspects::HeaderKey;
use super::vote_set::Subject;

/// Maximum size of encoded evidence, in bytes. This is many times the size of two certificates of
/// the largest validator set.
pub const MAX_EVIDENCE_BYTES: usize = 64 * 1024;

/// Evidence of misbehaviour or diverging execution, including the signed messages needed to verify
/// it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Evidence {
    /// Two different votes by one validator for the same (phase, epoch, round, height).
    DoubleVote {
        first: SignedVote,
        second: SignedVote,
    },
    /// Two different headers by one proposer for the same (epoch, round, term, height).
    DoubleHeader {
        first: SignedHeader,
        second: SignedHeader,
    },
    /// A vote whose commitment differs from the one computed by the reporting node.
    RefutedVote {
        vote: SignedVote,
        /// The commitment computed by the reporting node.
        own: Commitment,
    },
    /// A certificate whose block or commitment differs from the reporting node's execution result.
    RefutedCertificate {
        certificate: Certificate,
        /// The reporting node's header at the certificate's height.
        header: Header,
        /// The commitment computed by the reporting node, or `None` if that node rejected the block
        /// during execution.
        own: Option<Commitment>,
    },
    /// Two valid certificates for different blocks or commitments at the same height.
    ConflictingFinals {
        first: Certificate,
        second: Certificate,
    },
    /// A split vote: no result at this height can reach a quorum any more.
    NoQuorum { votes: Vec<SignedVote> },
    /// Concurrent complaints about one validator by a majority of the others.
    Complaints { complaints: Vec<SignedComplaint> },
    /// Two blocks by one proposer at one height, in any terms, each with another validator's vote.
    SplitOrder {
        first: Box<VotedHeader>,
        second: Box<VotedHeader>,
    },
}

/// A header with a vote for its block. An honest validator votes only for a block that Raft has
/// committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct VotedHeader {
    pub header: SignedHeader,
    pub vote: SignedVote,
}

impl VotedHeader {
    /// Returns whether the vote is for this block, and not by its proposer.
    pub(super) fn is_matching(&self) -> bool {
        let header = &self.header.header;
        let vote = &self.vote.vote;
        (vote.epoch, vote.round, vote.height, vote.block)
            == (header.epoch, header.round, header.height, header.id())
            && vote.validator != header.proposer
    }
}

/// Indicates whether evidence is conclusive on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The signatures alone prove the misbehaviour.
    Complete,
    /// The signatures are valid, but the block must be re-executed to find out which result is
    /// correct. A hardware memory error can also cause a wrong result, so a validator is penalised
    /// only after two independent re-executions confirm the fault.
    NeedsExecution,
    /// The signatures are valid, but the evidence relies on the claims of other validators. It
    /// never costs stake.
    Testimony,
}

/// The result of verifying evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The validators implicated by the evidence.
    pub culprits: Vec<NodeId>,
    /// Whether the evidence is conclusive on its own.
    pub proof: Proof,
}

/// Error returned for invalid evidence.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvidenceError {
    /// A signature or certificate failed verification.
    #[error("invalid evidence: {what} is not valid for this validator set")]
    Unsigned { what: &'static str },
    /// The messages are not for the same validator and height.
    #[error("invalid evidence: {what} are not for the same validator and height")]
    Unrelated { what: &'static str },
    /// The messages do not conflict.
    #[error("invalid evidence: {what} do not conflict")]
    NoContradiction { what: &'static str },
    /// The complaints are too few or unrelated.
    #[error(
        "invalid evidence: {needed} different validators must complain about one validator at the \
         same time"
    )]
    TooFewComplaints { needed: usize },
}

impl From<Equivocation> for Evidence {
    fn from(equivocation: Equivocation) -> Self {
        match equivocation {
            Equivocation::Votes { first, second } => Self::DoubleVote { first, second },
            Equivocation::Headers { first, second } => Self::DoubleHeader { first, second },
        }
    }
}

impl Evidence {
    /// Converts this evidence to slashable equivocations for the ledger. Two conflicting
    /// certificates yield one equivocation for each validator that signed both, provided that their
    /// phase, epoch, round and height match.
    pub fn equivocations(&self) -> Vec<Equivocation> {
        match self {
            Self::DoubleVote { first, second } => vec![Equivocation::Votes {
                first: *first,
                second: *second,
            }],
            Self::DoubleHeader { first, second } => vec![Equivocation::Headers {
                first: *first,
                second: *second,
            }],
            Self::ConflictingFinals { first, second } => {
                let place = |one: &Certificate| (one.phase, one.epoch, one.round, one.height);
                if place(first) != place(second) {
                    return Vec::new();
                }

                let signers = first.signatures.iter().map(|one| one.node);
                signers
                    .filter_map(|node| {
                        Some(Equivocation::Votes {
                            first: vote_in(first, node)?,
                            second: vote_in(second, node)?,
                        })
                    })
                    .collect()
            }
            Self::RefutedVote { .. }
            | Self::RefutedCertificate { .. }
            | Self::NoQuorum { .. }
            | Self::Complaints { .. }
            | Self::SplitOrder { .. } => Vec::new(),
        }
    }

    /// Returns the suspension from leadership that this evidence establishes, if it consists of
    /// complaints.
    pub fn suspension(&self) -> Option<Suspension> {
        if let Self::Complaints { complaints } = self {
            Suspension::of(complaints)
        } else {
            None
        }
    }

    pub fn height(&self) -> Height {
        match self {
            Self::DoubleVote { first, .. } => first.vote.height,
            Self::DoubleHeader { first, .. } => first.header.height,
            Self::RefutedVote { vote, .. } => vote.vote.height,
            Self::RefutedCertificate { certificate, .. } => {
                Subject::of_certificate(certificate).height
            }
            Self::ConflictingFinals { first, .. } => Subject::of_certificate(first).height,
            Self::NoQuorum { votes } => votes.first().map_or(Height(0), |vote| vote.vote.height),
            Self::Complaints { .. } => self
                .suspension()
                .map_or(Height(0), |upheld| upheld.complaint.height),
            Self::SplitOrder { first, .. } => first.vote.vote.height,
        }
    }

    /// Returns the canonical encoding, used on disk and on the wire.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes evidence from its canonical encoding, which may be at most `MAX_EVIDENCE_BYTES`
    /// long. Does not check signatures; call `verify` for that.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode(bytes, MAX_EVIDENCE_BYTES)
    }

    /// Verifies the evidence and returns the implicated validators. Does not execute any blocks.
    pub fn verify(
        &self,
        set: &ValidatorSet,
        context: &ChainContext,
    ) -> Result<Finding, EvidenceError> {
        match self {
            Self::DoubleVote { first, second } => double_vote(first, second, set, context),
            Self::DoubleHeader { first, second } => double_header(first, second, set, context),
            Self::RefutedVote { vote, own } => {
                signed_vote(vote, set, context)?;
                ensure_conflict(
                    vote.vote.commitment != own.hash(),
                    "the vote and the re-execution",
                )?;
                Ok(Finding {
                    culprits: vec![vote.vote.validator],
                    proof: Proof::NeedsExecution,
                })
            }
            Self::RefutedCertificate {
                certificate,
                header,
                own,
            } => {
                let subject = certified(certificate, set, context)?;
                ensure_related(
                    subject.height == header.height,
                    "the certificate and the header",
                )?;
                let differs = subject.block != header.id()
                    || own.as_ref().map(Commitment::hash) != Some(subject.commitment);
                ensure_conflict(differs, "the certificate and the re-execution")?;
                Ok(Finding {
                    culprits: Vec::new(),
                    proof: Proof::NeedsExecution,
                })
            }
            Self::ConflictingFinals { first, second } => {
                conflicting_finals(first, second, set, context)
            }
            Self::NoQuorum { votes } => no_quorum(votes, set, context),
            Self::Complaints { complaints } => verify_complaints(complaints, set, context),
            Self::SplitOrder { first, second } => split_order(first, second, set, context),
        }
    }
}

fn double_vote(
    first: &SignedVote,
    second: &SignedVote,
    set: &ValidatorSet,
    context: &ChainContext,
) -> Result<Finding, EvidenceError> {
    const WHAT: &str = "the two votes";
    signed_vote(first, set, context)?;
    signed_vote(second, set, context)?;
    let one = Subject::of_vote(&first.vote);
    let other = Subject::of_vote(&second.vote);
    ensure_related(
        first.vote.validator == second.vote.validator && one.key() == other.key(),
        WHAT,
    )?;
    ensure_conflict(one != other, WHAT)?;
    Ok(Finding {
        culprits: vec![first.vote.validator],
        proof: Proof::Complete,
    })
}

fn double_header(
    first: &SignedHeader,
    second: &SignedHeader,
    set: &ValidatorSet,
    context: &ChainContext,
) -> Result<Finding, EvidenceError> {
    const WHAT: &str = "the two headers";
    signed_header(first, set, context)?;
    signed_header(second, set, context)?;
    ensure_related(
        header_key(&first.header) == header_key(&second.header),
        WHAT,
    )?;
    ensure_conflict(first.header != second.header, WHAT)?;
    Ok(Finding {
        culprits: vec![first.header.proposer],
        proof: Proof::Complete,
    })
}

/// Returns the vote that `node` has contributed to a certificate.
fn vote_in(certificate: &Certificate, node: NodeId) -> Option<SignedVote> {
    let found = certificate
        .signatures
        .iter()
        .find(|signature| signature.node == node)?;
    Some(SignedVote {
        vote: certificate.vote_of(node),
        signature: found.signature,
    })
}

fn conflicting_finals(
    first: &Certificate,
    second: &Certificate,
    set: &ValidatorSet,
    context: &ChainContext,
) -> Result<Finding, EvidenceError> {
    const WHAT: &str = "the two certificates";
    let one = certified(first, set, context)?;
    let other = certified(second, set, context)?;
    ensure_related(one.height == other.height, WHAT)?;
    ensure_conflict(
        one.block != other.block || one.commitment != other.commitment,
        WHAT,
    )?;

    // Signing both certificates in the same round is equivocation. Signing them in different rounds
    // does not prove misbehaviour on its own.
    let signers: BTreeSet<NodeId> = first.signatures.iter().map(|one| one.node).collect();
    let same_round = one.key() == other.key();
    let both = second.signatures.iter().map(|one| one.node);
    let both = both
        .filter(|node| same_round && signers.contains(node))
        .collect();
    Ok(Finding {
        culprits: both,
        proof: Proof::Complete,
    })
}

fn no_quorum(
    votes: &[SignedVote],
    set: &ValidatorSet,
    context: &ChainContext,
) -> Result<Finding, EvidenceError> {
    const WHAT: &str = "the votes";
    let mut voters = BTreeSet::new();
    let mut subjects = Vec::new();
    for vote in votes {
        signed_vote(vote, set, context)?;
        ensure_related(voters.insert(vote.vote.validator), WHAT)?;
        subjects.push(Subject::of_vote(&vote.vote));
    }
    ensure_related(
        subjects
            .windows(2)
            .all(|pair| matches!(pair, [a, b] if a.key() == b.key())),
        WHAT,
    )?;

    // The result with the most votes must miss the quorum, even if all remaining validators vote
    // for it.
    let most = subjects
        .iter()
        .map(|subject| subjects.iter().filter(|other| *other == subject).count())
        .max();
    let silent = set.len().saturating_sub(votes.len());
    ensure_conflict(
        most.unwrap_or(0).saturating_add(silent) < set.quorum(),
        WHAT,
    )?;

    Ok(Finding {
        culprits: Vec::new(),
        proof: Proof::NeedsExecution,
    })
}

fn verify_complaints(
    complaints: &[SignedComplaint],
    set: &ValidatorSet,
    context: &ChainContext,
) -> Result<Finding, EvidenceError> {
    let needed = complaints_needed(set.len());
    if complaints.len() < needed {
        return Err(EvidenceError::TooFewComplaints { needed });
    }
    let suspension = Suspension::of(complaints);
    let accused = suspension
        .ok_or(EvidenceError::TooFewComplaints { needed })?
        .complaint
        .accused;
    if !complaints
        .iter()
        .all(|signed| signed.is_valid(set, context))
    {
        return Err(EvidenceError::Unsigned {
            what: "a complaint",
        });
    }
    Ok(Finding {
        culprits: vec![accused],
        proof: Proof::Testimony,
    })
}

fn split_order(
    first: &VotedHeader,
    second: &VotedHeader,
    set: &ValidatorSet,
    context: &ChainContext,
) -> Result<Finding, EvidenceError> {
    const WHAT: &str = "the two blocks and their votes";
    for voted in [first, second] {
        signed_header(&voted.header, set, context)?;
        signed_vote(&voted.vote, set, context)?;
        ensure_related(voted.is_matching(), WHAT)?;
    }

    let one = &first.vote.vote;
    let other = &second.vote.vote;
    let proposer = first.header.header.proposer;
    ensure_related(
        second.header.header.proposer == proposer && VoteKey::of(one) == VoteKey::of(other),
        WHAT,
    )?;
    ensure_conflict(
        one.block != other.block && one.validator != other.validator,
        WHAT,
    )?;

    Ok(Finding {
        culprits: vec![proposer],
        proof: Proof::Testimony,
    })
}

/// Verifies that the vote is for this chain and signed by a validator in the set.
pub(super) fn signed_vote(
    signed: &SignedVote,
    set: &ValidatorSet,
    context: &ChainContext,
) -> Result<(), EvidenceError> {
    let validator = set.get(signed.vote.validator);
    let is_valid = signed.vote.context == *context
        && validator.is_some_and(|validator| signed.is_signed_by(&validator.key));
    if is_valid {
        Ok(())
    } else {
        Err(EvidenceError::Unsigned { what: "a vote" })
    }
}

/// Verifies that the header is for this chain and signed by its proposer, which must be in the set.
pub(super) fn signed_header(
    signed: &SignedHeader,
    set: &ValidatorSet,
    context: &ChainContext,
) -> Result<(), EvidenceError> {
    let proposer = set.get(signed.header.proposer);
    let is_valid = signed.header.chain == context.chain
        && proposer.is_some_and(|proposer| signed.is_signed_by(&proposer.key, context));
    if is_valid {
        Ok(())
    } else {
        Err(EvidenceError::Unsigned { what: "a header" })
    }
}

fn certified(
    certificate: &Certificate,
    set: &ValidatorSet,
    context: &ChainContext,
) -> Result<Subject, EvidenceError> {
    certificate
        .verify(set, context)
        .map_err(|_| EvidenceError::Unsigned {
            what: "a certificate",
        })?;
    Ok(Subject::of_certificate(certificate))
}

fn ensure_related(holds: bool, what: &'static str) -> Result<(), EvidenceError> {
    if holds {
        Ok(())
    } else {
        Err(EvidenceError::Unrelated { what })
    }
}

fn ensure_conflict(holds: bool, what: &'static str) -> Result<(), EvidenceError> {
    if holds {
        Ok(())
    } else {
        Err(EvidenceError::NoContradiction { what })
    }
}

/// Returns the header's position: (height, epoch, round, term, proposer). A proposer may sign at
/// most one header per position.
pub(super) fn header_key(header: &Header) -> HeaderKey {
    (
        header.height,
        header.epoch,
        header.round,
        header.term,
        header.proposer,
    )
}
