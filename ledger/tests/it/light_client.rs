//! Light client verification from the genesis alone.
//!
//! Inclusion and non-inclusion proofs must verify, also after the operators have replaced the
//! validator set. Modified proofs must be rejected.

use crate::common::{World, alice, bob, genesis, id_of, key, operator};
use mesh30k_ledger::authority::{Authority, AuthorityError};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::execute::Execution;
use mesh30k_ledger::features::governance::{ProposalKind, ProposalStatus};
use mesh30k_ledger::finality::{Certificate, CertificateError, ValidatorSet};
use mesh30k_ledger::finality_proof::{FinalityProof, FinalityProofError};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::operators_proof::OperatorsProof;
use mesh30k_ledger::query;
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::restart::restart;
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::smt::ProofError;
use mesh30k_ledger::state::StateRead;
use mesh30k_ledger::state_receipt::{ProveError, StateReceipt, StateReceiptError};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{ChainId, Epoch, Hash, Height, NodeId, Round, TimeMs, Uftns};
use mesh30k_ledger::validator_set_change::{
    BlockResult, RestartTerms, SignedRestartTerms, ValidatorSetChange, ValidatorSetChangeError,
    VotedSetChange, needed_for_certificate,
};
use proptest::prelude::*;

const BYTES_MAX: usize = 1 << 20;

fn account_key(key: &SecretKey) -> Vec<u8> {
    query::account_key(&id_of(key))
}

fn pay(world: &World, amount: u64) -> Vec<SignedTransaction> {
    let op = Operation::Transfer(Transfer {
        to: id_of(&bob()),
        amount: Uftns(amount),
        memo: String::new(),
    });
    vec![world.signed(&alice(), op)]
}

/// Returns the new validator set, which lacks validator 4.
fn new_validators() -> ValidatorSet {
    ValidatorSet(genesis().validators.0[..3].to_vec())
}

fn sign(
    terms: RestartTerms,
    operators: &OperatorsProof,
    signers: &[SecretKey],
) -> ValidatorSetChange {
    let message = terms.signing_hash();
    let one = |key: &SecretKey| KeyedSignature {
        key: key.public(),
        signature: key.sign(message.as_bytes()),
    };
    let mut signatures: Vec<_> = signers.iter().map(one).collect();
    signatures.sort_by_key(|one| one.key);
    ValidatorSetChange::Restart(SignedRestartTerms {
        terms,
        operators: Box::new(operators.clone()),
        signatures,
    })
}

/// A chain that recovered without validator 4. Block 2 is certified. Block 3 has only two votes,
/// but the operators' restart command keeps it in the chain. Block 4 is the first block of the new
/// validator set.
struct Recovered {
    world: World,
    terms: RestartTerms,
    /// The operators after blocks 2, 3 and 4.
    operators: [OperatorsProof; 3],
    /// A receipt from block 3.
    kept: Receipt,
    /// The finality proof of block 4.
    after: FinalityProof,
}

impl Recovered {
    fn new() -> Self {
        let mut world = World::new();
        world.run(10, pay(&world, 1));
        let (second, executed) = world.run(10, pay(&world, 2));
        let base = world.certify(&second, &executed);
        let at_base = OperatorsProof::build(&world.state, executed.commitment).unwrap();
        let (third, executed) = world.run(10, pay(&world, 3));
        let certificate = world.certify_by(&[1, 2], &third, &executed);
        let at_kept = OperatorsProof::build(&world.state, executed.commitment).unwrap();
        let terms = RestartTerms {
            context: world.context,
            base,
            retained: vec![BlockResult::of(&certificate)],
            epoch: Epoch(1),
            round: Round(1),
            new_chain: None,
            validators: new_validators(),
            statements: Hash::of(b"last words"),
            valid_until: TimeMs(9),
        };
        let validator_set_changes = vec![sign(terms.clone(), &at_base, &[operator()])];
        let header = third.header;
        let commitment = executed.commitment;
        let finality = FinalityProof {
            header,
            commitment,
            certificate,
            validator_set_changes: validator_set_changes.clone(),
        };
        let kept = Receipt::build(&third, &executed, finality, 0).unwrap();
        let changes = restart(&world.state, Epoch(1), Round(1), &new_validators()).unwrap();
        world.state.apply(changes);
        let (fourth, executed) = world.run(10, pay(&world, 4));
        let certificate = world.certify_by(&[1, 2], &fourth, &executed);
        let header = fourth.header;
        let commitment = executed.commitment;
        let after = FinalityProof {
            header,
            commitment,
            certificate,
            validator_set_changes,
        };
        let operators = [
            at_base,
            at_kept,
            OperatorsProof::build(&world.state, commitment).unwrap(),
        ];
        Self {
            world,
            terms,
            operators,
            kept,
            after,
        }
    }

