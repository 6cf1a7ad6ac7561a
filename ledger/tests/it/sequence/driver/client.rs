//! Simulated client state, built from submitted transactions and their outcomes.

use crate::common::{agent_key, key, operator};
use mesh30k_ledger::features::accounts::Declaration;
use mesh30k_ledger::features::escrow::Mandate;
use mesh30k_ledger::features::market::ListingKind;
use mesh30k_ledger::features::purpose::Purpose;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{
    Attested, ContentRegistered, ContributionAttested, ContributionClaimed, Declared, Effect, Frozen, HostRegistered,
    Operation, QuotaOffered, QuotaTaken, SavingAttested, SavingClaimed, UseBought,
};
use mesh30k_ledger::outcome::{DueEvent, Outcome};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, AgentId, Hash, NodeId, Scope, TimeMs, TxId};
use rand::Rng;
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
}

/// The public terms of an auction.
#[derive(Clone)]
pub struct AuctionModel {
    pub id: TxId,
    pub commit_until: TimeMs,
    pub reveal_until: TimeMs,
    pub max_price: u64,
}

/// A sealed bid, as known to its bidder.
#[derive(Clone)]
pub struct Bid {
    pub lot: AuctionModel,
    pub who: SecretKey,
    pub price: u64,
    pub carbon_ug: u64,
    pub salt: Hash,
}

/// A listing, as known to its seller.
#[derive(Clone)]
pub struct Offer {
    pub id: TxId,
    pub seller: AccountId,
    pub kind: ListingKind,
    pub content: Hash,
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
    pub schedules: Vec<(TxId, AccountId)>,
    pub bonded: Vec<(AccountId, StakeRole)>,
    pub savings: Vec<Hash>,
    pub creditors: Vec<AccountId>,
    pub offences: u64,
    pub declared: Vec<TxId>,
    pub contents: Vec<Hash>,
    pub bought: Vec<(Hash, AccountId)>,
    pub contributions: Vec<Hash>,
    /// Declarations that are waiting for attestation.
    pub declarations: Vec<(AccountId, Declaration)>,
    pub mandates: Vec<Mandate>,
    pub auctions: Vec<AuctionModel>,
    pub bids: Vec<Bid>,
    /// Auctions won by nodes, as (winning bid, task) pairs.
    pub won: Vec<(Bid, Task)>,
    /// Accounts that have quota.
    pub holders: Vec<AccountId>,
    /// Quota offers and their owners.
    pub offers: Vec<(TxId, AccountId)>,
    /// Disaster-response tasks and their openers.
    pub disasters: Vec<(TxId, AccountId)>,
    /// Luxury and proof-of-work tasks and their openers.
    pub luxuries: Vec<(TxId, AccountId)>,
    /// Content items and their owners.
    pub owned: Vec<(Hash, AccountId)>,
    pub listings: Vec<Offer>,
    /// Orders and their buyers.
    pub orders: Vec<(TxId, AccountId)>,
    /// Content items that are used as task modules.
    pub modules: Vec<Hash>,
    /// Content orders as (order, buyer, seller).
    pub deliveries: Vec<(TxId, AccountId, AccountId)>,
    /// Maps each account to its current key policy, if it has rotated its keys.
    pub policies: BTreeMap<AccountId, KeyPolicy>,
    pub now: TimeMs,
}

