//! The rules that need keys which a gateway lacks: those of former validators and operators.

use mesh30k_ledger::finality::{Phase, Validator, ValidatorSet, Vote};
use mesh30k_ledger::genesis::GenesisPools;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operators_proof::OperatorsProof;
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::state::{ChangeSet, MemoryState};
use mesh30k_ledger::state_receipt::OPERATORS_KEY;
use mesh30k_ledger::types::{AccountId, ChainId, Hash, NodeId, TimeMs};
use mesh30k_ledger::validator_set_change::{RestartTerms, SignedRestartTerms, VotedSetChange};
use mesh30k_ledger::{codec, smt};

use super::*;

const OPERATOR: u8 = 9;

fn key(seed: u8) -> SecretKey {
    SecretKey::from_seed([seed; 32])
}

fn validators(node: u8) -> ValidatorSet {
    ValidatorSet(vec![Validator {
        node: NodeId(node.into()),
        key: key(node).public(),
        account: AccountId([node; 20]),
    }])
}

fn operators(seed: u8) -> Operators {
    Operators {
        threshold: 1,
        keys: vec![key(seed).public()],
    }
}

/// A client of a chain whose validator in epoch `n` is node `n + 1`.
struct Client {
    anchor: Anchor,
    verified: Verified,
    /// Every block has the same state, which holds only the operators.
    commitment: Commitment,
    operators: OperatorsProof,
}

impl Client {
    fn new(checkpoint: Option<Checkpoint>) -> Self {
        let genesis = Genesis {
            chain: ChainId::new("test").unwrap(),
            time: TimeMs(0),
            validators: validators(1),
            nodes: Vec::new(),
            accounts: Vec::new(),
            operators: operators(OPERATOR),
            parameters: Default::default(),
            regions: Default::default(),
            pools: GenesisPools::default(),
            roles: Vec::new(),
            founder: None,
            constitution: Default::default(),
        };

        let mut state = MemoryState::new();
        let record = codec::encode(&genesis.operators);
        let mut changes = ChangeSet::from([(OPERATORS_KEY.to_vec(), Some(record))]);
        let commitment = Commitment {
            state_root: smt::update(&state, &mut changes).unwrap(),
            outcomes_root: Hash::ZERO,
            blocks_root: Hash::ZERO,
        };
        state.apply(changes);
        Self {
            anchor: Anchor::new(genesis, checkpoint),
            verified: Verified::default(),
            commitment,
            operators: OperatorsProof::build(&state, commitment).unwrap(),
        }
    }

    /// Returns a block that could end its epoch. `branch` tells apart blocks of one height.
    fn block(&self, epoch: u8, height: u64, branch: u64) -> (Header, Certificate) {
        let header = Header {
            chain: self.anchor.context.chain,
            epoch: Epoch(epoch.into()),
            round: Round(0),
            height: Height(height),
            parent: Hash::ZERO,
            tx_root: Hash::ZERO,
            parent_state_root: Hash::ZERO,
            next_validators_hash: validators(epoch + 2).hash(),
            time: TimeMs(height),
            term: branch,
            proposer: NodeId(1),
            reset: None,
        };
        let vote = Vote {
            phase: Phase::First,
            context: self.anchor.context,
            epoch: header.epoch,
            round: header.round,
            height: header.height,
            block: header.id(),
            parent: header.parent,
            commitment: self.commitment.hash(),
            lock: None,
            validator: NodeId((epoch + 1).into()),
        };
        let certificate = Certificate::assemble(&[vote.sign(&key(epoch + 1))]).unwrap();
        (header, certificate)
    }

    fn see(&mut self, epoch: u8, height: u64, branch: u64) -> Result<(), Distrust> {
        let (header, certificate) = self.block(epoch, height, branch);
        self.verified
            .accept_block(&self.anchor, &header, &self.commitment, &certificate)
    }

    fn end_epoch(&mut self, epoch: u8, height: u64) -> Result<(), Distrust> {
        let (header, certificate) = self.block(epoch, height, 0);
        let change = ValidatorSetChange::Voted(VotedSetChange {
            header,
            certificate,
            validators: validators(epoch + 2),
        });
        self.verified.follow(&self.anchor, change)
    }