    fn receipt_of(&self, key: &[u8]) -> StateReceipt {
        StateReceipt::build(&self.world.state, key, self.after.clone()).unwrap()
    }

    /// Returns true if the modified receipt is rejected or still proves a true statement. A
    /// non-inclusion proof may turn into a valid proof for a neighbouring key that is also absent.
    fn is_harmless(&self, receipt: &StateReceipt, changed: &StateReceipt) -> bool {
        let same = |key: &[u8]| {
            StateReceipt {
                key: key.to_vec(),
                ..changed.clone()
            } == *receipt
        };
        match changed.verify(&self.world.genesis) {
            Err(_) => true,
            Ok(None) => same(&receipt.key) && self.world.state.get(&changed.key).unwrap().is_none(),
            Ok(Some(_)) => changed == receipt,
        }
    }

    /// Verifies block 4 with the given validator-set changes.
    fn led(
        &self,
        validator_set_changes: Vec<ValidatorSetChange>,
    ) -> Result<(), FinalityProofError> {
        FinalityProof {
            validator_set_changes,
            ..self.after.clone()
        }
        .verify(&genesis())
    }

    /// Applies `change` to the restart terms, signs them with `signers`, and returns the
    /// verification error.
    fn refused(
        &self,
        change: impl Fn(&mut RestartTerms),
        signers: &[SecretKey],
    ) -> ValidatorSetChangeError {
        let mut terms = self.terms.clone();
        change(&mut terms);
        handover_error(self.led(vec![sign(terms, &self.operators[0], signers)]))
    }
}

fn handover_error(result: Result<(), FinalityProofError>) -> ValidatorSetChangeError {
    match result {
        Err(FinalityProofError::Authority(AuthorityError::ValidatorSetChange {
            source, ..
        })) => source,
        other => panic!("{other:?}"),
    }
}

fn plain() -> (World, Block, Execution) {
    let mut world = World::new();
    let (block, execution) = world.run(10, pay(&world, 5));
    (world, block, execution)
}

#[test]
fn inclusion_and_absence_verify_against_genesis() {
    let (world, block, execution) = plain();
    let nobody = key(222);
    for person in [alice(), bob(), nobody] {
        let wanted = account_key(&person);
        let finality = world.finality(&block, &execution);
        let receipt = StateReceipt::build(&world.state, &wanted, finality).unwrap();
        assert_eq!(
            receipt.verify(&genesis()).unwrap(),
            world.state.get(&wanted).unwrap().as_deref()
        );
        let account = query::account(&world.state, &id_of(&person)).unwrap();
        assert_eq!(receipt.verify_account(&genesis()), Ok(account));
        assert_eq!(receipt.account_id(), Some(id_of(&person)));
        let back: StateReceipt =
            serde_json::from_str(&serde_json::to_string(&receipt).unwrap()).unwrap();
        assert_eq!(back, receipt);
    }
    let totals =
        StateReceipt::build(&world.state, b"cg", world.finality(&block, &execution)).unwrap();
    assert!(totals.verify(&genesis()).unwrap().is_some());
    assert_eq!(totals.account_id(), None);
    assert!(matches!(
        totals.verify_account(&genesis()),
        Err(StateReceiptError::NoAccount(_))
    ));
    for key in [&b"mt"[..], b"", &[b'a'; 513]] {
        let refused = StateReceipt::build(&world.state, key, world.finality(&block, &execution));
        assert!(matches!(refused, Err(ProveError::NoDomain(_))));
    }
}

