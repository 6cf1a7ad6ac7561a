//! The test vectors for clients in other languages, which `docs/reference/transactions.md` explains.
//!
//! `UPDATE_VECTORS=1` writes the file. A new default of a parameter changes the genesis hash, and so
//! most values. Any other difference means that existing clients would break.

use std::fs;
use std::path::{Path, PathBuf};

use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::execute::Execution;
use mesh30k_ledger::features::governance::{Choice, ProposalStatus};
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::keys::{PublicKey, SecretKey, Signature};
use mesh30k_ledger::operation::{BatchTransfer, Operation, Transfer, TransferItem, Vote};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::records::{Account, TableSource};
use mesh30k_ledger::state_receipt::StateReceipt;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, Hash, Uftns};
use mesh30k_ledger::validator_set_change::{ValidatorSetChange, VotedSetChange};
use serde::Serialize;

use crate::common::{World, alice, bob, genesis, id_of, key};
use crate::governance::set;
use crate::seats::{candidate, passed, seat};

/// Pinned, so that a new version does not change the vectors.
const PROTOCOL_VERSION: u64 = 2;
/// Enough accounts for the state tree to have empty subtrees.
const FURTHER_ACCOUNTS: u32 = 50;

#[derive(Serialize)]
struct Vectors {
    protocol_version: u64,
    key: KeyVector,
    transfer: TransactionVector,
    vote: TransactionVector,
    genesis: GenesisVector,
    finality: FinalityVector,
    account_present: ProofVector,
    account_absent_at_empty_subtree: ProofVector,
    account_absent_at_other_leaf: ProofVector,
    transfer_receipt: ReceiptVector,
    vote_receipt: ReceiptVector,
}

#[derive(Serialize)]
struct KeyVector {
    seed: String,
    public_key: PublicKey,
    account_id: String,
    address: AccountId,
}

#[derive(Serialize)]
struct TransactionVector {
    json: Transaction,
    bytes: String,
    id: Hash,
    signing_hash: Hash,
    signature: Signature,
    signed_bytes: String,
}

#[derive(Serialize)]
struct GenesisVector {
    json: Genesis,
    bytes: String,
    hash: Hash,
    fingerprint: String,
}

/// The intermediate values of the block that all proofs and receipts share.
#[derive(Serialize)]
struct FinalityVector {
    header_bytes: String,
    block_id: Hash,
    commitment_hash: Hash,
    validators_bytes: String,
    validators_hash: Hash,
    first_vote_bytes: String,
    first_vote_signing_hash: Hash,
}

#[derive(Serialize)]
struct ProofVector {
    address: AccountId,
    record: Option<Account>,
    json: StateReceipt,
}

#[derive(Serialize)]
struct ReceiptVector {
    transaction_leaf: Hash,
    outcome_bytes: String,
    outcome_leaf: Hash,
    json: Receipt,
}

impl KeyVector {
    fn of(key: &SecretKey) -> Self {
        Self {
            seed: hex::encode(key.to_seed()),
            public_key: key.public(),
            account_id: hex::encode(id_of(key).0),
            address: id_of(key),
        }
    }
}

impl TransactionVector {
    fn of(signed: &SignedTransaction) -> Self {
        Self {
            json: signed.tx.clone(),
            bytes: hex::encode(encode(&signed.tx)),
            id: signed.id(),
            signing_hash: signed.tx.signing_hash(),
            signature: signed.signatures[0].signature,
            signed_bytes: hex::encode(signed.to_bytes()),
        }
    }
}

impl GenesisVector {
    fn of(genesis: &Genesis) -> Self {
        Self {
            json: genesis.clone(),
            bytes: hex::encode(encode(genesis)),
            hash: genesis.hash(),
            fingerprint: hex::encode(&genesis.hash().0[..20]),
        }
    }
}