    /// Follows a restart after block `base`, which the first operator has signed.
    fn restart(&mut self, base: u64) -> Result<(), Distrust> {
        let terms = RestartTerms {
            context: self.anchor.context,
            base: self.block(0, base, 0).1,
            retained: Vec::new(),
            epoch: Epoch(0),
            round: Round(1),
            new_chain: None,
            validators: validators(1),
            statements: Hash::ZERO,
            valid_until: TimeMs(0),
        };
        let signature = KeyedSignature {
            key: key(OPERATOR).public(),
            signature: key(OPERATOR).sign(terms.signing_hash().as_bytes()),
        };
        let change = ValidatorSetChange::Restart(SignedRestartTerms {
            terms,
            operators: Box::new(self.operators.clone()),
            signatures: vec![signature],
        });
        self.verified.follow(&self.anchor, change)
    }
}

#[test]
fn former_validators_certify_only_the_blocks_of_their_time() {
    let mut client = Client::new(None);
    assert!(matches!(client.see(2, 30, 0), Err(Distrust::NotFinal(_))));
    client.end_epoch(0, 10).unwrap();
    client.end_epoch(1, 20).unwrap();
    client.see(2, 30, 0).unwrap();

    assert_eq!(
        client.see(0, 10, 0),
        Ok(()),
        "the receipt of an old payment"
    );
    assert_eq!(client.see(0, 10, 1), Err(Distrust::Dropped(Height(10))));
    assert_eq!(client.see(1, 99, 0), Err(Distrust::Dropped(Height(99))));
    assert_eq!(client.see(2, 40, 0), Ok(()), "their lies stop nothing");
}

#[test]
fn state_is_never_older_than_a_known_block_or_the_checkpoint() {
    let mut client = Client::new(Some(Checkpoint {
        height: Height(5),
        block: Hash::ZERO,
        epoch: Epoch(0),
        validators: validators(1).hash(),
    }));
    let oldest = |client: &Client| {
        (0..).find(|it| {
            client
                .verified
                .check_is_newest(&client.anchor, Height(*it))
                .is_ok()
        })
    };
    assert_eq!(oldest(&client), Some(5));
    assert!(matches!(client.see(0, 5, 0), Err(Distrust::Checkpoint(_))));

    client.see(0, 8, 0).unwrap();
    client.see(0, 6, 0).unwrap();
    assert_eq!(oldest(&client), Some(8));
    client.end_epoch(0, 12).unwrap();
    assert_eq!(oldest(&client), Some(12));
}

#[test]
fn recovery_is_followed_if_it_keeps_every_known_block() {
    let mut client = Client::new(None);
    client.see(0, 10, 0).unwrap();
    client
        .verified
        .set_operators(Height(10), operators(OPERATOR));
    client.restart(10).unwrap();
    assert_eq!(client.verified.place(), (Epoch(0), Round(1)));
    assert_eq!(client.see(0, 12, 0), Err(Distrust::Dropped(Height(12))));
}

#[test]
fn former_operators_can_neither_restart_the_chain_nor_stop_the_client() {
    let mut client = Client::new(None);
    client.see(0, 20, 0).unwrap();
    client
        .verified
        .set_operators(Height(20), operators(OPERATOR + 1));
    assert_eq!(client.restart(10), Err(Distrust::FormerOperators));
    assert_eq!(client.see(0, 30, 0), Ok(()));
}

#[test]
fn every_kind_of_fork_stops_the_client_for_good() {
    type Step = fn(&mut Client) -> Result<(), Distrust>;
    let forks: [Step; 4] = [
        |client| client.see(0, 20, 1),
        // Its parent is not block 20.
        |client| client.see(0, 21, 0),
        |client| client.end_epoch(0, 19),
        |client| client.restart(19),
    ];
    for fork in forks {
        let mut client = Client::new(None);
        client.see(0, 20, 0).unwrap();
        assert!(matches!(fork(&mut client), Err(Distrust::Fork(_))));
        assert!(matches!(client.see(0, 20, 0), Err(Distrust::Fork(_))));
    }
}