#[test]
fn mismatched_proof_parts_are_rejected() {
    let (mut world, block, execution) = plain();
    let earlier = world.finality(&block, &execution);
    let (block, execution) = world.run(10, pay(&world, 6));
    let finality = world.finality(&block, &execution);
    let of = |key: &SecretKey| {
        StateReceipt::build(&world.state, &account_key(key), finality.clone()).unwrap()
    };
    let mine = of(&alice());
    let yours = of(&bob());
    let absent = of(&key(222));
    let refused = |change: &dyn Fn(&mut StateReceipt)| {
        let mut receipt = mine.clone();
        change(&mut receipt);
        receipt.verify(&genesis()).unwrap_err()
    };
    let other_account = |r: &mut StateReceipt| r.key.clone_from(&yours.key);
    assert_eq!(
        refused(&other_account),
        StateReceiptError::NotInState(ProofError::WrongDomainRoot)
    );
    let other_proof = |r: &mut StateReceipt| r.state_proof = yours.state_proof.clone();
    assert_eq!(
        refused(&other_proof),
        StateReceiptError::NotInState(ProofError::WrongDomainRoot)
    );
    let other_value = |r: &mut StateReceipt| r.value.clone_from(&yours.value);
    assert_eq!(
        refused(&other_value),
        StateReceiptError::NotInState(ProofError::WrongDomainRoot)
    );
    let gone = |r: &mut StateReceipt| r.value = None;
    assert_eq!(
        refused(&gone),
        StateReceiptError::NotInState(ProofError::WrongDomainRoot)
    );
    let other_block = |r: &mut StateReceipt| r.finality = earlier.clone();
    assert_eq!(
        refused(&other_block),
        StateReceiptError::NotInState(ProofError::WrongRoot)
    );
    let other_root =
        |r: &mut StateReceipt| r.finality.commitment.state_root = earlier.commitment.state_root;
    assert_eq!(
        refused(&other_root),
        StateReceiptError::NotFinal(FinalityProofError::WrongCommitment)
    );
    let other_certificate =
        |r: &mut StateReceipt| r.finality.certificate = earlier.certificate.clone();
    assert!(matches!(
        refused(&other_certificate),
        StateReceiptError::NotFinal(FinalityProofError::WrongBlock { .. })
    ));

    let mut made_up = absent.clone();
    made_up.value.clone_from(&mine.value);
    assert!(made_up.verify(&genesis()).is_err());
    let mut hidden = absent;
    hidden.key.clone_from(&mine.key);
    assert!(
        hidden.verify(&genesis()).is_err(),
        "absence of one is no absence of another"
    );
    let elsewhere = World::of(mesh30k_ledger::genesis::Genesis {
        time: TimeMs(1),
        ..genesis()
    });
    assert!(mine.verify(&elsewhere.genesis).is_err());
    let late = StateReceipt::build(&world.state, &mine.key, earlier);
    assert_eq!(
        late,
        Err(ProveError::NotCertified),
        "the state has moved on"
    );
}

#[test]
fn any_flipped_bit_is_rejected() {
    let recovered = Recovered::new();
    for wanted in [account_key(&alice()), account_key(&key(222))] {
        let receipt = recovered.receipt_of(&wanted);
        receipt.verify(&genesis()).unwrap();
        let bytes = encode(&receipt);
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            if let Ok(changed) = decode::<StateReceipt>(&flipped, BYTES_MAX) {
                assert!(
                    recovered.is_harmless(&receipt, &changed),
                    "byte {at} may change unnoticed"
                );
            }
        }
    }
    let bytes = encode(&recovered.kept);
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1 << (at % 8);
        if let Ok(changed) = decode::<Receipt>(&flipped, BYTES_MAX) {
            assert!(
                changed.verify(&recovered.world.genesis).is_err(),
                "byte {at} of a receipt may change unnoticed"
            );
        }
    }
}

#[test]
fn genesis_suffices_after_recovery() {
    let recovered = Recovered::new();
    let receipt = recovered.receipt_of(&account_key(&bob()));
    let found = receipt.verify_account(&genesis()).unwrap().unwrap();
    assert_eq!(found.balance.0, recovered.world.balance(&id_of(&bob())));
    assert_eq!(
        recovered.kept.verify(&genesis()),
        Ok(()),
        "a block that stayed with two votes"
    );
    let json = serde_json::to_string(&recovered.kept).unwrap();
    assert_eq!(
        serde_json::from_str::<Receipt>(&json).unwrap(),
        recovered.kept
    );

    let all = recovered.after.validator_set_changes.clone();
    let first = &genesis().validators;
    assert_eq!(
        needed_for_certificate(first, &all, &recovered.terms.base),
        &[],
        "earlier certificates do not need it"
    );
    assert_eq!(
        needed_for_certificate(first, &all, &recovered.kept.finality.certificate),
        all
    );
    assert_eq!(
        needed_for_certificate(first, &all, &recovered.after.certificate),
        all
    );
    assert!(matches!(
        recovered.led(Vec::new()),
        Err(FinalityProofError::Authority(AuthorityError::OtherEpoch {
            epoch: Epoch(1),
            known_epoch: Epoch(0),
            ..
        }))
    ));
    let mut alone = recovered.kept.finality;
    alone.validator_set_changes.clear();
    assert!(matches!(
        alone.verify(&genesis()),
        Err(FinalityProofError::Authority(AuthorityError::Certificate(
            CertificateError::TooFew { votes: 2, .. }
        )))
    ));
}

