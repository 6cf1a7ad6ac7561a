use mesh30k_ledger::features::governance::Choice;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Operation, Transfer, Vote};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AgentId, ChainId, Hash, ProposalId, Uftns};
use proptest::prelude::*;

use super::*;

/// Returns the assessment for a transaction from an account with nonce 0 and a balance of 1 FTNS.
fn assessment(signed: &SignedTransaction) -> Assessment {
    let payer = signed.tx.account;
    let balance = Uftns::ftns(1);
    Assessment {
        next_nonce: 0,
        payer,
        balance,
        fee: Uftns(15),
        bytes: 200,
        urgency: Urgency::None,
    }
}

fn insert(
    pool: &mut Mempool,
    now: TimeMs,
    signed: SignedTransaction,
) -> Result<bool, MempoolError> {
    let assessment = assessment(&signed);
    pool.insert(now, signed.id(), signed, &assessment)
}

fn transaction(owner: u8, nonce: u64, valid_until: u64) -> SignedTransaction {
    let context = ChainContext {
        chain: ChainId::new("test").unwrap(),
        genesis: Hash::ZERO,
    };
    let account = KeyPolicy::single(SecretKey::from_seed([owner; 32]).public()).account();
    let op = Operation::Transfer(Transfer {
        to: account,
        amount: Uftns(1),
        memo: String::new(),
    });
    Transaction::new(&context, account, nonce, TimeMs(valid_until), Uftns(1), op).sign(&[])
}

#[test]
fn burst_leaves_capacity_for_other_accounts() {
    let mut pool = Mempool::default();
    for nonce in 0..ACCOUNT_TRANSACTIONS_MAX as u64 {
        let signed = transaction(1, nonce, 9);
        assert_eq!(insert(&mut pool, TimeMs(0), signed), Ok(true));
    }
    let next = transaction(1, ACCOUNT_TRANSACTIONS_MAX as u64, 9);
    let waiting = ACCOUNT_TRANSACTIONS_MAX;
    assert_eq!(
        insert(&mut pool, TimeMs(0), next),
        Err(MempoolError::AccountFull { waiting })
    );
    let other = transaction(2, 0, 9);
    assert_eq!(insert(&mut pool, TimeMs(0), other.clone()), Ok(true));
    assert!(pool.candidates(2, false, |_| 0).contains(&other));
}

fn vote(owner: u8, nonce: u64) -> SignedTransaction {
    let mut signed = transaction(owner, nonce, 9);
    signed.tx.op = Operation::Vote(Vote::new(ProposalId(1), Choice::Yes));
    signed
}

/// Inserts `frozen` transfers of one account, and then its vote. Returns the vote.
fn insert_blocked_vote(pool: &mut Mempool, owner: u8, frozen: u64) -> SignedTransaction {
    for nonce in 0..frozen {
        insert(pool, TimeMs(0), transaction(owner, nonce, 9)).unwrap();
    }
    let vote = vote(owner, frozen);
    let urgent = Assessment {
        urgency: Urgency::Vote,
        ..assessment(&vote)
    };
    pool.insert(TimeMs(0), vote.id(), vote.clone(), &urgent)
        .unwrap();
    vote
}

#[test]
fn frozen_transactions_never_crowd_out_a_vote() {
    const LIMIT: usize = 10;
    for frozen in [0, 1, 9, 10, 11, ACCOUNT_TRANSACTIONS_MAX as u64] {
        let mut pool = Mempool::default();
        for owner in 2..30 {
            insert(&mut pool, TimeMs(0), transaction(owner, 0, 9)).unwrap();
        }
        assert_eq!(pool.candidates(LIMIT, true, |_| 0), []);
        let vote = insert_blocked_vote(&mut pool, 1, frozen);

        let mut expected: Vec<_> = (0..frozen)
            .take(LIMIT)
            .map(|nonce| transaction(1, nonce, 9))
            .collect();
        expected.push(vote);
        assert_eq!(pool.candidates(LIMIT, true, |_| 0), expected);
    }
}

