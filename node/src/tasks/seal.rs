//! Delivery against payment: the answer of an attached agent travels encrypted, and its host gives the key once the ledger shows
//! that the receipt was paid. See `docs/adr/0062-answers-are-sealed-until-paid.md`.

use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{EscrowRelease, Operation};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::types::{EscrowId, Hash, TxId};
use mesh30k_ledger_service::LedgerHandle;

use super::refusal::TaskRefusal;

/// What a host derives the keys of answers from, so that it has to remember none over a restart.
pub(super) struct Seal(Hash);

impl Seal {
    pub(super) fn new(secret: &SecretKey) -> Self {
        Self(Hash::derive("mesh30k seal secret v1", &[&secret.to_seed()]))
    }

    /// Paying another report, or this one out of a poorer escrow, buys another key.
    pub(super) fn key(&self, escrow: &EscrowId, report: &TaskReport) -> Hash {
        Hash::derive("mesh30k seal key v1", &[self.0.as_bytes(), escrow.as_bytes(), &encode(report)])
    }
}

/// Seals or opens, with BLAKE3's keyed output as the stream. A key serves one text, for the report holds that text's hash; the same
/// hash authenticates it. The length stays, by which requesters check the tokens that are charged.
pub(super) fn apply_keystream(key: &Hash, bytes: &[u8]) -> Vec<u8> {
    let mut stream = vec![0; bytes.len()];
    blake3::Hasher::new_keyed(key.as_bytes()).finalize_xof().fill(&mut stream);
    stream.iter().zip(bytes).map(|(mask, byte)| mask ^ byte).collect()
}

/// What a transaction paid for, if it is final here and did pay.
pub(super) fn paid_by(ledger: &LedgerHandle, release: TxId) -> Result<EscrowRelease, TaskRefusal> {
    let proof = ledger.receipt(&release).map_err(|error| TaskRefusal::Host(error.to_string()))?;
    match proof.map(|proof| (proof.transaction.tx.op, proof.outcome)) {
        Some((Operation::EscrowRelease(paid), Outcome::Executed { .. })) => Ok(paid),
        _ => Err(TaskRefusal::Unpaid(release)),
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::NodeId;

    use super::*;
    use crate::tasks::book::tests::receipt;

    #[test]
    fn only_the_key_of_this_host_escrow_and_report_opens_an_answer() {
        let key = |host, escrow, report| Seal::new(&SecretKey::from_seed([host; 32])).key(&Hash([escrow; 32]), &report);
        let (report, answer) = (receipt(1).report, b"forty-two, as ever");
        let sealed = apply_keystream(&key(1, 1, report), answer);
        assert_eq!(apply_keystream(&key(1, 1, report), &sealed), answer);
        for other in [key(2, 1, report), key(1, 2, report), key(1, 1, TaskReport { host: NodeId(99), ..report })] {
            assert_ne!(apply_keystream(&other, &sealed), answer);
        }
    }
}