#[test]
fn restart_needs_operator_signatures_and_valid_terms() {
    let recovered = Recovered::new();
    let good = sign(
        recovered.terms.clone(),
        &recovered.operators[0],
        &[operator()],
    );
    assert_eq!(recovered.led(vec![good.clone()]), Ok(()));
    let refused = |change: &dyn Fn(&mut RestartTerms)| recovered.refused(change, &[operator()]);

    let none = recovered.refused(|_| {}, &[]);
    assert_eq!(
        none,
        ValidatorSetChangeError::TooFewOperators {
            found: 0,
            threshold: 1
        }
    );
    let validators: Vec<_> = (51..=54).map(key).collect();
    assert!(matches!(
        recovered.refused(|_| {}, &validators),
        ValidatorSetChangeError::Signature(_)
    ));
    let ValidatorSetChange::Restart(SignedRestartTerms {
        terms,
        operators,
        signatures,
    }) = good.clone()
    else {
        panic!()
    };
    let twice = ValidatorSetChange::Restart(SignedRestartTerms {
        terms,
        operators,
        signatures: [signatures.clone(), signatures].concat(),
    });
    assert!(matches!(
        handover_error(recovered.led(vec![twice])),
        ValidatorSetChangeError::Signature(_)
    ));

    assert!(matches!(
        refused(&|t| t.context.genesis = Hash::ZERO),
        ValidatorSetChangeError::OtherChain { .. }
    ));
    let name = ChainId::new("next").unwrap();
    assert_eq!(
        refused(&|t| t.new_chain = Some(name)),
        ValidatorSetChangeError::NewChain(name)
    );
    assert_eq!(
        refused(&|t| t.validators = ValidatorSet(Vec::new())),
        ValidatorSetChangeError::Validators
    );
    assert_eq!(
        refused(&|t| t.validators.0.reverse()),
        ValidatorSetChangeError::Validators
    );
    for (epoch, round) in [(0, 1), (2, 1), (1, 0), (1, 2)] {
        let moved = refused(&|t| (t.epoch, t.round) = (Epoch(epoch), Round(round)));
        assert!(
            matches!(moved, ValidatorSetChangeError::Sequence { .. }),
            "{epoch} {round}"
        );
    }
    let few = |t: &mut RestartTerms| t.base.signatures.truncate(2);
    assert_eq!(refused(&few), ValidatorSetChangeError::Base(Height(2)));
    assert_eq!(
        refused(&|t| t.base = recovered.after.certificate.clone()),
        ValidatorSetChangeError::Base(Height(4))
    );
    assert_eq!(
        refused(&|t| t.retained[0].height = Height(4)),
        ValidatorSetChangeError::Stays(Height(2))
    );
    let many = |t: &mut RestartTerms| {
        let retained = |height| BlockResult {
            height: Height(height),
            ..t.retained[0]
        };
        t.retained = (3..1_000).map(retained).collect();
    };
    assert!(matches!(
        refused(&many),
        ValidatorSetChangeError::TooLarge { .. }
    ));
    assert!(matches!(
        handover_error(recovered.led(vec![good.clone(), good])),
        ValidatorSetChangeError::Sequence {
            expected_round: Round(2),
            ..
        }
    ));
}