impl FinalityVector {
    fn of(proof: &FinalityProof) -> Self {
        let validators = proof.validator_set_changes[0].validators();
        let certificate = &proof.certificate;
        let vote = certificate.vote_of(certificate.signatures[0].node);
        Self {
            header_bytes: hex::encode(encode(&proof.header)),
            block_id: proof.header.id(),
            commitment_hash: proof.commitment.hash(),
            validators_bytes: hex::encode(encode(validators)),
            validators_hash: validators.hash(),
            first_vote_bytes: hex::encode(encode(&vote)),
            first_vote_signing_hash: vote.signing_hash(),
        }
    }
}

impl ProofVector {
    fn of(world: &World, address: AccountId, finality: &FinalityProof) -> Self {
        let key = query::account_key(&address);
        let proof = StateReceipt::build(&world.state, &key, finality.clone()).unwrap();
        Self {
            address,
            record: proof.verify_account(&world.genesis).unwrap(),
            json: proof,
        }
    }

    /// Finds an account that does not exist, and whose path does or does not end at another leaf.
    fn absent(world: &World, finality: &FinalityProof, has_other_leaf: bool) -> Self {
        (FURTHER_ACCOUNTS..1_000)
            .map(|number| Self::of(world, numbered_account(number), finality))
            .find(|vector| vector.json.state_proof.other_leaf.is_some() == has_other_leaf)
            .unwrap()
    }
}

impl ReceiptVector {
    fn of(receipt: Receipt, genesis: &Genesis) -> Self {
        receipt.verify(genesis).unwrap();
        assert!(receipt.outcome.is_executed(), "{:?}", receipt.outcome);
        Self {
            transaction_leaf: receipt.transaction.leaf(),
            outcome_bytes: hex::encode(encode(&receipt.outcome)),
            outcome_leaf: receipt.outcome.leaf(&receipt.id()),
            json: receipt,
        }
    }
}

/// Returns a ledger whose genesis has an entry in every list, so that a client must encode them all.
fn world() -> World {
    let mut genesis = genesis();
    genesis.parameters.extend([
        (Parameter::ProtocolVersion, PROTOCOL_VERSION),
        (Parameter::VotingMs, 5_000),
        (Parameter::TimelockMs, 2_000),
    ]);
    genesis.regions.vulnerable_list = genesis.regions.access_list.clone();
    genesis.regions.sources = vec![TableSource {
        table: "intensities".to_owned(),
        source: "invented for these vectors".to_owned(),
        licence: "CC0-1.0".to_owned(),
    }];
    World::of(genesis)
}

fn numbered_account(number: u32) -> AccountId {
    AccountId::from_hash(&Hash::of(&number.to_le_bytes()))
}

fn create_accounts(world: &mut World) {
    let transfers = (0..FURTHER_ACCOUNTS)
        .map(|number| TransferItem {
            to: numbered_account(number),
            amount: Uftns(1),
        })
        .collect();
    world.must(
        &bob(),
        Operation::BatchTransfer(BatchTransfer { transfers }),
    );
}

/// Elects node 5 as a fifth validator, and ends the epoch.
fn change_validators(world: &mut World) -> ValidatorSetChange {
    candidate(world, 5);
    let status = passed(world, seat(5, Some(&key(55))));
    assert_eq!(status, ProposalStatus::Executed);

    let (block, execution) = world.run(10, Vec::new());
    ValidatorSetChange::Voted(VotedSetChange {
        header: block.header,
        certificate: world.certify(&block, &execution),
        validators: query::validator_set(&world.state).unwrap(),
    })
}

/// Signs with the expiry and the fee limit of the clients in `cli/examples/pay`.
fn sign(world: &World, from: &SecretKey, pending: u64, op: Operation) -> SignedTransaction {
    let mut tx = world.tx(from, op);
    tx.nonce += pending;
    tx.valid_until = world.now().plus_ms(600_000);
    tx.fee_limit = Uftns(100_000);
    tx.sign(&[from])
}

fn transfer(to: &SecretKey, amount_uftns: u64, memo: &str) -> Operation {
    Operation::Transfer(Transfer {
        to: id_of(to),
        amount: Uftns(amount_uftns),
        memo: memo.to_owned(),
    })
}

