//! Simulated client state, built from submitted transactions and their outcomes.

use super::Draft;
use super::market::Offer;
use crate::common::{agent_key, key, operator};
use mesh30k_ledger::features::accounts::Declaration;
use mesh30k_ledger::features::awards::AwardTerms;
use mesh30k_ledger::features::escrow::Mandate;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Declared, Effect, Frozen, HostRegistered, Operation};
use mesh30k_ledger::outcome::{DueEvent, Outcome};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, AgentId, Hash, NodeId, Scope, TimeMs, TxId};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;

/// The maximum length of each list. The oldest entry is dropped first.
const REMEMBERED: usize = 200;

/// An agent whose secret key is known to the simulated clients.
#[derive(Clone)]
pub struct Agent {
    pub id: AgentId,
    pub node: NodeId,
    pub key: SecretKey,
}

/// An escrow, as known to its opener.
#[derive(Clone)]
pub struct Task {
    pub id: TxId,
    pub opener: AccountId,
    pub manager: AccountId,
    /// The maximum price of a part.
    pub amount: u64,
    pub task: Hash,
    pub module: Hash,
    pub parts: u32,
    paid_parts: u32,
    /// The account of the host that the task is meant for, if there is one.
    pub host: Option<AccountId>,
}

/// The combined state of all simulated senders.
pub struct Client {
    pub people: Vec<SecretKey>,
    pub of_account: BTreeMap<AccountId, usize>,
    pub context: ChainContext,
    pub tasks: Vec<Task>,
    /// Proposals that are not settled.
    pub proposals: Vec<super::governance::Known>,
    pub agents: Vec<Agent>,
    pub keys_used: u16,
    pub frozen: Vec<Scope>,
    pub bonded: Vec<(AccountId, StakeRole)>,
    pub creditors: Vec<AccountId>,
    pub offences: u64,
    /// Listings and the accounts that may rate them.
    pub bought: Vec<(Hash, AccountId)>,
    /// Declarations that are waiting for attestation.
    pub declarations: Vec<(AccountId, Declaration)>,
    pub mandates: Vec<Mandate>,
    pub listings: Vec<Offer>,
    /// The award that was endorsed last.
    pub award: Option<AwardTerms>,
    /// The award that the last block queued.
    pub queued: Option<Hash>,
    /// Maps each account to its current key policy, if it has rotated its keys.
    pub policies: BTreeMap<AccountId, KeyPolicy>,
    pub now: TimeMs,
}

impl Client {
    pub fn new(people: Vec<SecretKey>, context: ChainContext) -> Self {
        let of_account = people
            .iter()
            .enumerate()
            .map(|(n, key)| (crate::common::id_of(key), n))
            .collect();
        Self {
            people,
            of_account,
            context,
            tasks: Vec::new(),
            proposals: Vec::new(),
            agents: Vec::new(),
            keys_used: 0,
            frozen: Vec::new(),
            bonded: Vec::new(),
            creditors: Vec::new(),
            offences: 0,
            bought: Vec::new(),
            declarations: Vec::new(),
            mandates: Vec::new(),
            listings: Vec::new(),
            award: None,
            queued: None,
            policies: BTreeMap::new(),
            now: TimeMs(0),
        }
    }

    pub fn random_sender(&self, rng: &mut ChaCha8Rng) -> SecretKey {
        match rng.random_range(0..20) {
            0 => key(rng.random_range(1..=4)),
            1 => operator(),
            2..10 => self.people[rng.random_range(0..self.people.len() / 10) * 10].clone(),
            _ => self.people[rng.random_range(0..self.people.len())].clone(),
        }
    }

    /// Returns one of a few wealthy accounts, so that the same accounts trade, open tasks and earn
    /// credits.
    pub fn well_off(&self, rng: &mut ChaCha8Rng) -> SecretKey {
        self.people[rng.random_range(5..13) * 10].clone()
    }

    /// Sends an operation from `sender`, or sometimes from a random account.
    pub fn draft(&self, rng: &mut ChaCha8Rng, sender: &AccountId, op: Operation) -> Option<Draft> {
        let from = if rng.random_ratio(1, 10) {
            self.random_sender(rng)
        } else {
            self.signer(sender)?
        };
        Some(Draft { from, op })
    }