#[test]
fn validator_set_is_valid_only_in_its_epoch() {
    let recovered = Recovered::new();
    let world = &recovered.world;
    let genesis = genesis();
    let authority = Authority::led_by(&genesis, &recovered.after.validator_set_changes).unwrap();
    let check = |certificate: &Certificate| authority.check(certificate);
    let (block, execution) = world.try_run(10, Vec::new()).unwrap();
    assert_eq!(
        check(&world.certify_by(&[1, 2], &block, &execution)),
        Ok(())
    );
    let alone = check(&world.certify_by(&[2], &block, &execution));
    assert!(matches!(
        alone,
        Err(AuthorityError::Certificate(CertificateError::TooFew { .. }))
    ));
    let lost = check(&world.certify_by(&[1, 2, 4], &block, &execution));
    assert_eq!(lost, Err(CertificateError::UnknownSigner(NodeId(4)).into()));
    // The old validators continue in their round with a quorum. Their certificate is rejected.
    let mut old = block.clone();
    old.header.epoch = Epoch(0);
    old.header.round = Round(0);
    let lonely = check(&world.certify_by(&[1, 2, 3, 4], &old, &execution));
    assert!(matches!(lonely, Err(AuthorityError::OtherEpoch { .. })));
    // The new validators certify a height from before the change.
    let mut before = block;
    before.header.height = Height(3);
    let early = check(&world.certify_by(&[1, 2], &before, &execution));
    assert_eq!(
        early,
        Err(AuthorityError::BeforeSetChange {
            height: Height(3),
            last: Height(3)
        })
    );
    // A result that the restart terms do not list is rejected, regardless of its votes.
    let mut other = recovered.kept.finality.certificate.clone();
    other.commitment = Hash::of(b"more for me");
    assert!(matches!(
        check(&other),
        Err(AuthorityError::OtherEpoch { .. })
    ));
}

#[test]
fn second_recovery_builds_on_first() {
    let recovered = Recovered::new();
    let mut second = RestartTerms {
        base: recovered.after.certificate.clone(),
        retained: Vec::new(),
        epoch: Epoch(1),
        round: Round(2),
        ..recovered.terms.clone()
    };
    let validator_set_changes = |terms: &RestartTerms| {
        let signed = |terms: &RestartTerms| {
            let operators = recovered
                .operators
                .iter()
                .find(|proof| proof.verify(&terms.base).is_some());
            sign(terms.clone(), operators.unwrap(), &[operator()])
        };
        vec![signed(&recovered.terms), signed(terms)]
    };
    let authority = Authority::led_by(&genesis(), &validator_set_changes(&second)).unwrap();
    assert_eq!(authority.place(), (Epoch(1), Round(2)));
    // A second recovery may start before the new validators certify anything. It must resume from
    // the last block retained by the first recovery, not from an earlier one.
    second.base = recovered.kept.finality.certificate.clone();
    assert_eq!(
        Authority::led_by(&genesis(), &validator_set_changes(&second))
            .unwrap()
            .place(),
        (Epoch(1), Round(2))
    );
    second.base = recovered.terms.base.clone();
    let below = Authority::led_by(&genesis(), &validator_set_changes(&second)).unwrap_err();
    assert_eq!(
        below,
        AuthorityError::ValidatorSetChange {
            number: 2,
            source: ValidatorSetChangeError::Base(Height(2))
        }
    );
}

#[test]
fn block_from_before_restart_cannot_reinstate_replaced_validators() {
    let recovered = Recovered::new();
    let FinalityProof {
        header,
        certificate,
        validator_set_changes,
        ..
    } = recovered.kept.finality;
    let mut authority = Authority::led_by(&genesis(), &validator_set_changes).unwrap();
    let replayed = ValidatorSetChange::Voted(VotedSetChange {
        header,
        certificate,
        validators: genesis().validators,
    });
    assert_eq!(
        authority.pass(&replayed),
        Err(ValidatorSetChangeError::Base(Height(3)))
    );
    assert_eq!(authority.validators(), &new_validators());
}

/// Runs an empty block, and returns the terms of a restart from it with the proof of its operators.
fn restart_here(world: &mut World) -> (RestartTerms, OperatorsProof) {
    let (block, executed) = world.run(10, Vec::new());
    let terms = RestartTerms {
        context: world.context,
        base: world.certify(&block, &executed),
        retained: Vec::new(),
        epoch: Epoch(1),
        round: Round(1),
        new_chain: None,
        validators: new_validators(),
        statements: Hash::ZERO,
        valid_until: TimeMs(9),
    };
    (
        terms,
        OperatorsProof::build(&world.state, executed.commitment).unwrap(),
    )
}