#[test]
fn only_an_exempt_transaction_replaces_a_frozen_one() {
    let mut pool = Mempool::default();
    let pending_vote = insert_blocked_vote(&mut pool, 1, 1);
    for other in [
        transaction(1, 0, 8),
        transaction(1, 1, 8),
        pending_vote,
        vote(2, 0),
    ] {
        pool.remove_frozen_conflict(&other);
        assert_eq!(pool.len(), 2);
    }
    pool.remove_frozen_conflict(&vote(1, 0));
    assert_eq!(insert(&mut pool, TimeMs(0), vote(1, 0)), Ok(true));
}

#[test]
fn frozen_transactions_behind_a_gap_or_a_vote_are_not_candidates() {
    let mut pool = Mempool::default();
    let vote = insert_blocked_vote(&mut pool, 1, 5);
    insert(&mut pool, TimeMs(0), transaction(1, 6, 9)).unwrap();
    pool.remove(&vote.tx.account, 1);
    assert_eq!(
        pool.candidates(10, true, |_| 0),
        [transaction(1, 0, 9), vote]
    );
    assert_eq!(pool.candidates(10, true, |_| 1), []);
}

/// Followers accuse a leader whose full blocks have several transactions of one account and none of
/// another.
#[test]
fn blocked_vote_does_not_take_the_turn_of_another_account() {
    let mut pool = Mempool::default();
    let blocked = insert_blocked_vote(&mut pool, 1, 50);
    insert(&mut pool, TimeMs(0), vote(2, 0)).unwrap();
    assert_eq!(
        pool.candidates(2, true, |_| 0),
        [transaction(1, 0, 9), vote(2, 0), blocked]
    );
}

#[test]
fn accounts_take_turns_to_go_first_during_a_freeze() {
    let mut pool = Mempool::default();
    insert(&mut pool, TimeMs(0), transaction(3, 0, 9)).unwrap();
    for owner in [1, 2] {
        insert(&mut pool, TimeMs(0), vote(owner, 0)).unwrap();
    }
    assert_eq!(pool.candidates(10, true, |_| 0), [vote(1, 0), vote(2, 0)]);
    assert_eq!(pool.candidates(10, true, |_| 0), [vote(2, 0), vote(1, 0)]);
}

#[test]
fn rebroadcast_sends_a_vote_once_with_the_transactions_that_block_it() {
    for frozen in 0..20 {
        let mut pool = Mempool::default();
        let vote = insert_blocked_vote(&mut pool, 1, frozen);
        let resent = pool.overdue(TimeMs(0), 100);
        assert_eq!(
            resent.iter().filter(|signed| **signed == vote).count(),
            1,
            "behind {frozen}"
        );
        assert!(resent.iter().any(|signed| signed.tx.nonce == 0));
        assert!(resent.len() <= RESENT_PER_ACCOUNT_MAX + 1);
    }
}

#[test]
fn rebroadcast_never_separates_a_vote_from_the_transactions_that_block_it() {
    for limit in RESENT_PER_ACCOUNT_MAX + 1..30 {
        let mut pool = Mempool::default();
        for owner in 2..12 {
            insert(&mut pool, TimeMs(0), transaction(owner, 0, 9)).unwrap();
        }
        let vote = insert_blocked_vote(&mut pool, 1, 20);
        let is_complete =
            |batch: Vec<_>| batch.contains(&vote) && batch.contains(&transaction(1, 0, 9));
        assert!(
            (0..3).any(|_| is_complete(pool.overdue(TimeMs(0), limit))),
            "limit {limit}"
        );
    }
}

