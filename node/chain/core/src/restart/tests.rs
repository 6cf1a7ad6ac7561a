use mesh30k_ledger::finality::{Header, Phase, SignedVote, Validator, Vote};
use mesh30k_ledger::types::{AccountId, NodeId};

use super::*;
use crate::recovery::follower::tests::OPERATORS;

const NOW: TimeMs = TimeMs(1_000);

fn key(n: u8) -> SecretKey {
    SecretKey::from_seed([n; 32])
}

fn context() -> ChainContext {
    ChainContext {
        chain: ChainId::new("halted").unwrap(),
        genesis: Hash::of(b"genesis"),
    }
}

fn set(keys: std::ops::RangeInclusive<u8>) -> ValidatorSet {
    let seat = |n: u8| Validator {
        node: NodeId(n.into()),
        key: key(n).public(),
        account: AccountId([n; 20]),
    };
    ValidatorSet(keys.map(seat).collect())
}

fn certificate(block: &[u8], height: u64, signers: std::ops::RangeInclusive<u8>) -> Certificate {
    let vote = |n: u8| Vote {
        phase: Phase::First,
        context: context(),
        epoch: Epoch(0),
        round: Round(0),
        height: Height(height),
        block: Hash::of(block),
        parent: Hash::ZERO,
        commitment: OPERATORS.commitment.hash(),
        lock: None,
        validator: NodeId(n.into()),
    };
    let votes: Vec<SignedVote> = signers.map(|n| vote(n).sign(&key(n))).collect();
    Certificate::assemble(&votes).unwrap()
}

fn order() -> Restart {
    Restart {
        context: context(),
        base: certificate(b"last", 9, 1..=3),
        retained: Vec::new(),
        epoch: Epoch(1),
        round: Round(1),
        new_chain: None,
        validators: set(2..=4),
        statements: statements(1..=2),
        valid_until: TimeMs(2_000),
    }
}

/// Returns statements whose logs end at block 9, which is final.
fn statements(nodes: std::ops::RangeInclusive<u8>) -> Vec<SignedStatement> {
    statements_on(&certificate(b"last", 9, 1..=3), nodes)
}

fn statements_on(
    last_final: &Certificate,
    nodes: std::ops::RangeInclusive<u8>,
) -> Vec<SignedStatement> {
    let said = |n: u8| {
        let statement = Statement {
            context: context(),
            node: NodeId(n.into()),
            epoch: Epoch(0),
            round: Round(0),
            last_final: last_final.clone(),
            tail: Vec::new(),
        };
        SignedStatement {
            signature: key(n).sign(statement.signing_hash().as_bytes()),
            statement,
        }
    };
    nodes.map(said).collect()
}

/// Attaches signatures to a command. Keys 101 to 103 are the operators, and two must sign.
fn signed(command: Restart, signatures: Vec<KeyedSignature>) -> SignedRestart {
    SignedRestart {
        command,
        operators: OPERATORS.clone(),
        signatures,
    }
}

fn check(order: Restart, signers: &[u8], halted: Option<HaltCause>) -> Result<(), RestartRefused> {
    let signatures = signers.iter().map(|n| order.sign(&key(*n))).collect();
    check_signed(&signed(order, signatures), halted)
}

fn check_signed(signed: &SignedRestart, halted: Option<HaltCause>) -> Result<(), RestartRefused> {
    let context = context();
    let validators = set(1..=4);
    let commitment = OPERATORS.commitment.hash();
    let tip = FinalTip {
        height: Height(9),
        block: Hash::of(b"last"),
        commitment,
        time: NOW,
    };
    let at = (Epoch(0), Round(0));
    signed
        .check(&RestartContext {
            context: &context,
            tip,
            validators: &validators,
            certifiers: &validators,
            at,
            halted,
            now: NOW,
        })
        .map(|kept| assert!(kept.is_empty()))
}

#[test]
fn operator_threshold_authorises_restart() {
    for halted in [
        None,
        Some(HaltCause::NoQuorum),
        Some(HaltCause::ExecutionDiverged),
    ] {
        assert_eq!(check(order(), &[101, 103], halted), Ok(()));
    }
    let same_set = Restart {
        validators: set(1..=4),
        epoch: Epoch(0),
        ..order()
    };
    assert_eq!(check(same_set, &[101, 102, 103], None), Ok(()));
}

#[test]
fn duplicate_unknown_and_stale_signatures_are_ignored() {
    let too_few = |valid| {
        Err(RestartRefused::TooFewOperators {
            valid,
            threshold: 2,
        })
    };
    assert_eq!(check(order(), &[101], None), too_few(1));
    assert_eq!(check(order(), &[101, 101], None), too_few(1));
    assert_eq!(check(order(), &[101, 1, 2, 3], None), too_few(1));
    let signatures = [101, 102].map(|n| order().sign(&key(n))).to_vec();
    let changed = Restart {
        validators: set(1..=5),
        ..order()
    };
    assert_eq!(check_signed(&signed(changed, signatures), None), too_few(0));
    let mut usurped = signed(order(), vec![order().sign(&key(1))]);
    usurped.operators.operators = Operators {
        threshold: 1,
        keys: vec![key(1).public()],
    };
    assert_eq!(
        check_signed(&usurped, None),
        Err(RestartRefused::UnprovenOperators { base: Height(9) })
    );
}