    pub fn owner(&self, id: &AccountId) -> Option<SecretKey> {
        self.of_account.get(id).map(|n| self.people[*n].clone())
    }

    /// Returns the host key of a node. The genesis nodes have keys 1 to 4.
    pub fn host_key(&self, node: NodeId) -> SecretKey {
        key(node.0 as u8)
    }

    /// Updates the client state from the outcome of a transaction.
    pub fn sent(&mut self, tx: &Transaction, id: TxId, outcome: &Outcome) {
        let Outcome::Executed { effect, .. } = outcome else {
            return;
        };
        self.traded(tx, effect);
        self.governed(tx, effect);
        match (&tx.op, effect) {
            (Operation::EscrowOpen(op), _) => {
                let opener = op
                    .mandate
                    .as_ref()
                    .map_or(tx.account, |mandate| mandate.terms.payer);
                let manager = tx.account;
                let amount = op.amount_per_part.0;
                let offer = self
                    .listings
                    .iter()
                    .find(|offer| Some(offer.id) == op.listing);
                let host = offer.map(|offer| offer.seller);
                let task = Task {
                    id,
                    opener,
                    manager,
                    amount,
                    task: op.task,
                    module: op.module,
                    parts: op.parts,
                    paid_parts: 0,
                    host,
                };
                remember(&mut self.tasks, task);
                if let Some(listing) = op.listing {
                    remember(&mut self.bought, (listing, opener));
                }
            }
            (
                Operation::RegisterHost(op),
                Effect::HostRegistered(HostRegistered {
                    node, first_agent, ..
                }),
            ) => {
                let from = self.keys_used - op.agents.len() as u16;
                for n in 0..op.agents.len() as u16 {
                    let id = AgentId(first_agent.unwrap().0 + u64::from(n));
                    remember(
                        &mut self.agents,
                        Agent {
                            id,
                            node: *node,
                            key: agent_key(from + n),
                        },
                    );
                }
            }
            (Operation::EscrowCancel(op), _) => self.tasks.retain(|task| task.id != op.escrow),
            (_, Effect::PartReleased(done)) => {
                let Some(task) = self.tasks.iter_mut().find(|task| task.id == done.escrow) else {
                    return;
                };
                task.paid_parts += 1;
                if done.credits_ug > 0 {
                    remember(&mut self.creditors, task.opener);
                }
                self.tasks.retain(|task| task.paid_parts < task.parts);
            }
            (Operation::Bond(op), _) => remember(&mut self.bonded, (tx.account, op.role)),
            (
                _,
                Effect::Declared(Declared {
                    account,
                    what,
                    in_force: false,
                }),
            ) => {
                self.declarations.retain(|(known, _)| known != account);
                remember(&mut self.declarations, (*account, *what));
            }
            (_, Effect::Attested(done)) if done.endorsements.is_majority() => {
                self.declarations
                    .retain(|known| *known != (done.account, done.what));
            }
            (Operation::RotateKey(op), _) => self.rotated(tx.account, op),
            (Operation::TransferCredits(op), _) => remember(&mut self.creditors, op.to),
            (_, Effect::Frozen(Frozen { scope, .. })) => remember(&mut self.frozen, *scope),
            _ => {}
        }
    }

    pub fn fell_due(&mut self, event: &DueEvent) {
        match event {
            DueEvent::EscrowRefunded { escrow, .. } => self.tasks.retain(|task| task.id != *escrow),
            DueEvent::Proposal { proposal, status } => self.status_changed(*proposal, *status),
            DueEvent::FreezeEnded { scope } => self.frozen.retain(|known| known != scope),
            _ => {}
        }
    }
}

pub fn remember<T>(list: &mut Vec<T>, item: T) {
    if list.len() >= REMEMBERED {
        list.remove(0);
    }
    list.push(item);
}

/// Returns a random element, or `None` if the list is empty.
pub fn one<T: Clone>(list: &[T], rng: &mut ChaCha8Rng) -> Option<T> {
    if list.is_empty() {
        None
    } else {
        Some(list[rng.random_range(0..list.len())].clone())
    }
}

/// Returns one of the last few elements, so that several operations meet on the same one.
pub fn latest<T: Clone>(list: &[T], rng: &mut ChaCha8Rng) -> Option<T> {
    one(&list[list.len().saturating_sub(6)..], rng)
}