#[test]
fn nonce_gaps_neither_fill_pool_nor_block_rebroadcast() {
    let mut pool = Mempool::default();
    // Nonce 0 is missing, so none of these can be included.
    for owner in 1..=10 {
        for nonce in 1..=ACCOUNT_TRANSACTIONS_MAX as u64 {
            let signed = transaction(owner, nonce, 9);
            if insert(&mut pool, TimeMs(0), signed).is_err() {
                break;
            }
        }
    }
    assert!(
        pool.len() < POOL_TRANSACTIONS_MAX * 3 / 4,
        "{} wait",
        pool.len()
    );
    let other = transaction(11, 0, 9);
    assert_eq!(insert(&mut pool, TimeMs(0), other.clone()), Ok(true));
    let resent = (0..3)
        .flat_map(|_| pool.overdue(TimeMs(0), 32))
        .collect::<Vec<_>>();
    assert!(resent.len() <= 96 && resent.contains(&other));
    assert_eq!(pool.next_overdue(TimeMs(0), 1, |_| 0), [other]);
}

#[test]
fn transaction_behind_a_nonce_gap_is_not_overdue_until_the_gap_closes() {
    let mut pool = Mempool::default();
    let second = transaction(1, 1, 9);
    let account = second.tx.account;
    assert_eq!(insert(&mut pool, TimeMs(0), second), Ok(true));
    assert!(!pool.has_older(TimeMs(5)) && !pool.is_gapless(&account, 1));
    pool.advance(&account, 1);
    assert!(pool.has_older(TimeMs(5)) && pool.is_gapless(&account, 1));
}

#[test]
fn nonce_gaps_cannot_keep_out_the_next_nonce() {
    // The gapped transactions use up the payer's funds, its share of the bytes, or its share of the
    // places.
    for (balance, bytes) in [
        (Uftns(44), 200),
        (Uftns::ftns(1), MAX_TRANSACTION_BYTES),
        (Uftns::ftns(1), 200),
    ] {
        let mut pool = Mempool::default();
        let payer = AccountId([9; 20]);
        let mut sponsored = |owner: u64, nonce: u64| {
            let signed = payment(owner, nonce, 150);
            let assessment = Assessment {
                payer,
                balance,
                bytes,
                ..assessment(&signed)
            };
            pool.insert(TimeMs(0), signed.id(), signed, &assessment)
        };
        let gapped = (0..3_000)
            .take_while(|owner| sponsored(*owner, 1).is_ok())
            .count();
        let next = (0..3_000)
            .take_while(|owner| sponsored(*owner, 0).is_ok())
            .count();
        assert!(
            gapped < 3_000 && (1..=gapped).contains(&next),
            "{gapped} gapped, {next} next"
        );
        pool.expire(TimeMs(10));
        assert!(pool.payers.is_empty() && pool.next_nonce_payers.is_empty());
    }
}

#[test]
fn nonce_reuse_is_rejected_but_resubmission_is_idempotent() {
    let mut pool = Mempool::default();
    let first = transaction(1, 0, 9);
    let second = transaction(1, 0, 8);
    assert_eq!(insert(&mut pool, TimeMs(0), first.clone()), Ok(true));
    assert_eq!(insert(&mut pool, TimeMs(0), first), Ok(false));
    assert_eq!(
        insert(&mut pool, TimeMs(0), second),
        Err(MempoolError::NonceTaken { nonce: 0 })
    );
}

#[test]
fn skipped_accounts_are_served_first_next_time() {
    let mut pool = Mempool::default();
    for owner in 0..10 {
        let signed = transaction(owner, 0, 9);
        assert_eq!(
            insert(&mut pool, TimeMs(u64::from(owner)), signed),
            Ok(true)
        );
    }
    let mut seen = BTreeSet::new();
    for _ in 0..5 {
        let mut asked = 0;
        let chosen = pool.candidates(2, false, |_| {
            asked += 1;
            0
        });
        assert_eq!((chosen.len(), asked), (2, 2));
        seen.extend(chosen.iter().map(SignedTransaction::id));
    }
    assert_eq!(seen.len(), 10);
    assert_eq!(
        (pool.overdue(TimeMs(3), 100).len(), pool.iter().count()),
        (4, 10)
    );
}

