//! A ledger that executes steps. It skips only the signatures on blocks and transactions, and the
//! Merkle roots.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use super::scenario::{PARTIES, Party, SCRIPT, Step, genesis, party};
use super::trade::Trade;
use crate::block::{Block, MAX_BLOCK_WEIGHT};
use crate::codec::encode;
use crate::execute::{Applied, BlockError, SignatureOracle, apply};
use crate::finality::Header;
use crate::keys::{PublicKey, SecretKey, Signature};
use crate::operation::{Effect, EscrowOpen, Operation, RegisterHost};
use crate::outcome::{DueEvent, Outcome};
use crate::query;
use crate::records::Tip;
use crate::rejection::Rejection;
use crate::signing::{ChainContext, KeyedSignature};
use crate::state::{ChangeSet, MemoryState, keyspace};
use crate::transaction::{SignedTransaction, Transaction};
use crate::types::{AccountId, Hash, NodeId, TimeMs, Uftns, period_of};

/// A scheduled action is on time if it runs within this many blocks.
const GRACE_BLOCKS: usize = 4;
const UNSIGNED: Signature = Signature([0; 64]);

struct AcceptAll;

impl SignatureOracle for AcceptAll {
    fn verify(&self, _: &PublicKey, _: &Hash, _: &Signature) -> bool {
        true
    }
}

/// A step that the ledger has executed, but not stored.
pub(super) struct Attempt {
    pub(super) op: Operation,
    pub(super) applied: Applied,
}

#[derive(Clone)]
pub(super) struct World {
    pub(super) state: MemoryState,
    pub(super) tip: Tip,
    pub(super) context: ChainContext,
    /// The number of scenes that have run.
    pub(super) scenes: usize,
    /// The executed steps, each with the id that it created.
    pub(super) history: Vec<(Arc<Step>, Hash)>,
    /// What each account of the coalition took from the faucet in each period.
    pub(super) faucet: BTreeMap<(AccountId, u64), u64>,
    /// The latest release that a step of the coalition has caused.
    pub(super) last_trade: Option<Trade>,
    /// What each party holds outside the ledger, in uFTNS: the outputs that it received, less those
    /// that it delivered, plus its excused fees.
    pub(super) off_ledger: BTreeMap<&'static str, i128>,
}

impl World {
    /// Returns the world after the first scene.
    pub(super) fn new() -> Self {
        let genesis = genesis();
        let mut state = MemoryState::new();
        let mut records = genesis.initial_changes().unwrap();
        records.retain(|key, _| ![keyspace::LEAVES, keyspace::TREE].contains(&key[0]));
        state.apply(records);
        let tip = query::tip(&state).unwrap();
        let context = genesis.context();
        let mut world = Self {
            state,
            tip,
            context,
            scenes: 0,
            history: Vec::new(),
            faucet: BTreeMap::new(),
            last_trade: None,
            off_ledger: BTreeMap::new(),
        };
        assert_eq!(world.wait(), Some(Vec::new()));
        world
    }

    /// Runs the next scene, if there is one. Returns the reasons for any steps that the ledger
    /// rejected.
    pub(super) fn wait(&mut self) -> Option<Vec<Rejection>> {
        let scene = SCRIPT.get(self.scenes)?;
        self.scenes += 1;
        self.advance_to(scene.at);
        let mut rejections = Vec::new();
        for step in &scene.steps {
            match self.attempt(step).unwrap() {
                Ok(attempt) => self.accept(step, attempt.applied),
                Err(rejection) => {
                    self.charge_rejected(step);
                    rejections.push(rejection);
                }
            }
        }
        Some(rejections)
    }

    /// Stores the block of a rejected step of the script, so that its sender pays the fee, as on a
    /// real chain. The idle world pays that fee too. Without it, the sender would seem to gain the
    /// fee, and the proposer to lose its share.
    fn charge_rejected(&mut self, step: &Step) {
        let mut op: Operation = serde_json::from_value(self.resolve(&step.op)).unwrap();
        let sender = self.repair(&mut op, step).unwrap_or(step.sender);
        match self.execute(self.transactions(sender, &op, step.copies)) {
            Ok(applied) => self.commit(applied.changes),
            // No block may contain a void transaction, so it has no fee.
            Err(BlockError::VoidTransaction { .. }) => {}
            Err(error) => panic!("{op:?} fails the block: {error:?}"),
        }
    }

