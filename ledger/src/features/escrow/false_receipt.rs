//! Slashing of a host that signed a false task receipt.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Attestation, TaskReceipt, TaskReport};
use crate::defence::Defence;
use crate::features::staking::StakeRole;
use crate::features::staking::slash::{Slashed, penalize};
use crate::features::topology::{NodeRecord, RetiredHostKeys};
use crate::rejection::{Done, Rejection};
use crate::state::keyspace::key;
use crate::types::AccountId;
use crate::working::{Call, ExecError, WorkingState};

/// Key prefix of punished reports. The value is the id of the transaction that proved the report
/// false.
const PUNISHED: &[u8] = b"cz";
const WHOLE_BOND_PPM: u64 = 1_000_000;

/// Proves that a host signed a false receipt. Slashes the host account's whole host bond, including
/// stake that is unbonding, and jails the account even if it has no bond. Each receipt is punished
/// once. A proof refunds no payment.
///
/// Anyone may send the proof and receives `slash_reward_ppm` of the bond. The rest is burned, so a
/// host that accuses itself from another account always loses. The receipts of a jailed host remain
/// payable, because a requester may still owe it for correct results.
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
pub struct ProveFalseReceipt {
    /// Must be signed by the host's current key, or by a key that it replaced within the unbonding
    /// period.
    pub receipt: Box<TaskReceipt>,
    /// Attestations by a quorum of the current validators, in any order. Others are ignored.
    pub attestations: Vec<Attestation>,
}

impl ProveFalseReceipt {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<Slashed, ExecError> {
        let punished = punished_key(working, &self.receipt.report);
        if working.get(&punished)?.is_some() {
            return Err(Rejection::AlreadyDone(Done::OffencePunished).into());
        }
        let host = signer(working, &self.receipt)?;
        self.check_quorum(working)?;

        working.write(punished, &call.id);
        let (amount, reward) = penalize(
            working,
            &host,
            StakeRole::Host,
            WHOLE_BOND_PPM,
            &call.account,
        )?;
        let jailed_until = working.jail(&host, &call.id)?;
        Ok(Slashed {
            account: host,
            amount,
            reward,
            jailed_until,
        })
    }

    /// Verifies at most one attestation per current validator.
    fn check_quorum(&self, working: &WorkingState<'_>) -> Result<(), Rejection> {
        let validators = &working.chain.validators;
        let context = &working.chain.context;
        let attested = validators.0.iter().filter(|validator| {
            let submitted = self
                .attestations
                .iter()
                .find(|attestation| attestation.validator == validator.node);
            submitted.is_some_and(|attestation| {
                attestation.is_valid(&self.receipt.report, context, &validator.key)
            })
        });

        let found = attested.count() as u64;
        let quorum = if Defence::ProofQuorum.is_on() {
            validators.quorum() as u64
        } else {
            0
        };
        if found < quorum {
            Err(Rejection::TooFewAttestations { found, quorum })
        } else {
            Ok(())
        }
    }
}

/// Returns the account that is liable for a receipt.
pub(crate) fn signer(
    working: &WorkingState<'_>,
    receipt: &TaskReceipt,
) -> Result<AccountId, ExecError> {
    let report = &receipt.report;
    let context = &working.chain.context;
    let host: NodeRecord = working
        .read(&NodeRecord::key(report.host))?
        .ok_or(Rejection::UnknownNode(report.host))?;

    // Retired keys count too, so that a host cannot escape by rotating its key.
    let retired: RetiredHostKeys = working
        .read(&RetiredHostKeys::key(host.id))?
        .unwrap_or_default();
    let is_signed = retired
        .slashable(host.host_key, working.globals(), working.now)
        .any(|key| receipt.is_signed_by_host(&key, context));
    if is_signed {
        Ok(host.account)
    } else {
        Err(Rejection::BadHostSignature.into())
    }
}

fn punished_key(working: &WorkingState<'_>, report: &TaskReport) -> Vec<u8> {
    key(
        PUNISHED,
        &[report.signing_hash(&working.chain.context).as_bytes()],
    )
}