#[test]
fn only_old_next_nonce_transactions_are_reported() {
    let mut pool = Mempool::default();
    let mut taken = |owner, nonce, at| {
        let signed = transaction(owner, nonce, 99);
        assert_eq!(insert(&mut pool, TimeMs(at), signed.clone()), Ok(true));
        signed
    };
    // Only `first` and `second` qualify. The others have a consumed nonce, have a future nonce, or
    // are too recent.
    taken(1, 0, 1);
    let first = taken(1, 1, 2);
    taken(1, 2, 1);
    taken(2, 2, 1);
    taken(3, 1, 9);
    let second = taken(4, 1, 5);
    assert_eq!(
        pool.next_overdue(TimeMs(5), 9, |_| 1),
        [first.clone(), second]
    );
    assert_eq!(pool.next_overdue(TimeMs(5), 1, |_| 1), [first]);
}

/// Returns a payment from the account numbered `owner`.
fn payment(owner: u64, nonce: u64, fee_limit: u64) -> SignedTransaction {
    let mut account = AccountId([0; 20]);
    account.0[..8].copy_from_slice(&owner.to_be_bytes());
    let context = ChainContext {
        chain: ChainId::new("test").unwrap(),
        genesis: Hash::ZERO,
    };
    let op = Operation::Transfer(Transfer {
        to: account,
        amount: Uftns(1),
        memo: String::new(),
    });
    Transaction::new(&context, account, nonce, TimeMs(9), Uftns(fee_limit), op).sign(&[])
}

/// Returns a full pool with one payment per account, all with the same fee limit.
fn full_pool() -> Mempool {
    let mut pool = Mempool::default();
    for owner in 0..POOL_TRANSACTIONS_MAX as u64 {
        assert_eq!(
            insert(&mut pool, TimeMs(0), payment(owner, 0, 150)),
            Ok(true)
        );
    }
    pool
}

#[test]
fn unincludable_or_unaffordable_transactions_are_rejected() {
    let mut pool = Mempool::default();
    let far = transaction(1, ACCOUNT_TRANSACTIONS_MAX as u64, 9);
    let too_far = MempoolError::NonceTooFar {
        nonce: ACCOUNT_TRANSACTIONS_MAX as u64,
        next: 0,
    };
    assert_eq!(insert(&mut pool, TimeMs(0), far), Err(too_far));
    let long = transaction(1, 0, VALIDITY_MAX_MS + 2);
    assert_eq!(
        insert(&mut pool, TimeMs(1), long),
        Err(MempoolError::ValidTooLong { hours: 25 })
    );
    // A balance that covers two fees allows two pending transactions, regardless of their nonces.
    let mut poor = |nonce| {
        let signed = transaction(1, nonce, 9);
        let assessment = Assessment {
            balance: Uftns(44),
            ..assessment(&signed)
        };
        pool.insert(TimeMs(0), signed.id(), signed, &assessment)
    };
    assert_eq!((poor(5), poor(0)), (Ok(true), Ok(true)));
    assert_eq!(
        poor(1),
        Err(MempoolError::Unaffordable {
            waiting: 2,
            fees: Uftns(45),
            balance: Uftns(44)
        })
    );
    pool.advance(&transaction(1, 0, 9).tx.account, 1);
    let signed = transaction(1, 1, 9);
    let assessment = Assessment {
        balance: Uftns(44),
        ..assessment(&signed)
    };
    assert_eq!(
        pool.insert(TimeMs(0), signed.id(), signed, &assessment),
        Ok(true),
        "a place is free again"
    );
}