#[test]
fn restart_follows_replacement_of_operators() {
    let mut world = World::new();
    let (early, old) = restart_here(&mut world);
    let unaware = world.state.clone();
    let elected = Operators {
        threshold: 2,
        keys: vec![alice().public(), bob().public()],
    };
    assert_eq!(
        world.pass(ProposalKind::Operators(elected)).status,
        ProposalStatus::Executed
    );
    let (late, new) = restart_here(&mut world);
    let verify = |change: &ValidatorSetChange| Authority::of(&genesis()).pass(change);
    let applies = |change: &ValidatorSetChange, state: &dyn StateRead| {
        let ValidatorSetChange::Restart(signed) = change else {
            panic!()
        };
        signed.applies_to(state).unwrap()
    };

    let good = sign(late.clone(), &new, &[alice(), bob()]);
    assert_eq!(verify(&good), Ok(()));
    assert!(applies(&good, &world.state) && applies(&good, &unaware));
    let few = ValidatorSetChangeError::TooFewOperators {
        found: 1,
        threshold: 2,
    };
    assert_eq!(verify(&sign(late.clone(), &new, &[alice()])), Err(few));
    let replaced = ValidatorSetChangeError::Signature(operator().public());
    assert_eq!(
        verify(&sign(late.clone(), &new, &[alice(), operator()])),
        Err(replaced)
    );
    let renamed = OperatorsProof {
        operators: old.operators.clone(),
        ..new.clone()
    };
    let rerooted = OperatorsProof {
        commitment: new.commitment,
        ..old.clone()
    };
    for forged in [&old, &renamed, &rerooted] {
        let unproven = ValidatorSetChangeError::UnprovenOperators(late.base.height);
        assert_eq!(
            verify(&sign(late.clone(), forged, &[operator()])),
            Err(unproven)
        );
    }

    // Only a state that contains the replacement exposes a restart from an earlier block. It proves
    // nothing offline unless the validators follow it.
    let stale = sign(early, &old, &[operator()]);
    assert_eq!(verify(&stale), Ok(()));
    assert!(applies(&stale, &unaware) && !applies(&stale, &world.state));
}

/// Otherwise replaced operators could restart from a block of their time, and certify any state
/// themselves.
#[test]
fn restart_cannot_seat_keys_of_the_operators_choice() {
    let recovered = Recovered::new();
    let rekeyed = recovered.refused(
        |terms| terms.validators.0[2].key = operator().public(),
        &[operator()],
    );
    assert_eq!(rekeyed, ValidatorSetChangeError::NewValidator(NodeId(3)));
    let seated = recovered.refused(
        |terms| terms.validators.0[2].node = NodeId(5),
        &[operator()],
    );
    assert_eq!(seated, ValidatorSetChangeError::NewValidator(NodeId(5)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// After any bytes are overwritten, a proof is either rejected or still proves a true
    /// statement.
    #[test]
    fn modified_proof_never_verifies_false_claim(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        person in 0_u8..4,
    ) {
        thread_local! { static RECOVERED: Recovered = Recovered::new(); }
        RECOVERED.with(|recovered| {
            let wanted = account_key(&key([101, 102, 1, 222][usize::from(person)]));
            let receipt = recovered.receipt_of(&wanted);
            let mut bytes = encode(&receipt);
            for (at, byte) in &changes {
                let at = at.index(bytes.len());
                bytes[at] = *byte;
            }
            if let Ok(changed) = decode::<StateReceipt>(&bytes, BYTES_MAX) {
                prop_assert!(recovered.is_harmless(&receipt, &changed));
            }
            Ok(())
        })?;
    }

    /// After one character of its JSON form is changed, a proof is either rejected or still proves
    /// a true statement.
    #[test]
    fn modified_json_never_verifies_false_claim(at: prop::sample::Index, letter in "[0-9a-f]", absent: bool) {
        thread_local! { static RECOVERED: Recovered = Recovered::new(); }
        RECOVERED.with(|recovered| {
            let receipt = recovered.receipt_of(&account_key(&if absent { key(222) } else { alice() }));
            let mut text = serde_json::to_string(&receipt).unwrap();
            let at = at.index(text.len());
            text.replace_range(at..=at, &letter);
            if let Ok(changed) = serde_json::from_str::<StateReceipt>(&text) {
                prop_assert!(recovered.is_harmless(&receipt, &changed), "{}", text);
            }
            Ok(())
        })?;
    }
}
