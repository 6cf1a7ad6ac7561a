//! Tests of the harness itself: the durability checker and `wait_until`.

use std::collections::BTreeMap;
use std::time::Duration;

use mesh30k_api::blocks::BlockRow;
use mesh30k_ledger::types::{AccountId, Hash, Height, NodeId, TimeMs};
use mesh30k_tests::chain::Chain;
use mesh30k_tests::history::{Acknowledged, History, Payment};
use mesh30k_tests::speed::Attempt;
use mesh30k_tests::wait::wait_until;

const ALICE: AccountId = AccountId([1; 20]);
const BOB: AccountId = AccountId([2; 20]);

fn payment(seed: u8, acknowledged: Acknowledged, final_at: Option<u64>) -> Payment {
    Payment {
        id: Hash([seed; 32]),
        from: ALICE,
        to: BOB,
        amount: 5,
        fee: 1,
        acknowledged,
        final_at: final_at.map(Height),
        refusal: None,
    }
}

fn chain(blocks: &[&[u8]]) -> Chain {
    let row = |(height, seeds): (u64, &&[u8])| {
        let block = BlockRow {
            height: Height(height),
            id: Hash([height as u8; 32]),
            parent: Hash([height as u8 - 1; 32]),
            time: TimeMs(height),
            term: 1,
            proposer: NodeId(1),
            transactions: seeds.iter().map(|seed| Hash([*seed; 32])).collect(),
            transaction_count: seeds.len() as u32,
            certified_by: Vec::new(),
        };
        (Height(height), block)
    };
    Chain {
        blocks: (1..).zip(blocks).map(row).collect(),
    }
}

fn violations(payments: &[Payment], blocks: &[&[u8]], alice: u64, bob: u64) -> Vec<String> {
    let history = History {
        payments: payments.to_vec(),
        before: BTreeMap::from([(ALICE, 100), (BOB, 100)]),
    };
    history.violations(
        &chain(blocks),
        &BTreeMap::from([(ALICE, alice), (BOB, bob)]),
    )
}

#[test]
fn consistent_history_has_no_violations() {
    let payments = [
        payment(1, Acknowledged::Final, Some(1)),
        payment(2, Acknowledged::Ordered, None),
        payment(3, Acknowledged::Nothing, None),
        payment(4, Acknowledged::Nothing, None),
    ];
    assert_eq!(
        violations(&payments, &[&[1], &[2, 4]], 82, 115),
        Vec::<String>::new()
    );
}

#[test]
fn each_violation_is_reported() {
    let lost = [payment(1, Acknowledged::Ordered, None)];
    assert!(violations(&lost, &[&[]], 100, 100)[0].contains("in no block"));
    let twice = [payment(1, Acknowledged::Nothing, None)];
    assert!(violations(&twice, &[&[1], &[1]], 94, 105)[0].contains("in 2 blocks"));
    let moved = [payment(1, Acknowledged::Final, Some(2))];
    assert!(violations(&moved, &[&[1], &[]], 94, 105)[0].contains("was final in block 2"));
    let rejected = [Payment {
        refusal: Some("overdrawn".into()),
        ..payment(1, Acknowledged::Final, Some(1))
    }];
    assert!(violations(&rejected, &[&[1]], 94, 105)[0].contains("overdrawn"));
    let misbooked = [payment(1, Acknowledged::Final, Some(1))];
    assert_eq!(violations(&misbooked, &[&[1]], 94, 104).len(), 1);
}

#[test]
fn broken_parent_link_is_detected() {
    let mut chain = chain(&[&[1], &[2], &[3]]);
    assert_eq!(chain.gap(), None);
    chain.blocks.get_mut(&Height(2)).unwrap().id = Hash([9; 32]);
    assert_eq!(chain.gap(), Some(Height(3)));
}

#[test]
fn wait_returns_value_or_describes_timeout() {
    let mut looks = 0;
    let found = wait_until("three looks", Duration::from_secs(60), || {
        looks += 1;
        if looks == 3 {
            Ok(looks)
        } else {
            Err(format!("{looks}"))
        }
    });
    assert_eq!(found, 3);
    let panicked = std::panic::catch_unwind(|| {
        wait_until::<()>("a miracle", Duration::ZERO, || Err("none".to_owned()));
    });
    let message = *panicked.unwrap_err().downcast::<String>().unwrap();
    assert!(
        message.contains("a miracle") && message.contains("none"),
        "{message}"
    );
}

#[test]
fn late_success_is_not_a_timeout() {
    assert_eq!(wait_until("a success", Duration::ZERO, || Ok(7)), 7);
}

#[test]
fn missed_speed_bound_is_void_only_after_a_stall() {
    let judge = |took_ms, late_us, voids| {
        Attempt::judge(
            Duration::from_millis(took_ms),
            Duration::from_millis(500),
            late_us,
            voids,
        )
    };
    assert_eq!(judge(500, 90_000, 0), Attempt::Met);
    assert_eq!(judge(501, 5_000, 0), Attempt::Missed);
    assert_eq!(judge(501, 5_001, 4), Attempt::Void);
    assert_eq!(judge(501, 5_001, 5), Attempt::NotJudged);
}