#[test]
fn full_pool_evicts_cheapest_transaction() {
    let mut pool = full_pool();
    let newcomer = POOL_TRANSACTIONS_MAX as u64;
    assert_eq!(
        insert(&mut pool, TimeMs(0), payment(newcomer, 0, 150)),
        Err(MempoolError::Full)
    );
    assert_eq!(
        insert(&mut pool, TimeMs(0), payment(newcomer, 0, 1_500)),
        Ok(true)
    );
    assert_eq!(
        (pool.len(), pool.take_evicted()),
        (POOL_TRANSACTIONS_MAX, 1)
    );
    // A transaction behind a nonce gap ranks below every includable one, regardless of its fee
    // limit.
    assert_eq!(
        insert(&mut pool, TimeMs(0), payment(newcomer + 1, 1, 15_000)),
        Err(MempoolError::Full)
    );
}

#[test]
fn urgent_transactions_enter_full_pool_and_go_first() {
    let mut pool = full_pool();
    let urgent = [Urgency::Vote, Urgency::Order, Urgency::Evidence].map(|urgency| {
        let signed = payment(POOL_TRANSACTIONS_MAX as u64 + urgency as u64, 0, 15);
        let assessment = Assessment {
            urgency,
            ..assessment(&signed)
        };
        assert_eq!(
            pool.insert(TimeMs(0), signed.id(), signed.clone(), &assessment),
            Ok(true)
        );
        signed
    });
    let [vote, order, evidence] = urgent;
    assert_eq!(pool.candidates(3, false, |_| 0), [order, evidence, vote]);
}

fn insert_urgent(
    pool: &mut Mempool,
    signed: SignedTransaction,
    urgency: Urgency,
) -> Result<bool, MempoolError> {
    let assessment = Assessment {
        urgency,
        ..assessment(&signed)
    };
    pool.insert(TimeMs(0), signed.id(), signed, &assessment)
}

fn command(scope: Scope, nonce: u64) -> SignedTransaction {
    let mut signed = transaction(1, nonce, 9);
    signed.tx.account = AccountId::of_scope(scope);
    signed
}

#[test]
fn commands_skip_nonces_and_are_offered_in_their_order() {
    let mut pool = Mempool::default();
    let agent = Scope::Agent(AgentId(1));
    let commands = [
        command(agent, 7_000),
        command(Scope::Global, 8_000),
        command(agent, 9_000),
    ];
    for signed in commands.iter().rev() {
        insert_urgent(&mut pool, signed.clone(), Urgency::Order).unwrap();
        assert!(pool.is_gapless(&signed.tx.account, signed.tx.nonce));
    }

    assert_eq!(pool.candidates(1, false, |_| 7_000), commands);
    assert_eq!(pool.next_overdue(TimeMs(0), 1, |_| 7_000), commands);
    assert_eq!(pool.candidates(1, false, |_| 7_001), commands[1..]);
}

#[test]
fn flood_of_commands_delays_nothing() {
    let mut pool = Mempool::default();
    let [ordinary, vote, signal] = [0, 1, 2].map(|owner| payment(owner, 0, 150));
    insert(&mut pool, TimeMs(0), ordinary.clone()).unwrap();
    for agent in 0..1_000 {
        let signed = command(Scope::Agent(AgentId(agent)), 0);
        insert_urgent(&mut pool, signed, Urgency::Order).unwrap();
    }
    insert_urgent(&mut pool, vote.clone(), Urgency::Vote).unwrap();
    insert_urgent(&mut pool, signal.clone(), Urgency::Signal).unwrap();

    assert_eq!(
        pool.candidates(3, false, |_| 0)[POOL_COMMANDS_MAX..],
        [signal, vote, ordinary]
    );
}

#[test]
fn commands_of_former_operators_and_a_flood_do_not_delay_a_new_freeze() {
    let mut pool = full_pool();
    for nonce in 0..POOL_COMMANDS_MAX as u64 {
        insert_urgent(&mut pool, command(Scope::Global, nonce), Urgency::Order).unwrap();
    }

    for nonce in [0, 9_000] {
        let mut freeze = command(Scope::Global, nonce);
        freeze.tx.valid_until = TimeMs(MAX_FREEZE_MS);
        insert_urgent(&mut pool, freeze.clone(), Urgency::Order).unwrap();
        assert!(pool.candidates(1, false, |_| 0).contains(&freeze));
    }
}

