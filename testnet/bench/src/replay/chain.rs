//! An in-memory chain with synthetic participants. The production ledger code executes its blocks.

use anyhow::{Result, bail};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::execute::{Execution, execute};
use mesh30k_ledger::features::governance::Constitution;
use mesh30k_ledger::features::topology::{AgentRegistration, NodeRegistration};
use mesh30k_ledger::finality::{Header, Validator, ValidatorSet};
use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisNode, GenesisPools, GenesisRole};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Attest, Declare, Effect, Operation, RegisterHost};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::parameters::Parameters;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::MemoryState;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{
    AccountId, AgentClass, Capabilities, ChainId, Declaration, ElectedRole, Hash, NodeId, TimeMs,
    TxId, Uftns, Zone,
};
use mesh30k_ledger::{query, tables};

use super::data::REQUESTERS;

/// Opening balance of every participant.
pub(super) const BALANCE: Uftns = Uftns::ftns(10_000_000);
/// Maximum number of transactions in a block. Full blocks stay below the target weight, so fees do
/// not rise.
const BLOCK_TRANSACTIONS: usize = 150;

/// A participant's key and account.
#[derive(Clone)]
pub(super) struct Signer {
    pub(super) key: SecretKey,
    pub(super) id: AccountId,
}

/// The participants, whose keys are derived from their names.
pub(super) struct Participants {
    pub(super) requesters: Vec<Signer>,
    /// One host per zone. Host `n` is node `n + 1` and runs agent `n + 1`.
    pub(super) hosts: Vec<(Signer, Zone)>,
    /// The oracles, who are also the reviewers.
    pub(super) oracles: [Signer; 3],
    validator: Signer,
}

/// The ledger state and the transactions that wait for a block.
pub(super) struct Chain {
    pub(super) state: MemoryState,
    pub(super) context: ChainContext,
    validator: SecretKey,
    pub(super) pending: Vec<SignedTransaction>,
}

impl Signer {
    pub(super) fn new(name: &str) -> Self {
        let key = SecretKey::from_seed(Hash::derive("mesh30k replay key v1", &[name.as_bytes()]).0);
        Self {
            id: KeyPolicy::single(key.public()).account(),
            key,
        }
    }
}

impl Participants {
    pub(super) fn new(zones: impl Iterator<Item = Zone>) -> Self {
        Self {
            requesters: REQUESTERS.map(Signer::new).into(),
            hosts: zones
                .map(|zone| (Signer::new(&format!("host {zone}")), zone))
                .collect(),
            oracles: ["oracle 1", "oracle 2", "oracle 3"].map(Signer::new),
            validator: Signer::new("validator"),
        }
    }

    /// Builds a genesis with the default parameters and the real region tables.
    fn genesis(&self, time: TimeMs, pools: GenesisPools) -> Result<Genesis> {
        let account = |who: &Signer, region| GenesisAccount {
            policy: KeyPolicy::single(who.key.public()),
            balance: BALANCE,
            region,
        };
        let requesters = self
            .requesters
            .iter()
            .zip(REQUESTERS)
            .map(|(who, region)| account(who, region.parse().ok()));
        let others = self
            .hosts
            .iter()
            .map(|(host, _)| host)
            .chain(&self.oracles)
            .chain([&self.validator]);
        let node = |(host, zone): &(Signer, Zone)| {
            let registration = NodeRegistration {
                transport_key: host.id.0.to_vec(),
                host_key: host.key.public(),
                store_id: Hash::of(&host.id.0),
                addresses: vec!["/ip4/127.0.0.1/tcp/7430".to_owned()],
                region: zone.country(),
                is_volunteer: true,
            };
            GenesisNode {
                account: host.id,
                registration,
                renewable_ppm: 0,
            }
        };
        let roles = |who: &Signer| {
            [ElectedRole::Oracle, ElectedRole::Reviewer].map(|role| GenesisRole {
                role,
                account: who.id,
            })
        };

        let key = self.validator.key.public();
        Ok(Genesis {
            chain: ChainId::new("replay")?,
            time,
            validators: ValidatorSet(vec![Validator {
                node: NodeId(1),
                key,
                account: self.validator.id,
            }]),
            nodes: self.hosts.iter().map(node).collect(),
            accounts: requesters
                .chain(others.map(|who| account(who, None)))
                .collect(),
            operators: Operators {
                threshold: 1,
                keys: vec![key],
            },
            parameters: Parameters::default(),
            regions: tables::regions()?,
            pools,
            roles: self.oracles.iter().flat_map(roles).collect(),
            founder: None,
            constitution: Constitution::default(),
        })
    }
}

