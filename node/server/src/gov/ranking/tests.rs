//! Tests of rankings and pages, on a real ledger state.

use mesh30k_ledger::block::Block;
use mesh30k_ledger::execute::execute;
use mesh30k_ledger::features::governance::{Choice, ParameterChange, ProposalKind};
use mesh30k_ledger::features::topology::NodeRegistration;
use mesh30k_ledger::finality::{Header, Validator, ValidatorSet};
use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisNode};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{DelegateVotes, Operation, Propose, Vote};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::{Parameter, Parameters};
use mesh30k_ledger::state::MemoryState;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{Hash, NodeId, Uftns};

use super::*;
use crate::gov::pages::{self, Order, Selection};

/// The spammer is a hundred times richer than each honest account. All later accounts hold dust.
const SPAMMER: u16 = 0;
const HONEST: u16 = 1;
const OPERATOR: u16 = 2;
const DUST: std::ops::Range<u16> = 3..303;

fn key(number: u16) -> SecretKey {
    SecretKey::from_seed(Hash::of(&number.to_be_bytes()).0)
}

fn account(number: u16) -> AccountId {
    KeyPolicy::single(key(number).public()).account()
}

struct Chain {
    genesis: Genesis,
    state: MemoryState,
}

impl Views for Chain {
    fn view<T>(&self, read: impl FnOnce(&dyn StateRead) -> T) -> T {
        read(&self.state)
    }
}

impl Chain {
    fn new() -> Self {
        let founder = account(OPERATOR);
        let public = key(OPERATOR).public();
        let registration = NodeRegistration {
            transport_key: public.0.to_vec(),
            host_key: public,
            store_id: Hash::of(b"store"),
            addresses: vec!["/ip4/127.0.0.1/tcp/7430".into()],
            region: "DE".parse().unwrap(),
            is_volunteer: false,
        };
        let balances = [(SPAMMER, 100_000), (HONEST, 1_000), (OPERATOR, 1_000)]
            .into_iter()
            .chain(DUST.map(|n| (n, 1)));
        let funded = |(number, ftns)| GenesisAccount {
            policy: KeyPolicy::single(key(number).public()),
            balance: Uftns::ftns(ftns),
            region: None,
        };
        let genesis = Genesis {
            chain: "ranking".parse().unwrap(),
            time: TimeMs(1_800_000_000_000),
            validators: ValidatorSet(vec![Validator {
                node: NodeId(1),
                key: public,
                account: founder,
            }]),
            nodes: vec![GenesisNode {
                account: founder,
                registration,
                renewable_ppm: 0,
            }],
            accounts: balances.map(funded).collect(),
            operators: Operators {
                threshold: 1,
                keys: vec![public],
            },
            parameters: Parameters::defaults_with([(Parameter::VotingMs, 3_600_000)]),
            regions: Default::default(),
            pools: Default::default(),
            roles: Vec::new(),
            founder: None,
            constitution: Default::default(),
        };
        let mut state = MemoryState::new();
        state.apply(genesis.initial_changes().unwrap());
        Self { genesis, state }
    }

    /// Executes a block in which each sender sends each of its operations. All of them must
    /// succeed.
    fn block(&mut self, batches: impl IntoIterator<Item = (u16, Vec<Operation>)>) {
        let context = self.genesis.context();
        let tip = query::tip(&self.state).unwrap();
        let mut transactions = Vec::new();
        for (sender, ops) in batches {
            let id = account(sender);
            let key = key(sender);
            let until = tip.time.plus_ms(60_000);
            let nonces = query::next_nonce(&self.state, &id).unwrap()..;
            let sign = |(op, nonce)| {
                Transaction::new(&context, id, nonce, until, Uftns(100_000), op).sign(&[&key])
            };
            transactions.extend(ops.into_iter().zip(nonces).map(sign));
        }
        let header = Header {
            chain: context.chain,
            epoch: query::epoch(&self.state).unwrap(),
            round: tip.round,
            height: tip.height.next(),
            parent: tip.block,
            tx_root: Hash::ZERO,
            parent_state_root: tip.state_root,
            next_validators_hash: self.genesis.validators.hash(),
            time: tip.time.plus_ms(1_000),
            term: 1,
            proposer: NodeId(1),
            reset: None,
        };
        let execution = execute(
            &self.state,
            &Block::sign(header, transactions, &context, &key(OPERATOR)),
        )
        .unwrap();
        assert_eq!(
            execution
                .outcomes
                .iter()
                .find(|outcome| !outcome.is_executed()),
            None
        );
        self.state.apply(execution.changes);
    }