#[test]
fn votes_need_funds_and_have_limited_slots() {
    let votes = |pool: &mut Mempool, voter: u64, balance| {
        let is_taken = |nonce: &u64| {
            let signed = payment(POOL_TRANSACTIONS_MAX as u64 + voter, *nonce, 15);
            let assessment = Assessment {
                urgency: Urgency::Vote,
                balance,
                ..assessment(&signed)
            };
            pool.insert(TimeMs(0), signed.id(), signed, &assessment)
                .is_ok()
        };
        (0..).take_while(is_taken).count()
    };
    let mut pool = full_pool();
    assert_eq!(votes(&mut pool, 0, Uftns(44)), 2, "it has the fees of two");
    assert_eq!(votes(&mut pool, 1, Uftns::ftns(1)), ACCOUNT_URGENT_MAX);
    let others: usize = (2..100)
        .map(|voter| votes(&mut pool, voter, Uftns::ftns(1)))
        .sum();
    assert_eq!(2 + ACCOUNT_URGENT_MAX + others, POOL_URGENT_MAX);
    pool.expire(TimeMs(10));
    assert!(
        pool.urgencies.values().all(|alike| *alike == 0),
        "their places are free again"
    );
}

#[test]
fn large_transactions_are_limited_by_bytes() {
    let mut pool = Mempool::default();
    let mut large = |owner, nonce, fee_limit| {
        let signed = payment(owner, nonce, fee_limit);
        let assessment = Assessment {
            bytes: MAX_TRANSACTION_BYTES,
            ..assessment(&signed)
        };
        pool.insert(TimeMs(0), signed.id(), signed, &assessment)
    };
    let taken = (0..ACCOUNT_TRANSACTIONS_MAX as u64)
        .take_while(|nonce| large(0, *nonce, 150).is_ok())
        .count();
    assert!(
        taken * MAX_TRANSACTION_BYTES <= POOL_BYTES_MAX / PAYER_SHARE_DIVISOR,
        "{taken} of one account"
    );
    let others = (1..1_000)
        .take_while(|owner| large(*owner, 0, 150).is_ok())
        .count();
    // Once the pool is full, new transactions evict those of the account with the longest queue.
    assert!(
        (others + taken) * MAX_TRANSACTION_BYTES >= POOL_BYTES_MAX
            && large(1_000, 0, 1_500).is_ok()
    );
    assert!(pool.bytes <= POOL_BYTES_MAX);
}

proptest! {
    #[test]
    fn candidates_match_reference_model(
        entries in proptest::collection::vec((0_u8..5, 0_u64..8, 0_u64..20), 0..60),
        ordered in 0_u64..4,
        now in 0_u64..20,
    ) {
        let mut pool = Mempool::default();
        let mut model = BTreeMap::new();
        for (owner, nonce, until) in entries {
            let signed = transaction(owner, nonce, until);
            if insert(&mut pool, TimeMs(0), signed.clone()) == Ok(true) {
                model.insert((signed.tx.account, nonce), signed);
            }
        }
        let accounts: BTreeSet<AccountId> = model.keys().map(|(account, _)| *account).collect();
        let mut expected = BTreeSet::new();
        for account in &accounts {
            let run = (ordered..).map_while(|nonce| model.get(&(*account, nonce)));
            expected.extend(run.map(SignedTransaction::id));
        }
        let candidates = pool.candidates(1_000, false, |_| ordered);
        let chosen: BTreeSet<TxId> = candidates.iter().map(SignedTransaction::id).collect();
        prop_assert_eq!(chosen, expected);
        for account in &accounts {
            pool.advance(account, ordered);
        }
        pool.expire(TimeMs(now));
        model.retain(|(_, nonce), signed| *nonce >= ordered && signed.tx.valid_until.0 >= now);
        prop_assert_eq!(pool.len(), model.len());
        prop_assert!(model.values().all(|signed| pool.contains(&signed.id())));
    }
}