/// Executes a block that ends with Alice's transfer and vote. With six transactions, their list
/// proofs have a left sibling, a right sibling, and a level without one.
fn last_block(world: &mut World) -> (Block, Execution) {
    let proposal = world.open(&bob(), set(&[(Parameter::BaseFee, 2)]));
    let vote = Operation::Vote(Vote {
        proposal,
        choice: Choice::No,
        reason: "too dear".to_owned(),
    });

    let mut transactions: Vec<_> = (1..=4)
        .map(|node| sign(world, &key(node), 0, transfer(&bob(), 1, "")))
        .collect();
    let payment = transfer(&bob(), 2_500_000, "café");
    transactions.push(sign(world, &alice(), 0, payment));
    transactions.push(sign(world, &alice(), 1, vote));
    world.run(10, transactions)
}

fn vectors() -> Vectors {
    let mut world = world();
    create_accounts(&mut world);
    let change = change_validators(&mut world);
    let (block, execution) = last_block(&mut world);
    let certificate = world.certify_by(&[1, 2, 4, 5], &block, &execution);
    let finality = FinalityProof {
        header: block.header,
        commitment: execution.commitment,
        certificate,
        validator_set_changes: vec![change],
    };

    let [transfer, vote] =
        [4, 5].map(|index| Receipt::build(&block, &execution, finality.clone(), index).unwrap());
    Vectors {
        protocol_version: PROTOCOL_VERSION,
        key: KeyVector::of(&alice()),
        transfer: TransactionVector::of(&transfer.transaction),
        vote: TransactionVector::of(&vote.transaction),
        genesis: GenesisVector::of(&world.genesis),
        finality: FinalityVector::of(&finality),
        account_present: ProofVector::of(&world, id_of(&alice()), &finality),
        account_absent_at_empty_subtree: ProofVector::absent(&world, &finality, false),
        account_absent_at_other_leaf: ProofVector::absent(&world, &finality, true),
        transfer_receipt: ReceiptVector::of(transfer, &world.genesis),
        vote_receipt: ReceiptVector::of(vote, &world.genesis),
    }
}

fn reference(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../docs/reference")
        .join(name)
}

#[test]
fn published_vectors_match_the_ledger() {
    let path = reference("transaction-vectors.json");
    let generated = serde_json::to_string_pretty(&vectors()).unwrap() + "\n";
    if std::env::var_os("UPDATE_VECTORS").is_some() {
        fs::write(&path, &generated).unwrap();
    }

    let published = fs::read_to_string(&path).unwrap();
    for (number, (published, generated)) in (1..).zip(published.lines().zip(generated.lines())) {
        assert_eq!(published, generated, "line {number} of {}", path.display());
    }
    assert_eq!(published.len(), generated.len());
}

#[test]
fn page_shows_the_transfer_vector() {
    let Vectors { key, transfer, .. } = vectors();
    let tx = &transfer.json;
    let Operation::Transfer(payment) = &tx.op else {
        panic!("{:?} is no transfer", tx.op);
    };
    let rows = [
        ("seed", key.seed),
        ("public key", key.public_key.to_string()),
        ("account id", key.account_id),
        ("address", key.address.to_string()),
        ("chain", tx.chain.to_string()),
        ("genesis", tx.genesis.to_string()),
        ("nonce", tx.nonce.to_string()),
        ("valid_until", tx.valid_until.0.to_string()),
        ("fee_limit", tx.fee_limit.0.to_string()),
        ("to", payment.to.to_string()),
        ("amount", payment.amount.0.to_string()),
        ("memo", payment.memo.clone()),
        ("Transaction", transfer.bytes),
        ("id", transfer.id.to_string()),
        ("signing hash", transfer.signing_hash.to_string()),
        ("signature", transfer.signature.to_string()),
    ];
    let block = rows
        .map(|(name, value)| format!("{name:<14}{value}\n"))
        .concat();

    let page = fs::read_to_string(reference("transactions.md")).unwrap();
    assert!(page.contains(&block), "the page must show:\n{block}");
}