    /// Sets the time, and runs the actions that are due.
    fn advance_to(&mut self, time: TimeMs) {
        self.tip.time = time;
        for _ in 0..GRACE_BLOCKS {
            let changes = self.execute(Vec::new()).unwrap().changes;
            self.commit(changes);
            if query::next_due(&self.state)
                .unwrap()
                .is_none_or(|due| due > time)
            {
                break;
            }
        }
    }

    /// Executes a step in a block of its own, without storing the result. Returns `None` if its
    /// JSON is not an operation.
    pub(super) fn attempt(&self, step: &Step) -> Option<Result<Attempt, Rejection>> {
        let mut op: Operation = serde_json::from_value(self.resolve(&step.op)).ok()?;
        let sender = self.repair(&mut op, step).unwrap_or(step.sender);
        let copies = if sender.name == step.sender.name {
            step.copies
        } else {
            1
        };
        let result = self.submit(sender, &op, copies);
        Some(result.map(|applied| Attempt { op, applied }))
    }

    /// Executes a block with copies of one transaction, without storing the result.
    pub(super) fn submit(
        &self,
        sender: &Party,
        op: &Operation,
        copies: u64,
    ) -> Result<Applied, Rejection> {
        match self.execute(self.transactions(sender, op, copies)) {
            Ok(applied) => match applied.outcomes[0].rejection().copied() {
                Some(rejection) => Err(rejection),
                None => Ok(applied),
            },
            Err(BlockError::VoidTransaction { rejection, .. }) => Err(rejection),
            Err(error) => panic!("{op:?} fails the block: {error:?}"),
        }
    }

    /// Stores the result of a successful attempt.
    pub(super) fn accept(&mut self, step: &Arc<Step>, applied: Applied) {
        let Outcome::Executed { effect, .. } = &applied.outcomes[0] else {
            unreachable!()
        };
        let created = effect.created().first().and_then(|id| id.parse().ok());
        self.history
            .push((step.clone(), created.unwrap_or(applied.transactions[0])));
        for outcome in &applied.outcomes {
            self.count_gift(step.sender, outcome);
        }
        self.commit(applied.changes);
    }

    fn count_gift(&mut self, sender: &Party, outcome: &Outcome) {
        if let Outcome::Executed {
            effect: Effect::FaucetClaimed(claim),
            ..
        } = outcome
            && !sender.is_honest
        {
            *self
                .faucet
                .entry((sender.account, period_of(self.tip.time)))
                .or_default() += claim.amount.0;
        }
    }

    /// Replaces the names in a step. A `$name` that no step has is an arbitrary hash.
    fn resolve(&self, value: &Value) -> Value {
        match value {
            Value::String(name) if name.starts_with('@') => party(name).account.to_string().into(),
            Value::String(name) if name.starts_with('$') => {
                let created = self
                    .history
                    .iter()
                    .rev()
                    .find(|(step, _)| step.name == *name);
                let id = match created {
                    Some((_, id)) => *id,
                    None => Hash::of(name.as_bytes()),
                };
                id.to_string().into()
            }
            Value::String(name) if name == "unsigned" => "0".repeat(128).into(),
            Value::Array(items) => items.iter().map(|item| self.resolve(item)).collect(),
            Value::Object(fields) => fields
                .iter()
                .map(|(name, field)| (name.clone(), self.resolve(field)))
                .collect(),
            other => other.clone(),
        }
    }

