//! A member of a private mesh that floods the ledger uses up only its own share of the state and of
//! the history.

use std::collections::BTreeSet;
use std::ops::Range;

use mesh30k_chain_core::{Claim, LedgerStore, Mempool, MempoolError, Share, StateQuota};
use mesh30k_ledger::execute::assess;
use mesh30k_ledger::features::escrow::CLOSED_ESCROW_MS;
use mesh30k_ledger::features::governance::ProposalKind;
use mesh30k_ledger::features::market::{Item, ListingTerms};
use mesh30k_ledger::features::members::InvitedRole;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::operation::{
    ClaimFaucet, CreateInvitation, EscrowCancel, EscrowOpen, Operation, Propose, Publish,
    RemoveMember, Transfer, TransferCredits,
};
use mesh30k_ledger::query::{self, CarbonReport};
use mesh30k_ledger::types::{Capabilities, Hash, Height, Purpose, TimeMs, TxId, Uftns};
use proptest::prelude::*;

use crate::export::{account, finalise_after, finalise_all, key, newcomer, sign};
use crate::private_pruning::{admit_with, free_work, private_genesis};

// The key numbers of accounts and invitations.
const OPERATOR: u8 = 1;
const FLOODER: u8 = 20;
const VICTIM: u8 = 21;
const STRANGER: u8 = 99;
const FOR_MEMBERS: u8 = 6;
const FOR_TEMPORARY: u8 = 7;

/// Less than 20 records of any kind, and more than one.
const SHARE_BYTES: u64 = 1_500;
const LATER: TimeMs = TimeMs(900_000);

/// The ledger of a mesh with an operator and two plain members, as the victim's node stores it.
struct Mesh {
    genesis: Genesis,
    store: LedgerStore,
}

impl Mesh {
    fn new() -> Self {
        let genesis = private_genesis();
        let store = newcomer(&genesis).with_retention(Some(0));
        let mesh = Self { genesis, store };
        for (seed, role) in [
            (FOR_MEMBERS, InvitedRole::Member),
            (FOR_TEMPORARY, InvitedRole::Temporary),
        ] {
            let invitation = CreateInvitation {
                key: key(seed).public(),
                expires: LATER,
                uses: 50,
                role,
            };
            mesh.send(OPERATOR, Operation::CreateInvitation(invitation));
        }
        mesh.join(FOR_MEMBERS, FLOODER);
        mesh.join(FOR_MEMBERS, VICTIM);
        mesh.store
            .keep_history_of(&BTreeSet::from([account(VICTIM)]))
            .unwrap();
        mesh
    }

    fn block(&self, ops: Vec<(u8, Operation)>) -> Vec<TxId> {
        finalise_all(&self.store, &self.genesis, &key(9), ops)
    }

    fn send(&self, from: u8, op: Operation) -> TxId {
        self.block(vec![(from, op)])[0]
    }

    fn join(&self, invitation: u8, member: u8) {
        admit_with(&self.store, &self.genesis, invitation, member);
        self.send(member, Operation::ClaimFaucet(ClaimFaucet {}));
    }

    fn leave(&self, member: u8) {
        let node = query::node_of_account(&self.store, &account(member))
            .unwrap()
            .unwrap();
        self.send(member, Operation::RemoveMember(RemoveMember { node }));
    }

    /// Returns the verdict of a node that has just started, and has nothing but the state.
    fn verdict(&self, from: u8, op: Operation) -> Result<(), MempoolError> {
        self.verdict_with(SHARE_BYTES, &Mempool::default(), from, op)
    }

    fn verdict_with(
        &self,
        share_bytes: u64,
        pool: &Mempool,
        from: u8,
        op: Operation,
    ) -> Result<(), MempoolError> {
        let claim = Claim::of(&self.store, &sign(&self.genesis, from, 0, op).tx)
            .unwrap()
            .unwrap();
        StateQuota::measure(&self.store, share_bytes)
            .unwrap()
            .check(&claim, pool)
    }

    /// Prunes all blocks so far, and then trims the history to `bytes_max`.
    fn prune(&self, bytes_max: u64) {
        self.send(FLOODER, payment(OPERATOR));
        while self.store.prune(None).unwrap() {}
        while self.store.trim_history(bytes_max).unwrap() {}
    }

    /// Returns whether the node still has a valid receipt for a pruned transaction.
    fn has_receipt(&self, id: &TxId) -> bool {
        let Some((height, index)) = self.store.transaction(id).unwrap() else {
            return false;
        };
        let receipt = self.store.kept_receipt(height, index).unwrap().unwrap();
        receipt.verify(&self.genesis).unwrap();
        assert_eq!(
            self.store.executed(height, index).unwrap().unwrap().0.id(),
            *id
        );
        assert!(
            self.store
                .executed_in(height)
                .unwrap()
                .iter()
                .any(|(signed, _)| signed.id() == *id)
        );
        assert!(
            self.store
                .history(&account(VICTIM), 1_000)
                .unwrap()
                .contains(&(height, index))
        );
        true
    }

