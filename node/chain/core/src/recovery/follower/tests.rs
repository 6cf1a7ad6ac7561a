use std::sync::{Arc, LazyLock};

use mesh30k_consensus::storage::{FlushMode, MemDisk};
use mesh30k_ledger::finality::{
    Commitment, Header, Phase, SignedVote, Validator, ValidatorSet, Vote,
};
use mesh30k_ledger::genesis::{Genesis, GenesisPools};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::operators_proof::OperatorsProof;
use mesh30k_ledger::parameters::Parameters;
use mesh30k_ledger::query;
use mesh30k_ledger::records::Regions;
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::types::{AccountId, ChainId, Hash, NodeId, TimeMs};
use mesh30k_ledger::validator_set_change::{
    RestartTerms, SignedRestartTerms, ValidatorSetChangeError, VotedSetChange,
};

use super::*;

fn key(n: u8) -> SecretKey {
    SecretKey::from_seed([n; 32])
}

fn set(nodes: std::ops::RangeInclusive<u8>) -> ValidatorSet {
    let seat = |n: u8| Validator {
        node: NodeId(n.into()),
        key: key(n).public(),
        account: AccountId([n; 20]),
    };
    ValidatorSet(nodes.map(seat).collect())
}

fn genesis() -> Genesis {
    let registration = |n: u8| mesh30k_ledger::features::topology::NodeRegistration {
        transport_key: vec![n; 38],
        host_key: key(n).public(),
        store_id: Hash::of(&[n]),
        addresses: Vec::new(),
        region: "DE".parse().unwrap(),
        is_volunteer: false,
    };
    let node = |n: u8| mesh30k_ledger::genesis::GenesisNode {
        account: AccountId([n; 20]),
        registration: registration(n),
        renewable_ppm: 0,
    };
    Genesis {
        chain: ChainId::new("successor").unwrap(),
        time: TimeMs(1),
        validators: set(1..=4),
        nodes: (1..=4).map(node).collect(),
        accounts: Vec::new(),
        operators: Operators {
            threshold: 2,
            keys: (101..=103).map(|n| key(n).public()).collect(),
        },
        parameters: Parameters::default(),
        regions: Regions::default(),
        pools: GenesisPools::default(),
        roles: Vec::new(),
        founder: None,
        constitution: Default::default(),
    }
}

fn store_of(genesis: &Genesis) -> LedgerStore {
    let store = LedgerStore::new(Arc::new(MemDisk::new(FlushMode::Immediate).open()));
    store
        .replace_state(&genesis.initial_changes().unwrap(), None)
        .unwrap();
    store
}

/// The genesis operators, under the commitment that every block in these tests has.
pub(crate) static OPERATORS: LazyLock<OperatorsProof> = LazyLock::new(|| {
    let store = store_of(&genesis());
    let state_root = query::tip(&store).unwrap().state_root;
    let commitment = Commitment {
        state_root,
        outcomes_root: Hash::ZERO,
        blocks_root: Hash::ZERO,
    };
    OperatorsProof::build(&store, commitment).unwrap()
});

fn block(height: u64, at: (u32, u32)) -> Block {
    let context = genesis().context();
    let header = Header {
        chain: context.chain,
        epoch: Epoch(at.0),
        round: Round(at.1),
        height: Height(height),
        parent: Hash::of(&height.to_be_bytes()),
        tx_root: Hash::ZERO,
        parent_state_root: Hash::ZERO,
        next_validators_hash: Hash::ZERO,
        time: TimeMs(height),
        term: 1,
        proposer: NodeId(1),
        reset: None,
    };
    Block::sign(header, Vec::new(), &context, &key(1))
}

fn certificate(block: &Block, signers: &[u8]) -> Certificate {
    let Header {
        epoch,
        round,
        height,
        parent,
        ..
    } = block.header;
    let vote = |n: &u8| {
        Vote {
            phase: Phase::First,
            context: genesis().context(),
            epoch,
            round,
            height,
            block: block.id(),
            parent,
            commitment: OPERATORS.commitment.hash(),
            lock: None,
            validator: NodeId((*n).into()),
        }
        .sign(&key(*n))
    };
    let votes: Vec<SignedVote> = signers.iter().map(vote).collect();
    Certificate::assemble(&votes).unwrap()
}

fn tip(block: &Block) -> FinalTip {
    FinalTip::of(&block.header, &certificate(block, &[1]))
}

/// Returns a proof for a chain that lost validators 3 and 4 after block 7. Validators 1 and 2 vote
/// for block 8, which is retained, and certify block 9 after the restart.
fn shown(operators: &[u8]) -> ValidatorSetProof {
    shown_from(7, operators)
}

