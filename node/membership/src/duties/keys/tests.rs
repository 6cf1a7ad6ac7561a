//! Key rotation tests against a ledger that accepts all, some or none of the submissions.

use std::collections::BTreeSet;

use mesh30k_api::status::DutyState;
use mesh30k_home::keys::host_keys::Generation;
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::RotateKey;
use mesh30k_ledger::types::{AgentId, TimeMs};
use proptest::prelude::*;

use super::{BATCH_MAX, KeyRotationScheduler, LIFETIME_MS, LedgerKeys};

/// Returns the ledger's keys for a node that registered with `generation`.
fn registered(generation: &Generation, agents: u32) -> LedgerKeys {
    let agents = (0..agents).map(|index| {
        (
            AgentId(u64::from(index) + 40),
            generation.agent(index).public(),
        )
    });
    LedgerKeys {
        host: generation.host().public(),
        agents: agents.collect(),
    }
}

fn apply_rotation(hosted: &mut LedgerKeys, op: &RotateKey) {
    match op {
        RotateKey::Host(key) => hosted.host = *key,
        RotateKey::Agent { agent, key } => {
            hosted
                .agents
                .iter_mut()
                .find(|(id, _)| id == agent)
                .expect("an agent of this host")
                .1 = *key;
        }
        RotateKey::Account(_) | RotateKey::Validator(_) => {
            panic!("only host and agent keys rotate")
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    /// Every key is replaced exactly once, even if the ledger accepts partial batches and the node
    /// restarts.
    #[test]
    fn interrupted_rotation_resumes_until_complete(
        agents in 0_u32..150,
        steps in prop::collection::vec((0_usize..=BATCH_MAX, any::<bool>()), 1..12),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let node = NodeIdentity::load_or_create(dir.path()).unwrap();
        let mut hosted = registered(&node.host_keys().newest(), agents);
        let mut book = KeyRotationScheduler::default();
        let mut now = TimeMs(1_000_000);
        let newest = node.host_keys().renew().unwrap();
        let mut told = BTreeSet::new();
        // In the last steps the ledger accepts everything.
        let steps = steps.into_iter().chain(std::iter::repeat_n((BATCH_MAX, false), 4));
        for (takes, restarts) in steps {
            if restarts {
                book = KeyRotationScheduler::default();
            }
            now = now.plus_ms(600_000);
            let due = book.due(now, &newest, &hosted, |_| true);
            prop_assert!(due.len() <= BATCH_MAX);
            for op in due.iter().take(takes) {
                apply_rotation(&mut hosted, op);
                prop_assert!(told.insert(format!("{op:?}")), "{op:?} was submitted twice");
            }
        }
        prop_assert!(book.due(now.plus_ms(600_000), &newest, &hosted, |_| true).is_empty());
        prop_assert_eq!(told.len(), agents as usize + 1);
        prop_assert_eq!(hosted.host, newest.host().public());
        prop_assert_eq!(book.row().unwrap().state, DutyState::Done);
    }
}

#[test]
fn rotates_after_thirty_days_or_key_loss() {
    let dir = tempfile::tempdir().unwrap();
    let node = NodeIdentity::load_or_create(dir.path()).unwrap();
    let first = node.host_keys().newest();
    let mut book = KeyRotationScheduler::default();
    let hosted = registered(&first, 3);
    let made = first.made_at();
    let end = first.made_at().plus_ms(LIFETIME_MS);
    assert!(
        !book.needs_new_generation(end, &hosted, true),
        "the rollout has not been checked yet"
    );
    assert!(book.due(made, &first, &hosted, |_| true).is_empty());
    assert!(
        !book.needs_new_generation(TimeMs(end.0 - 1), &hosted, true)
            && book.needs_new_generation(end, &hosted, true)
    );
    assert!(
        book.needs_new_generation(TimeMs(made.0 - LIFETIME_MS), &hosted, true),
        "a wrong clock postdated the key"
    );
    let second = node.host_keys().renew().unwrap();
    assert!(book.due(end, &second, &hosted, |_| false).is_empty());
    assert_eq!(book.row().unwrap().state, DutyState::Unpaid);
    assert!(
        !book.needs_new_generation(end.plus_ms(2 * LIFETIME_MS), &hosted, true),
        "the current rotation must finish first"
    );

    let lost = LedgerKeys {
        host: SecretKey::from_seed([9; 32]).public(),
        ..hosted
    };
    assert!(
        book.needs_new_generation(end, &lost, false),
        "an older key may be compromised"
    );
    assert!(
        book.needs_new_generation(end, &lost, false),
        "still wanted until a generation is created"
    );
    book.on_lost_key_replaced(&lost);
    assert!(!book.needs_new_generation(end, &lost, false), "once");
}
