//! Encrypts outputs until they are paid for (delivery versus payment).
//!
//! The host sends an output encrypted, with a receipt that commits to the ciphertext and to the
//! key. It sends the key once the requester has released the payment, and the ledger pays it only
//! after it has published that key. See `docs/adr/0062-encrypt-answers-until-paid.md`.

use std::fs::File;
use std::io::{self, Read, Write};

use mesh30k_blobs::{Blobs, Lease};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_types::failure::Failure;

const CHUNK_BYTES: usize = 64 << 10;

/// Derives the key of an output from the host's secret and the id of its payment, which is a hash
/// of the report.
///
/// The host therefore need not store keys, and a requester cannot obtain a key by paying for a
/// different report. The report contains the price and the hash of the plaintext, so no key
/// encrypts two different outputs.
pub(crate) fn output_key(secret: &SecretKey, payment: &Hash) -> Hash {
    Hash::derive(
        "mesh30k output key v2",
        &[&secret.to_seed(), payment.as_bytes()],
    )
}

/// Encrypts or decrypts a stream by XOR with keyed BLAKE3 output. The receipt's hash authenticates
/// the plaintext.
pub(crate) fn apply_keystream(
    key: &Hash,
    mut input: impl Read,
    mut output: impl Write,
) -> io::Result<()> {
    let mut keystream = blake3::Hasher::new_keyed(key.as_bytes()).finalize_xof();
    let mut chunk = Vec::new();
    let mut mask = Vec::new();
    while input
        .by_ref()
        .take(CHUNK_BYTES as u64)
        .read_to_end(&mut chunk)?
        > 0
    {
        mask.resize(chunk.len(), 0);
        keystream.fill(&mut mask);
        chunk
            .iter_mut()
            .zip(&mask)
            .for_each(|(byte, mask)| *byte ^= mask);
        output.write_all(&chunk)?;
        chunk.clear();
    }
    Ok(())
}

/// Encrypts or decrypts a blob, and stores the result for the node `me`. This function blocks.
pub(crate) fn apply_to_blob(
    key: &Hash,
    blobs: &Blobs,
    me: NodeId,
    input: &Lease,
) -> Result<Lease, Failure> {
    blobs.make_disk_room(input.blob().size)?;
    let output = blobs.temp_file();
    apply_keystream(key, File::open(input.path())?, File::create(output.path())?)?;
    Ok(blobs.import_result(me, output.path())?)
}

/// Returns whether `sealed` decrypts to something else than the bytes with the hash `output`. A
/// blob that this node's disk has damaged is an error, because it says nothing about the host. This
/// function blocks.
pub(crate) fn opens_wrong_bytes(
    key: &Hash,
    blobs: &Blobs,
    sealed: &Lease,
    output: &Hash,
) -> Result<bool, Failure> {
    let mut plain = blake3::Hasher::new();
    apply_keystream(key, File::open(sealed.path())?, &mut plain)?;
    if !blobs.verify(sealed) {
        return Err(Failure::internal(
            "the encrypted output was damaged on this node's disk",
        ));
    }
    Ok(Hash(*plain.finalize().as_bytes()) != *output)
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