fn shown_from(base: u64, operators: &[u8]) -> ValidatorSetProof {
    let terms = RestartTerms {
        context: genesis().context(),
        base: certificate(&block(base, (0, 0)), &[1, 2, 3]),
        retained: vec![BlockResult::of(&certificate(
            &block(base + 1, (0, 0)),
            &[1, 2],
        ))],
        epoch: Epoch(1),
        round: Round(1),
        new_chain: None,
        validators: set(1..=2),
        statements: Hash::ZERO,
        valid_until: TimeMs(0),
    };
    let validator_set_changes = vec![restart(terms, operators)];
    ValidatorSetProof {
        validator_set_changes,
        certificate: Some(certificate(&block(base + 2, (1, 1)), &[1, 2])),
    }
}

fn restart(terms: RestartTerms, operators: &[u8]) -> ValidatorSetChange {
    let message = terms.signing_hash();
    let one = |n: &u8| KeyedSignature {
        key: key(*n).public(),
        signature: key(*n).sign(message.as_bytes()),
    };
    let mut signatures: Vec<_> = operators.iter().map(one).collect();
    signatures.sort_by_key(|one| one.key);
    ValidatorSetChange::Restart(SignedRestartTerms {
        terms,
        operators: Box::new(OPERATORS.clone()),
        signatures,
    })
}

fn show(
    follower: &mut RecoveryFollower,
    shown: &ValidatorSetProof,
    tip: &FinalTip,
) -> Result<bool, ValidatorSetProofError> {
    follower.on_proof(shown, Authority::of(&genesis()), tip, (Epoch(0), Round(0)))
}

#[test]
fn follower_accepts_retained_blocks_then_switches_set() {
    let mut follower = RecoveryFollower::default();
    let five = tip(&block(5, (0, 0)));
    let seven = tip(&block(7, (0, 0)));
    let eight = tip(&block(8, (0, 0)));
    let retained = block(8, (0, 0));
    let votes = certificate(&retained, &[1, 2]);
    assert!(
        !follower.keeps(&seven, &retained, &votes),
        "no peer has sent a recovery command yet"
    );
    assert_eq!(show(&mut follower, &shown(&[101, 102]), &five), Ok(true));
    assert_eq!((follower.due(&five), follower.due(&seven)), (None, None));
    assert!(!follower.keeps(&five, &retained, &votes), "not its turn");
    assert!(follower.keeps(&seven, &retained, &votes));
    let other = block(8, (1, 1));
    assert!(
        !follower.keeps(&seven, &other, &certificate(&other, &[1, 2])),
        "another block"
    );
    assert!(!follower.keeps(&seven, &other, &votes), "another body");
    let handover = follower.due(&eight).unwrap();
    assert_eq!(handover.leads_to(), (Epoch(1), Round(1)));
    assert_eq!(follower.due(&eight), None, "once");
    let beyond = follower.on_proof(
        &shown(&[101, 102]),
        Authority::of(&genesis()),
        &eight,
        (Epoch(1), Round(1)),
    );
    assert_eq!(
        (beyond, follower.due(&eight)),
        (Ok(false), None),
        "it was there already"
    );
}

#[test]
fn retained_block_needs_valid_votes_of_the_old_validators() {
    let mut follower = RecoveryFollower::default();
    let seven = tip(&block(7, (0, 0)));
    let retained = block(8, (0, 0));
    assert_eq!(show(&mut follower, &shown(&[101, 102]), &seven), Ok(true));
    let votes = certificate(&retained, &[4]);
    assert!(follower.keeps(&seven, &retained, &votes));
    let unsigned = Certificate {
        signatures: Vec::new(),
        ..votes
    };
    let forged = Certificate {
        signatures: certificate(&block(7, (0, 0)), &[4]).signatures,
        ..votes
    };
    for invalid in [unsigned, forged, certificate(&retained, &[5])] {
        assert!(!follower.keeps(&seven, &retained, &invalid), "{invalid:?}");
    }
}

#[test]
fn unproven_changes_are_not_followed() {
    let mut follower = RecoveryFollower::default();
    let seven = tip(&block(7, (0, 0)));
    let few = show(&mut follower, &shown(&[101]), &seven);
    let source = ValidatorSetChangeError::TooFewOperators {
        found: 1,
        threshold: 2,
    };
    assert_eq!(
        few,
        Err(AuthorityError::ValidatorSetChange { number: 1, source }.into())
    );
    // A restart command that the new validators never applied.
    let idle = ValidatorSetProof {
        certificate: Some(certificate(&block(8, (0, 0)), &[1, 2])),
        ..shown(&[101, 102])
    };
    let epoch = Epoch(1);
    let round = Round(1);
    assert_eq!(
        show(&mut follower, &idle, &seven),
        Err(ValidatorSetProofError::NotInUse { epoch, round })
    );
    let alone = ValidatorSetProof {
        certificate: Some(certificate(&block(9, (1, 1)), &[1])),
        ..shown(&[101, 102])
    };
    assert!(matches!(
        show(&mut follower, &alone, &seven),
        Err(ValidatorSetProofError::Authority(_))
    ));
    let own = Height(9);
    let undone = show(&mut follower, &shown(&[101, 102]), &tip(&block(9, (0, 0))));
    assert_eq!(
        undone,
        Err(ValidatorSetProofError::RevertsFinalBlock {
            round,
            last: Height(8),
            own
        })
    );
    assert_eq!(follower.due(&tip(&block(8, (0, 0)))), None);
    // A proof without changes refers to the genesis validators.
    let votes = certificate(&block(3, (0, 0)), &[1, 2, 3]);
    let none = ValidatorSetProof {
        validator_set_changes: Vec::new(),
        certificate: Some(votes),
    };
    assert_eq!(
        none.verify(Authority::of(&genesis())).unwrap().validators(),
        &set(1..=4)
    );
    // Without a certificate, only a later change can prove that the last one was applied.
    let more = ValidatorSetProof {
        certificate: None,
        ..shown(&[101, 102])
    };
    assert_eq!(show(&mut follower, &more, &seven), Ok(false));
    assert_eq!(show(&mut follower, &none, &seven), Ok(false));
}