    fn carbon_of(&self, requester: u8) -> CarbonReport {
        let page = self
            .store
            .carbon_page(Height(1), CarbonReport::default())
            .unwrap();
        page.sums.only(|row| row.requester == account(requester))
    }
}

fn payment(to: u8) -> Operation {
    Operation::Transfer(Transfer {
        to: account(to),
        amount: Uftns(1),
        memo: String::new(),
    })
}

fn escrow() -> Operation {
    Operation::EscrowOpen(EscrowOpen {
        task: Hash::of(b"task"),
        module: Hash::of(b"module"),
        capability: Capabilities::COMPUTE,
        parts: 1,
        amount_per_part: Uftns(10),
        reserve_per_part: Uftns(100),
        release_deadline: LATER,
        mandate: None,
        listing: None,
        purpose: Purpose::Education,
    })
}

fn listing(number: usize) -> Operation {
    let title = "agent".to_owned();
    let terms = ListingTerms {
        title,
        about: String::new(),
        price: Uftns::ZERO,
        stock: 0,
        royalty_ppm: 0,
        node: None,
    };
    Operation::Publish(Publish {
        item: Item::Agent(format!("agent-{number}")),
        terms,
        parents: Vec::new(),
    })
}

fn proposal() -> Operation {
    Operation::Propose(Propose::new("text", ProposalKind::Text))
}

/// Returns one operation for each kind of record that a member can create on its own.
fn new_records(number: usize) -> [Operation; 3] {
    [escrow(), listing(number), proposal()]
}

/// Returns batches of free work, each of which adds a row to the carbon totals.
fn work(from: u8, batches: Range<u64>) -> Vec<(u8, Operation)> {
    batches
        .map(|batch| (from, Operation::RecordFreeWork(free_work(batch))))
        .collect()
}