impl Client {
    pub fn new(people: Vec<SecretKey>, context: ChainContext) -> Self {
        let of_account = people.iter().enumerate().map(|(n, key)| (crate::common::id_of(key), n)).collect();
        Self {
            people,
            of_account,
            context,
            tasks: Vec::new(),
            proposals: Vec::new(),
            agents: Vec::new(),
            keys_used: 0,
            frozen: Vec::new(),
            schedules: Vec::new(),
            bonded: Vec::new(),
            savings: Vec::new(),
            creditors: Vec::new(),
            offences: 0,
            declared: Vec::new(),
            contents: Vec::new(),
            bought: Vec::new(),
            contributions: Vec::new(),
            declarations: Vec::new(),
            mandates: Vec::new(),
            auctions: Vec::new(),
            bids: Vec::new(),
            won: Vec::new(),
            holders: Vec::new(),
            offers: Vec::new(),
            disasters: Vec::new(),
            luxuries: Vec::new(),
            owned: Vec::new(),
            listings: Vec::new(),
            orders: Vec::new(),
            modules: Vec::new(),
            deliveries: Vec::new(),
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

    pub fn owner(&self, id: &AccountId) -> Option<SecretKey> {
        self.of_account.get(id).map(|n| self.people[*n].clone())
    }

    /// Returns the host key of a node. The genesis nodes have keys 1 to 4.
    pub fn host_key(&self, node: NodeId) -> SecretKey {
        key(node.0 as u8)
    }

    /// Updates the client state from the outcome of a transaction.
    pub fn sent(&mut self, tx: &Transaction, id: TxId, outcome: &Outcome) {
        let Outcome::Executed { effect, .. } = outcome else { return };
        self.traded(tx, id, effect);
        self.governed(tx, effect);
        match (&tx.op, effect) {
            (Operation::EscrowOpen(op), _) => {
                let opener = op.mandate.as_ref().map_or(tx.account, |mandate| mandate.terms.payer);
                let (manager, amount) = (tx.account, op.amount_per_part.0);
                let task = Task { id, opener, manager, amount, task: op.task, module: op.module, parts: op.parts };
                remember(&mut self.tasks, task);
            }
            (Operation::RegisterHost(op), Effect::HostRegistered(HostRegistered { node, first_agent, .. })) => {
                self.hosts_hold_quota();
                let from = self.keys_used - op.agents.len() as u16;
                for n in 0..op.agents.len() as u16 {
                    let id = AgentId(first_agent.unwrap().0 + u64::from(n));
                    remember(&mut self.agents, Agent { id, node: *node, key: agent_key(from + n) });
                }
            }
            (Operation::EscrowDelegate(op), _) => {
                self.tasks.iter_mut().filter(|task| task.id == op.escrow).for_each(|task| task.manager = op.manager);
            }
            (Operation::EscrowCancel(op), _) => self.refunded(&op.escrow),
            (Operation::DeclarePurpose(op), _) => {
                remember(&mut self.declared, op.escrow);
                match op.purpose {
                    Purpose::DisasterResponse => remember(&mut self.disasters, (op.escrow, tx.account)),
                    Purpose::Luxury | Purpose::ProofOfWork => remember(&mut self.luxuries, (op.escrow, tx.account)),
                    _ => {}
                }
            }
            (_, Effect::QuotaOffered(QuotaOffered { offer, .. })) => remember(&mut self.offers, (*offer, tx.account)),
            (_, Effect::QuotaTaken(QuotaTaken { offer, .. })) => {
                self.offers.retain(|(known, _)| known != offer);
                self.holds_quota(tx.account);
            }
            (_, Effect::QuotaWithdrawn(done)) => self.offers.retain(|(known, _)| *known != done.offer),
            (Operation::OpenAuction(op), _) => self.auction_opened(id, tx.account, op),
            (_, Effect::Scheduled(done)) => remember(&mut self.schedules, (done.schedule, tx.account)),
            (_, Effect::Unscheduled(done)) => self.schedules.retain(|(known, _)| *known != done.schedule),
            (Operation::Bond(op), _) => remember(&mut self.bonded, (tx.account, op.role)),
            (_, Effect::ContentRegistered(ContentRegistered { content, .. })) => remember(&mut self.contents, *content),
            (_, Effect::UseBought(UseBought { content, .. })) => remember(&mut self.bought, (*content, tx.account)),
            (_, Effect::ContributionClaimed(ContributionClaimed { evidence, .. })) => {
                remember(&mut self.contributions, *evidence)
            }
            (_, Effect::ContributionAttested(ContributionAttested { evidence, attestations: 2.., .. })) => {
                self.contributions.retain(|known| known != evidence);
            }
            (_, Effect::SavingClaimed(SavingClaimed { evidence, .. })) => remember(&mut self.savings, *evidence),
            (_, Effect::SavingAttested(SavingAttested { evidence, issued_ug: 1.., .. })) => {
                self.savings.retain(|known| known != evidence);
            }
            (Operation::RotateKey(op), _) => self.rotated(tx.account, op),
            (Operation::TransferCredits(op), _) => remember(&mut self.creditors, op.to),
            (_, Effect::Frozen(Frozen { scope, .. })) => remember(&mut self.frozen, *scope),
            _ => {}
        }
    }

    pub fn fell_due(&mut self, event: &DueEvent) {
        match event {
            DueEvent::EscrowRefunded { escrow, .. } => self.refunded(escrow),
            DueEvent::AuctionClosed { auction, winner: Some(winner), .. } => self.node_won(auction, winner),
            DueEvent::Proposal { proposal, status } => self.status_changed(*proposal, *status),
            DueEvent::ListingEnded { listing, .. } => self.listings.retain(|offer| offer.id != *listing),
            DueEvent::FreezeEnded { scope } => self.frozen.retain(|known| known != scope),
            _ => {}
        }
    }

    fn refunded(&mut self, escrow: &TxId) {
        self.tasks.retain(|task| task.id != *escrow);
        self.won.retain(|(_, task)| task.id != *escrow);
        self.deliveries.retain(|(order, ..)| order != escrow);
        self.disasters.retain(|(id, _)| id != escrow);
        self.luxuries.retain(|(id, _)| id != escrow);
    }

    /// Tracks pending declarations and removes them once they are attested.
    pub fn said(&mut self, effect: &Effect) {
        match effect {
            Effect::Declared(Declared { account, what, in_force: false }) => {
                self.declarations.retain(|(known, _)| known != account);
                remember(&mut self.declarations, (*account, *what));
            }
            Effect::Attested(Attested { account, what, in_force: true, .. }) => {
                self.declarations.retain(|known| known != &(*account, *what));
            }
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
    if list.is_empty() { None } else { Some(list[rng.random_range(0..list.len())].clone()) }
}