impl Chain {
    /// Starts a chain in which node 1 proposes every block with the key `validator`.
    pub(super) fn start(genesis: &Genesis, validator: SecretKey) -> Result<Self> {
        let mut state = MemoryState::new();
        state.apply(genesis.initial_changes()?);
        Ok(Self {
            state,
            context: genesis.context(),
            validator,
            pending: Vec::new(),
        })
    }

    /// Starts a chain, and submits the transactions that register the hosts' agents and attest
    /// their zones.
    pub(super) fn new(
        participants: &Participants,
        time: TimeMs,
        pools: GenesisPools,
    ) -> Result<Self> {
        let mut chain = Self::start(
            &participants.genesis(time, pools)?,
            participants.validator.key.clone(),
        )?;

        for (host, zone) in &participants.hosts {
            let key = host.key.public();
            let what = Declaration::Zone(*zone);
            let agents = vec![AgentRegistration {
                key,
                class: AgentClass::C,
                capabilities: Capabilities::COMPUTE,
            }];
            chain.submit(
                host,
                Operation::RegisterHost(RegisterHost { node: None, agents }),
            )?;
            chain.submit(
                host,
                Operation::Declare(Declare {
                    what,
                    evidence: Hash::ZERO,
                }),
            )?;

            for reviewer in participants.oracles.iter().take(2) {
                chain.submit(
                    reviewer,
                    Operation::Attest(Attest {
                        account: host.id,
                        what,
                    }),
                )?;
            }
        }
        Ok(chain)
    }

    /// Signs a transaction for the next [`Self::commit`].
    pub(super) fn submit(&mut self, who: &Signer, op: Operation) -> Result<TxId> {
        let waiting = self
            .pending
            .iter()
            .filter(|signed| signed.tx.account == who.id)
            .count() as u64;
        let nonce = query::next_nonce(&self.state, &who.id)? + waiting;
        let tx = Transaction::new(
            &self.context,
            who.id,
            nonce,
            TimeMs(u64::MAX),
            Uftns::ftns(1),
            op,
        );
        let id = tx.id();
        self.pending.push(tx.sign(&[&who.key]));
        Ok(id)
    }

    /// Executes the waiting transactions at `time`, and returns their senders, fees and effects.
    /// All must succeed.
    pub(super) fn commit(&mut self, time: TimeMs) -> Result<Vec<(AccountId, Uftns, Effect)>> {
        let mut executed = Vec::new();
        for transactions in std::mem::take(&mut self.pending).chunks(BLOCK_TRANSACTIONS) {
            let (_, execution) = self.execute(time, transactions.to_vec())?;
            self.state.apply(execution.changes);
            for (signed, outcome) in transactions.iter().zip(execution.outcomes) {
                match outcome {
                    Outcome::Executed { fee, effect } => {
                        executed.push((signed.tx.account, fee, effect))
                    }
                    Outcome::Rejected { rejection, .. } => {
                        bail!("the ledger rejected a transaction: {rejection}")
                    }
                }
            }
        }
        Ok(executed)
    }

    /// Builds and executes the next block. The caller applies its changes.
    pub(super) fn execute(
        &self,
        time: TimeMs,
        transactions: Vec<SignedTransaction>,
    ) -> Result<(Block, Execution)> {
        let tip = query::tip(&self.state)?;
        let header = Header {
            chain: self.context.chain,
            epoch: query::epoch(&self.state)?,
            round: tip.round,
            height: tip.height.next(),
            parent: tip.block,
            tx_root: Hash::ZERO,
            parent_state_root: tip.state_root,
            next_validators_hash: query::next_validator_set(&self.state)?.hash(),
            time: time.max(tip.time.plus_ms(1)),
            term: 1,
            proposer: NodeId(1),
            reset: None,
        };

        let block = Block::sign(header, transactions, &self.context, &self.validator);
        let execution = execute(&self.state, &block)?;
        Ok((block, execution))
    }
}
