//! Encrypts the answers of attached agents until they are paid for (delivery versus payment).
//!
//! The host sends an answer encrypted, and releases the key once the ledger shows that the receipt was paid. See
//! `docs/adr/0062-encrypt-answers-until-paid.md`.

use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{EscrowRelease, Operation};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::types::{EscrowId, Hash, TxId};

use super::refusal::TaskRefusal;

/// The master secret from which a host derives its answer encryption keys. Deriving the keys avoids having to persist
/// them.
pub(super) struct AnswerKeys(Hash);

impl AnswerKeys {
    pub(super) fn new(secret: &SecretKey) -> Self {
        Self(Hash::derive("mesh30k seal secret v1", &[&secret.to_seed()]))
    }

    /// Derives the encryption key for an answer from the escrow id and the report. A requester therefore cannot obtain
    /// the key by paying for a different report, or by paying from a cheaper escrow.
    pub(super) fn key(&self, escrow: &EscrowId, report: &TaskReport) -> Hash {
        Hash::derive("mesh30k seal key v1", &[self.0.as_bytes(), escrow.as_bytes(), &encode(report)])
    }
}

/// Encrypts or decrypts `bytes` by XOR with a keyed BLAKE3 stream.
///
/// Each key is used for only one plaintext, because the report contains the plaintext's hash. That hash also
/// authenticates the plaintext. The length is preserved, so requesters can check the billed token count against it.
pub(super) fn apply_keystream(key: &Hash, bytes: &[u8]) -> Vec<u8> {
    let mut stream = vec![0; bytes.len()];
    blake3::Hasher::new_keyed(key.as_bytes()).finalize_xof().fill(&mut stream);
    stream.iter().zip(bytes).map(|(mask, byte)| mask ^ byte).collect()
}

/// Returns the escrow release operation of the transaction `release`. Fails unless that transaction is final on this
/// node and succeeded.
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
    use crate::receipt_cache::tests::receipt;

    #[test]
    fn answer_key_is_bound_to_host_escrow_and_report() {
        let key =
            |host, escrow, report| AnswerKeys::new(&SecretKey::from_seed([host; 32])).key(&Hash([escrow; 32]), &report);
        let (report, answer) = (receipt(1).report, b"forty-two, as ever");
        let sealed = apply_keystream(&key(1, 1, report), answer);
        assert_eq!(apply_keystream(&key(1, 1, report), &sealed), answer);
        for other in [key(2, 1, report), key(1, 2, report), key(1, 1, TaskReport { host: NodeId(99), ..report })] {
            assert_ne!(apply_keystream(&other, &sealed), answer);
        }
    }
}
