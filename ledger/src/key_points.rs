//! Batch signature verification with a cache of decompressed public keys.
//!
//! Decompressing a curve point needs an expensive square root. Half of the points in a batch are
//! public keys, and the same accounts sign repeatedly, so caching the keys saves up to half of that
//! work.

use curve25519_dalek::constants::ED25519_BASEPOINT_POINT;
use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::{IsIdentity as _, VartimeMultiscalarMul as _};
use sha2::{Digest as _, Sha512};
use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::keys::{PublicKey, Signature};

/// Maximum number of cached keys, at about 250 bytes each.
const MAX_CACHED_KEYS: usize = 4_096;

/// A cache of the curve points of recently used keys. It affects only the speed of verification,
/// never the result.
#[derive(Debug, Default)]
pub struct KeyPointCache(Mutex<Generations>);

/// An approximate LRU cache made of two maps. A key moves to `young` when it is used. When `young`
/// reaches half the capacity, `old` is discarded and `young` takes its place.
#[derive(Debug, Default)]
struct Generations {
    young: BTreeMap<PublicKey, EdwardsPoint>,
    old: BTreeMap<PublicKey, EdwardsPoint>,
}

impl Generations {
    fn get(&mut self, key: &PublicKey) -> Option<EdwardsPoint> {
        if let Some(point) = self.old.remove(key) {
            self.insert(*key, point);
        }
        self.young.get(key).or_else(|| self.old.get(key)).copied()
    }

    fn insert(&mut self, key: PublicKey, point: EdwardsPoint) {
        self.young.insert(key, point);
        if self.young.len() >= MAX_CACHED_KEYS >> 1 {
            self.old = std::mem::take(&mut self.young);
        }
    }
}

/// One public key's term in the batch verification equation. It combines all signatures by that
/// key.
struct KeyTerm {
    point: EdwardsPoint,
    /// Sum over the key's signatures of the random factor z times the challenge hash k.
    coefficient: Scalar,
}

impl KeyPointCache {
    /// Returns whether *all* signatures are valid. Agrees with [`crate::keys::verify`] on each one.
    ///
    /// Uses the ZIP-215 batch equation 8 x (sum of z R + sum of z k A - (sum of z s) B) = 0. Here
    /// (R, s) is a signature, A its public key, k its challenge hash, z a 128-bit random factor,
    /// and B the base point. The factors are derived from a hash of the whole batch. This needs no
    /// external randomness, and an attacker cannot choose a signature after learning the factors.
    #[allow(
        clippy::arithmetic_side_effects,
        reason = "finite-field arithmetic cannot overflow"
    )]
    pub fn verify_batch(&self, items: &[(PublicKey, &[u8], Signature)]) -> bool {
        let Some(mut keys) = self.points(items) else {
            return false;
        };

        let mut factors = factors(items);
        let mut base = Scalar::ZERO;
        let mut scalars = Vec::with_capacity(items.len());
        let mut points = Vec::with_capacity(items.len());

        // Combine all signature equations into one, each with its own factor.
        for (key, message, signature) in items {
            let (r, s) = halves(signature);
            let Some(point) = CompressedEdwardsY(r).decompress() else {
                return false;
            };
            let Some(s) = Option::<Scalar>::from(Scalar::from_canonical_bytes(s)) else {
                return false;
            };
            let Some(term) = keys.get_mut(key) else {
                return false;
            };

            let challenge = Sha512::new()
                .chain_update(r)
                .chain_update(key.0)
                .chain_update(message)
                .finalize();
            let factor = next_factor(&mut factors);
            term.coefficient += factor * Scalar::from_bytes_mod_order_wide(&challenge.into());
            base -= factor * s;
            scalars.push(factor);
            points.push(point);
        }

        // Each distinct key contributes one term, however many items it has signed.
        for term in keys.values() {
            scalars.push(term.coefficient);
            points.push(term.point);
        }
        scalars.push(base);
        points.push(ED25519_BASEPOINT_POINT);

        EdwardsPoint::vartime_multiscalar_mul(&scalars, &points)
            .mul_by_cofactor()
            .is_identity()
    }

    /// Returns the curve point of each key, or `None` if any key is not a valid point.
    fn points(
        &self,
        items: &[(PublicKey, &[u8], Signature)],
    ) -> Option<BTreeMap<PublicKey, KeyTerm>> {
        let mut keys = BTreeMap::new();
        let mut uncached = Vec::new();
        {
            let mut cache = self.0.lock();
            for (key, ..) in items {
                match cache.get(key) {
                    Some(point) => drop(keys.insert(
                        *key,
                        KeyTerm {
                            point,
                            coefficient: Scalar::ZERO,
                        },
                    )),
                    None => uncached.push(*key),
                }
            }
        }

        // Decompression is slow, so it runs without the lock.
        uncached.sort_unstable();
        uncached.dedup();
        let mut decompressed = Vec::with_capacity(uncached.len());
        for key in uncached {
            decompressed.push((key, CompressedEdwardsY(key.0).decompress()?));
        }

        let mut cache = self.0.lock();
        for (key, point) in decompressed {
            cache.insert(key, point);
            keys.insert(
                key,
                KeyTerm {
                    point,
                    coefficient: Scalar::ZERO,
                },
            );
        }
        Some(keys)
    }
}

