//! Quotes, orders and prices: what a host and a requester agree on before a part runs.

use std::borrow::Cow;
use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_agents_core::{Usage, token_price};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::{PublicKey, SecretKey, Signature, verify};
use mesh30k_ledger::signing::{ChainContext, Domain, signing_hash};
use mesh30k_ledger::types::Skill;
use mesh30k_ledger::types::{AgentId, Capabilities, Hash, TimeMs, Uftns};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::checkpoint::{Checkpoint, CheckpointPolicy};
use mesh30k_types::job::{Job, Mount};
use mesh30k_types::native::{Environment, NativeJob};

/// The amount of fuel that a job's rate refers to.
const FUEL_PER_RATE: u64 = 1_000_000_000;
/// Fuel that is added to every job's bill, for starting its process and signing its receipt.
const START_FUEL: u64 = 100_000_000;
/// The memory of a decoded string beyond its text: its header and the allocator's smallest block.
const STRING_OVERHEAD_BYTES: usize = 56;
/// The size of an order's ids, options and signatures.
const ORDER_OVERHEAD_BYTES: usize = 768;
/// Inputs and outputs of up to this many bytes travel inside a message, which saves a blob
/// transfer.
pub const INLINE_BYTES_MAX: u64 = 64 << 10;
/// How long a result waits to be collected, and how long a run continues for a silent requester: 7
/// days.
pub const KEEP_MS: u64 = 7 * 24 * 3_600_000;
/// Maximum number of one person's free runs in progress on a host. A task may order this many short
/// runs at once, so no other limit of an idle host may be lower.
pub const IN_PROGRESS_MAX: usize = 224;

/// What a host is asked to do.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
#[expect(
    clippy::large_enum_variant,
    reason = "native jobs are the ones that come in bulk"
)]
pub enum Work {
    /// Run a job in the sandbox.
    Job(Job),
    /// Pass an input to an attached agent.
    Call(AgentCall),
    /// Run an ordinary program in confinement. This is always free.
    Native(NativeJob),
}

/// A call to an attached agent. The host checks the name and skill, because agent ids are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct AgentCall {
    pub agent: AgentId,
    pub name: AgentName,
    pub skill: Skill,
    pub input: BlobRef,
}

/// A host's price for sandboxed jobs. The host accepts orders at this rate until the quote expires.
///
/// Attached agents need no quote, because their prices are in the host's signed heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Quote {
    /// The price of 10^9 fuel.
    pub rate: Uftns,
    /// The expiry time, on the host's clock.
    pub expires: TimeMs,
}

impl Quote {
    /// The placeholder quote in an offer for anything but WASI jobs. It is expired, because a valid
    /// quote at rate 0 would buy WASI jobs for nothing.
    pub const EXPIRED: Self = Self {
        rate: Uftns(0),
        expires: TimeMs(0),
    };
}

/// Identifies one run among a requester's runs on a host. Orders with the same id refer to the same
/// run.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    std::hash::Hash,
    BorshSerialize,
    BorshDeserialize,
)]
pub struct RunId {
    pub task: Hash,
    pub part: u32,
    /// Differs for each placement of the part, so that a new run never gets the outcome of an
    /// earlier one.
    pub attempt: u32,
    /// The result of [`Work::hash`].
    pub work: Hash,
}

/// Identifies one of a requester's reservations on a host. The requester chooses a new id for each
/// grant that it wants.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    std::hash::Hash,
    BorshSerialize,
    BorshDeserialize,
)]
pub struct ReservationId(pub u64);

/// A message with its own signature domain.
pub trait Signable: BorshSerialize {
    /// Keeps a signature from being valid for another kind of message.
    const DOMAIN: Domain;
}

impl Signable for Quote {
    const DOMAIN: Domain = Domain::TaskQuote;
}

/// A message signed with a node's host key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Signed<T> {
    pub message: T,
    pub signature: Signature,
}

impl<T: Signable> Signed<T> {
    /// Signs a message for one chain.
    pub fn new(message: T, context: &ChainContext, key: &SecretKey) -> Self {
        let signature = key.sign(signing_hash(T::DOMAIN, context, &encode(&message)).as_bytes());
        Self { message, signature }
    }

