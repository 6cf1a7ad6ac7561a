//! The stored blocks and receipts of layout 1a.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};

use borsh::BorshDeserialize;
use mesh30k_ledger::features::governance::ProposalStatus;
use mesh30k_ledger::finality::{Certificate, Commitment, Header};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::types::{
    AccountId, ChainId, EscrowId, Hash, ProposalId, Scope, TimeMs, TxId, Uftns,
};
use serde::Deserialize;

use super::operation::{OldOperation, OldOutcome, OldRejection};
use super::records::OldDue;

/// A final block. An export has this form as JSON.
#[derive(Deserialize)]
pub(in super::super) struct OldBlock {
    pub(super) header: Header,
    pub(super) proposer_signature: Signature,
    pub(super) transactions: Vec<Executed>,
    pub(super) due: Vec<OldDueEvent>,
    pub(super) commitment: Commitment,
    pub(super) certificate: Certificate,
}

#[derive(Deserialize)]
pub(super) struct Executed {
    /// The hash of the old encoding, by which users know the transaction.
    pub(super) id: TxId,
    pub(super) transaction: OldSigned,
    pub(super) outcome: OldOutcome,
}

#[derive(Deserialize)]
pub(super) struct OldSigned {
    pub(super) tx: OldTransaction,
}

#[derive(Clone, BorshDeserialize, Deserialize)]
pub(super) struct OldTransaction {
    pub(super) chain: ChainId,
    pub(super) genesis: Hash,
    pub(super) account: AccountId,
    pub(super) nonce: u64,
    pub(super) valid_until: TimeMs,
    pub(super) fee_limit: Uftns,
    pub(super) sponsor: Option<AccountId>,
    pub(super) op: OldOperation,
}

/// Something that the ledger did by itself in a block.
#[derive(BorshDeserialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(dead_code, reason = "the history shows only the payments")]
pub(super) enum OldDueEvent {
    Proposal {
        proposal: ProposalId,
        status: ProposalStatus,
    },
    EscrowRefunded {
        escrow: EscrowId,
        opener: AccountId,
        amount: Uftns,
    },
    FreezeEnded {
        scope: Scope,
    },
    SchedulePaid {
        schedule: Hash,
        to: AccountId,
        amount: Uftns,
        left: u32,
    },
    QuarterEnded {
        quarter: u32,
        pool: Uftns,
    },
    DividendLapsed {
        quarter: u32,
        amount: Uftns,
    },
    DividendPaid {
        account: AccountId,
        amount: Uftns,
    },
    Unbonded {
        account: AccountId,
        amount: Uftns,
    },
    AwardPaid {
        award: Hash,
        to: AccountId,
        amount: Uftns,
    },
    Failed {
        due: OldDue,
        rejection: OldRejection,
    },
    LockedPaymentPaid {
        payment: Hash,
        to: AccountId,
        amount: Uftns,
    },
    LockedPaymentRefunded {
        payment: Hash,
        escrow: EscrowId,
        amount: Uftns,
    },
}

impl OldBlock {
    /// Decodes a row of the table of blocks.
    pub(in super::super) fn decode(mut bytes: &[u8]) -> io::Result<Self> {
        let rest = &mut bytes;
        let header = read(rest)?;
        let count: u32 = read(rest)?;
        let signed: Vec<_> = (0..count)
            .map(|_| read_signed(rest))
            .collect::<io::Result<_>>()?;
        let proposer_signature = read(rest)?;
        let certificate = read(rest)?;
        let (outcomes, due, commitment): (Vec<OldOutcome>, _, _) = borsh::from_slice(rest)?;

        if outcomes.len() != signed.len() {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                "a block lacks outcomes",
            ));
        }
        let transactions = signed
            .into_iter()
            .zip(outcomes)
            .map(|((id, transaction), outcome)| Executed {
                id,
                transaction,
                outcome,
            })
            .collect();
        Ok(Self {
            header,
            proposer_signature,
            transactions,
            due,
            commitment,
            certificate,
        })
    }
}

impl Executed {
    /// Decodes the start of a receipt. Its proofs follow.
    pub(super) fn of_receipt(mut bytes: &[u8]) -> io::Result<Self> {
        let (id, transaction) = read_signed(&mut bytes)?;
        Ok(Self {
            id,
            transaction,
            outcome: read(&mut bytes)?,
        })
    }
}

fn read_signed(rest: &mut &[u8]) -> io::Result<(TxId, OldSigned)> {
    let start = *rest;
    let tx = read(rest)?;
    let (encoded, _) = start.split_at(start.len() - rest.len());
    let id = Hash::derive("mesh30k transaction id v1", &[encoded]);

    let _signatures: (Vec<KeyedSignature>, Vec<KeyedSignature>, Option<KeyPolicy>) = read(rest)?;
    Ok((id, OldSigned { tx }))
}

fn read<T: BorshDeserialize>(rest: &mut &[u8]) -> io::Result<T> {
    T::deserialize(rest)
}

impl OldTransaction {
    /// Returns the sender and the recipients, in whose history layout 1a lists the transaction.
    pub(super) fn accounts(&self) -> BTreeSet<AccountId> {
        let kept = self.op.clone().kept();
        let recipients = kept.iter().flat_map(Operation::receivers);
        recipients.chain([self.account]).collect()
    }
}
