//! Tests of the validator core.

use mesh30k_ledger::finality::Header;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, ChainId, Epoch, Hash, NodeId, Round, Uftns};

use super::*;

fn block(transactions: usize, accounts: usize) -> Block {
    let context = ChainContext {
        chain: ChainId::new("test").unwrap(),
        genesis: Hash::ZERO,
    };
    let transaction = |n: usize| {
        let mut account = AccountId([0; 20]);
        account.0[..8].copy_from_slice(&(n % accounts).to_be_bytes());
        let op = Operation::Transfer(Transfer {
            to: account,
            amount: Uftns(1),
            memo: String::new(),
        });
        Transaction::new(&context, account, 0, TimeMs(9), Uftns(1), op).sign(&[])
    };
    let header = Header {
        chain: context.chain,
        epoch: Epoch(0),
        round: Round(0),
        height: Height(1),
        parent: Hash::ZERO,
        tx_root: Hash::ZERO,
        parent_state_root: Hash::ZERO,
        next_validators_hash: Hash::ZERO,
        time: TimeMs(1),
        term: 1,
        proposer: NodeId(1),
        reset: None,
    };
    let transactions = (0..transactions).map(transaction).collect();
    Block::sign(
        header,
        transactions,
        &context,
        &SecretKey::from_seed([1; 32]),
    )
}

#[test]
fn repeated_account_counts_as_spare_block_capacity() {
    let full = block(MAX_TRANSACTIONS, MAX_TRANSACTIONS);
    assert!(!has_room_for_another(&full, 1));
    assert!(has_room_for_another(
        &block(MAX_TRANSACTIONS, MAX_TRANSACTIONS - 1),
        1
    ));
    assert!(has_room_for_another(
        &block(MAX_TRANSACTIONS - 1, MAX_TRANSACTIONS - 1),
        1
    ));
    let most = MAX_BLOCK_BYTES - MAX_TRANSACTION_BYTES;
    assert!(
        has_room_for_another(&block(1, 1), most) && !has_room_for_another(&block(1, 1), most + 1)
    );
}
