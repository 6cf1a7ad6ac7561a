//! A conflict and what has become of it.

use std::cmp::Reverse;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::keys::{PublicKey, Signature};
use mesh30k_ledger::types::TimeMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Conflict, ConflictId, Rule};
use crate::order::{Order, SignedOrder};

/// Bytes of an operator's reason, at most.
pub const MAX_REASON_BYTES: usize = 200;

/// A conflict in its sector's log.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Case {
    /// That of its first record.
    pub number: u64,
    pub conflict: Conflict,
    /// None while it waits for a person.
    pub resolution: Option<Resolution>,
}

/// What was decided.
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
#[schemars(rename = "ConflictVerdict")]
pub enum Verdict {
    /// It is true.
    Upheld,
    /// It is not, or can't be shown.
    Dismissed,
    /// It was true, and the quarantine is over.
    Released,
}

/// A verdict, and who answers for it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ConflictResolution")]
pub struct Resolution {
    pub at: TimeMs,
    pub verdict: Verdict,
    pub by: Decider,
}

/// Who decided.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Decider {
    Rule(Rule),
    /// With the signature of the order.
    Operator {
        key: PublicKey,
        reason: String,
        signature: Signature,
    },
}

/// An operator's verdict.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ResolveOrder {
    pub conflict: ConflictId,
    pub verdict: Verdict,
    pub reason: String,
}

/// Why a resolution changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    #[error("the conflict is closed, and that is final")]
    Closed,
    #[error("the conflict keeps nobody in quarantine; uphold or dismiss it")]
    NotHeld,
    #[error("the conflict is upheld already; release or dismiss it")]
    Upheld,
    #[error("the reason has {0} bytes; give one of 1 to {MAX_REASON_BYTES}")]
    Reason(usize),
}

impl Order for ResolveOrder {
    const KIND: &'static str = "resolve conflict";
}

impl From<SignedOrder<ResolveOrder>> for Resolution {
    fn from(SignedOrder { order, issued, operator, signature }: SignedOrder<ResolveOrder>) -> Self {
        let by = Decider::Operator { key: operator, reason: order.reason, signature };
        Self { at: issued, verdict: order.verdict, by }
    }
}

impl Case {
    /// As it begins: with what the rules say.
    pub(super) fn new(number: u64, conflict: Conflict) -> Self {
        let decided = |(verdict, rule)| Resolution { at: conflict.at, verdict, by: Decider::Rule(rule) };
        Self { number, resolution: conflict.ruling().map(decided), conflict }
    }

    #[must_use]
    pub fn verdict(&self) -> Option<Verdict> {
        self.resolution.as_ref().map(|resolution| resolution.verdict)
    }

    /// Whether it waits for a person.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.resolution.is_none()
    }

    /// Whether it keeps its agent in quarantine.
    #[must_use]
    pub fn quarantines(&self) -> bool {
        self.verdict() == Some(Verdict::Upheld) && self.conflict.observation.warrants_quarantine()
    }

    /// Whether nothing follows from it any more.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        !self.is_open() && !self.quarantines()
    }

    /// In a word.
    #[must_use]
    pub fn state(&self) -> &'static str {
        match self.verdict() {
            None => "open",
            Some(Verdict::Upheld) if self.quarantines() => "quarantined",
            Some(Verdict::Upheld) => "upheld",
            Some(Verdict::Dismissed) => "dismissed",
            Some(Verdict::Released) => "released",
        }
    }

    /// The order of lists: the queue by priority and then by age; then quarantines, then the rest, each with the newest first.
    #[must_use]
    pub fn rank(&self) -> impl Ord + use<> {
        let queued = self.is_open().then_some((Reverse(self.conflict.observation.priority()), self.conflict.at));
        (!self.is_open(), queued, self.is_closed(), Reverse(self.conflict.at), self.number)
    }

    /// A case only moves forward, from open over quarantine to closed: no order can be replayed, and no two undo each other.
    ///
    /// # Errors
    /// Why `resolution` is no step forward.
    pub fn admits(&self, resolution: &Resolution) -> Result<(), ResolveError> {
        if let Decider::Operator { reason, .. } = &resolution.by
            && !(1..=MAX_REASON_BYTES).contains(&reason.len())
        {
            return Err(ResolveError::Reason(reason.len()));
        }
        match resolution.verdict {
            _ if self.is_closed() => Err(ResolveError::Closed),
            Verdict::Released if self.is_open() => Err(ResolveError::NotHeld),
            Verdict::Upheld if !self.is_open() => Err(ResolveError::Upheld),
            _ => Ok(()),
        }
    }
}