    fn send(&mut self, sender: u16, op: Operation) {
        self.block([(sender, vec![op])]);
    }

    /// Returns the proposal numbers on a page for the operator, and the number of later proposals.
    fn page(&self, order: Order, offset: usize, limit: usize) -> (Vec<u64>, u64) {
        let selection = Selection {
            order,
            before: None,
            offset,
            limit,
            voters: vec![account(OPERATOR)],
        };
        let page = pages::page(self, &Ranking::compute(self).unwrap(), &selection).unwrap();
        (
            page.proposals.iter().map(|row| row.proposal).collect(),
            page.more,
        )
    }
}

fn text() -> Operation {
    Operation::Propose(Propose::new("a", ProposalKind::Text))
}

fn yes(proposal: u64) -> Operation {
    Operation::Vote(Vote::new(ProposalId(proposal), Choice::Yes))
}

#[test]
fn ten_thousand_spam_proposals_hide_no_real_one() {
    let mut chain = Chain::new();
    for batch in 0..20 {
        chain.block([(SPAMMER, vec![text(); 500])]);
        if batch == 9 {
            chain.send(HONEST, text());
        }
    }
    chain.block(DUST.map(|voter| (voter, vec![yes(7)])));
    assert_eq!(
        chain.page(Order::NeedsVote, 0, 2),
        (vec![5_001, 7], 9_999),
        "the real one has no votes yet"
    );
    assert_eq!(
        chain.page(Order::Newest, 0, 2),
        (vec![10_001, 10_000], 9_999)
    );
    assert_eq!(
        chain.page(Order::Support, 10_000, 2),
        (vec![10_001], 0),
        "paging reaches every proposal"
    );
}

#[test]
fn vote_is_needed_until_the_operator_itself_votes() {
    let mut chain = Chain::new();
    chain.block([(HONEST, vec![text(); 3])]);
    chain.send(
        OPERATOR,
        Operation::DelegateVotes(DelegateVotes {
            to: Some(account(HONEST)),
            topic: None,
        }),
    );
    chain.block([(HONEST, vec![yes(3)]), (OPERATOR, vec![yes(2)])]);
    assert_eq!(chain.page(Order::NeedsVote, 0, 9), (vec![3, 1], 0));
    assert_eq!(
        [
            chain.page(Order::NeedsVote, 0, 1),
            chain.page(Order::NeedsVote, 1, 1)
        ],
        [(vec![3], 1), (vec![1], 0)]
    );
    let ranking = Ranking::compute(&chain).unwrap();
    let detail =
        pages::detail(&chain.state, &ranking, ProposalId(3), &[account(OPERATOR)]).unwrap();
    let voter = &detail.row.voters[0];
    assert_eq!(
        (voter.choice, voter.delegate),
        (Some(Choice::Yes), Some(account(HONEST)))
    );
}

#[test]
fn large_vote_is_counted_completely_and_conflicts_are_named() {
    let mut chain = Chain::new();
    let set = |value| {
        let kind = ProposalKind::Parameter(vec![ParameterChange {
            parameter: Parameter::HoldMarginMs,
            value,
        }]);
        Operation::Propose(Propose::new("margin", kind))
    };
    chain.block([(HONEST, vec![set(40), text(), set(50)])]);
    chain.block(DUST.map(|voter| (voter, vec![yes(1)])));
    let detail = pages::detail(
        &chain.state,
        &Ranking::compute(&chain).unwrap(),
        ProposalId(1),
        &[],
    )
    .unwrap();
    assert_eq!(
        (detail.row.tally.voters, detail.row.is_tally_complete),
        (DUST.len() as u64, true)
    );
    assert!(
        detail.row.forecast.is_some_and(|forecast| !forecast.passes),
        "dust does not reach the quorum"
    );
    assert_eq!(detail.conflicts, [3]);
}
