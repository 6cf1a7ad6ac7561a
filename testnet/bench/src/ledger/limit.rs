//! Upper bound on throughput, derived from this machine's signing and verification speed.

use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use mesh30k_ledger::keys::{PublicKey, SecretKey, Signature, verify_batch};
use mesh30k_ledger::types::Hash;
use serde::Serialize;

use crate::tools::now;

/// Signatures per batch verification, equal to the size of a full block.
const BATCH: u32 = 1_000;
/// Duration of the verification run on each core.
const DURATION: Duration = Duration::from_secs(2);

/// Signature throughput of this machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct CpuLimit {
    /// Number of cores that verified in parallel.
    pub cores: usize,
    /// Signatures verified per second, in batches, by all cores together.
    pub verified_per_s: f64,
    /// Signatures created per second by one core.
    pub signed_per_s: f64,
}

impl CpuLimit {
    /// Returns the CPU-bound limit on transfers per second. It assumes that each transfer costs
    /// only one signature and `replicas` verifications.
    pub fn transfers_per_s(&self, replicas: usize) -> f64 {
        let cores = self.cores as f64;
        let busy_s = replicas as f64 * cores / self.verified_per_s + 1.0 / self.signed_per_s;
        cores / busy_s
    }

    /// Measures signing and verification throughput.
    pub fn measure() -> Result<Self> {
        // Generate the keys outside the timed section. Generating a key costs as much as signing,
        // but a real client does it only once.
        let keys: Vec<SecretKey> = (0..BATCH).map(key).collect();
        let start = now();
        let batch: Vec<(PublicKey, Hash, Signature)> = keys.iter().map(signed).collect();
        let signed_per_s = f64::from(BATCH) / (now() - start).as_secs_f64();

        let cores = thread::available_parallelism()?.get();
        let counts = thread::scope(|scope| {
            let workers: Vec<_> = (0..cores)
                .map(|_| scope.spawn(|| verify_for(&batch, DURATION)))
                .collect();
            let ended = workers.into_iter().map(|worker| {
                worker
                    .join()
                    .map_err(|_| anyhow!("a verifier thread panicked"))
            });
            ended.map(|rate| rate?).collect::<Result<Vec<f64>>>()
        })?;

        Ok(Self {
            cores,
            verified_per_s: counts.iter().sum(),
            signed_per_s,
        })
    }
}

fn key(number: u32) -> SecretKey {
    SecretKey::from_seed(Hash::derive("mesh30k bench limit v1", &[&number.to_be_bytes()]).0)
}

/// Signs the hash of the public key. Returns the public key, the hash and the signature.
fn signed(key: &SecretKey) -> (PublicKey, Hash, Signature) {
    let public = key.public();
    let message = Hash::of(&public.0);
    (public, message, key.sign(message.as_bytes()))
}

fn verify_for(batch: &[(PublicKey, Hash, Signature)], duration: Duration) -> Result<f64> {
    let items: Vec<_> = batch
        .iter()
        .map(|(key, message, signature)| (*key, message.0.as_slice(), *signature))
        .collect();
    let start = now();
    let mut verified = 0_usize;
    while now() - start < duration {
        if !verify_batch(&items) {
            bail!("a freshly created signature failed verification");
        }
        verified += items.len();
    }
    Ok(verified as f64 / (now() - start).as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_accounts_for_replicas_and_client() {
        // Verifying costs 25 us of CPU time, and signing 50 us.
        let limit = CpuLimit {
            cores: 2,
            verified_per_s: 80_000.0,
            signed_per_s: 20_000.0,
        };
        assert!((limit.transfers_per_s(2) - 20_000.0).abs() < 1e-6);
        assert!((limit.transfers_per_s(4) - 2e6 / 150.0).abs() < 1e-6);
        let few: Vec<_> = (0..3).map(|number| signed(&key(number))).collect();
        assert!(verify_for(&few, Duration::from_millis(1)).unwrap() > 0.0);
        let mut wrong = few;
        wrong[1].2 = wrong[0].2;
        assert!(verify_for(&wrong, Duration::from_millis(1)).is_err());
    }
}