    /// Fills in what cannot be guessed: signatures, keys, and fields that must match another
    /// record. Returns the party that sends the transaction.
    fn repair(&self, op: &mut Operation, step: &Step) -> Option<&'static Party> {
        let Step {
            sender, is_fitted, ..
        } = *step;
        let context = &self.context;
        match op {
            Operation::EscrowRelease(release) => return self.negotiate(release, step),
            Operation::ProveFalseReceipt(proof) if is_fitted => {
                *proof = self.accusation(self.last_trade.as_ref()?)
            }
            Operation::EscrowOpen(EscrowOpen {
                mandate: Some(mandate),
                task,
                ..
            }) => {
                if is_fitted {
                    mandate.terms.spender = sender.account;
                    mandate.terms.task = *task;
                }
                *mandate = mandate
                    .terms
                    .sign(context, &self.keys(sender, &mandate.terms.payer));
            }
            Operation::RegisterHost(RegisterHost {
                node: Some(node), ..
            }) => {
                node.registration.transport_key = sender.key.public().0.into();
                *node = node
                    .registration
                    .clone()
                    .sign(context, &sender.account, &sender.key);
            }
            _ => {}
        }
        Some(sender)
    }

    /// Returns those current keys of `account` that are held by the side (honest or coalition) of
    /// `sender`.
    fn keys(&self, sender: &Party, account: &AccountId) -> Vec<&'static SecretKey> {
        let policy = query::account(&self.state, account)
            .unwrap()
            .and_then(|account| account.policy);
        let keys = match policy {
            Some(policy) => policy.keys.to_vec(),
            None => vec![sender.key.public()],
        };
        keys.iter().filter_map(|key| secret(sender, key)).collect()
    }

    fn transactions(&self, sender: &Party, op: &Operation, copies: u64) -> Vec<SignedTransaction> {
        let account = op.sender(sender.account);
        let keys = self.keys(sender, &sender.account);
        let first = query::next_nonce(&self.state, &account).unwrap();
        let transaction = |nonce| SignedTransaction {
            tx: Transaction::new(
                &self.context,
                account,
                nonce,
                TimeMs(u64::MAX),
                Uftns::ftns(1),
                op.clone(),
            ),
            signatures: keys
                .iter()
                .map(|key| KeyedSignature {
                    key: key.public(),
                    signature: UNSIGNED,
                })
                .collect(),
            sponsor_signatures: Vec::new(),
            policy: None,
        };

        let fitting = MAX_BLOCK_WEIGHT / (op.weight() + 10);
        (first..first + copies.min(fitting))
            .map(transaction)
            .collect()
    }

    /// Executes the next block. The executor checks the invariants.
    fn execute(&self, transactions: Vec<SignedTransaction>) -> Result<Applied, BlockError> {
        let header = Header {
            chain: self.context.chain,
            epoch: query::epoch(&self.state)?,
            round: self.tip.round,
            height: self.tip.height.next(),
            parent: self.tip.block,
            tx_root: Block::transactions_root(&transactions),
            parent_state_root: self.tip.state_root,
            next_validators_hash: query::next_validator_set(&self.state)?.hash(),
            time: self.tip.time.plus_ms(1),
            term: 1,
            proposer: NodeId(1),
            reset: None,
        };

        let applied = apply(
            &self.state,
            &Block {
                header,
                transactions,
                proposer_signature: UNSIGNED,
            },
            &AcceptAll,
        )?;

        assert_eq!(
            applied
                .due
                .iter()
                .find(|event| matches!(event, DueEvent::Failed { .. })),
            None
        );
        Ok(applied)
    }

    pub(super) fn commit(&mut self, mut changes: ChangeSet) {
        self.tip = Tip {
            height: self.tip.height.next(),
            time: self.tip.time.plus_ms(1),
            ..self.tip
        };
        changes.insert(keyspace::TIP.to_vec(), Some(encode(&self.tip)));
        self.state.apply(changes);
    }
}

/// Returns the secret key for `key`, if its owner is on the same side (honest or coalition) as
/// `sender`.
pub(super) fn secret(sender: &Party, key: &PublicKey) -> Option<&'static SecretKey> {
    let owner = PARTIES.iter().find(|party| party.key.public() == *key)?;
    (owner.is_honest == sender.is_honest).then_some(&owner.key)
}
