//! Encrypts outputs until they are paid for (delivery versus payment).
//!
//! The host sends an output encrypted, and releases the key once the ledger shows that the receipt was paid. See
//! `docs/adr/0062-encrypt-answers-until-paid.md`.

use std::fs::File;
use std::io::{self, Read, Write};

use mesh30k_blobs::{Blobs, Lease};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::types::{EscrowId, Hash, NodeId};
use mesh30k_types::failure::Failure;

const CHUNK_BYTES: usize = 64 << 10;

/// Derives the key of an output from the host's secret, the escrow and the report.
///
/// The host therefore need not store keys, and a requester cannot obtain a key by paying for a different report or from
/// a cheaper escrow. The report contains the hash of the plaintext, so no key encrypts two different outputs.
pub(crate) fn output_key(secret: &SecretKey, escrow: &EscrowId, report: &TaskReport) -> Hash {
    Hash::derive("mesh30k output key v1", &[&secret.to_seed(), escrow.as_bytes(), &encode(report)])
}

/// Encrypts or decrypts a stream by XOR with keyed BLAKE3 output. The receipt's hash authenticates the plaintext.
pub(crate) fn apply_keystream(key: &Hash, mut input: impl Read, mut output: impl Write) -> io::Result<()> {
    let mut keystream = blake3::Hasher::new_keyed(key.as_bytes()).finalize_xof();
    let mut chunk = Vec::new();
    let mut mask = Vec::new();
    while input.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)? > 0 {
        mask.resize(chunk.len(), 0);
        keystream.fill(&mut mask);
        chunk.iter_mut().zip(&mask).for_each(|(byte, mask)| *byte ^= mask);
        output.write_all(&chunk)?;
        chunk.clear();
    }
    Ok(())
}

/// Encrypts or decrypts a blob, and stores the result for the node `me`. This function blocks.
pub(crate) fn apply_to_blob(key: &Hash, blobs: &Blobs, me: NodeId, input: &Lease) -> Result<Lease, Failure> {
    blobs.make_disk_room(input.blob().size)?;
    let output = blobs.temp_file();
    apply_keystream(key, File::open(input.path())?, File::create(output.path())?)?;
    Ok(blobs.import(me, output.path())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(key: u8, input: &[u8]) -> Vec<u8> {
        let mut output = Vec::new();
        apply_keystream(&Hash([key; 32]), input, &mut output).unwrap();
        output
    }

    #[test]
    fn only_the_same_key_decrypts_and_the_keystream_does_not_repeat() {
        let plain = vec![0; 2 * CHUNK_BYTES + 5];
        let sealed = apply(1, &plain);
        assert_eq!(apply(1, &sealed), plain);
        assert_ne!(apply(2, &sealed), plain);
        assert_ne!(sealed[..CHUNK_BYTES], sealed[CHUNK_BYTES..2 * CHUNK_BYTES]);
    }
}
