//! A fast test ledger for many voters or many runs.
//!
//! It executes real transactions, but skips signature checks and the state tree. Accounts are
//! numbered from 0. There are no fees or deposits, so only the test's own transactions change an
//! account's holdings.

use super::{opened, propose};
use crate::common::{FOREVER, World, genesis};
use mesh30k_ledger::block::{Block, MAX_BLOCK_WEIGHT, MAX_TRANSACTIONS};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::execute::{Applied, SignatureOracle, apply};
use mesh30k_ledger::features::governance::{Proposal, ProposalKind, ProposalStatus};
use mesh30k_ledger::genesis::{Genesis, GenesisAccount};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{PublicKey, Signature};
use mesh30k_ledger::operation::{DelegateVotes, Operation, Transfer};
use mesh30k_ledger::outcome::{DueEvent, Outcome};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::records::Tip;
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::state::{Entry, MemoryState, StateError, StateRead};
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, Hash, ProposalId, Uftns};
use std::cell::Cell;

const TIP_KEY: &[u8] = b"mt";
const UNSIGNED: Signature = Signature([0; 64]);

/// Accepts every signature.
pub struct Trusting;

impl SignatureOracle for Trusting {
    fn verify(&self, _: &PublicKey, _: &Hash, _: &Signature) -> bool {
        true
    }
}

/// Counts the records that a block reads.
struct Metered<'a> {
    state: &'a MemoryState,
    reads: Cell<usize>,
}

impl StateRead for Metered<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        self.reads.set(self.reads.get() + 1);
        self.state.get(key)
    }

    fn scan(&self, prefix: &[u8], from: &[u8], limit: usize) -> Result<Vec<Entry>, StateError> {
        let entries = self.state.scan(prefix, from, limit)?;
        self.reads.set(self.reads.get() + 1 + entries.len());
        Ok(entries)
    }
}

fn public_key(n: usize) -> PublicKey {
    PublicKey(Hash::of(&(n as u64).to_le_bytes()).0)
}

pub fn account(n: usize) -> AccountId {
    KeyPolicy::single(public_key(n)).account()
}

pub fn pay(to: usize, amount: u64) -> Operation {
    Operation::Transfer(Transfer {
        to: account(to),
        amount: Uftns(amount),
        memo: String::new(),
    })
}

/// Delegates every topic.
pub fn delegate(to: usize) -> Operation {
    Operation::DelegateVotes(DelegateVotes {
        to: Some(account(to)),
        topic: None,
    })
}

/// Returns a genesis in which account `n` holds `balances[n]` uFTNS, and no account holds a role.
pub fn genesis_of(balances: &[u64]) -> Genesis {
    let entry = |(n, balance): (usize, &u64)| GenesisAccount {
        policy: KeyPolicy::single(public_key(n)),
        balance: Uftns(*balance),
        region: None,
    };
    let accounts = balances.iter().enumerate().map(entry).collect();
    let mut genesis = Genesis {
        accounts,
        roles: Vec::new(),
        ..genesis()
    };
    let free = [
        Parameter::BaseFee,
        Parameter::BaseFeeMax,
        Parameter::ProposalDeposit,
    ];
    genesis
        .parameters
        .extend(free.map(|parameter| (parameter, 0)));
    genesis
}

pub struct Crowd {
    pub world: World,
    /// The number of records that the last block read and wrote.
    pub work: usize,
}

impl Crowd {
    pub fn of(genesis: Genesis) -> Self {
        Self {
            world: World::of(genesis),
            work: 0,
        }
    }

    pub fn new(balances: &[u64]) -> Self {
        Self::of(genesis_of(balances))
    }

    /// Returns the next transaction of account `from`, skipping `ahead` nonces.
    pub fn transaction(&self, from: usize, ahead: u64, op: Operation) -> SignedTransaction {
        let nonce = query::next_nonce(&self.world.state, &account(from)).unwrap() + ahead;
        SignedTransaction {
            tx: Transaction::new(
                &self.world.context,
                account(from),
                nonce,
                FOREVER,
                Uftns::ftns(1),
                op,
            ),
            signatures: vec![KeyedSignature {
                key: public_key(from),
                signature: UNSIGNED,
            }],
            sponsor_signatures: Vec::new(),
            policy: None,
        }
    }

    /// Executes a block and commits its changes.
    pub fn block(&mut self, after_ms: u64, transactions: Vec<SignedTransaction>) -> Applied {
        let mut header = self.world.header(after_ms);
        header.tx_root = Block::transactions_root(&transactions);
        let block = Block {
            header,
            transactions,
            proposer_signature: UNSIGNED,
        };
        let metered = Metered {
            state: &self.world.state,
            reads: Cell::new(0),
        };
        let applied = apply(&metered, &block, &Trusting).unwrap();
        assert!(
            !applied
                .due
                .iter()
                .any(|event| matches!(event, DueEvent::Failed { .. })),
            "{:?}",
            applied.due
        );
        self.work = metered.reads.get() + applied.changes.len();
        let tip = query::tip(&self.world.state).unwrap();
        let tip = Tip {
            height: header.height,
            block: block.id(),
            time: header.time,
            ..tip
        };
        self.world.state.apply(applied.changes.clone());
        self.world
            .state
            .apply([(TIP_KEY.to_vec(), Some(encode(&tip)))].into());
        applied
    }

    /// Executes one operation in its own block.
    pub fn one(&mut self, from: usize, op: Operation) -> Outcome {
        self.block(1, vec![self.transaction(from, 0, op)])
            .outcomes
            .remove(0)
    }

    /// Executes operations of distinct senders in as few blocks as possible, and asserts success.
    #[track_caller]
    pub fn all(&mut self, operations: impl IntoIterator<Item = (usize, Operation)>) {
        let mut operations = operations.into_iter().peekable();
        while operations.peek().is_some() {
            let mut transactions = Vec::new();
            let mut weight = 0;
            while let Some((from, op)) = operations.next_if(|(_, op)| {
                weight += 10 + op.weight();
                weight <= MAX_BLOCK_WEIGHT && transactions.len() < MAX_TRANSACTIONS
            }) {
                transactions.push(self.transaction(from, 0, op));
            }
            let refused = self
                .block(1, transactions)
                .outcomes
                .into_iter()
                .find(|outcome| !outcome.is_executed());
            assert_eq!(refused, None);
        }
    }

    pub fn open(&mut self, author: usize, kind: ProposalKind) -> ProposalId {
        opened(&self.one(author, propose(kind)))
    }

    /// Executes empty blocks until voting has ended and the votes are counted.
    pub fn end_vote(&mut self, id: ProposalId) -> Proposal {
        for _ in 0..10_000 {
            let proposal = self.world.proposal(id);
            if proposal.status != ProposalStatus::Active {
                return proposal;
            }
            self.block(
                proposal.voting_ends.since_ms(self.world.now()).max(1),
                vec![],
            );
        }
        panic!("the count does not finish: {:?}", self.world.proposal(id));
    }
}