#[test]
fn second_restart_proves_the_first_only_with_a_block_between_them() {
    let first = shown(&[101, 102]).validator_set_changes.remove(0);
    let follows = |base: Certificate| {
        let terms = first.restart_terms().unwrap().clone();
        let second = restart(
            RestartTerms {
                base,
                retained: Vec::new(),
                round: Round(2),
                ..terms
            },
            &[101, 102],
        );
        let proof = ValidatorSetProof {
            validator_set_changes: vec![first.clone(), second],
            certificate: None,
        };
        show(
            &mut RecoveryFollower::default(),
            &proof,
            &tip(&block(7, (0, 0))),
        )
    };
    assert_eq!(follows(certificate(&block(8, (0, 0)), &[1, 2])), Ok(false));
    assert_eq!(follows(certificate(&block(9, (1, 1)), &[1, 2])), Ok(true));
}

#[test]
fn restart_by_replaced_operators_contradicts_state() {
    let operators = Operators {
        threshold: 1,
        keys: vec![key(104).public()],
    };
    let same = store_of(&genesis());
    let replaced = store_of(&Genesis {
        operators,
        ..genesis()
    });
    let here = shown_from(0, &[101, 102]);
    assert!(!here.contradicts(&same).unwrap());
    assert!(here.contradicts(&replaced).unwrap());
    assert!(
        !shown(&[101, 102]).contradicts(&replaced).unwrap(),
        "the base block is newer than the state"
    );
}

#[test]
fn set_change_is_stored_with_its_proof() {
    let store = store_of(&genesis());
    let handover = shown(&[101, 102]).validator_set_changes.remove(0);
    assert_eq!(store.validator_set_changes().unwrap(), []);
    store.apply_set_change(&handover).unwrap();
    assert_eq!(store.validator_set_changes().unwrap(), [handover]);
    assert_eq!(query::validator_set(&store).unwrap(), set(1..=2));
    assert_eq!(
        (
            query::epoch(&store).unwrap(),
            query::tip(&store).unwrap().round
        ),
        (Epoch(1), Round(1))
    );
}

/// Returns `count` changes in which validator 4 alternately leaves and rejoins.
fn changes(count: u32) -> Vec<ValidatorSetChange> {
    let change = |epoch: u32| {
        let validators = if epoch.is_multiple_of(2) {
            set(1..=3)
        } else {
            set(1..=4)
        };
        let mut last = block(u64::from(epoch) + 1, (epoch, 0));
        last.header.next_validators_hash = validators.hash();
        ValidatorSetChange::Voted(VotedSetChange {
            header: last.header,
            certificate: certificate(&last, &[1, 2, 3]),
            validators,
        })
    };
    (0..count).map(change).collect()
}

#[test]
fn long_change_history_is_verified_in_pages() {
    const CHANGES: u32 = 600;
    const A_TIME: usize = 32;
    let peer = LedgerStore::new(Arc::new(MemDisk::new(FlushMode::Immediate).open()));
    peer.store_set_changes(&changes(CHANGES)).unwrap();
    assert_eq!(
        peer.validator_set_changes().unwrap().len(),
        CHANGES as usize
    );
    let mut authority = Authority::of(&genesis());
    let mut asked = 0;
    loop {
        let validator_set_changes = peer.set_changes_after(authority.place(), A_TIME).unwrap();
        if validator_set_changes.is_empty() {
            break;
        }
        authority = ValidatorSetProof {
            validator_set_changes,
            certificate: None,
        }
        .verify(authority)
        .unwrap();
        asked += 1;
    }
    let place = (Epoch(CHANGES), Round(0));
    assert_eq!(
        (authority.place(), asked),
        (place, CHANGES.div_ceil(A_TIME as u32))
    );
    // A node that stored the changes can resume from the last two.
    let resumed = Authority::resume(&genesis(), &peer.last_set_changes(place).unwrap());
    for next in [authority, resumed] {
        let now = certificate(&block(u64::from(CHANGES) + 1, (CHANGES, 0)), &[1, 2, 3]);
        let shown = ValidatorSetProof {
            validator_set_changes: Vec::new(),
            certificate: Some(now),
        };
        assert_eq!(shown.verify(next).unwrap().validators(), &set(1..=4));
    }
}