    /// Returns whether `key` signed the message for this chain.
    pub fn is_signed_by(&self, key: &PublicKey, context: &ChainContext) -> bool {
        verify(
            key,
            signing_hash(T::DOMAIN, context, &encode(&self.message)).as_bytes(),
            &self.signature,
        )
    }
}

impl Work {
    /// Returns the hash that a receipt carries as its `input`.
    pub fn hash(&self) -> Hash {
        match self {
            Self::Job(job) => job.hash(),
            Self::Native(job) => job.hash(),
            Self::Call(call) => Hash::derive("mesh30k agent call v1", &[&encode(call)]),
        }
    }

    /// Returns the module hash that escrows and receipts carry.
    pub fn module(&self) -> Hash {
        match self {
            Self::Job(job) => job.module.hash,
            Self::Native(_) => native_module(),
            Self::Call(call) => call.skill.module(),
        }
    }

    /// Returns the capability that the escrow and the agent must have.
    pub const fn capability(&self) -> Capabilities {
        match self {
            Self::Job(_) | Self::Native(_) => Capabilities::COMPUTE,
            Self::Call(call) => call.skill.capability(),
        }
    }

    /// Estimates the memory of the decoded arguments and environment. Short strings take 11 times
    /// their encoded size.
    pub fn argument_bytes(&self) -> usize {
        let (Self::Job(Job { args, env, .. }) | Self::Native(NativeJob { args, env, .. })) = self
        else {
            return 0;
        };
        let strings = args.iter().chain(env.keys()).chain(env.values());
        strings
            .map(|string| string.len().saturating_add(STRING_OVERHEAD_BYTES))
            .fold(0, usize::saturating_add)
    }

    /// Estimates the size of an order for this work, without its variables and without the inputs
    /// that travel in it.
    pub fn order_bytes(&self) -> usize {
        // The ticket names each mount again.
        let work_bytes = borsh::object_length(self)
            .unwrap_or(usize::MAX)
            .saturating_sub(self.variable_bytes())
            .saturating_mul(2);
        work_bytes.saturating_add(ORDER_OVERHEAD_BYTES)
    }

    /// Returns the encoded size of the environment variables.
    pub fn variable_bytes(&self) -> usize {
        match self {
            Self::Job(Job { env, .. }) | Self::Native(NativeJob { env, .. }) => {
                borsh::object_length(env).unwrap_or(usize::MAX)
            }
            Self::Call(_) => 0,
        }
    }

    /// Returns the environment variables. A call has none.
    pub const fn variables_mut(&mut self) -> Option<&mut BTreeMap<String, String>> {
        match self {
            Self::Job(Job { env, .. }) | Self::Native(NativeJob { env, .. }) => Some(env),
            Self::Call(_) => None,
        }
    }

    /// Returns the blob that the program reads on stdin.
    pub const fn stdin(&self) -> BlobRef {
        match self {
            Self::Job(job) => job.stdin,
            Self::Native(job) => job.stdin,
            Self::Call(call) => call.input,
        }
    }

    /// Returns the files that the work needs outside its mounts.
    pub fn files(&self) -> Vec<BlobRef> {
        match self {
            Self::Job(job) => vec![job.module, job.stdin],
            Self::Native(job) => job.files(),
            Self::Call(call) => vec![call.input],
        }
    }

    pub fn mounts(&self) -> &[Mount] {
        match self {
            Self::Job(job) => &job.mounts,
            Self::Native(job) => &job.mounts,
            Self::Call(_) => &[],
        }
    }

    /// Returns the directories that the work needs: that of its environment, and then its mounts.
    pub fn trees(&self) -> impl Iterator<Item = BlobRef> {
        let environment = if let Self::Native(job) = self {
            job.environment.as_ref().and_then(Environment::tree)
        } else {
            None
        };
        environment
            .into_iter()
            .chain(self.mounts().iter().map(|mount| mount.tree))
    }