#[test]
fn each_field_is_checked() {
    let refused = |order: Restart| check(order, &[101, 102], None).unwrap_err();
    let elsewhere = ChainContext {
        chain: ChainId::new("other").unwrap(),
        ..context()
    };
    assert!(matches!(
        refused(Restart {
            context: elsewhere,
            ..order()
        }),
        RestartRefused::OtherChain { .. }
    ));
    assert!(matches!(
        refused(Restart {
            valid_until: TimeMs(999),
            ..order()
        }),
        RestartRefused::Expired { .. }
    ));
    let few = certificate(b"last", 9, 1..=2);
    assert!(matches!(
        refused(Restart {
            base: few,
            ..order()
        }),
        RestartRefused::BadCertificate { .. }
    ));
    let other = certificate(b"another", 9, 1..=3);
    assert!(matches!(
        refused(Restart {
            base: other,
            ..order()
        }),
        RestartRefused::OtherBlock { .. }
    ));
    let lower = certificate(b"before", 8, 1..=3);
    let base = Height(8);
    let known = Height(9);
    assert_eq!(
        refused(Restart {
            base: lower.clone(),
            ..order()
        }),
        RestartRefused::NotHighest { base, known }
    );
    let said = statements_on(&lower, 1..=2);
    assert_eq!(
        refused(Restart {
            base: lower,
            statements: said,
            ..order()
        }),
        RestartRefused::RevertsFinalBlock { base, own: known }
    );
    let higher = certificate(b"later", 10, 1..=3);
    assert!(matches!(
        refused(Restart {
            base: higher,
            ..order()
        }),
        RestartRefused::NotReached { .. }
    ));
    for (epoch, round) in [(1, 0), (1, 2), (0, 1), (2, 1)] {
        let wrong = Restart {
            epoch: Epoch(epoch),
            round: Round(round),
            ..order()
        };
        assert!(
            matches!(refused(wrong), RestartRefused::Sequence { .. }),
            "{epoch} {round}"
        );
    }
    assert_eq!(
        refused(Restart {
            validators: ValidatorSet(Vec::new()),
            ..order()
        }),
        RestartRefused::Validators
    );
    assert_eq!(
        refused(Restart {
            validators: set(2..=5),
            ..order()
        }),
        RestartRefused::NewValidator(NodeId(5))
    );
    let retained = vec![BlockResult {
        height: Height(10),
        block: Hash::ZERO,
        commitment: Hash::ZERO,
    }];
    let more = RestartRefused::Stays {
        base: known,
        named: 1,
        kept: 0,
    };
    assert_eq!(
        refused(Restart {
            retained,
            ..order()
        }),
        more
    );
    for (statements, found) in [
        (statements(1..=1), 1),
        ([statements(1..=1), statements(1..=1)].concat(), 1),
    ] {
        let few = RestartRefused::TooFewStatements { found, needed: 2 };
        assert_eq!(
            refused(Restart {
                statements,
                ..order()
            }),
            few
        );
    }
    // Statements from non-validators and modified statements do not count.
    let mut changed = statements(1..=2);
    changed[0].statement.last_final.parent = Hash::of(b"another");
    for statements in [statements(4..=5), changed] {
        assert!(matches!(
            refused(Restart {
                statements,
                ..order()
            }),
            RestartRefused::TooFewStatements { .. }
        ));
    }
}

#[test]
fn statement_cannot_retain_block_from_future() {
    let base = order().base;
    let time = NOW.plus_ms(crate::MAX_ORDER_AHEAD_MS + 1);
    let header = Header {
        chain: context().chain,
        epoch: Epoch(0),
        round: Round(0),
        height: Height(10),
        parent: base.block,
        tx_root: Hash::ZERO,
        parent_state_root: Hash::ZERO,
        next_validators_hash: Hash::ZERO,
        time,
        term: 1,
        proposer: NodeId(2),
        reset: None,
    };
    let block = Block::sign(header, Vec::new(), &context(), &key(2));
    let vote = Vote {
        height: header.height,
        block: block.id(),
        parent: base.block,
        ..base.vote_of(NodeId(2))
    };
    let mut said = statements(1..=2);
    said[1].statement.tail.push(TailBlock {
        block,
        vote: vote.sign(&key(2)),
    });
    said[1].signature = key(2).sign(said[1].statement.signing_hash().as_bytes());
    let command = Restart::compose(
        context(),
        said,
        &set(1..=4),
        set(2..=4),
        (Epoch(0), Round(0)),
        NOW,
    )
    .unwrap();
    let refused = RestartRefused::FutureBlock {
        voter: NodeId(2),
        height: header.height,
        time,
        now: NOW,
    };
    assert_eq!(check(command, &[101, 102], None), Err(refused));
}

#[test]
fn only_fork_requires_new_chain_id() {
    let name = |text: &str| Some(ChainId::new(text).unwrap());
    for halted in [
        Some(HaltCause::ConflictingFinals),
        Some(HaltCause::TooManyOffenders),
    ] {
        let refused = Err(RestartRefused::ChainName { needed: true });
        assert_eq!(check(order(), &[101, 102], halted), refused);
        assert_eq!(
            check(
                Restart {
                    new_chain: name("halted"),
                    ..order()
                },
                &[101, 102],
                halted
            ),
            refused
        );
        let renamed = Restart {
            new_chain: name("next"),
            ..order()
        };
        assert_eq!(check(renamed.clone(), &[101, 102], halted), Ok(()));
        // The operators choose the branch, so this node's final block may be on the other one.
        let branch = Restart {
            base: certificate(b"another", 9, 1..=3),
            ..renamed
        };
        assert_eq!(check(branch, &[101, 102], halted), Ok(()));
    }
    let renamed = Restart {
        new_chain: name("next"),
        ..order()
    };
    let refused = Err(RestartRefused::ChainName { needed: false });
    assert_eq!(
        check(renamed, &[101, 102], Some(HaltCause::NoQuorum)),
        refused
    );
}
