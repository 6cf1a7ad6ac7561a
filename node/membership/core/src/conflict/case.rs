//! Conflict cases: a conflict together with its resolution.

use std::cmp::Reverse;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::{PublicKey, Signature};
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_types::command::{OperatorCommand, SignedCommand};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Conflict, ConflictId, Observation, Rule};

/// Maximum length of an operator's reason, in bytes.
pub const MAX_REASON_BYTES: usize = 200;

/// A conflict and its resolution, as stored in the sector's conflict log.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Case {
    /// Sequence number of the case's first log record.
    pub number: u64,
    pub conflict: Conflict,
    /// The decision. Absent while the case awaits review by an operator.
    pub resolution: Option<Resolution>,
}

/// The decision on a conflict.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ConflictDecision {
    /// The accusation is confirmed.
    Upheld,
    /// The accusation is false or cannot be proved.
    Dismissed,
    /// The accusation was confirmed, and the quarantine has been lifted.
    Released,
    /// This side of a disagreement is right. Sides are counted from 1.
    Side(u8),
}

/// A decision on a conflict, including when it was made and by which rule or operator.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[schemars(rename = "ConflictResolution")]
pub struct Resolution {
    pub at: TimeMs,
    pub decision: ConflictDecision,
    pub by: Decider,
}

/// The rule or operator that decided a conflict.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Decider {
    Rule(Rule),
    /// A manual decision by an operator, with the signature from the operator's command.
    Operator {
        key: PublicKey,
        reason: String,
        signature: Signature,
    },
}

/// An operator command that resolves a conflict.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ResolveCommand {
    pub conflict: ConflictId,
    pub verdict: ConflictDecision,
    pub reason: String,
}

/// The reason why a resolution was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    #[error("the conflict is closed and cannot be changed")]
    Closed,
    #[error(
        "cannot release: the conflict has not quarantined an agent; uphold or dismiss it instead"
    )]
    NotHeld,
    #[error("the conflict is already upheld; release or dismiss it")]
    Upheld,
    #[error("the reason is {0} bytes long; it must be 1 to {MAX_REASON_BYTES} bytes")]
    Reason(usize),
    #[error("only a conflict of differing outputs has sides; uphold or dismiss this one")]
    NoSides,
    #[error("choose a side from 1 to {0} with `choose --side N`, or dismiss the conflict")]
    ChooseSide(usize),
}

impl OperatorCommand for ResolveCommand {
    const KIND: &'static str = "resolve conflict";
}

impl From<SignedCommand<ResolveCommand>> for Resolution {
    fn from(
        SignedCommand {
            order,
            issued,
            operator,
            signature,
        }: SignedCommand<ResolveCommand>,
    ) -> Self {
        let by = Decider::Operator {
            key: operator,
            reason: order.reason,
            signature,
        };
        Self {
            at: issued,
            decision: order.verdict,
            by,
        }
    }
}

impl Case {
    /// Creates a case, already resolved if an automatic rule applies.
    pub(super) fn new(number: u64, conflict: Conflict) -> Self {
        let decided = |(verdict, rule)| Resolution {
            at: conflict.at,
            decision: verdict,
            by: Decider::Rule(rule),
        };
        Self {
            number,
            resolution: conflict.ruling().map(decided),
            conflict,
        }
    }

    /// Identifies this state of the case in any log, whatever its number there.
    pub(super) fn content_hash(&self) -> Hash {
        Hash::of(&encode(&(&self.conflict, &self.resolution)))
    }

    pub fn verdict(&self) -> Option<ConflictDecision> {
        self.resolution
            .as_ref()
            .map(|resolution| resolution.decision)
    }

    /// Returns `true` if the case awaits review by an operator.
    pub const fn is_open(&self) -> bool {
        self.resolution.is_none()
    }

    /// Returns `true` if the case keeps its agent in quarantine.
    pub fn quarantines(&self) -> bool {
        self.verdict() == Some(ConflictDecision::Upheld)
            && self.conflict.observation.warrants_quarantine()
    }

    /// Returns `true` if the case is resolved and does not quarantine its agent.
    pub fn is_closed(&self) -> bool {
        !self.is_open() && !self.quarantines()
    }

    /// Returns the state as a single word, for display.
    pub fn state(&self) -> &'static str {
        match self.verdict() {
            None => "open",
            Some(ConflictDecision::Upheld) if self.quarantines() => "quarantined",
            Some(ConflictDecision::Upheld) if self.conflict.observation.is_opinion() => "logged",
            Some(ConflictDecision::Upheld) => "upheld",
            Some(ConflictDecision::Side(_)) => "settled",
            Some(ConflictDecision::Dismissed) => "dismissed",
            Some(ConflictDecision::Released) => "released",
        }
    }

    /// Returns the sort key for listings. Open cases come first, sorted by priority and then oldest
    /// first. Quarantining cases come next and closed cases last. Both groups are sorted newest
    /// first.
    pub fn rank(&self) -> impl Ord + use<> {
        let queued = self.is_open().then_some((
            Reverse(self.conflict.observation.priority()),
            self.conflict.at,
        ));
        (
            !self.is_open(),
            queued,
            self.is_closed(),
            Reverse(self.conflict.at),
            self.number,
        )
    }

    /// Checks that `resolution` is a valid state transition for this case.
    ///
    /// A case only moves forward, from open to quarantined to closed. A replayed command therefore
    /// cannot undo a later one.
    pub fn admits(&self, resolution: &Resolution) -> Result<(), ResolveError> {
        if let Decider::Operator { reason, .. } = &resolution.by
            && !(1..=MAX_REASON_BYTES).contains(&reason.len())
        {
            return Err(ResolveError::Reason(reason.len()));
        }
        if self.is_closed() {
            return Err(ResolveError::Closed);
        }

        if let Observation::Disagreement(disagreement) = &self.conflict.observation {
            let sides = disagreement.sides.len();
            return match resolution.decision {
                ConflictDecision::Dismissed => Ok(()),
                ConflictDecision::Side(side) if (1..=sides).contains(&side.into()) => Ok(()),
                _ => Err(ResolveError::ChooseSide(sides)),
            };
        }
        match resolution.decision {
            ConflictDecision::Side(_) => Err(ResolveError::NoSides),
            ConflictDecision::Released if self.is_open() => Err(ResolveError::NotHeld),
            ConflictDecision::Upheld if !self.is_open() => Err(ResolveError::Upheld),
            _ => Ok(()),
        }
    }
}