    /// Returns how a native job saves its state, if it does.
    pub const fn checkpoint_policy(&self) -> Option<&CheckpointPolicy> {
        if let Self::Native(job) = self {
            job.checkpoint.as_ref()
        } else {
            None
        }
    }

    /// Returns work whose inputs include the checkpoint `resume`. It is only for transferring them.
    #[must_use]
    pub fn with_checkpoint_as_input(&self, resume: Option<Checkpoint>) -> Cow<'_, Self> {
        let (Self::Native(job), Some(resume)) = (self, resume) else {
            return Cow::Borrowed(self);
        };
        let mut job = job.clone();
        job.mounts.push(Mount {
            path: "/".to_owned(),
            tree: resume.tree,
        });
        Cow::Owned(Self::Native(job))
    }

    /// Returns the price of a run that used `fuel`, or `usage` if the agent is a language model.
    pub fn price(&self, rate: Uftns, fuel: u64, usage: Option<Usage>) -> Uftns {
        match self {
            Self::Job(_) => job_price(rate, fuel),
            Self::Native(_) => Uftns(0),
            Self::Call(call) => call_price(call.skill, rate, usage),
        }
    }
}

/// Returns the module hash of every native job. A safety policy that denies it stops all native
/// jobs.
pub fn native_module() -> Hash {
    Hash::derive("mesh30k native module v1", &[])
}

/// Returns the price of a job that used `fuel`, rounded up.
pub fn job_price(rate: Uftns, fuel: u64) -> Uftns {
    let billed = u128::from(fuel.saturating_add(START_FUEL));
    Uftns(
        u64::try_from(
            billed
                .saturating_mul(rate.0.into())
                .div_ceil(FUEL_PER_RATE.into()),
        )
        .unwrap_or(u64::MAX),
    )
}

/// Returns the price of a call to an attached agent. Language models are paid per 1,000 tokens, and
/// others per call.
pub fn call_price(skill: Skill, rate: Uftns, usage: Option<Usage>) -> Uftns {
    match skill {
        Skill::Infer => token_price(usage.map_or(0, Usage::tokens), rate),
        Skill::Run | Skill::Review => rate,
    }
}

/// Returns the most fuel that `limit` pays for. A free job has no limit, so it never pauses.
pub fn fuel_for(rate: Uftns, limit: Uftns) -> u64 {
    let billed = u128::from(limit.0)
        .saturating_mul(FUEL_PER_RATE.into())
        .checked_div(rate.0.into());
    billed
        .and_then(|fuel| u64::try_from(fuel).ok())
        .map_or(u64::MAX, |fuel| fuel.saturating_sub(START_FUEL))
}

/// Converts the ledger's reference price, in uFTNS per 10^6 fuel, to a rate.
pub const fn reference_rate(task_unit_price: u64) -> Uftns {
    Uftns(task_unit_price.saturating_mul(1_000))
}

/// Returns the rate that a host quotes. It rises by a quarter of `base` for each job per slot, to
/// at most twice `base`.
pub fn rate_under_load(base: Uftns, jobs: u32, slots: u32) -> Uftns {
    let surcharge = base
        .0
        .saturating_mul(jobs.into())
        .checked_div(u64::from(slots).saturating_mul(4));
    Uftns(base.0.saturating_add(surcharge.unwrap_or(0).min(base.0)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn limit_buys_exactly_the_fuel_that_it_pays_for(rate in 1..1_000_000_u64, fuel in 0..1_u64 << 50) {
            let rate = Uftns(rate);
            let limit = job_price(rate, fuel);
            let bought = fuel_for(rate, limit);
            prop_assert!(bought >= fuel);
            prop_assert!(job_price(rate, bought) <= limit && job_price(rate, bought + 1) > limit);
        }
    }

    #[test]
    fn rate_rises_with_load_and_at_most_doubles() {
        assert_eq!(
            [0, 2, 4, 1_000].map(|jobs| rate_under_load(Uftns(1_000), jobs, 2).0),
            [1_000, 1_250, 1_500, 2_000]
        );
    }
}
