//! The mesh30k ledger: a deterministic, sans-IO state machine for accounts, paid work, membership
//! and governance.
//!
//! Nodes that do not trust each other must agree on balances and on who belongs to the mesh. This
//! crate defines the rules and the proofs. Networking, consensus and storage live in the node.
//!
//! # Data flow
//!
//! 1. A [`genesis::Genesis`] produces the initial state.
//! 2. A client signs a [`transaction::Transaction`] that contains one [`operation::Operation`]. The
//!    operations are implemented in [`features`].
//! 3. A proposer picks transactions with [`execute::select`] and signs a [`block::Block`].
//! 4. [`execute::execute`] reads the parent state through [`state::StateRead`]. It returns a
//!    [`state::ChangeSet`] for the caller to store, and an [`outcome::Outcome`] per transaction.
//! 5. Validators vote on the resulting [`finality::Commitment`]. Votes from two thirds of them form
//!    a [`finality::Certificate`], which makes the block final.
//! 6. Applications read the state with [`query`]. A light client verifies a [`receipt`] or a
//!    [`state_receipt`] using only the genesis.
//!
//! # Invariants
//!
//! - Execution is deterministic: it uses only integers, and no clock, randomness or I/O.
//! - Every value has exactly one binary encoding ([`codec`]). Enum variants are only ever appended.
//! - Tokens are conserved. [`invariants`] checks this after every block, and a violation halts the
//!   node.
//! - A rejected operation has no effect beyond the nonce and the fee.
//!
//! # Example
//!
//! Create a chain, sign a transfer, execute it in a block and read the recipient's balance:
//!
//! ```
//! use mesh30k_ledger::block::Block;
//! use mesh30k_ledger::execute::execute;
//! use mesh30k_ledger::features::topology::NodeRegistration;
//! use mesh30k_ledger::finality::{Header, Validator, ValidatorSet};
//! use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisNode};
//! use mesh30k_ledger::key_policy::KeyPolicy;
//! use mesh30k_ledger::keys::SecretKey;
//! use mesh30k_ledger::operation::{Operation, Transfer};
//! use mesh30k_ledger::operators::Operators;
//! use mesh30k_ledger::query;
//! use mesh30k_ledger::state::MemoryState;
//! use mesh30k_ledger::transaction::Transaction;
//! use mesh30k_ledger::types::{ChainId, Hash, NodeId, TimeMs, Uftns};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // Alice runs the only validator. A real network has at least four, and a separate key for each purpose.
//! let key = SecretKey::from_seed([1; 32]);
//! let policy = KeyPolicy::single(key.public());
//! let alice = policy.account();
//! let bob = KeyPolicy::single(SecretKey::from_seed([2; 32]).public()).account();
//!
//! let registration = NodeRegistration {
//!     transport_key: key.public().0.to_vec(),
//!     host_key: key.public(),
//!     store_id: Hash::of(b"store"),
//!     addresses: vec!["/ip4/127.0.0.1/tcp/7400".into()],
//!     region: "DE".parse()?,
//!     is_volunteer: false,
//! };
//! let genesis = Genesis {
//!     chain: ChainId::new("example")?,
//!     time: TimeMs(1_800_000_000_000),
//!     validators: ValidatorSet(vec![Validator { node: NodeId(1), key: key.public(), account: alice }]),
//!     nodes: vec![GenesisNode { account: alice, registration, renewable_ppm: 0 }],
//!     accounts: vec![GenesisAccount { policy, balance: Uftns::ftns(100), region: None }],
//!     operators: Operators { threshold: 1, keys: vec![key.public()] },
//!     parameters: Default::default(),
//!     regions: Default::default(),
//!     pools: Default::default(),
//!     roles: Vec::new(),
//!     founder: None,
//!     constitution: Default::default(),
//! };
//! let context = genesis.context();
//! let mut state = MemoryState::new();
//! state.apply(genesis.initial_changes()?);
//!
//! // Alice signs a transfer of 5 FTNS to Bob.
//! let transfer = Operation::Transfer(Transfer { to: bob, amount: Uftns::ftns(5), memo: "lunch".into() });
//! let nonce = 0;
//! let expiry = genesis.time.plus_ms(60_000);
//! let fee_limit = Uftns::ftns(1);
//! let signed = Transaction::new(&context, alice, nonce, expiry, fee_limit, transfer).sign(&[&key]);
//!
//! // The validator proposes the next block. `Block::sign` fills in `tx_root`.
//! let tip = query::tip(&state)?;
//! let header = Header {
//!     chain: context.chain,
//!     epoch: query::epoch(&state)?,
//!     round: tip.round,
//!     height: tip.height.next(),
//!     parent: tip.block,
//!     tx_root: Hash::ZERO,
//!     parent_state_root: tip.state_root,
//!     next_validators_hash: genesis.validators.hash(),
//!     time: tip.time.plus_ms(1_000),
//!     term: 1,
//!     proposer: NodeId(1),
//!     reset: None,
//! };
//! let block = Block::sign(header, vec![signed], &context, &key);
//!
//! // Execution only reads the state. The caller applies the changes.
//! let execution = execute(&state, &block)?;
//! assert!(execution.outcomes[0].is_executed());
//! state.apply(execution.changes);
//! assert_eq!(query::account(&state, &bob)?.map(|account| account.balance), Some(Uftns::ftns(5)));
//! # Ok(())
//! # }
//! ```
#![cfg_attr(
    not(test),
    deny(
        clippy::arithmetic_side_effects,
        clippy::indexing_slicing,
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::float_arithmetic
    )
)]
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

#[cfg(test)]
mod adversary;
pub mod authority;
pub mod block;
pub mod checkpoint;
pub mod codec;
pub mod conversion;
mod defence;
mod due_event;
pub mod execute;
pub mod export;
pub mod features;
pub mod fees;
pub mod finality;
pub mod finality_proof;
pub mod genesis;
pub mod invariants;
pub mod journal;
pub mod key_policy;
pub mod keys;
pub mod member_recovery;
pub mod merkle;
pub mod mmr;
pub mod movement;
pub mod operation;
pub mod operators;
pub mod operators_proof;
pub mod outcome;
pub mod parameters;
pub mod pauses;
pub mod query;
pub mod receipt;
pub mod records;
pub mod rejection;
pub mod restart;
pub mod restore;
pub mod signing;
pub mod smt;
pub mod state;
pub mod state_fee;
pub mod state_receipt;
pub mod tables;
pub mod transaction;
pub mod types;
pub mod validator_set_change;
pub mod witness;
mod working;
