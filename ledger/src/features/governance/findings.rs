//! Reviewers' findings on a proposal. They inform voters and guardians, and decide nothing.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{ElectedRole, MAX_FINDING_BYTES, text};
use crate::rejection::{Done, Field, Rejection, within};
use crate::state::keyspace::key;
use crate::types::{ProposalId, TimeMs, TxId, named_enum};
use crate::working::{Call, ExecError, WorkingState};

named_enum! {
    /// A reviewer's overall judgement of a proposal.
    pub enum Assessment("assessment") {
        /// The change is feasible and safe.
        Sound = "sound",
        /// Voters should read the finding first.
        Concerns = "concerns",
        /// The change should not be executed.
        Unsafe = "unsafe",
    }
}

/// Attaches a finding to an unsettled proposal, replacing the sender's earlier one. The sender must
/// be a reviewer.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct AttachFinding {
    pub proposal: ProposalId,
    pub assessment: Assessment,
    /// The finding, 1 to 2,000 bytes.
    pub text: String,
}

/// A finding was attached.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("finding attached to proposal {proposal}: {assessment}")]
pub struct FindingAttached {
    pub proposal: ProposalId,
    pub assessment: Assessment,
}

/// One reviewer's finding on a proposal.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Finding {
    pub assessment: Assessment,
    pub text: String,
    /// Block time at which the finding was attached.
    pub at: TimeMs,
    /// The transaction that carries the reviewer's signature.
    pub transaction: TxId,
}

impl Finding {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"gr";

    /// Returns the key prefix of all findings on one proposal. The reviewer's account id follows
    /// it.
    pub(crate) fn keys_of(id: ProposalId) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0.to_be_bytes()])
    }
}

impl AttachFinding {
    pub(crate) const fn weight(&self) -> u64 {
        text::weight(self.text.len()).saturating_add(10)
    }

    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<FindingAttached, ExecError> {
        within(
            Field::Finding,
            self.text.len() as u64,
            1,
            MAX_FINDING_BYTES as u64,
        )?;
        working.must_hold(ElectedRole::Reviewer, &call.account)?;

        let Self {
            proposal,
            assessment,
            ..
        } = *self;
        if working.proposal(proposal)?.status.is_settled() {
            return Err(Rejection::AlreadyDone(Done::ProposalSettled(proposal)).into());
        }

        let finding = Finding {
            assessment,
            text: self.text.clone(),
            at: working.now,
            transaction: call.id,
        };
        working.write(
            key(&Finding::keys_of(proposal), &[&call.account.0]),
            &finding,
        );
        Ok(FindingAttached {
            proposal,
            assessment,
        })
    }
}