fn full_share(verdict: Result<(), MempoolError>) -> Option<Share> {
    match verdict {
        Ok(()) => None,
        Err(MempoolError::ShareFull { share, .. }) => Some(share),
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn flooder_fills_only_its_own_share_of_the_state() {
    for kind in 0..3 {
        let mesh = Mesh::new();
        mesh.send(VICTIM, new_records(0)[kind].clone());
        mesh.block(
            (0..20)
                .map(|number| (FLOODER, new_records(number)[kind].clone()))
                .collect(),
        );
        for op in new_records(20) {
            assert_eq!(
                full_share(mesh.verdict(FLOODER, op.clone())),
                Some(Share::Member(account(FLOODER)))
            );
            assert_eq!(mesh.verdict(VICTIM, op), Ok(()));
        }
        assert_eq!(mesh.verdict(VICTIM, payment(FLOODER)), Ok(()));
        assert_eq!(
            mesh.verdict(FLOODER, payment(VICTIM)),
            Ok(()),
            "a transfer adds no record"
        );
    }
}

#[test]
fn deleted_records_free_the_share() {
    let mesh = Mesh::new();
    let escrows = mesh.block(vec![(FLOODER, escrow()); 20]);
    assert!(full_share(mesh.verdict(FLOODER, escrow())).is_some());
    let cancel = |id: TxId| {
        (
            FLOODER,
            Operation::EscrowCancel(EscrowCancel { escrow: id }),
        )
    };
    mesh.block(escrows.into_iter().map(cancel).collect());
    finalise_after(
        &mesh.store,
        &mesh.genesis,
        &key(9),
        CLOSED_ESCROW_MS,
        Vec::new(),
    );
    assert_eq!(mesh.verdict(FLOODER, escrow()), Ok(()));
}

#[test]
fn leaving_neither_frees_a_share_nor_fills_another() {
    let mesh = Mesh::new();
    mesh.block(vec![(FLOODER, escrow()); 20]);
    mesh.leave(FLOODER);
    mesh.join(FOR_TEMPORARY, 30);
    assert_eq!(mesh.verdict(30, escrow()), Ok(()));
    mesh.block(vec![(30, escrow()); 20]);
    mesh.leave(30);
    mesh.join(FOR_TEMPORARY, 31);
    assert_eq!(
        full_share(mesh.verdict(31, escrow())),
        Some(Share::Temporary)
    );
    assert_eq!(mesh.verdict(VICTIM, escrow()), Ok(()));
}

#[test]
fn plain_member_cannot_create_accounts() {
    let mesh = Mesh::new();
    let credits = Operation::TransferCredits(TransferCredits {
        to: account(STRANGER),
        amount_ug: 1,
    });
    for op in [payment(STRANGER), credits] {
        assert_eq!(
            mesh.verdict(FLOODER, op),
            Err(MempoolError::UnknownRecipient {
                account: account(STRANGER)
            })
        );
    }
    mesh.send(OPERATOR, Operation::ClaimFaucet(ClaimFaucet {}));
    mesh.send(OPERATOR, payment(STRANGER));
    assert_eq!(mesh.verdict(FLOODER, payment(STRANGER)), Ok(()));
}

#[test]
fn flooder_cannot_take_all_places_for_proposals() {
    let mesh = Mesh::new();
    let mut pool = Mempool::default();
    let now = query::tip(&mesh.store).unwrap().time;
    let next_nonce = query::next_nonce(&mesh.store, &account(FLOODER)).unwrap();
    for nonce in next_nonce..next_nonce + 4 {
        assert_eq!(
            mesh.verdict_with(u64::MAX, &pool, FLOODER, proposal()),
            Ok(())
        );
        let signed = sign(&mesh.genesis, FLOODER, nonce, proposal());
        let assessment = assess(&mesh.store, now, std::slice::from_ref(&signed))
            .unwrap()
            .remove(0)
            .unwrap();
        pool.insert(now, signed.id(), signed, &assessment).unwrap();
    }
    assert_eq!(
        mesh.verdict_with(u64::MAX, &pool, FLOODER, proposal()),
        Err(MempoolError::AccountFull { waiting: 4 })
    );

    mesh.block(vec![(FLOODER, proposal()); 32]);
    let refusal = MempoolError::TooManyProposals {
        share: Share::Member(account(FLOODER)),
        open: 32,
    };
    assert_eq!(
        mesh.verdict_with(u64::MAX, &Mempool::default(), FLOODER, proposal()),
        Err(refusal)
    );
    assert_eq!(
        mesh.verdict_with(u64::MAX, &pool, VICTIM, proposal()),
        Ok(())
    );
    mesh.send(VICTIM, proposal());
}

#[test]
fn padded_blocks_do_not_displace_the_victims_history() {
    let mesh = Mesh::new();
    let mut own = Vec::new();
    let mut dust = Vec::new();
    for _ in 0..3 {
        let mut ops = vec![(FLOODER, payment(VICTIM)); 30];
        ops.insert(7, (VICTIM, payment(OPERATOR)));
        let mut ids = mesh.block(ops);
        own.push(ids.remove(7));
        dust.extend(ids);
    }
    mesh.prune(20_000);
    assert!(own.iter().all(|id| mesh.has_receipt(id)));
    assert!(!mesh.has_receipt(&dust[0]) && mesh.has_receipt(&dust[89]));
}

#[test]
fn temporary_members_cannot_displace_history_by_taking_turns() {
    let mesh = Mesh::new();
    let own = mesh.block(vec![(VICTIM, payment(OPERATOR)); 3]);
    let mut dust = Vec::new();
    for member in 30..45 {
        mesh.join(FOR_TEMPORARY, member);
        dust.extend(mesh.block(vec![(member, payment(VICTIM)); 2]));
        mesh.leave(member);
    }
    mesh.prune(15_000);
    assert!(own.iter().all(|id| mesh.has_receipt(id)));
    assert!(!mesh.has_receipt(&dust[0]));
}

#[test]
fn flood_of_carbon_rows_does_not_displace_the_victims_totals() {
    let mesh = Mesh::new();
    mesh.block(work(VICTIM, 1..4));
    let own = mesh.carbon_of(VICTIM);
    mesh.block(work(FLOODER, 1..601));
    mesh.block(work(FLOODER, 601..1_101));
    mesh.prune(u64::MAX);
    let flood = mesh.carbon_of(FLOODER);
    assert_eq!(flood.total().parts, 1_100);
    assert_eq!(
        flood.len(),
        1_025,
        "the rows above the limit are merged into one"
    );

    mesh.prune(10_000);
    assert_eq!(mesh.carbon_of(VICTIM), own);
    assert_eq!(own.len(), 3);
    assert!(mesh.carbon_of(FLOODER).is_empty());
    assert!(
        mesh.store
            .carbon_page(Height(1), CarbonReport::default())
            .unwrap()
            .missing_blocks()
            > 0
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    /// The victim's receipts take less than half of the limit. Each receipt has more than 500
    /// bytes.
    #[test]
    fn flood_leaves_a_small_history_whole_and_the_total_bounded(
        blocks in prop::collection::vec((0_usize..20, any::<bool>(), any::<bool>()), 1..6),
    ) {
        const BYTES_MAX: u64 = 24_000;
        let mesh = Mesh::new();
        let mut own = Vec::new();
        let mut dust = Vec::new();
        for (padding, has_own, prunes) in blocks {
            let mut ops = vec![(FLOODER, payment(VICTIM)); padding + 1];
            ops.extend(has_own.then(|| (VICTIM, payment(OPERATOR))));
            let mut ids = mesh.block(ops);
            own.extend(ids.split_off(padding + 1));
            dust.extend(ids);
            if prunes {
                mesh.prune(BYTES_MAX);
            }
        }
        mesh.prune(BYTES_MAX);
        prop_assert!(own.iter().all(|id| mesh.has_receipt(id)));
        let is_kept: Vec<bool> = dust.iter().map(|id| mesh.has_receipt(id)).collect();
        prop_assert!(is_kept.is_sorted(), "the oldest go first");
        let receipts = own.len() + is_kept.iter().filter(|kept| **kept).count();
        prop_assert!(receipts as u64 * 500 <= BYTES_MAX);
    }
}