fn halves(Signature(bytes): &Signature) -> ([u8; 32], [u8; 32]) {
    let mut r = [0; 32];
    let mut s = [0; 32];
    let (first, second) = bytes.split_at(32);
    r.copy_from_slice(first);
    s.copy_from_slice(second);
    (r, s)
}

/// Returns a pseudo-random byte stream derived from the batch.
fn factors(items: &[(PublicKey, &[u8], Signature)]) -> blake3::OutputReader {
    let mut batch = Vec::with_capacity(items.len().saturating_mul(136));
    for (key, message, signature) in items {
        batch.extend_from_slice(&key.0);
        batch.extend_from_slice(&(message.len() as u64).to_le_bytes());
        batch.extend_from_slice(message);
        batch.extend_from_slice(&signature.0);
    }
    blake3::Hasher::new_derive_key("mesh30k batch verification v2")
        .update(&batch)
        .finalize_xof()
}

fn next_factor(factors: &mut blake3::OutputReader) -> Scalar {
    let mut bytes = [0; 16];
    factors.fill(&mut bytes);
    Scalar::from(u128::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use ed25519_zebra::{Signature as ZebraSignature, VerificationKeyBytes, batch::Verifier};
    use proptest::prelude::*;

    use super::*;
    use crate::keys::{SecretKey, verify};

    fn key(n: u64) -> SecretKey {
        let mut seed = [1; 32];
        seed[..8].copy_from_slice(&n.to_le_bytes());
        SecretKey::from_seed(seed)
    }

    /// Returns unusual point encodings: three small-order points, and a non-canonical encoding of
    /// y = 1. Only ZIP-215 accepts these as public keys and as the R half of a signature.
    fn odd_points() -> [[u8; 32]; 4] {
        let mut one = [0; 32];
        let mut minus_one = [0xff; 32];
        let mut beyond = [0xff; 32];
        one[0] = 1;
        minus_one[0] = 0xec;
        minus_one[31] = 0x7f;
        beyond[0] = 0xee;
        beyond[31] = 0x7f;
        [one, [0; 32], minus_one, beyond]
    }

    proptest! {
            #![proptest_config(ProptestConfig::with_cases(64))]

            /// Reuses one cache across several batches, some of which contain invalid signatures.
            #[test]
            fn agrees_with_single_verification_and_zebra(
                batches in proptest::collection::vec(
                    proptest::collection::vec((0_u64..6, any::<[u8; 4]>(), 0_u8..24, 0_usize..4, 0_usize..96), 0..8),
                    1..6,
                ),
            ) {
                let remembered = KeyPointCache::default();
                for batch in batches {
                    let items: Vec<_> = batch.iter().map(|(n, message, what, odd, at)| {
                        let mut public = key(*n).public();
                        let mut signature = key(*n).sign(message);
                        match what {
                            0 if *at < 64 => signature.0[*at] ^= 1,
                            0 => public.0[*at - 64] ^= 1,
                            1 => {public = PublicKey(odd_points()[*odd]);
    signature = Signature([0; 64]);}
                            2 => {
                                signature = Signature([0; 64]);
                                signature.0[..32].copy_from_slice(&odd_points()[*odd]);
                                public = PublicKey(odd_points()[*at % 4]);
                            }
                            _ => {}
                        }
                        (public, message.as_slice(), signature)
                    }).collect();
                    let each = items.iter().all(|(key, message, signature)| verify(key, message, signature));
                    let mut zebra = Verifier::new();
                    for (key, message, signature) in &items {
                        zebra.queue((VerificationKeyBytes::from(key.0), ZebraSignature::from(signature.0), *message));
                    }
                    prop_assert_eq!(zebra.verify(Numbers(7)).is_ok(), each);
                    prop_assert_eq!(remembered.verify_batch(&items), each);
                }
            }
        }

    /// A deterministic RNG for zebra's batch verifier. The test needs no secret randomness.
    struct Numbers(u64);

    impl ed25519_dalek::rand_core::TryRng for Numbers {
        type Error = ed25519_dalek::rand_core::Infallible;
        fn try_next_u32(&mut self) -> Result<u32, Self::Error> {
            self.try_next_u64().map(|number| number as u32)
        }
        fn try_next_u64(&mut self) -> Result<u64, Self::Error> {
            self.0 = self
                .0
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            Ok(self.0 ^ (self.0 >> 29))
        }
        fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Self::Error> {
            for chunk in bytes.chunks_mut(8) {
                let number = self.try_next_u64()?.to_le_bytes();
                chunk.copy_from_slice(&number[..chunk.len()]);
            }
            Ok(())
        }
    }

    impl ed25519_dalek::rand_core::TryCryptoRng for Numbers {}

    #[test]
    fn cache_is_bounded_and_keeps_recent_keys() {
        let remembered = KeyPointCache::default();
        let often = (key(0).public(), b"x".as_slice(), key(0).sign(b"x"));
        let point = CompressedEdwardsY(key(0).public().0).decompress().unwrap();
        for n in 1..=2 * MAX_CACHED_KEYS as u64 {
            let mut other = [2; 32];
            other[..8].copy_from_slice(&n.to_le_bytes());
            let mut held = remembered.0.lock();
            held.insert(PublicKey(other), point);
            drop(held);
            if n % 1_000 == 0 {
                assert!(remembered.verify_batch(&[often]));
            }
        }
        let mut held = remembered.0.lock();
        assert!(held.young.len() + held.old.len() <= MAX_CACHED_KEYS);
        assert_eq!(held.get(&often.0), Some(point));
    }
}
