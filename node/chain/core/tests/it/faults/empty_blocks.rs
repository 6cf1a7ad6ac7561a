//! Transactions that must wait do not make the leader propose empty blocks.

use mesh30k_chain_core::{Mempool, Proposal, SignatureCache};
use mesh30k_consensus::finality::proposer::IDLE_BLOCK_MS;
use mesh30k_consensus::finality::sign_file::MemorySignFile;
use mesh30k_ledger::execute::{Assessment, Urgency};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{TimeMs, Uftns};
use parking_lot::Mutex;

use super::sim::genesis::{START_MS, genesis};
use super::term_reuse::leader_at;

/// Returns a mempool with one transaction, whose account does not exist yet.
fn pool_with_premature_transaction() -> Mutex<Mempool> {
    let key = SecretKey::from_seed([0xab; 32]);
    let account = KeyPolicy::single(key.public()).account();
    let transfer = Operation::Transfer(Transfer {
        to: account,
        amount: Uftns(1),
        memo: String::new(),
    });
    let valid_until = TimeMs(START_MS + 60_000);
    let signed = Transaction::new(
        &genesis(4, 1).context(),
        account,
        0,
        valid_until,
        Uftns(1),
        transfer,
    )
    .sign(&[&key]);
    let assessment = Assessment {
        next_nonce: 0,
        payer: account,
        balance: Uftns(1),
        fee: Uftns(1),
        bytes: 200,
        urgency: Urgency::None,
    };
    let mut pool = Mempool::default();
    pool.insert(TimeMs(START_MS), signed.id(), signed, &assessment)
        .unwrap();
    Mutex::new(pool)
}

#[test]
fn premature_transaction_causes_no_block_before_the_idle_interval() {
    let pool = pool_with_premature_transaction();
    let propose_after = |elapsed_ms| {
        let mut leader = leader_at(
            TimeMs(START_MS + elapsed_ms),
            1,
            Some(&MemorySignFile::new()),
        );
        leader.record_leadership(1);
        leader
            .propose(1, &pool, &SignatureCache::default())
            .unwrap()
    };
    let idle_at = TimeMs(START_MS + IDLE_BLOCK_MS);
    assert!(
        matches!(propose_after(IDLE_BLOCK_MS - 1), Proposal::Wait { until } if until == Some(idle_at))
    );
    assert!(
        matches!(propose_after(IDLE_BLOCK_MS), Proposal::Block(block) if block.transactions.is_empty())
    );
    assert_eq!(pool.lock().len(), 1);
}
